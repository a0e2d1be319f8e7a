/* runner.h - runs the library's calls on a comm, and caches their collectives. One thread at a time uses a runner. */
#ifndef CHORALE_COMM_LIBRARY_RUNNER_H
#define CHORALE_COMM_LIBRARY_RUNNER_H

#include <stdatomic.h>
#include <sys/queue.h>

#include "base/memory.h"
#include "comm/collective/comm.h"
#include "comm/library/gpu.h"
#include "comm/library/residuals.h"
#include "comm/library/widening.h"

/* The first five values equal those of chorale_collective. */
enum call_kind {
    CALL_ALLREDUCE,
    CALL_BROADCAST,
    CALL_ALLGATHER,
    CALL_REDUCE_SCATTER,
    CALL_MIX,
    CALL_BARRIER,
    CALL_CLOSE,
    CALL_USE_GPU
};

struct call {
    enum call_kind kind;
    const char *spec;
    const void *input;
    void *output;
    size_t bytes; /* the length of the vector, or of one worker's block in allgather and reduce-scatter */
    enum dtype dtype;
    enum reduce_op op;
    int root;
    uint64_t step;
    bool is_exact;   /* the wire format does not apply */
    float *residual; /* the caller's error feedback, with `step` as the seed; if NULL, the runner keeps both */
    enum status (*own)(struct comm *comm, void *context); /* if set, this function is the whole call */
    void *context;
    int gpu;                          /* the number for CALL_USE_GPU */
    struct device_event *input_event; /* set if the buffers are on the GPU; the owner of the call destroys it */
    double deadline;                  /* the group's deadline when the call was made; 0 = when it runs */
};

/* The owner sets the first three fields and releases them after runner_release(). */
struct runner {
    struct comm *comm;
    const struct layout *layout;
    struct wire_format wire;
    TAILQ_HEAD(cache, cached) cache; /* most recently used first */
    size_t entries, scratch;         /* the cache's length, and its bytes of scratch memory */
    struct residuals residuals;
    uint32_t runs;
    void *staging; /* the vector of calls that cannot run in the caller's buffers */
    size_t staging_bytes;
    struct widening widening;
    struct gpu gpu;             /* The owner closes it after the comm. */
    _Atomic uint64_t overflows; /* finite results that became infinite on their return to a 16-bit vector */
};

/* The vector on which a call's schedule runs. It is an f32 copy if a wire format encodes a 16-bit buffer. */
struct operand {
    size_t count, element_bytes;
    enum dtype dtype;
    const struct wire_format *wire; /* the runner's, or NULL if the elements travel as they are */
};

const char *call_name(enum call_kind kind);
const char *call_default_spec(enum call_kind kind);
bool calls_are_alike(const struct call *a, const struct call *b); /* ignores the buffers and the step */
size_t call_element_bytes(const struct call *call);               /* 1 for broadcast and allgather */

void runner_init(struct runner *runner);
void runner_release(struct runner *runner);
/* Check that the call's spec supports the workers and the wire format. Thread-safe. */
enum status runner_check(const struct runner *runner, const struct call *call);
/* True if the wire format is meant for such a call. Only runner_shape() tells whether its schedule can use it. */
bool runner_wire_applies(const struct runner *runner, const struct call *call);
/* Create the schedule of a call, and describe the vector that it runs on. Needs no comm. The caller destroys *shape. */
enum status runner_shape(const struct runner *runner, const struct call *call, struct shape **shape,
                         struct operand *operand);
/* Append the canonical names of the schedule that runs an allreduce, and of the format of its messages. Thread-safe. */
enum status runner_resolve(const struct runner *runner, const struct call *call, struct text *schedule,
                           struct text *wire);
enum status runner_run(struct runner *runner, const struct call *call);

#endif
