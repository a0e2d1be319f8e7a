/* msccl_plan.h - converts the steps of an MSCCL file to a schedule.
 *
 * Each MSCCL channel becomes the lane with the same number, shared by all its thread blocks. Messages keep their order.
 * Other steps stay ordered only if they conflict. A conflict between lanes gets a WAIT.
 *
 * MSCCL can store any chunk at any offset. Our chunks differ in size, so chunk c only fits at offset c. If the file
 * stores chunk c anywhere else, we use offset c of a scratch vector instead. An input chunk that would clash with the
 * output is first copied to scratch.
 *
 * A message gets the earliest round that suits both ends. Ops that use received data get a later round. If these
 * constraints form a cycle, the file relies on buffered sends and would hang with large messages.
 */
#ifndef CHORALE_ALGOS_MSCCL_PLAN_H
#define CHORALE_ALGOS_MSCCL_PLAN_H

#include "algos/formats/msccl_run.h"
#include "algos/schedule.h"

struct msccl_plan {
    uint32_t scratch, rounds;
    struct op *op; /* all ops, sorted by GPU, then by round */
    size_t ops;
    size_t *first; /* [workers * rounds + 1] index of the first op of each (gpu, round) */
};

/* Returns STATUS_FORMAT if the messages can deadlock, and STATUS_REFUSED if the plan is too large. On success, release
 * with msccl_plan_release(). */
enum status msccl_plan(const struct msccl *msccl, const struct msccl_run *run, struct msccl_plan *plan);
void msccl_plan_release(struct msccl_plan *plan);

#endif
