/* method_acts.c - lists a real worker's acts for a caller that owns the vectors. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/weights.h"
#include "comm/library/group.h"
#include "comm/library/method.h"

_Static_assert(CHORALE_OWN == (int)OWN && CHORALE_ACT_EXCHANGE == (int)ACT_EXCHANGE && MAX_TERMS == 4,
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

/* A preview leaves push-sum's weights as they are. */
static enum status list_step(chorale_method *method, bool preview)
{
    const int rank = chorale_rank(method->group), passes = !method->finishes;
    const struct plan_step when = {method->step, passes ? method->rate : method->step_rate, .finishes = !passes};
    struct script *script = &method->script;
    TRY(plan_script(method->plan, rank, when, script));
    if (method->plan->facts.weighted && !preview)
        TRY(weights_advance(method->plan, when, method->ops->counters(method, rank).weights, rank, script));
    script->acts -= passes;
    memmove(script->act, script->act + passes, (size_t)script->acts * sizeof *script->act);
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

/* A schedule that the user has named is the library's to run, and so is compression. */
static chorale_carrier carrier_of(const chorale_method *method, const struct carrier *carrier)
{
    const bool rounds = method->encoding.wire != NULL;
    if (method->facts.asynchronous || (rounds && strcmp(method->facts.wire, "bf16") != 0))
        return CHORALE_BY_LIBRARY;
    if (carrier->mixing != NULL)
        return CHORALE_BY_MESSAGES;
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
    *averages = true;
    for (size_t r = 1; r < workers; r++)
        *averages &= fabs(value[workers + r] - value[workers]) < 1e-12;
    free(value);
    return STATUS_OK;
}

static enum status describe(chorale_method *method, int index)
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
    listed->carrier = carrier_of(method, plan_carrier(method->plan, act->by));
    listed->early = index == 0 && !method->finishes && method_mixes_early(method, act);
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
        TRY(describe(method, i));
    *acts = method->listed;
    *count = (size_t)acts_now(method);
    return STATUS_OK;
}

/* ---- exchanges ---- */

static enum status check_exchange(const chorale_method *method, size_t index)
{
    TRY(method_check(method));
    if (index >= (size_t)acts_now(method) || method->script.act[index].kind != ACT_EXCHANGE)
        return fail(STATUS_USAGE, "exchange: act %zu of this turn is no exchange: see chorale_method_acts()", index);
    return STATUS_OK;
}

int chorale_method_exchange(chorale_method *method, size_t index, float *vector, float *sent, chorale_work **work)
{
    *work = NULL;
    TRY(check_exchange(method, index));
    if (vector == NULL || (sent == NULL) != (method->script.act[index].sent == NO_VECTOR))
        return fail(STATUS_USAGE, "exchange: the vectors are not those of act %zu: pass the ones that it names", index);
    return method_record(method, method->ops->exchange(method, (int)index, vector, sent, work));
}

int chorale_method_messages(chorale_method *method, size_t index, chorale_on_message *report, void *context)
{
    TRY(check_exchange(method, index));
    const struct act *act = &method->script.act[index];
    if (carrier_of(method, plan_carrier(method->plan, act->by)) != CHORALE_BY_MESSAGES)
        return fail(STATUS_USAGE, "messages: act %zu has another carrier: use chorale_method_exchange()", index);
    for (const struct bucket *bucket = method->bucket; bucket < method->bucket + method->buckets; bucket++) {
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
