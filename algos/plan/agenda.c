/* agenda.c - every act processes its buckets in a fixed order, so two counters describe its progress. The arenas that an
 * act reads and writes are bit masks. */
#include "algos/plan/agenda.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/plan_wire.h"
#include "algos/plan/weights.h"
#include "base/rng.h"

#define BIT(arena) (UINT32_C(1) << (arena))
#define STATISTICS BIT(MAX_ARENAS)  /* batch norms' running statistics; writing them keeps passes in order */
#define OUTSIDE BIT(MAX_ARENAS + 1) /* the memory that agenda_add_outside_sum() writes */

/* An unfinished act on the buckets [first, end), which also have the places [first, end) in its order. */
struct pending {
    struct act_task task;
    uint32_t reads, writes;
    bool whole; /* the act cannot start until conflicting acts have finished all buckets */
    size_t first, end;
    size_t started, done; /* the places of the next bucket to start, and of the next bucket to finish */
};

struct agenda {
    struct agenda_request request;
    struct agenda_state state;
    int arena[MAX_VECTORS];
    int free[MAX_ARENAS]; /* a queue, so that an arena's last readers have time to finish */
    int frees;
    struct pending *pending; /* in emission order */
    size_t count, capacity;
    uint64_t ids, draws;
    /* With forward overlap, the order of all acts but passes, and its inverse. Otherwise NULL. */
    size_t *bucket_at, *place_of;
};

/* ---- arenas ---- */

static int vectors_in(const struct agenda *agenda, int arena)
{
    int count = 0;
    for (int v = 0; v < agenda->request.plan->vectors; v++)
        count += agenda->arena[v] == arena;
    return count;
}

static void move(struct agenda *agenda, int vector, int arena)
{
    const int old = agenda->arena[vector];
    agenda->arena[vector] = arena;
    if (vectors_in(agenda, old) == 0)
        agenda->free[agenda->frees++] = old;
}

static void move_to_free_arena(struct agenda *agenda, int vector)
{
    const int arena = agenda->free[0];
    assert(agenda->frees > 0);
    memmove(agenda->free, agenda->free + 1, (size_t)--agenda->frees * sizeof agenda->free[0]);
    move(agenda, vector, arena);
}

/* ---- adding acts ---- */

static enum status append(struct agenda *agenda, const struct pending *act)
{
    TRY(GROW(agenda->pending, agenda->capacity, agenda->count + 1));
    agenda->pending[agenda->count] = *act;
    agenda->pending[agenda->count++].task.id = agenda->ids++;
    return STATUS_OK;
}

/* Choose the arena in which `act` writes `vector`. A vector that shares its arena moves out first. Its old value is
 * copied if the act does not overwrite all of it. */
static enum status claim(struct agenda *agenda, struct pending *act, int vector, int *arena)
{
    const int old = agenda->arena[vector];
    *arena = agenda_detach(agenda, vector);
    act->writes |= BIT(*arena);
    if (*arena == old || (act->task.act.kind != ACT_UPDATE && act->task.act.fragments == 1))
        return STATUS_OK;
    const struct act copy = {
        .kind = ACT_COMBINE, .vector = vector, .terms = 1, .term = {{1, vector}}, .fragments = 1, .sent = NO_VECTOR};
    const struct act_task task = {.act = copy, .when = act->task.when, .from = {old}, .to = *arena, .sent = -1};
    return append(agenda, &(struct pending){
                              .task = task, .reads = BIT(old), .writes = BIT(*arena), .end = agenda->request.buckets});
}

/* Such an act writes to another arena, so that it can run while a pass reads its input. */
static bool begins_gossip(const struct method_plan *plan, const struct act *act)
{
    if (act->kind != ACT_EXCHANGE)
        return act->centring == CENTRING_SUBTRACTS;
    return plan_carrier(plan, act->by)->mixing != nullptr && !plan_centres(plan, act);
}

