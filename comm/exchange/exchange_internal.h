/* exchange_internal.h - the state that exchange.c and exchange_blocking.c share. */
#ifndef CHORALE_COMM_EXCHANGE_INTERNAL_H
#define CHORALE_COMM_EXCHANGE_INTERNAL_H

#include "comm/exchange/exchange.h"
#include "comm/exchange/exchange_calls.h"
#include "comm/exchange/library_thread.h"

/* An event in one of the GPU's queues, timed by polling it from the host. */
struct timed_event {
    struct device_event *event;
    uint64_t seen_ns; /* host time at which the event was first seen complete; 0 until then */
};

/* A bucket in flight. */
struct flight {
    struct act_task task;
    struct exchange_call *call; /* NULL with an external library, and if the exchange is skipped */
    uint64_t started_ns;
    struct timed_event ready; /* completes when the GPU has computed the bucket */
    bool in_library;          /* the exchange is in `library_queue` or `library_thread` */
    uint64_t ticket;          /* of that thread */
    struct timed_event done;  /* completes when the library has reduced the bucket; no event without that queue */
};

/* Queue k runs the k-th exchange of every step, on its own team. A bucket is in each queue at most once. */
struct queue {
    struct team *team;
    struct flight *flight; /* a ring buffer with one entry per bucket */
    uint64_t started, finished;
};

struct exchanges {
    struct exchange_request request; /* request.wire is NULL for plain f32 */
    struct region memory;
    struct text name;
    struct plan_routes routes;
    struct plan_links links;
    struct exchange_calls calls;
    size_t *first_set; /* each route's first set of residuals and run counters, then their number */
    struct queue *queue;
    size_t queues;
    struct exchange_feedback feedback; /* one vector of residuals per set */
    struct codec_statistics encoded;

    struct team *sums_team;     /* NULL without --bn=sync */
    struct exchange_call *sums; /* cached allreduces for --bn=sync, one per vector length */
    size_t sums_made, sums_capacity;
    int *member; /* scratch space for the ranks of a group */
    bool lost;   /* a blocking call failed; the transport might still write to the buffer */

    struct device_queue *library_queue; /* NULL unless an external library works on the GPU */
    void *half;                         /* that queue's 16-bit copy of a bucket; NULL without a wire format */
    enum dtype half_type;
    struct library_thread *library_thread; /* NULL unless MPI overlaps the computation */

    bool in_pass;
    bool stalled;            /* the running pass waits for a bucket */
    struct timed_event idle; /* completes when the GPU has nothing left to compute */
    bool idle_is_last;       /* no work was enqueued after `idle` */
    struct exchange_tally tally;
    uint64_t counted_ns; /* time up to which `tally.flight_ns` has been accumulated */
};

/* Add an interval to tally.flight_ns, counting overlaps once. Callers must add intervals in order of start time. */
void exchanges_count_flight(struct exchanges *exchanges, uint64_t from_ns, uint64_t to_ns);
/* Add to tally.flight_ns the time of all buckets that exchanges_poll() has not returned yet. */
enum status exchanges_count_running(struct exchanges *exchanges, uint64_t now_ns);

#endif
