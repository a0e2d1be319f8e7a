/* plan_wire.c - keeps the rounding of a lossy wire format out of a method's weights. See plan_use_wire().
 *
 * A graph's schedule can return each rounding error to its worker. An arbitrary allreduce cannot, because it also rounds
 * partial sums and the result. But its result is equal on all workers, so the next mean can send differences from it.
 *
 * Returning the error is not enough if the elements of a segment share a scale. One large weight then makes the spacing
 * wider than the others' updates, and two workers on either side of a rounding boundary push each other by half a
 * spacing. So gossip is centred on the reference r, and the spacing follows the distance that training has covered:
 *
 *   x <- x + W q(x - r) - q(x - r)
 *
 * The error stays in x and is sent again with it. Error feedback would count it twice, and only add noise. */
#include "algos/plan/plan_wire.h"

#include <string.h>

#include "algos/plan/plan_routes.h"
#include "algos/plan/spec_shape.h"
#include "algos/sum_error.h"

/* f16 has no numbers between 0 and 6e-8, and a mean first divides by the worker count. With this factor on the
 * differences, 128 workers resolve 3e-8, and a difference of 255 still fits. */
constexpr double MAGNIFICATION = 256.0;

/* A method with `uses_reference` forms its differences itself. */
bool plan_centres(const struct method_plan *plan, const struct act *exchange)
{
    if (!plan->shares_scales || plan->method->uses_reference || exchange->sent != NO_VECTOR)
        return false;
    const struct carrier *carrier = plan_carrier(plan, exchange->by);
    return carrier != nullptr && carrier->mixing != nullptr && (carrier->models >> exchange->vector & 1) != 0;
}

bool plan_spares_in_graph(const struct method_plan *plan, const struct act *exchange)
{
    if (plan->shares_scales) /* Its other exchanges have error feedback. */
        return plan_centres(plan, exchange);
    const bool corrects_itself = exchange->sent != NO_VECTOR;
    return plan->spares_weights && !corrects_itself && plan_carrier(plan, exchange->by)->mixing != nullptr;
}

bool plan_keeps_links(const struct method_plan *plan, const struct act *exchange)
{
    return plan->keeps_links && exchange->sent == NO_VECTOR && plan_carrier(plan, exchange->by)->mixing != nullptr;
}

/* Return the set of the vectors that always hold parameters when the carrier averages them. */
static unsigned averaged_models(const struct carrier *carrier)
{
    return carrier != nullptr && carrier->averages ? carrier->models & ~carrier->others : 0;
}

/* plan_script() reports a vector that is out of range. */
static bool is_exchange(const struct act *act)
{
    return act->kind == ACT_EXCHANGE && act->vector >= 0 && act->vector < MAX_VECTORS;
}

static bool averages_model(const struct method_plan *plan, const struct act *exchange)
{
    return (averaged_models(plan_carrier(plan, exchange->by)) >> exchange->vector & 1) != 0;
}

static void emit_mean_of_differences(const struct method_plan *plan, struct script *script, const struct act *mean)
{
    const int reference = plan->reference;
    const double factor = plan->shares_scales ? 1 : MAGNIFICATION;
    emit_combine(script, mean->vector, {factor, mean->vector}, {-factor, reference});
    emit_compressed_exchange(script, mean->vector, mean->by, mean->turn, mean->sent);
    if (mean->sent != NO_VECTOR)
        emit_combine(script, mean->sent, {1 / factor, mean->sent}, {1, reference});
    emit_combine(script, mean->vector, {1 / factor, mean->vector}, {1, reference});
    emit_copy(script, reference, mean->vector);
}

static void emit_centring(struct script *script, int vector, struct term reference, enum centring centring)
{
    emit_combine(script, vector, {1, vector}, reference);
    script->act[script->acts - 1].centring = centring;
}

