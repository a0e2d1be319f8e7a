/* plan_routes.c - see plan_routes.h. */
#include "algos/plan/plan_routes.h"

#include <string.h>

#include "algos/plan/meetings.h"
#include "algos/plan/plan_wire.h"
#include "base/rng.h"

size_t plan_routes_find(const struct plan_routes *routes, const struct act *act, uint64_t number)
{
    for (size_t r = 0; r < routes->count; r++) {
        const struct plan_route *route = &routes->route[r];
        if (route->number == number && route->act.vector == act->vector && route->act.sent == act->sent &&
            strcmp(route->act.by, act->by) == 0)
            return r;
    }
    return routes->count;
}

static enum status add_step(const struct method_plan *plan, struct plan_step when, struct region *memory,
                            struct plan_routes *routes)
{
    struct script script;
    uint64_t number = 0;
    TRY(plan_script(plan, 0, when, &script));
    for (const struct act *act = script.act; act < script.act + script.acts; act++) {
        if (act->kind == ACT_EXCHANGE && plan_routes_find(routes, act, number) == routes->count) {
            TRY(GROW_IN(memory, routes->route, routes->capacity, routes->count + 1));
            routes->route[routes->count++] =
                (struct plan_route){*act, number, plan_carrier(plan, act->by), plan_centres(plan, act)};
        }
        number += act->kind == ACT_EXCHANGE;
    }
    return STATUS_OK;
}

enum status plan_routes_list(const struct method_plan *plan, struct region *memory, struct plan_routes *routes)
{
    *routes = (struct plan_routes){.route = nullptr};
    for (uint64_t step = 0; step < plan->cycle.start + 2 * plan->cycle.period + 2; step++) {
        TRY(add_step(plan, (struct plan_step){.step = step, .rate = 1}, memory, routes));
        TRY(add_step(plan, (struct plan_step){.step = step + 1, .rate = 1, .finishes = true}, memory, routes));
    }
    return STATUS_OK;
}

void plan_routes_update(const struct method_plan *plan, struct plan_routes *routes)
{
    for (size_t r = 0; r < routes->count; r++)
        routes->route[r].centred = plan_centres(plan, &routes->route[r].act);
}

bool plan_route_has_residuals(const struct plan_route *route, const struct wire_format *wire)
{
    const bool handles_errors = route->act.sent != NO_VECTOR || route->centred;
    return !handles_errors && wire_format_changes(wire, DTYPE_F32) && wire_format_has_feedback(wire);
}

uint64_t plan_route_key(const struct method_plan *plan, const struct plan_route *route, uint64_t step, size_t b,
                        size_t buckets, uint32_t *runs)
{
    const uint64_t key_of_step = rng_key(plan->seed, "exchange", step, route->number * buckets + b);
    if (route->act.sent != NO_VECTOR)
        return key_of_step;
    ++*runs;
    /* The trainer saves the counts only with residuals. A plain collective's key has 32 bits. */
    return route->centred || plan->page > 0 ? (uint32_t)key_of_step : *runs;
}

bool plan_could_drift(const struct carrier *carrier, const struct shape *shape)
{
    const bool has_equal_bits = shape->workers == 1 || (shape->traits & TRAIT_EQUAL_BITS) != 0;
    return carrier->averages && !has_equal_bits;
}

static enum status check_drift(const struct carrier *carrier, const struct shape *shape)
{
    if (!plan_could_drift(carrier, shape))
        return STATUS_OK;
    return fail(STATUS_REFUSED,
                "%s can round differently on each of the %d workers, so their parameters could drift apart. Use an "
                "algorithm with the equal-bits trait (TRAIT_EQUAL_BITS), such as ring, or declare that trait in "
                "your own if chorale verify reports bitwise identical results",
                spec_name(&carrier->allreduce), shape->workers);
}

enum status plan_route_shape(const struct method_plan *plan, const struct act *act, size_t count,
                             const struct wire_format *wire, struct shape **shape)
{
    TRY(plan_shape(plan, act, count, shape));
    TRY(check_drift(plan_carrier(plan, act->by), *shape));
    return traffic_check_exchange(plan, act, *shape, wire);
}

enum status plan_mean_shape(const struct method_plan *plan, const struct plan_routes *routes, int workers, size_t count,
                            struct shape **shape)
{
    const struct carrier *carrier = routes->count > 0 ? routes->route[0].carrier : nullptr;
    if (!plan->facts.exact || carrier == nullptr || !carrier->averages)
        return meetings_shape(workers, shape);
    const struct shape_request request = {.layout = &plan->layout, .count = count};
    TRY(spec_shape_for(&carrier->allreduce, &request, shape));
    return check_drift(carrier, *shape);
}
