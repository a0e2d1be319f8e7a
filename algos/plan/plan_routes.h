/* plan_routes.h - the recurring exchanges of a plan. A route has the same vector, carrier and position in each of its
 * steps. Executors keep one set of residuals per route, which all its turns share.
 * The trainer, the library and the ensemble take the rules of an exchange from here, so that their bits are equal. */
#ifndef CHORALE_ALGOS_PLAN_ROUTES_H
#define CHORALE_ALGOS_PLAN_ROUTES_H

#include "algos/plan/plan.h"
#include "algos/plan/traffic.h"

struct plan_route {
    struct act act;
    uint64_t number; /* counts the earlier exchanges of the step */
    const struct carrier *carrier;
    bool centred; /* see plan_centres() */
};

struct plan_routes {
    struct plan_route *route; /* in the order of their first use */
    size_t count, capacity;
};

/* List the routes of all steps and of the final acts. The list lives in `memory`. */
enum status plan_routes_list(const struct method_plan *plan, struct region *memory, struct plan_routes *routes);
/* Adapt the list after its plan was replaced by one with the same routes. */
void plan_routes_update(const struct method_plan *plan, struct plan_routes *routes);
/* Return the index of an exchange's route, or routes->count if it has none. */
size_t plan_routes_find(const struct plan_routes *routes, const struct act *act, uint64_t number);
/* Return true if a route keeps its encoding error for the next exchange. `wire` may be NULL. */
bool plan_route_has_residuals(const struct plan_route *route, const struct wire_format *wire);
/* Return the seed of a random wire format for bucket `b`. *runs counts the exchanges that encode the vector itself. */
uint64_t plan_route_key(const struct method_plan *plan, const struct plan_route *route, uint64_t step, size_t b,
                        size_t buckets, uint32_t *runs);
/* Whether the carrier averages with a schedule that can round differently on each worker. */
bool plan_could_drift(const struct carrier *carrier, const struct shape *shape);
/* Like plan_shape(), but refuse unequal bits and an unsuitable wire format. Free *shape even after a failure. */
enum status plan_route_shape(const struct method_plan *plan, const struct act *act, size_t count,
                             const struct wire_format *wire, struct shape **shape);
/* Create the schedule that averages `count` elements outside the acts, such as batch-norm statistics. An exact method
 * uses its own allreduce, without a wire format; other methods, MPI and NCCL use a ring of `workers`. Free it with
 * shape_destroy(). */
enum status plan_mean_shape(const struct method_plan *plan, const struct plan_routes *routes, int workers, size_t count,
                            struct shape **shape);

#endif