static void claim_direct_prediction(struct agenda *agenda, struct pending *pending)
{
    struct act_task *task = &pending->task;
    task->direct = true;
    task->origin = agenda->arena[task->act.vector];
    task->to = agenda_detach(agenda, task->act.vector);
    task->momentum = agenda->arena[MOMENTUM];
    task->squares = agenda->arena[SQUARES];
    pending->reads |= BIT(task->origin) | BIT(task->momentum);
    pending->writes |= BIT(task->to);
}

static enum status claim_outputs(struct agenda *agenda, struct pending *pending)
{
    const struct method_plan *plan = agenda->request.plan;
    struct act_task *task = &pending->task;
    const struct act *act = &task->act;
    if (act->sent != NO_VECTOR) /* This comes first, so that `sent` cannot get the arena that the input leaves. */
        TRY(claim(agenda, pending, act->sent, &task->sent));
    if (begins_gossip(plan, act) && act->fragments == 1 && agenda_arenas(plan) > plan->vectors)
        move_to_free_arena(agenda, act->vector);
    TRY(claim(agenda, pending, act->vector, &task->to));
    if (act->kind == ACT_UPDATE) {
        TRY(claim(agenda, pending, MOMENTUM, &task->momentum));
        TRY(claim(agenda, pending, SQUARES, &task->squares));
    }
    if (act->kind == ACT_PASS)
        pending->writes |= STATISTICS;
    return STATUS_OK;
}

static void select_buckets(const struct agenda_request *request, struct pending *pending)
{
    const struct act *act = &pending->task.act;
    for (size_t b = 0; b < request->buckets; b++) {
        pending->first += request->bucket[b].fragment < act->fragment;
        pending->end += act->fragments == 1 || request->bucket[b].fragment <= act->fragment;
    }
    pending->started = pending->done = pending->first;
}

static enum status add_act(struct agenda *agenda, struct pending *pending)
{
    const struct act *act = &pending->task.act;
    if (act->fragments > 1 && act->fragments != agenda->request.plan->facts.fragments)
        return fail(STATUS_INTERNAL, "%s: the number of fragments changes during training",
                    agenda->request.plan->method->name);
    if (act->kind == ACT_COMBINE && act->fragments == 1 && act->terms == 1 && act->term[0].factor == 1 &&
        !act->debiases) {
        move(agenda, act->vector, agenda->arena[act->term[0].vector]);
        return STATUS_OK;
    }
    for (int k = 0; k < act->terms; k++) {
        pending->task.from[k] = agenda->arena[act->term[k].vector];
        pending->reads |= BIT(pending->task.from[k]);
    }
    select_buckets(&agenda->request, pending);
    pending->whole = act->kind == ACT_PASS || (act->kind == ACT_UPDATE && agenda->request.whole_updates);
    if (act->kind == ACT_UPDATE)
        pending->task.number = ++agenda->state.updates;
    if (act->predicts && agenda->request.direct_predictions)
        claim_direct_prediction(agenda, pending);
    else
        TRY(claim_outputs(agenda, pending));
    return append(agenda, pending);
}

enum status agenda_add(struct agenda *agenda, struct plan_step when)
{
    const struct agenda_request *request = &agenda->request;
    struct script script;
    uint64_t exchanges = 0;
    enum status status = plan_script(request->plan, request->rank, when, &script);
    if (status >= 0 && agenda->state.weights != nullptr)
        status = weights_advance(request->plan, when, agenda->state.weights, request->rank, &script);
    if (status < 0)
        return fail_context(status, "%s", request->plan->method->name);
    for (int i = 0; i < script.acts; i++) {
        struct pending pending = {.task = {.act = script.act[i], .when = when, .sent = -1, .number = exchanges}};
        exchanges += script.act[i].kind == ACT_EXCHANGE;
        TRY(add_act(agenda, &pending));
    }
    return STATUS_OK;
}

