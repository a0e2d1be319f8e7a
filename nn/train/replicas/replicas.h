/* replicas.h - all workers of a training run in one process, with the bits of real workers that use one thread each.
 *
 * comm/in_process/ensemble.h performs the method's sums and exchanges. settings->threads threads share the passes, updates and
 * evaluations, and their number changes no bit. With a GPU there is one thread, all vectors stay on the GPU, and the bits
 * are those of real workers with --deterministic. Replicas know no time; the caller adds it to the results.
 *
 * Each evaluation tests the averaged model. The last one also tests the own models of --eval-workers workers. */
#ifndef CHORALE_NN_TRAIN_REPLICAS_H
#define CHORALE_NN_TRAIN_REPLICAS_H

#include "algos/plan/meetings.h"
#include "nn/train/train.h"

struct replicas;

/* Create the output folder and load the data. settings->layout defines the workers. The request must outlive the
 * replicas, and its job and comm consist of this process alone. Close *replicas even after a failure. */
enum status replicas_open(const struct train_request *request, struct replicas **replicas);
void replicas_close(struct replicas *replicas); /* accepts NULL */

uint64_t replicas_steps(const struct replicas *replicas);
const char *replicas_folder(const struct replicas *replicas);
const struct meetings *replicas_stored_meetings(const struct replicas *replicas); /* NULL without --meetings */
/* Time a few passes on one thread, and append their profile (base/formats/profile.h). This does not affect training. */
enum status replicas_measure(struct replicas *replicas, struct text *profile);

/* Train once, and write the model, metrics.jsonl and summary.json. `meetings` is NULL for fixed partners; otherwise a step is as
 * many passes as there are workers. Progress reports carry the workers' mean loss and the averaged model's accuracy.
 * In a run with checkpoints, a signal writes a checkpoint instead of the summary, and sets *halted. */
enum status replicas_train(struct replicas *replicas, const struct meetings *meetings, bool *halted);

#endif
