/* exchange.h - the collectives of a training run.
 *
 * The exchanged vector is cut into buckets, and each bucket's collectives are created once and reused. The bytes
 * sent are checked against the schedule.
 *
 * NCCL has a queue of its own on the GPU, and MPI has a thread, so both overlap the computation as
 * chorale's collectives do. An MPI that was opened without threads blocks the caller instead.
 * The bytes that these libraries send are not counted, and they do not support --wire. */
#ifndef CHORALE_COMM_EXCHANGE_H
#define CHORALE_COMM_EXCHANGE_H

#include <stddef.h>
#include <stdint.h>

#include "algos/plan/agenda.h"
#include "algos/plan/meetings.h"
#include "algos/plan/plan_links.h"
#include "base/status.h"
#include "base/text.h"
#include "comm/collective/comm.h"
#include "comm/collective/external.h"
#include "comm/exchange/timeline.h"

struct exchange_request {
    struct comm *comm;
    const struct spec *spec; /* names the collectives in error messages */
    const struct method_plan *plan;
    const struct bucket *bucket;
    size_t buckets, parameters;
    const struct wire_format *wire;   /* NULL sends f32 */
    struct device *device;            /* NULL if the vectors are in host memory */
    struct external_library *library; /* NULL unless the main exchange is by MPI or NCCL */
    bool sums;                        /* enables exchanges_add() */
    bool has_scaled_loss;             /* the gradients are multiplied to fill the range of f16 */
    struct timeline *timeline;        /* may be NULL */
    bool emulated;                    /* true if the backend only sleeps to mimic a GPU (--device=replay) */
    bool residual_per_turn;           /* each turn of a graph has its own error feedback */
    bool overlaps_forward;            /* the buckets that were started first get the bandwidth first */
    /* A second thread calls exchanges_meet() during the passes. The GPU must have completed the vector by then. */
    bool meets_beside_passes;
    const bool *alive; /* NULL, or one flag per worker; exchanges_mean() then leaves out the dead ones */
};

struct exchanges;

/* Collective. The request's `spec`, `plan`, `bucket` and `wire` must outlive the exchanges. Returns STATUS_REFUSED if the
 * algorithm does not support the worker count or the wire format. */
enum status exchanges_create(const struct exchange_request *request, struct exchanges **exchanges);
void exchanges_destroy(struct exchanges *exchanges); /* accepts NULL */

/* Append to `text` the algorithms that a selector such as --allreduce=auto chose for the first step's buckets. */
void exchanges_describe(const struct exchanges *exchanges, struct text *text);

/* True for the plain spec `nccl` in f32. Its exchanges give sums, which the caller's update must divide. All other
 * allreduces give means. `library` may be NULL. */
bool exchanges_leave_sums(const struct spec *spec, const struct wire_format *wire,
                          const struct external_library *library);
/* True if all workers must start all exchanges in one order; see agenda_request.one_team. */
bool exchanges_share_team(const struct exchanges *exchanges);

const struct bucket *exchanges_buckets(const struct exchanges *exchanges, size_t *count);

/* Start an agenda's exchange of one bucket. `arena` maps the task's arena numbers to memory. On a GPU the exchange is
 * ordered after the work enqueued so far, and before the work enqueued after exchanges_poll() has returned the task. */
enum status exchanges_start(struct exchanges *exchanges, const struct act_task *task, float *const *arena);
/* Get a finished task, or return STATUS_AGAIN. The buckets of an act finish in order. Returns STATUS_INTERNAL if the
 * bytes sent differ from the number that the schedule predicts. */
enum status exchanges_poll(struct exchanges *exchanges, struct act_task *task);
/* Block until exchanges_poll() has a task to return. */
enum status exchanges_wait(struct exchanges *exchanges);

/* Return true if the transport might still access an exchanged vector, which must then not be freed. */
bool exchanges_in_flight(const struct exchanges *exchanges);
/* Return true if an exchange is in flight and no progress thread exists. Call exchanges_poll() regularly then. */
bool exchanges_need_driving(const struct exchanges *exchanges);

/* The tally needs to know when a pass begins and ends, and when other work enters the GPU's compute queue. */
void exchanges_note_pass(struct exchanges *exchanges, bool running);
void exchanges_note_stall(struct exchanges *exchanges, bool stalled); /* the running pass waits for a bucket */
void exchanges_note_gpu_work(struct exchanges *exchanges);

/* This worker's error-feedback state of a lossy wire format. It may be read and written while nothing is in flight. */
struct exchange_feedback {
    float *residuals;
    size_t count;   /* number of residuals; 0 without error feedback */
    uint32_t *runs; /* counts the exchanges of each bucket, to seed random formats */
    size_t counters;
};
struct exchange_feedback exchanges_feedback(const struct exchanges *exchanges);
/* The same for the links of gossip. Their copies are on the side of the vectors. */
const struct plan_links *exchanges_links(const struct exchanges *exchanges, struct link_state *state);

/* Communication totals of one step. */
struct exchange_tally {
    size_t bytes;        /* payload of the exchanges that were started */
    uint64_t flight_ns;  /* time with at least one bucket in flight, overlapped or not */
    uint64_t blocked_ns; /* time that the compute thread or the GPU spent waiting for communication */
    uint64_t inside_ns;  /* the part of blocked_ns that was spent inside backend->step() */
};
/* Store the totals of the step that ends at `now_ns` in *tally, and reset the counters for the next step. */
enum status exchanges_take(struct exchanges *exchanges, uint64_t now_ns, struct exchange_tally *tally);
/* Discard the tally and start a new one at `now_ns`. */
void exchanges_mark(struct exchanges *exchanges, uint64_t now_ns);

/* Return how long exchanges have blocked inside the backend's step() during the current step. */
uint64_t exchanges_inside_ns(const struct exchanges *exchanges);

/* Return this worker's encoding statistics over all completed exchanges. */
struct codec_statistics exchanges_wire(const struct exchanges *exchanges);

/* The blocking sum of --bn=sync, as a callback on the exchanges. It adds to the tally's times, but not to its bytes. */
enum status exchanges_add(void *context, double *values, size_t count);

/* Collective. Average a vector in place, with identical bits on all workers. The exchange_tally does not count this
 * call. `what` names the call in error messages. */
enum status exchanges_mean(struct exchanges *exchanges, const char *what, float *vector, size_t count);
/* Like exchanges_mean(), for the sum. */
enum status exchanges_total(struct exchanges *exchanges, const char *what, float *vector, size_t count);

/* Blocking calls for all members of a meeting or a join. Average a model-sized vector among them. With `latest`, copy it
 * from the source to the members that are behind. */
enum status exchanges_meet(struct exchanges *exchanges, const struct meetings_entry *entry, bool latest, float *vector);
/* Copy `state` from the source to the members that are behind. The exchange_tally does not count this call. */
enum status exchanges_copy_state(struct exchanges *exchanges, const struct meetings_entry *entry, float *state,
                                 size_t count);
/* The same for a number in host memory. */
enum status exchanges_copy_count(struct exchanges *exchanges, const struct meetings_entry *entry, uint64_t *count);

#endif
