/* plan_links.c - see plan_links.h. */
#include "algos/plan/plan_links.h"

#include "algos/plan/plan_wire.h"
#include "algos/sum_error.h"
#include "base/hash.h"

/* ---- what cannot work ---- */

static enum status check_graph(const struct method_plan *plan, const struct carrier *carrier,
                               const struct wire_format *wire)
{
    const char *graph = option_text(&plan->spec.options, carrier->key), *format = wire->codec->name;
    const uint64_t period = mixing_period(carrier->mixing);
    bool is_stable = true;
    if ((carrier->others & ~carrier->models) != 0)
        return fail(STATUS_REFUSED,
                    "--wire=%s: %s also gossips a vector that is no model, and changes too fast for differences: use "
                    "--wire=f16, bf16 or int8",
                    format, plan->method->name);
    if (period == 0 || period > LINKS_PERIOD_MOST)
        return fail(
            STATUS_REFUSED,
            "--wire=%s sends the difference from a link's last message, but the graph %s does not repeat within "
            "%d turns: use %s=one-peer-exponential",
            format, graph, LINKS_PERIOD_MOST, carrier->key);
    if (!wire->is_unchecked && wire_format_has_rounding(wire) && plan->layout.nodes > 1)
        TRY(mixing_links_are_stable(carrier->mixing, sum_error_of(wire, 1).error, &is_stable));
    if (is_stable)
        return STATUS_OK;
    return fail(STATUS_REFUSED,
                "--wire=%s: the graph %s amplifies the rounding errors, so the models would diverge: use more bits, or "
                "smaller weights for the neighbours",
                format, graph);
}

enum status plan_links_check(const struct method_plan *plan, const struct wire_format *wire)
{
    for (const struct carrier *carrier = plan->carrier; carrier < plan->carrier + plan->carriers; carrier++)
        if (carrier->used && carrier->mixing != nullptr)
            TRY(check_graph(plan, carrier, wire));
    return STATUS_OK;
}

/* ---- slots ---- */

static enum status count_copies(const struct method_plan *plan, const struct act *act, size_t count, size_t *floats)
{
    struct shape *shape = nullptr;
    TRY(plan_shape(plan, act, count, &shape));
    *floats = shape->links > 0 ? shape->links * mixing_link_elements(shape, count) : 0;
    shape_destroy(shape);
    return STATUS_OK;
}

enum status plan_links_list(const struct method_plan *plan, const struct plan_routes *routes,
                            const struct bucket *bucket, size_t buckets, struct region *memory,
                            struct plan_links *links)
{
    *links = (struct plan_links){.routes = routes, .buckets = buckets};
    if (!plan->keeps_links)
        return STATUS_OK;
    TRY(NEW_IN(memory, links->first_slot, routes->count + 1));
    for (size_t r = 0; r < routes->count; r++) {
        if (plan_keeps_links(plan, &routes->route[r].act))
            links->slots += mixing_period(routes->route[r].carrier->mixing) * buckets;
        links->first_slot[r + 1] = links->slots;
    }
    TRY(NEW_IN(memory, links->offset, links->slots + 1));
    for (size_t r = 0; r < routes->count; r++) {
        struct act act = routes->route[r].act;
        for (size_t slot = links->first_slot[r], k = 0; slot < links->first_slot[r + 1]; slot++, k++) {
            size_t floats = 0;
            act.turn = k / buckets;
            TRY(count_copies(plan, &act, bucket[k % buckets].count, &floats));
            links->offset[slot + 1] = links->count += floats;
        }
    }
    return STATUS_OK;
}

size_t plan_links_slot(const struct plan_links *links, size_t r, uint64_t turn, size_t b)
{
    if (links->slots == 0 || r >= links->routes->count || links->first_slot[r] == links->first_slot[r + 1])
        return links->slots;
    return links->first_slot[r] + carrier_phase(links->routes->route[r].carrier, turn) * links->buckets + b;
}

bool plan_links_start(const struct plan_links *links, size_t slot, bool *is_started)
{
    if (slot == links->slots || is_started[slot])
        return false;
    is_started[slot] = true;
    return true;
}

uint64_t plan_links_first_steps(const struct method_plan *plan)
{
    uint64_t turns = 0;
    if (!plan->keeps_links || plan->layout.nodes == 1)
        return 0;
    for (const struct carrier *carrier = plan->carrier; carrier < plan->carrier + plan->carriers; carrier++)
        if (carrier->mixing != nullptr && mixing_period(carrier->mixing) > turns)
            turns = mixing_period(carrier->mixing);
    return plan->cycle.start + turns * plan->cycle.period;
}

/* A slice of a bucket has another offset on each rank of a replica, so only the lengths count. */
uint64_t plan_links_hash(const struct method_plan *plan, const struct bucket *bucket, size_t buckets)
{
    const struct layout *layout = &plan->layout;
    const size_t bytes = (size_t)layout->workers * sizeof *layout->node_of;
    uint64_t hash = hash_bytes(HASH_START, layout->node_of, bytes);
    if (layout->site_of != nullptr)
        hash = hash_bytes(hash, layout->site_of, bytes);
    for (size_t b = 0; b < buckets; b++)
        hash = hash_bytes(hash, &bucket[b].count, sizeof bucket[b].count);
    return hash;
}

/* ---- runs without data ---- */

enum status link_starts_open(const struct method_plan *plan, const struct bucket *bucket, size_t buckets,
                             struct region *memory, struct link_starts *starts)
{
    *starts = (struct link_starts){};
    if (!plan->keeps_links)
        return STATUS_OK;
    TRY(NEW_IN(memory, starts->routes, 1));
    TRY(plan_routes_list(plan, memory, starts->routes));
    TRY(plan_links_list(plan, starts->routes, bucket, buckets, memory, &starts->links));
    return NEW_IN(memory, starts->is_started, starts->links.slots);
}

bool link_starts_note(const struct link_starts *starts, const struct act *exchange, uint64_t number, size_t b)
{
    if (starts->links.slots == 0)
        return false;
    const size_t r = plan_routes_find(starts->routes, exchange, number);
    return plan_links_start(&starts->links, plan_links_slot(&starts->links, r, exchange->turn, b), starts->is_started);
}