enum status agenda_add_outside_sum(struct agenda *agenda, struct plan_step when, struct term term)
{
    const int from = agenda->arena[term.vector];
    const struct act sum = {
        .kind = ACT_COMBINE, .vector = NO_VECTOR, .terms = 1, .term = {term}, .fragments = 1, .sent = NO_VECTOR};
    const struct pending pending = {
        .task = {.act = sum, .when = when, .from = {from}, .to = NO_ARENA, .sent = NO_ARENA},
        .reads = BIT(from),
        .writes = OUTSIDE,
        .end = agenda->request.buckets};
    return append(agenda, &pending);
}

/* ---- tasks ---- */

static bool is_reordered(const struct agenda *agenda, const struct pending *act)
{
    return agenda->request.overlaps_forward && act->task.act.kind != ACT_PASS;
}

static size_t next_bucket(const struct agenda *agenda, const struct pending *act)
{
    return is_reordered(agenda, act) ? agenda->bucket_at[act->started] : act->started;
}

static bool has_to_finish(const struct agenda *agenda, const struct pending *act, size_t bucket)
{
    const size_t place = is_reordered(agenda, act) ? agenda->place_of[bucket] : bucket;
    return act->done <= place && place < act->end;
}

static bool conflict(const struct pending *a, const struct pending *b)
{
    return ((a->writes & (b->reads | b->writes)) | (a->reads & b->writes)) != 0;
}

/* True if the earlier act `before` keeps `act` from starting its next bucket. */
static bool blocks(const struct agenda *agenda, const struct pending *before, const struct pending *act)
{
    if (agenda->request.overlaps_forward && act->task.act.kind == ACT_PASS)
        return before->task.act.kind == ACT_PASS;
    const bool conflicts = conflict(before, act);
    const bool both_exchange = before->task.act.kind == ACT_EXCHANGE && act->task.act.kind == ACT_EXCHANGE;
    const bool same_team = both_exchange && before->task.number == act->task.number;
    const bool starts_in_order = same_team || (both_exchange && agenda->request.one_team);
    if ((starts_in_order && before->started < before->end) || (conflicts && act->whole))
        return true;
    return (same_team || conflicts) && has_to_finish(agenda, before, next_bucket(agenda, act));
}

static bool may_start(const struct agenda *agenda, const struct pending *act)
{
    bool may = act->started < act->end;
    for (const struct pending *before = agenda->pending; may && before < act; before++)
        may = !blocks(agenda, before, act);
    return may;
}

/* An exchange runs in the background, so it starts first. A pass occupies the worker, so it starts last. */
static int priority(const struct pending *act)
{
    return (act->task.act.kind == ACT_EXCHANGE) - (act->task.act.kind == ACT_PASS);
}

/* Among local acts, the one with the earliest bucket goes first. That bucket then reaches its exchange sooner. */
static bool precedes(const struct pending *a, const struct pending *b)
{
    return priority(a) != priority(b) ? priority(a) > priority(b) : a->started < b->started;
}

bool agenda_next(struct agenda *agenda, struct act_task *task)
{
    const uint64_t seed = agenda->request.shuffle;
    struct pending *chosen = nullptr;
    uint64_t ready = 0;
    for (size_t k = 0; k < agenda->count; k++) {
        struct pending *act = &agenda->pending[k];
        if (!may_start(agenda, act))
            continue;
        if (++ready == 1 || (seed > 0 ? rng_below(seed, agenda->draws++, ready) == 0 : precedes(act, chosen)))
            chosen = act;
        if (agenda->request.pass_first && act->task.act.kind == ACT_PASS) {
            chosen = act;
            break;
        }
    }
    if (chosen == nullptr)
        return false;
    *task = chosen->task;
    task->bucket = next_bucket(agenda, chosen);
    chosen->started = task->act.kind == ACT_PASS ? chosen->end : chosen->started + 1;
    return true;
}