/* The rows of W sum to 1, so any multiple of the reference passes through it. For push-sum, see enum centring. */
static void emit_centred_gossip(const struct method_plan *plan, struct script *script, const struct act *gossip)
{
    const double level = plan->facts.weighted ? 1 : plan_carrier(plan, gossip->by)->level[gossip->vector];
    emit_centring(script, gossip->vector, (struct term){-level, plan->reference}, CENTRING_SUBTRACTS);
    emit_exchange(script, gossip->vector, gossip->by, gossip->turn);
    emit_centring(script, gossip->vector, (struct term){level, plan->reference}, CENTRING_ADDS);
}

void plan_send_differences(const struct method_plan *plan, struct script *script)
{
    if (!plan->spares_weights || plan->reference == NO_VECTOR || plan->layout.workers == 1)
        return;
    struct act given[MAX_ACTS];
    const int count = script->acts;
    memcpy(given, script->act, (size_t)count * sizeof *given);
    script->acts = 0;
    for (const struct act *act = given; act < given + count; act++) {
        script->fragment = act->fragment;
        script->fragments = act->fragments;
        if (is_exchange(act) && averages_model(plan, act))
            emit_mean_of_differences(plan, script, act);
        else if (is_exchange(act) && !act->latest && plan_centres(plan, act))
            emit_centred_gossip(plan, script, act);
        else if (script->acts < MAX_ACTS)
            script->act[script->acts++] = *act;
        else
            script->overflowed = true;
    }
}

/* The kinds of exchange by a graph that a plan has. */
struct gossip_kinds {
    bool plain;   /* one leaves its rounding errors to the library */
    bool centred; /* see plan_centres() */
};

static enum status find_gossip(const struct method_plan *plan, struct gossip_kinds *found)
{
    struct region memory = {};
    struct plan_routes routes;
    const enum status status = plan_routes_list(plan, &memory, &routes);
    *found = (struct gossip_kinds){.plain = false};
    for (size_t r = 0; status >= 0 && r < routes.count; r++) {
        found->plain |= routes.route[r].carrier->mixing != nullptr && routes.route[r].act.sent == NO_VECTOR;
        found->centred |= routes.route[r].centred;
    }
    region_release(&memory);
    return status;
}

static enum status add_reference(struct method_plan *plan)
{
    if (plan->vectors == MAX_VECTORS)
        return fail(STATUS_REFUSED, "%s: a lossy wire format needs one more vector, and all %d are in use: use f32",
                    plan->method->name, MAX_OWN);
    plan->reference = plan->vectors++;
    return STATUS_OK;
}

/* The main exchange gets the default algorithm of the formats with pages, unless the user has named one. */
static enum status use_pages(struct method_plan *plan)
{
    struct spec *allreduce = &plan->carrier[0].allreduce;
    const bool runs_algorithm = allreduce->algorithm != nullptr && plan->gathering == nullptr;
    if (plan->page == 0 || !runs_algorithm)
        return STATUS_OK;
    TRY(spec_use_pages(&plan->spec, plan->page));
    spec_release(allreduce);
    return spec_main_exchange(&plan->spec, allreduce);
}

enum status plan_use_wire(struct method_plan *plan, const struct wire_format *wire)
{
    plan->page = wire_format_page(wire);
    plan->most_roundings = sum_error_most_roundings(wire);
    TRY(use_pages(plan));
    for (int c = 0; plan->page > 0 && plan->facts.sends_models && c < plan->carriers; c++)
        plan->keeps_links |= plan->carrier[c].mixing != nullptr && plan->carrier[c].models != 0;
    if (!wire_format_spares_weights(wire))
        return STATUS_OK;
    if (plan->gathering != nullptr) {
        plan->spares_weights = plan->facts.sends_models;
        return STATUS_OK;
    }
    struct gossip_kinds gossip;
    plan->shares_scales = !wire_format_by_element(wire);
    TRY(find_gossip(plan, &gossip));
    unsigned models = 0;
    for (int c = 0; c < plan->carriers; c++)
        models |= averaged_models(&plan->carrier[c]);
    const bool method_needs_reference = plan->method->uses_reference && plan->facts.sends_models;
    const bool needs_reference = models != 0 || gossip.centred || method_needs_reference;
    plan->spares_weights = needs_reference || (gossip.plain && !plan->shares_scales);
    return needs_reference ? add_reference(plan) : STATUS_OK;
}
