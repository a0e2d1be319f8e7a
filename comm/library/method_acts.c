/* method_acts.c - lists a real worker's acts for a caller that owns the vectors. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/plan_wire.h"
#include "algos/plan/weights.h"
#include "base/hash.h"
#include "comm/library/group.h"
#include "comm/library/method.h"

static_assert(CHORALE_OWN == (int)OWN && CHORALE_ACT_EXCHANGE == (int)ACT_EXCHANGE && MAX_TERMS == 4,
              "chorale_act has the numbers of struct act");

bool act_covers(const struct act *act, const struct bucket *bucket)
{
    return act->fragments == 1 || act->fragment == bucket->fragment;
}

uint64_t method_exchange_number(const chorale_method *method, int index)
{
    uint64_t number = 0;
    for (int i = 0; i < index; i++)
        number += method->script.act[i].kind == ACT_EXCHANGE;
    return number;
}

/* ---- turns with fixed partners ---- */

static void drop_pass(struct script *script, struct plan_step when)
{
    const int passes = !when.finishes;
    script->acts -= passes;
    memmove(script->act, script->act + passes, (size_t)script->acts * sizeof *script->act);
}

/* A preview leaves push-sum's weights as they are. */
static enum status list_step(chorale_method *method, bool preview)
{
    const int rank = chorale_rank(method->group), passes = !method->finishes;
    const struct plan_step when = {method->step, passes ? method->rate : method->step_rate, .finishes = !passes};
    struct script *script = &method->script;
    TRY(plan_script(method->plan, rank, when, script));
    if (method->plan->facts.weighted && !preview)
        TRY(weights_advance(method->plan, when, method->ops->counters(method, rank).weights, rank, script));
    drop_pass(script, when);
    return STATUS_OK;
}

/* A saved state has the same counters, whichever library has carried the exchanges. */
static void count_acts(chorale_method *method)
{
    const int rank = chorale_rank(method->group);
    for (int i = 0; i < method->script.acts; i++) {
        const struct act *act = &method->script.act[i];
        *method->ops->counters(method, rank).updates += act->kind == ACT_UPDATE;
        if (act->kind != ACT_EXCHANGE || act->sent != NO_VECTOR)
            continue;
        const size_t route = plan_routes_find(&method->routes, act, method_exchange_number(method, i));
        for (size_t b = 0; b < method->buckets; b++)
            method->ops->route(method, rank, route).runs[b] += act_covers(act, &method->bucket[b]);
    }
}

enum status method_next_acts(chorale_method *method)
{
    if (method->turn.kind == CHORALE_ACTS) {
        count_acts(method);
        return STATUS_AGAIN;
    }
    const bool passes = method->turn.kind == CHORALE_STEP_END && !method->finishes;
    method->turn = (chorale_turn){
        .kind = passes ? CHORALE_PASS : CHORALE_ACTS, .rank = chorale_rank(method->group), .step = method->step};
    return list_step(method, passes);
}

/* ---- the list ---- */

/* A schedule that the user has named is the library's to run, and so is compression. A graph that spares the weights
 * keeps rounding errors, which a plain list of messages cannot describe. */
static chorale_carrier carrier_of(const chorale_method *method, const struct act *act)
{
    const struct carrier *carrier = plan_carrier(method->plan, act->by);
    const bool rounds = method->encoding.wire != nullptr;
    if (method->facts.asynchronous || (rounds && strcmp(method->wire.codec->name, "bf16") != 0))
        return CHORALE_BY_LIBRARY;
    if (carrier->mixing != nullptr)
        return plan_spares_in_graph(method->plan, act) ? CHORALE_BY_LIBRARY : CHORALE_BY_MESSAGES;
    if (!carrier->averages || option_given(&method->plan->spec.options, carrier->key))
        return CHORALE_BY_LIBRARY;
    if (!rounds)
        return CHORALE_BY_ALLREDUCE;
    return strcmp(spec_name(&carrier->allreduce), "ring") == 0 ? CHORALE_BY_MESSAGES : CHORALE_BY_LIBRARY;
}

