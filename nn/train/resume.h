/* resume.h - save a run in a checkpoint, and resume it. checkpoint.h describes the file format.
 *
 * Rank 0 writes FOLDER/checkpoint-STEP with the options, the data set's hashes, the data position, the images'
 * normalisation, the training set (weights.h), the name and hash of --init, and the metrics.
 * A checkpoint without a normalisation uses the data set's own.
 * Its sections "step times" and "push-sum weights" are f64. The section "exchanges" is u32, and all others are f32.
 * If all workers hold the same vectors, this file also has these vectors and all running statistics. Each vector of the
 * method except the gradient is a section under its own name. Tensors use PyTorch's element order.
 *
 * State that differs between workers goes to FOLDER/checkpoint-STEP.worker-RANK: gossip models, and the residuals of a
 * lossy wire format. Gossip in pages adds the sections "links" (f32, in the backend's order), "links started" (u8) and
 * "links hash" (u64), which algos/plan/plan_links.h explains. The learning rate and the data order are functions of the
 * step and need no saving.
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
 * All workers must find the same checkpoint. *resumed stays NULL if the folder has no checkpoint.
 * Returns STATUS_USAGE if an option differs from the checkpoint's. Call resume_close() even after a failure. */
enum status resume_find(struct trainer *trainer, struct resumed **resumed);
/* Collective. Load the checkpoint into the trainer, unless the run would replace later results (later_results.h).
 * Points `metrics->saved` at data that is valid until resume_close(). */
enum status resume_restore(struct trainer *trainer, struct resumed *resumed, struct metrics_request *metrics);
/* Open trainer->metrics, also in a new run. Warn if the earlier lines of the log are lost. */
enum status resume_open_metrics(struct trainer *trainer, const struct metrics_request *metrics);
bool resume_at_epoch_end(const struct resumed *resumed);
/* The main file's header, its folder, and the error for an invalid field of that header. */
const json_t *resume_header(const struct resumed *resumed);
const char *resume_folder(const struct resumed *resumed);
enum status resume_bad_header(const struct resumed *resumed, const char *key);
void resume_close(struct resumed *resumed); /* accepts NULL */

constexpr int CHECKPOINTS_KEPT = 2;

/* Collective. Write a checkpoint after `steps` finished steps, and remove all but the newest CHECKPOINTS_KEPT. A model
 * with NaN or infinity is not written, and ends the run. A write error leaves older checkpoints intact. */
enum status resume_save(struct trainer *trainer, uint64_t steps);
bool save_has_worker_files(const struct trainer *trainer);
/* A lower bound on the size of one checkpoint, which leaves out the headers. */
struct checkpoint_bytes {
    uint64_t largest_file, all_files;
};
struct checkpoint_bytes save_bytes(const struct trainer *trainer);
/* Return the options that a checkpoint records. Hashes identify the data set, so its path is free to change. */
json_t *save_options(const struct trainer *trainer);
/* Append the steps at which the rate drops ("12,24"), or the last step of a cosine or polynomial schedule. */
void save_milestones(const struct learning_rate *rate, struct text *text);

#endif
