/* plan_links.h - the state that gossip keeps under a wire format with pages (mixing_keep_links() in mixing.h).
 *
 * Each route that keeps links has one slot for each turn of its graph's period and each bucket. A slot holds a worker's
 * copies of what it has sent and received there. The slot's first exchange is fresh: it sends f32, and so needs no copies.
 * All workers must agree on which slots have started, and they can start afresh at any moment without harm. */
#ifndef CHORALE_ALGOS_PLAN_LINKS_H
#define CHORALE_ALGOS_PLAN_LINKS_H

#include "algos/plan/plan_routes.h"

constexpr int LINKS_PERIOD_MOST = 64;

/* The slots are the same on all workers. A zeroed struct has none. */
struct plan_links {
    size_t slots;
    size_t count;   /* floats in all slots */
    size_t *offset; /* of each slot's copies, and then `count` */
    /* The remaining fields are private. */
    const struct plan_routes *routes;
    size_t *first_slot; /* of each route, and then `slots` */
    size_t buckets;
};

/* One worker's state. Zeros mean that all slots are fresh. */
struct link_state {
    float *copies;
    bool *is_started; /* one flag per slot */
};

/* Return STATUS_REFUSED unless all exchanges of a plan with `keeps_links` can use this format. */
enum status plan_links_check(const struct method_plan *plan, const struct wire_format *wire);
/* List the slots in `memory`. `routes` must outlive them. */
enum status plan_links_list(const struct method_plan *plan, const struct plan_routes *routes,
                            const struct bucket *bucket, size_t buckets, struct region *memory,
                            struct plan_links *links);
/* Return the slot of bucket `b` in a turn of route `r`, or links->slots if the route keeps no links. */
size_t plan_links_slot(const struct plan_links *links, size_t r, uint64_t turn, size_t b);
/* Return true if this is the first exchange of its slot, and note that the slot has started. */
bool plan_links_start(const struct plan_links *links, size_t slot, bool *is_started);
/* Return the number of steps at the beginning of a run in which links start, or a few more. It is 0 without links. */
uint64_t plan_links_first_steps(const struct method_plan *plan);
/* Return a hash of the nodes and buckets. A stored state is of no use under another hash. */
uint64_t plan_links_hash(const struct method_plan *plan, const struct bucket *bucket, size_t buckets);

/* Follows which exchanges of a run are fresh, for callers that have no data. A zeroed struct finds none. */
struct link_starts {
    struct plan_routes *routes;
    struct plan_links links;
    bool *is_started;
};
enum status link_starts_open(const struct method_plan *plan, const struct bucket *bucket, size_t buckets,
                             struct region *memory, struct link_starts *starts);
/* Like plan_links_start(). See struct plan_route for `number`. */
bool link_starts_note(const struct link_starts *starts, const struct act *exchange, uint64_t number, size_t b);

#endif