/* Only the mean turns these unrelated numbers into equal ones. */
static enum status find_averages(const struct method_plan *plan, const struct act *act, int *averages)
{
    const size_t workers = (size_t)plan->layout.workers;
    double *value;
    TRY(NEW(value, 2 * workers));
    for (size_t r = 0; r < workers; r++)
        value[r] = sin((double)r + 1);
    plan_apply(plan, act, value, value + workers);
    /* Otherwise each worker keeps its own rounding error. */
    *averages = !plan_spares_in_graph(plan, act) && !plan_keeps_links(plan, act);
    for (size_t r = 1; r < workers; r++)
        *averages &= fabs(value[workers + r] - value[workers]) < 1e-12;
    free(value);
    return STATUS_OK;
}

static enum status describe(chorale_method *method, int index, bool final)
{
    const struct act *act = &method->script.act[index];
    chorale_act *listed = &method->listed[index];
    *listed = (chorale_act){(chorale_act_kind)act->kind, act->vector, plan_vector_name(method->plan, act->vector),
                            act->terms, .sent = act->sent};
    for (int k = 0; k < act->terms; k++) {
        listed->term[k] = act->term[k].vector;
        listed->factor[k] = (float)act->term[k].factor;
    }
    for (const struct bucket *bucket = method->bucket; bucket < method->bucket + method->buckets; bucket++)
        if (act_covers(act, bucket)) { /* The buckets run from the last tensors to the first. */
            listed->offset = bucket->offset;
            listed->count += bucket->count;
        }
    if (act->kind != ACT_EXCHANGE || method->facts.asynchronous)
        return STATUS_OK;
    listed->carrier = carrier_of(method, act);
    listed->early = index == 0 && !final && method_mixes_early(method, act);
    return find_averages(method->plan, act, &listed->averages);
}

static int acts_now(const chorale_method *method)
{
    const bool previews = method->turn.kind == CHORALE_PASS && !method->facts.asynchronous;
    return previews || method->turn.kind == CHORALE_ACTS ? method->script.acts : 0;
}

int chorale_method_acts(chorale_method *method, const chorale_act **acts, size_t *count)
{
    TRY(method_check(method));
    if (!method->lists_acts)
        return fail(STATUS_USAGE, "acts: the library performs them itself: use chorale_method_open_acts()");
    if (method->turn.kind == CHORALE_PASS && !method->facts.asynchronous) /* A load may have changed the step. */
        TRY(list_step(method, true));
    for (int i = 0; i < acts_now(method); i++)
        TRY(describe(method, i, method->finishes));
    *acts = method->listed;
    *count = (size_t)acts_now(method);
    return STATUS_OK;
}

/* ---- the kinds of step ---- */

/* Steps of one kind differ only in their factors and turns. */
static uint64_t hash_outline(const struct script *script, bool final)
{
    uint64_t hash = hash_bytes(HASH_START, &final, sizeof final);
    for (const struct act *act = script->act; act < script->act + script->acts; act++) {
        const int fields[] = {(int)act->kind, act->vector, act->sent, (int)act->fragment, (int)act->fragments};
        hash = hash_bytes(hash, fields, sizeof fields);
        for (int k = 0; k < act->terms; k++)
            hash = hash_bytes(hash, &act->term[k].vector, sizeof act->term[k].vector);
        if (act->kind == ACT_EXCHANGE)
            hash = hash_bytes(hash, act->by, strlen(act->by));
    }
    return hash;
}

static enum status list_kinds(chorale_method *method)
{
    const struct cycle cycle = method->plan->cycle;
    const uint64_t steps = cycle.start + cycle.period;
    uint64_t *outline = nullptr;
    size_t outlines = 0, capacity = 0;
    for (uint64_t k = 0; k < 2 * steps; k++) {
        const bool final = k >= steps;
        const struct plan_step when = {.step = final ? k - steps + 1 : k, .rate = 1, .finishes = final};
        TRY(plan_script(method->plan, chorale_rank(method->group), when, &method->script));
        TRY(GROW_IN(&method->memory, outline, outlines, method->kinds + 1));
        outline[method->kinds] = hash_outline(&method->script, final);
        size_t same = 0;
        while (outline[same] != outline[method->kinds])
            same++;
        if (same < method->kinds)
            continue;
        TRY(GROW_IN(&method->memory, method->kind, capacity, method->kinds + 1));
        method->kind[method->kinds++] = when;
    }
    return STATUS_OK;
}

