/* tolerance.h - continues a run in the next generation of its job (--tolerate). docs/recovery.md has the rules.
 *
 * Each generation builds a new trainer, and this state outlives them. Methods that mix over a graph continue from a
 * snapshot in each worker's memory. All workers take it after the same step, while no exchange is in flight.
 * A live run continues from the present models (survivor.h), and the other methods from the last checkpoint.
 *
 * A dropped worker can wake up in the middle of writing or deleting a file. Each generation therefore reaches the run's
 * folder as FOLDER/.generation-N-JOB/.., and the next generation removes that subfolder. All later file operations of the
 * dropped worker then fail, without a gap between a check and the operation.
 *
 * Behind a firewall that rejects connections, two parts of a job can each take the other for dead. Only one of them can
 * create the next subfolder, and the other fails.
 *
 * The trainer calls these functions in the order below. Without --tolerate they do nothing. */
#ifndef CHORALE_NN_TRAIN_TOLERANCE_H
#define CHORALE_NN_TRAIN_TOLERANCE_H

#include "nn/train/trainer.h"

/* Collective. Agree on the run's history, and adapt trainer->settings. Sets trainer->folder if the run has one.
 * In generation 0, refuse a run that could not continue with fewer workers. */
enum status tolerance_begin(struct trainer *trainer);
/* Collective. Call it once trainer->folder exists. Afterwards no earlier generation can change that folder. */
enum status tolerance_claim_folder(const struct trainer *trainer);
/* Return the path through which to change files in trainer->folder. */
const char *tolerance_folder(const struct trainer *trainer);
/* Return NULL unless this is a live run with --tolerate. */
struct survivor *tolerance_survivor(const struct trainer *trainer);
/* Returns true if that run has begun in an earlier generation. */
bool tolerance_continues(const struct trainer *trainer);
/* A checkpoint of so many workers is about to be read. If it could be that of this job's survivors, allow the change of
 * the worker count in trainer->settings, because the missing workers return with the new job. */
void tolerance_expect_checkpoint(const struct trainer *trainer, int workers);
/* Set the first step and the data position if there is a snapshot. */
void tolerance_position(struct trainer *trainer);
/* Collective. Load the snapshot or the live run's model, if there is one. A worker without the snapshot gets a
 * neighbour's. */
enum status tolerance_restore(struct trainer *trainer, struct metrics_request *metrics);
/* Record and print the membership changes. Returns true if an earlier generation has already begun to train. */
bool tolerance_announce(struct trainer *trainer);

/* Returns true if a snapshot follows `steps` steps. The caller must then drain that step. */
bool tolerance_snapshot_due(const struct trainer *trainer, uint64_t steps);
/* Collective. Call it after each step, and after its evaluation and checkpoint (`saved`). Returns STATUS_PEER_LOST on
 * all workers to end the generation, so that a restarted worker can join. */
enum status tolerance_step(struct trainer *trainer, uint64_t steps, bool saved);
json_t *tolerance_json(const struct trainer *trainer); /* a new reference for summary.json */
/* Collective. Record trainer->folder and the error `status`, or wait until rank 0 has written the results. */
enum status tolerance_end(struct trainer *trainer, enum status status);

#endif
