/* msccl_run.h - checks by symbolic execution that an MSCCL file is an allreduce, and records the data flow.
 *
 * Sends are assumed to be buffered without limit. These faults return STATUS_FORMAT with file and line:
 *  - a send or receive without a partner, or with a different cnt;
 *  - steps that wait for each other in a cycle;
 *  - conflicting steps that no dependency orders (MSCCL itself does not detect such races);
 *  - reading unwritten data, adding different vector chunks, or adding a contribution twice;
 *  - an output chunk that lacks a contribution at the end.
 */
#ifndef CHORALE_ALGOS_MSCCL_RUN_H
#define CHORALE_ALGOS_MSCCL_RUN_H

#include "algos/formats/msccl.h"

#define MSCCL_NO_STEP SIZE_MAX

struct msccl_run {
    size_t *order;   /* [steps] a valid execution order */
    size_t *touch;   /* [steps + 1] index of each step's first entry in leaf[] and complete[] */
    size_t *to;      /* [steps] the receive that matches a send */
    size_t *from;    /* [steps] the send that matches a receive */
    uint32_t *block; /* [steps] the block a step is in */
    int32_t *gpu;    /* [blocks] the gpu a block is in */
    uint32_t *leaf;  /* for each chunk that a step handles, its original position in the vector */
    bool *complete;  /* The step adds the last contribution to this chunk. */
    struct region memory;
};

/* Returns STATUS_REFUSED if the file is too large to check. On success, release with msccl_run_release(). */
enum status msccl_run(const struct msccl *msccl, struct msccl_run *run);
void msccl_run_release(struct msccl_run *run);

#endif