static size_t index_of(const struct agenda *agenda, const struct act_task *task)
{
    size_t k = 0;
    while (agenda->pending[k].task.id != task->id)
        k++;
    return k;
}

bool agenda_pass_may_use(const struct agenda *agenda, const struct act_task *pass, size_t bucket)
{
    const struct pending *act = &agenda->pending[index_of(agenda, pass)];
    for (const struct pending *before = agenda->pending; before < act; before++)
        if (conflict(before, act) && has_to_finish(agenda, before, bucket))
            return false;
    return true;
}

void agenda_done(struct agenda *agenda, const struct act_task *task)
{
    const size_t k = index_of(agenda, task);
    if (++agenda->pending[k].done == agenda->pending[k].end)
        memmove(&agenda->pending[k], &agenda->pending[k + 1], (--agenda->count - k) * sizeof agenda->pending[0]);
}

/* ---- state ---- */

static bool will_write(const struct agenda *agenda, uint32_t arenas)
{
    for (size_t k = 0; k < agenda->count; k++)
        if ((agenda->pending[k].writes & arenas) != 0)
            return true;
    return false;
}

bool agenda_step_is_over(const struct agenda *agenda)
{
    return !will_write(agenda, STATISTICS | BIT(agenda->arena[PARAMETERS]));
}

bool agenda_passes_are_over(const struct agenda *agenda)
{
    return !will_write(agenda, STATISTICS);
}

bool agenda_exchanges_started(const struct agenda *agenda)
{
    for (size_t k = 0; k < agenda->count; k++)
        if (agenda->pending[k].task.act.kind == ACT_EXCHANGE && agenda->pending[k].started < agenda->pending[k].end)
            return false;
    return true;
}

bool agenda_is_idle(const struct agenda *agenda)
{
    return agenda->count == 0;
}

int agenda_arenas(const struct method_plan *plan)
{
    return plan->vectors + (plan->facts.mixes && plan->layout.workers > 1);
}

int agenda_detach(struct agenda *agenda, int vector)
{
    if (vectors_in(agenda, agenda->arena[vector]) > 1)
        move_to_free_arena(agenda, vector);
    return agenda->arena[vector];
}

int agenda_arena(const struct agenda *agenda, int vector)
{
    return agenda->arena[vector];
}

struct agenda_state *agenda_state(struct agenda *agenda)
{
    return &agenda->state;
}

static enum status order_buckets(struct agenda *agenda)
{
    const struct agenda_request *request = &agenda->request;
    if (request->whole_updates)
        return fail(STATUS_INTERNAL, "an update of whole vectors cannot overlap the forward pass");
    TRY(NEW(agenda->bucket_at, request->buckets));
    TRY(NEW(agenda->place_of, request->buckets));
    overlap_order(request->bucket, request->buckets, agenda->bucket_at);
    for (size_t place = 0; place < request->buckets; place++)
        agenda->place_of[agenda->bucket_at[place]] = place;
    return STATUS_OK;
}

enum status agenda_create(const struct agenda_request *request, struct agenda **out)
{
    const struct method_plan *plan = request->plan;
    TRY(NEW(*out, 1));
    struct agenda *agenda = *out;
    *agenda = (struct agenda){.request = *request, .free = {plan->vectors}};
    agenda->frees = agenda_arenas(plan) - plan->vectors;
    for (int v = 0; v < plan->vectors; v++)
        agenda->arena[v] = v;
    enum status status = plan->facts.weighted ? weights_create(plan, &agenda->state.weights) : STATUS_OK;
    if (status >= 0 && request->overlaps_forward)
        status = order_buckets(agenda);
    if (status < 0) {
        agenda_destroy(agenda);
        *out = nullptr;
    }
    return status;
}

void agenda_destroy(struct agenda *agenda)
{
    if (agenda == nullptr)
        return;
    free(agenda->pending);
    free(agenda->bucket_at);
    free(agenda->place_of);
    free(agenda->state.weights);
    free(agenda);
}
