/* epoch_copies.h - logs the consensus distance of epochs that end without a pause.
 *
 * Measuring the distance takes an allreduce of the model, which would distort the step times. So each worker only
 * copies its parameters to host memory, and the workers compare their copies in the next pause. */
#ifndef CHORALE_NN_TRAIN_EPOCH_COPIES_H
#define CHORALE_NN_TRAIN_EPOCH_COPIES_H

#include "nn/train/trainer.h"

/* Allocate all copies, so that no step has to. */
enum status epoch_copies_open(struct trainer *trainer);
/* True if the log needs the distance after `step`. */
bool epoch_copies_due(const struct trainer *trainer, uint64_t step);
/* True if it is due, but the run has to pause because it keeps no further copy. */
bool epoch_copies_need_pause(const struct trainer *trainer, uint64_t step);
/* Copy the parameters after `step`, whose row the metrics must have. Nothing is sent. */
enum status epoch_copies_take(struct trainer *trainer, uint64_t step);
/* Collective. Log the distances of all copies. Call this in each pause, before an evaluation or a checkpoint. */
enum status epoch_copies_compare(struct trainer *trainer);

#endif
