/* undo.h - the values that a worker's vectors had before its latest meeting, in a live run with --tolerate.
 *
 * The follower's thread writes them. Another thread may read them once that has ended. */
#ifndef CHORALE_NN_TRAIN_UNDO_H
#define CHORALE_NN_TRAIN_UNDO_H

#include "nn/train/trainer.h"

struct undo;

/* Allocate one arena for each exchange of a meeting. The trainer is borrowed. Destroy *undo even after a failure. */
enum status undo_create(const struct trainer *trainer, struct undo **undo);
void undo_destroy(struct undo *undo); /* accepts NULL */

void undo_begin(struct undo *undo); /* a meeting begins */
/* Copy a vector that the meeting is about to change. On a GPU this does not wait for the compute queue. */
enum status undo_keep(struct undo *undo, int vector);
void undo_end(struct undo *undo); /* all its exchanges have succeeded */

/* Return the former values of a vector, or NULL if the meeting has not touched it. */
const float *undo_former(const struct undo *undo, int vector);
/* Otherwise the transport can still write to the touched vectors. */
bool undo_has_ended(const struct undo *undo);

#endif