int chorale_method_preview(chorale_method *method, size_t kind, const chorale_act **acts, size_t *count, int *final)
{
    TRY(method_check(method));
    if (!method->lists_acts || method->facts.asynchronous || method->turn.kind != CHORALE_PASS)
        return fail(STATUS_USAGE, "preview: call it at a PASS of fixed partners, after chorale_method_open_acts()");
    if (kind == 0) /* A load may have changed the plan. */
        method->kinds = 0;
    if (method->kinds == 0)
        TRY(list_kinds(method));
    if (kind >= method->kinds)
        return STATUS_AGAIN;
    const struct plan_step when = method->kind[kind];
    TRY(plan_script(method->plan, chorale_rank(method->group), when, &method->script));
    drop_pass(&method->script, when);
    for (int i = 0; i < method->script.acts; i++)
        TRY(describe(method, i, when.finishes));
    *acts = method->listed;
    *count = (size_t)method->script.acts;
    *final = when.finishes;
    return STATUS_OK;
}

/* ---- exchanges ---- */

int chorale_method_slice(chorale_method *method, int index, int slices)
{
    TRY(method_check(method));
    if (!method->lists_acts || method->facts.asynchronous)
        return fail(STATUS_USAGE, "slice: it needs fixed partners, and chorale_method_open_acts()");
    if (index < 0 || index >= slices)
        return fail(STATUS_USAGE, "slice: %d is none of %d slices: count them from 0", index, slices);
    for (size_t b = 0; b < method->buckets; b++) {
        const struct bucket *whole = &method->bucket[b];
        const size_t first = partition_offset(whole->count, (uint32_t)slices, (uint32_t)index);
        method->sent[b].offset = whole->offset + first;
        method->sent[b].count = partition_offset(whole->count, (uint32_t)slices, (uint32_t)index + 1) - first;
    }
    method->is_sliced = slices > 1;
    return method_record(method, method->ops->replan(method));
}

enum status method_check_exchange(const chorale_method *method, size_t index)
{
    TRY(method_check(method));
    if (index >= (size_t)acts_now(method) || method->script.act[index].kind != ACT_EXCHANGE)
        return fail(STATUS_USAGE, "exchange: act %zu of this turn is no exchange: see chorale_method_acts()", index);
    return STATUS_OK;
}

int chorale_method_exchange(chorale_method *method, size_t index, float *vector, float *sent, chorale_work **work)
{
    *work = nullptr;
    TRY(method_check_exchange(method, index));
    if (vector == nullptr || (sent == nullptr) != (method->script.act[index].sent == NO_VECTOR))
        return fail(STATUS_USAGE, "exchange: the vectors are not those of act %zu: pass the ones that it names", index);
    return method_record(method, method->ops->exchange(method, (int)index, vector, sent, work));
}

int chorale_method_messages(chorale_method *method, size_t index, chorale_on_message *report, void *context)
{
    TRY(method_check_exchange(method, index));
    const struct act *act = &method->script.act[index];
    if (carrier_of(method, act) != CHORALE_BY_MESSAGES)
        return fail(STATUS_USAGE, "messages: act %zu uses another communication backend: use chorale_method_exchange()",
                    index);
    for (const struct bucket *bucket = method->sent; bucket < method->sent + method->buckets; bucket++) {
        struct shape *shape;
        if (!act_covers(act, bucket))
            continue;
        TRY(plan_shape(method->plan, act, bucket->count, &shape));
        const enum status status =
            messages_report(shape, chorale_rank(method->group), bucket->offset, bucket->count, report, context);
        shape_destroy(shape);
        TRY(status);
    }
    return STATUS_OK;
}
