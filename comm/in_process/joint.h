/* joint.h - runs one collective for all its workers in the calling thread, without a communicator.
 *
 * It uses the executor's interpreter, slices, kernels and wire formats, so the results and bytes equal a real run's. */
#ifndef CHORALE_COMM_JOINT_H
#define CHORALE_COMM_JOINT_H

#include "algos/plan/traffic.h"

struct space;

/* The collective uses the same range of each vector. `sent` and `residual` have the meaning that comm.h describes. */
struct joint_member {
    float *vector;                /* input and output */
    float *sent;                  /* set on all members for a compressed exchange, and otherwise NULL */
    float *residual;              /* needed if the format uses error feedback and `sent` is NULL */
    float *links;                 /* the state of this very range, if the schedule has links */
    size_t bytes_sent;            /* joint_run() adds to this count */
    struct codec_statistics wire; /* and to these losses */
};

struct joint_request {
    const struct shape *shape;   /* a graph's schedule computes weighted sums, and an allreduce computes the mean */
    struct joint_member *member; /* one for each rank of the schedule */
    size_t offset, count;        /* elements */
    struct encoding encoding;    /* segment 0 selects the default of comm_open() */
    size_t scratch;              /* as in struct comm_request */
    struct space *space;         /* of the members' vectors and links */
    uint64_t key;                /* seeds random formats: the run's number from 1, or a compressed exchange's key */
};

/* Returns STATUS_REFUSED for an unsuitable wire format, and STATUS_FORMAT for a faulty schedule. On a GPU, the run follows
 * the work in the compute queue, and is complete when this returns. */
enum status joint_run(const struct joint_request *request);
/* Check only the wire format, without the members. `compressed` says whether they will have `sent`. */
enum status joint_check(const struct joint_request *request, bool compressed);

#endif
