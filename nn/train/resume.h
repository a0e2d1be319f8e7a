/* resume.h - save a run in a checkpoint, and resume it. checkpoint.h describes the file format.
 *
 * Rank 0 writes FOLDER/checkpoint-STEP with the options, the data set's hashes, the data position, the images'
 * normalisation, the name and hash of --init, and the metrics.
 * A checkpoint without a normalisation uses the data set's own.
 * Its sections "step times" and "push-sum weights" are f64. The section "exchanges" is u32, and all others are f32.
 * If all workers hold the same vectors, this file also has these vectors and all running statistics. Each vector of the
 * method except the gradient is a section under its own name. Tensors use PyTorch's element order.
 *
 * State that differs between workers goes to FOLDER/checkpoint-STEP.worker-RANK: gossip models, and the residuals of a
 * lossy wire format. The learning rate and the data order are functions of the step and need no saving.
 *
 * The workers of a live run can be in the middle of a step. Their files also hold the gradient, and the main file's header
 * holds their positions (live_point.h). A worker that is dead has no file, and joins when the run resumes.
 */
#ifndef CHORALE_NN_TRAIN_RESUME_H
#define CHORALE_NN_TRAIN_RESUME_H

#include "nn/train/trainer.h"

#define IMAGES_KEY "data: some of its images"

struct resumed;

/* Collective. Open the newest valid checkpoint, and set the first step and the position in the data set.
 * Damaged checkpoints are skipped with a warning, but one of a newer version is an error.
 * *resumed stays NULL if the folder has no checkpoint.
 * Returns STATUS_USAGE if an option differs from the checkpoint's. Call resume_close() even after a failure. */
enum status resume_find(struct trainer *trainer, struct resumed **resumed) MUST_CHECK;
/* Load the checkpoint into the trainer. Points `metrics->saved` at data that is valid until resume_close(). */
enum status resume_restore(struct trainer *trainer, struct resumed *resumed,
                           struct metrics_request *metrics) MUST_CHECK;
/* Open trainer->metrics, also in a new run. Warn if the earlier lines of the log are lost. */
enum status resume_open_metrics(struct trainer *trainer, const struct metrics_request *metrics) MUST_CHECK;
bool resume_at_epoch_end(const struct resumed *resumed);
/* The main file's header, its folder, and the error for an invalid field of that header. */
const json_t *resume_header(const struct resumed *resumed);
const char *resume_folder(const struct resumed *resumed);
enum status resume_bad_header(const struct resumed *resumed, const char *key) MUST_CHECK;
void resume_close(struct resumed *resumed); /* accepts NULL */

/* Collective. Write a checkpoint after `steps` finished steps. If trainer_has_checkpoints(), remove all but the newest
 * two. If the model contains NaN or infinity, nothing is written. A write error leaves older checkpoints intact. */
enum status resume_save(struct trainer *trainer, uint64_t steps) MUST_CHECK;
/* Write this worker's parameters and running statistics to FOLDER/final-model, in the format of a checkpoint. */
enum status resume_save_model(const struct trainer *trainer) MUST_CHECK;
/* Return the options that a checkpoint records. Hashes identify the data set, so its path is free to change. */
json_t *save_options(const struct trainer *trainer);
/* Append the steps at which the rate drops ("12,24"), or the last step of a cosine or polynomial schedule. */
void save_milestones(const struct learning_rate *rate, struct text *text);

#endif
