/* survivor.h - what a worker of a live run keeps from one generation of its job to the next (--tolerate).
 *
 * That is its ledger (comm/live/ledger.h), and after a failure a copy of its vectors in host memory. So the survivors
 * go on from their present models. The plan and the data order keep all workers of generation 0, as a repeat does.
 *
 * A failure in a pause makes the run repeat that pause, with the workers that are alive before the next pass. A repeat of
 * the list evaluates the same workers, and averages their running statistics. */
#ifndef CHORALE_NN_TRAIN_SURVIVOR_H
#define CHORALE_NN_TRAIN_SURVIVOR_H

#include "comm/live/ledger.h"
#include "nn/train/undo.h"

struct survivor;

enum status survivor_create(const struct job *job, struct survivor **survivor);
void survivor_destroy(struct survivor *survivor); /* accepts NULL */
struct ledger *survivor_ledger(const struct survivor *survivor);

/* A generation calls one of these two, once its vectors exist. Both are collective. */

/* No worker has a model yet. The ledger takes ownership of `list`, even after a failure. `mark` is that of rank 0. */
enum status survivor_begin(struct survivor *survivor, struct trainer *trainer, struct meetings *list,
                           struct meetings_log_mark mark);
/* Go on with the run. This sets trainer->first, and points `metrics` at data that is valid until the next pause. */
enum status survivor_continue(struct survivor *survivor, struct trainer *trainer, struct metrics_request *metrics);

/* A pause begins after `steps` steps. The pause after the final acts counts as one more. This sets trainer->alive. */
enum status survivor_enter_pause(struct survivor *survivor, struct trainer *trainer, uint64_t steps);
/* Collective. Remember the metrics, for the case of a failure after this pause. */
enum status survivor_leave_pause(struct survivor *survivor, struct trainer *trainer);
/* On rank 0, print the deaths and joins that are new. The follower may be running. */
void survivor_tell(struct survivor *survivor, const struct trainer *trainer);

/* The generation has failed, and its follower has ended. Copy the vectors. `undo` may be NULL. `has_joined` is true if
 * this worker has received a model in this generation, which the list might not know yet. */
enum status survivor_keep(struct survivor *survivor, const struct trainer *trainer, const struct undo *undo,
                          bool has_joined);

json_t *survivor_changes_json(struct survivor *survivor); /* a new array for summary.json */

#endif
