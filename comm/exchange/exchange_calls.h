/* exchange_calls.h - the cached collectives of a method's routes, for the trainer and the library.
 * It has no thread or clock. One thread at a time may use it. */
#ifndef CHORALE_COMM_EXCHANGE_CALLS_H
#define CHORALE_COMM_EXCHANGE_CALLS_H

#include "algos/plan/agenda.h"
#include "algos/plan/plan_links.h"
#include "comm/collective/comm.h"

constexpr int MAX_CACHED_PERIOD = 64; /* graphs with a longer period get new collectives in each turn */

/* A prepared collective for one bucket. */
struct exchange_call {
    struct shape *shape;
    struct collective *collective;
    size_t bytes;   /* bytes that this worker is expected to send */
    uint64_t phase; /* the carrier_phase() for which the collective was built */
    bool is_fresh;  /* likewise; see plan_links.h */
};

/* The caller sets all fields but the last, and owns what they point to. */
struct exchange_calls {
    struct comm *comm;
    const struct method_plan *plan;
    const struct plan_routes *routes;
    const struct bucket *bucket;
    size_t buckets;
    const struct spec *spec; /* names the collectives whose request has no name */
    bool limits_in_flight;   /* as overlap_in_flight() says */
    const struct plan_links *links;
    struct link_state linked; /* Its copies are on the side of the vectors. */
    struct call_cache {
        size_t slots;
        struct exchange_call *call;
    } * cache; /* one per route; `call` is indexed by (phase % slots) * buckets + bucket */
};

/* Return the period of a route's graph, or 0 if it is too long to cache. */
size_t exchange_cached_period(const struct plan_route *route);
enum status exchange_calls_open(struct exchange_calls *calls, struct region *memory);
void exchange_calls_clear(const struct exchange_calls *calls); /* releases all collectives */
/* Find the collective of bucket `b` in a turn of route `r`, or build it from the request's team, name, wire format, residual and device. */
enum status exchange_calls_find(const struct exchange_calls *calls, size_t r, uint64_t turn, size_t b,
                                struct collective_request request, struct exchange_call **call);
/* Start the task's call on the whole vectors `from`, `to` and `sent` (or NULL). See plan_route_key() for `runs`. */
enum status exchange_calls_start(const struct exchange_calls *calls, size_t r, const struct act_task *task,
                                 const struct exchange_call *call, float *const vector[3], uint32_t *runs);

/* Run call->shape once on `request.count` floats. If the running collective fails, set *lost, which may be NULL. */
enum status exchange_call_run(struct comm *comm, struct collective_request request, struct exchange_call *call,
                              const float *input, float *output, bool *lost);
/* Get the traffic of a finished call. Returns STATUS_INTERNAL if its bytes differ from the schedule's. */
enum status exchange_call_traffic(const struct exchange_call *call, struct collective_traffic *traffic);
void exchange_call_release(struct exchange_call *call);

#endif
