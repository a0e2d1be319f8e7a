/* apply.h - turns the actions of a schedule into the work of an engine. Every driver uses these functions, so real and
 * simulated workers compute the same bits on every engine. The driver completes the actions. Private to comm/. */
#ifndef CHORALE_COMM_ENGINE_APPLY_H
#define CHORALE_COMM_ENGINE_APPLY_H

#include "comm/engine/engine.h"

/* Set the fields that follow from the schedule. The work must have its type, operator and wire format. */
void work_fit(struct work *work, const struct shape *shape);
/* Set the vectors of the next run. */
void work_use(struct work *work, const void *input, void *output);
/* Return the divisor of the sum after this reduction. */
double work_divisor(const struct work *work, const struct op *op);

/* Begin a run. Call this again after STATUS_AGAIN, and post nothing else before it succeeds. */
enum status apply_begin(struct work *work);
/* Perform the parcel's action, which is local and no reduction. STATUS_AGAIN is as in the engine's round(). */
enum status apply_local(struct work *work, struct parcel *parcel);

/* True if a reduction can join the batch. `parcel` holds its operand, or is NULL for a local one. */
bool batch_takes(const struct batch *batch, const struct action *reduction, const struct parcel *parcel);
/* Add a reduction that the batch takes. Later reductions may depend on it, but no other action before batch_post(). */
enum status batch_add(struct work *work, struct batch *batch, const struct action *reduction, struct parcel *parcel);
/* Post the reductions of a batch that is not empty. It is empty afterwards, but still lists its parcels. */
enum status batch_post(struct work *work, struct batch *batch);

#endif
