/* repeat.h - --meetings: real workers repeat an asynchronous run from its list (algos/plan/meetings.h).
 *
 * A step is the part of the list that holds as many passes as there are workers. A worker performs its own entries of
 * that part, which can include several passes or none. Between steps all workers are at the same point of the list.
 * So the trainer's collectives for metrics and evaluation cannot deadlock with a meeting.
 *
 * The process of a dead worker keeps running. It only takes part in these collectives until it joins again. */
#ifndef CHORALE_NN_TRAIN_REPEAT_H
#define CHORALE_NN_TRAIN_REPEAT_H

#include "nn/train/trainer.h"

/* Collective. With --meetings, set trainer->meetings. Fails if the list does not fit the run or differs between workers. */
enum status repeat_read(struct trainer *trainer);
/* Prepare a real worker to follow that list, if there is one. */
enum status repeat_open(struct trainer *trainer);

/* Collective. This replaces acts_step(), and leaves nothing in flight. `pass` gets the trainer as its context. */
enum status repeat_step(struct trainer *trainer, struct plan_step when, acts_pass *pass);

/* Both members of a join call this. It needs no list, and does not wait for a GPU's compute queue in a live run. */
enum status repeat_join(const struct trainer *trainer, const struct meetings_entry *entry);

/* Collective. With --meetings, wait for all workers. The wait does not time out while one of them makes passes. */
enum status repeat_barrier(const struct trainer *trainer);

#endif
