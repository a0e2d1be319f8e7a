/* plan_wire.c - keeps the rounding of a 16-bit wire format out of a method's weights. See plan_use_wire().
 *
 * A graph's schedule can return each rounding error to its worker. An arbitrary allreduce cannot, because it also rounds
 * partial sums and the result. But its result is equal on all workers, so the next mean can send differences from it. */
#include "algos/plan/plan_wire.h"

#include <string.h>

#include "algos/plan/plan_routes.h"

/* f16 has no numbers between 0 and 6e-8, and a mean first divides by the worker count. With this factor on the
 * differences, 128 workers resolve 3e-8, and a difference of 255 still fits. */
#define MAGNIFICATION 256.0

bool plan_spares_in_graph(const struct method_plan *plan, const struct act *exchange)
{
    const bool corrects_itself = exchange->sent != NO_VECTOR;
    return plan->spares_weights && !corrects_itself && plan_carrier(plan, exchange->by)->mixing != NULL;
}

/* Return the set of the vectors that always hold parameters when the carrier averages them. */
static unsigned averaged_models(const struct carrier *carrier)
{
    return carrier != NULL && carrier->averages ? carrier->models & ~carrier->others : 0;
}

static bool averages_model(const struct method_plan *plan, const struct act *act)
{
    const bool is_exchange = act->kind == ACT_EXCHANGE && act->vector >= 0 && act->vector < MAX_VECTORS;
    return is_exchange && (averaged_models(plan_carrier(plan, act->by)) >> act->vector & 1) != 0;
}

static void emit_mean_of_differences(struct script *script, const struct act *mean, int reference)
{
    script->fragment = mean->fragment;
    script->fragments = mean->fragments;
    emit_combine(script, mean->vector, {MAGNIFICATION, mean->vector}, {-MAGNIFICATION, reference});
    emit_compressed_exchange(script, mean->vector, mean->by, mean->turn, mean->sent);
    if (mean->sent != NO_VECTOR)
        emit_combine(script, mean->sent, {1 / MAGNIFICATION, mean->sent}, {1, reference});
    emit_combine(script, mean->vector, {1 / MAGNIFICATION, mean->vector}, {1, reference});
    emit_copy(script, reference, mean->vector);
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
        if (averages_model(plan, act))
            emit_mean_of_differences(script, act, plan->reference);
        else if (script->acts < MAX_ACTS)
            script->act[script->acts++] = *act;
        else
            script->overflowed = true;
    }
}

/* Find out whether some exchange by a graph leaves its rounding errors to the library. */
static enum status find_plain_gossip(const struct method_plan *plan, bool *found)
{
    struct region memory = {0};
    struct plan_routes routes;
    const enum status status = plan_routes_list(plan, &memory, &routes);
    *found = false;
    for (size_t r = 0; status >= 0 && r < routes.count; r++)
        *found |= routes.route[r].carrier->mixing != NULL && routes.route[r].act.sent == NO_VECTOR;
    region_release(&memory);
    return status;
}

static enum status add_reference(struct method_plan *plan)
{
    if (plan->vectors == MAX_VECTORS)
        return fail(STATUS_REFUSED, "%s: a 16-bit wire format needs one more vector, and all %d are in use: use f32",
                    plan->method->name, MAX_OWN);
    plan->reference = plan->vectors++;
    return STATUS_OK;
}

enum status plan_use_wire(struct method_plan *plan, const struct wire_format *wire)
{
    if (!wire_format_spares_weights(wire))
        return STATUS_OK;
    if (plan->gathering != NULL) {
        plan->spares_weights = plan->facts.sends_models;
        return STATUS_OK;
    }
    TRY(find_plain_gossip(plan, &plan->spares_weights));
    unsigned models = 0;
    for (int c = 0; c < plan->carriers; c++)
        models |= averaged_models(&plan->carrier[c]);
    const bool needs_reference = models != 0 || (plan->method->uses_reference && plan->facts.sends_models);
    plan->spares_weights |= needs_reference;
    return needs_reference ? add_reference(plan) : STATUS_OK;
}
