/* method_real.c - one real worker runs its agenda, and the group's thread runs the exchanges.
 *
 * A step joins the agenda only after its pass, when the learning rate is known. The pass therefore writes to a spare
 * vector, which is then swapped with the agenda's arena. An exchange that overlaps its own step's pass does the same.
 *
 * A group runs one call at a time. So all exchanges start in the order of their acts, before their step ends.
 *
 * If the caller owns the vectors, method_acts.c makes the turns. The agenda then stays empty, and only holds counters. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "comm/exchange/exchange_calls.h"
#include "comm/kernels/combine.h"
#include "comm/library/group.h"
#include "comm/library/method.h"

struct exchange {
    STAILQ_ENTRY(exchange) link;
    const chorale_method *method;
    struct act_task task;
    size_t route;
    uint32_t runs;                /* the earlier runs of this route and bucket */
    float *input, *output, *sent; /* whole vectors */
    chorale_work *work;
};

/* An exchange during the pass changes its links, although its step may never happen. This is their state before it. */
struct link_backup {
    bool is_valid, is_started;
    uint64_t step;
    size_t slot;
    float *copies;
};

struct real {
    int rank;
    struct agenda *agenda;
    float *arena[MAX_ARENAS];
    float *gradient, *mixed; /* the spare vectors */
    struct route_state *route;
    struct method_plan *queue_plan; /* A plan serves one thread, so the queue has its own. */
    struct exchange_calls calls;
    STAILQ_HEAD(exchanges, exchange) ready, running;
    struct exchange early; /* runs during the pass, if `mixes_early` is set */
    struct exchange *slot; /* the caller's exchanges, one per route and bucket */
    uint64_t started;      /* exchanges of this step that have started all their buckets */
    uint64_t updates;      /* the remaining updates of this step */
    struct act_task update;
    struct link_backup backup;
    bool loaded, mixes_early;
};

static void swap(float **a, float **b)
{
    float *old = *a;
    *a = *b;
    *b = old;
}

static float *vector_of(const struct real *real, int vector)
{
    return real->arena[agenda_arena(real->agenda, vector)];
}

/* ---- calls that the group's queue runs ---- */

static enum status run_exchange(struct comm *comm, void *context)
{
    struct exchange *exchange = context;
    const chorale_method *method = exchange->method;
    struct real *real = method->workers;
    const struct act_task *task = &exchange->task;
    const struct bucket *bucket = &method->sent[task->bucket];
    float *residual = real->route[exchange->route].residual;
    struct exchange_call *call;
    char name[128];
    (void)snprintf(name, sizeof name, "%s on %s, fragment %u, turn %llu", method->plan->method->name,
                   plan_vector_name(method->plan, task->act.vector), bucket->fragment,
                   (unsigned long long)carrier_phase(method->routes.route[exchange->route].carrier, task->act.turn));
    const struct collective_request request = {.team = comm_world(comm),
                                               .name = name,
                                               .wire = method->encoding.wire,
                                               .residual = residual != nullptr ? residual + bucket->offset : nullptr};
    real->calls.comm = comm;
    real->calls.plan = real->queue_plan;
    TRY(exchange_calls_find(&real->calls, exchange->route, task->act.turn, task->bucket, request, &call));
    TRY(exchange_calls_start(&real->calls, exchange->route, task, call,
                             (float *[]){exchange->input, exchange->output, exchange->sent}, &exchange->runs));
    TRY(collective_wait(call->collective));
    return exchange_call_traffic(call, &(struct collective_traffic){});
}

struct mean {
    const float *input;
    float *output;
    size_t count;
};

/* chorale_allreduce() would apply the group's wire format. */
static enum status run_mean(struct comm *comm, void *context)
{
    const struct mean *mean = context;
    const struct collective_request request = {
        .team = comm_world(comm), .name = "average model", .count = mean->count, .op = REDUCE_AVG};
    struct exchange_call call = {};
    TRY(meetings_shape(comm_size(comm), &call.shape));
    const enum status status = exchange_call_run(comm, request, &call, mean->input, mean->output, nullptr);
    exchange_call_release(&call);
    return status;
}

/* ---- links ---- */

static bool has_backup(const chorale_method *method, size_t slot)
{
    const struct link_backup *backup = &((const struct real *)method->workers)->backup;
    return backup->is_valid && backup->step == method->step && backup->slot == slot;
}

static struct link_state link_in_use(const chorale_method *method, size_t slot)
{
    const struct link_state *all = &((const struct real *)method->workers)->calls.linked;
    return (struct link_state){all->copies + method->links.offset[slot], all->is_started + slot};
}

static struct link_state real_link(chorale_method *method, int, size_t slot)
{
    struct link_backup *backup = &((struct real *)method->workers)->backup;
    return has_backup(method, slot) ? (struct link_state){backup->copies, &backup->is_started}
                                    : link_in_use(method, slot);
}

static void copy_link(const chorale_method *method, size_t slot, struct link_state to, struct link_state from)
{
    *to.is_started = *from.is_started;
    memcpy(to.copies, from.copies, (method->links.offset[slot + 1] - method->links.offset[slot]) * sizeof(float));
}

/* Undo an early exchange that was dropped, and prepare to undo this one if it `is_early`. */
static enum status protect_link(const struct exchange *exchange, bool is_early)
{
    const chorale_method *method = exchange->method;
    const struct plan_links *links = &method->links;
    const size_t slot = plan_links_slot(links, exchange->route, exchange->task.act.turn, exchange->task.bucket);
    struct link_backup *backup = &((struct real *)method->workers)->backup;
    if (slot == links->slots)
        return STATUS_OK;
    if (has_backup(method, slot)) {
        copy_link(method, slot, link_in_use(method, slot), (struct link_state){backup->copies, &backup->is_started});
        backup->is_valid = false;
    }
    if (!is_early)
        return STATUS_OK;
    size_t most = 0;
    for (size_t k = 0; k < links->slots; k++)
        most = links->offset[k + 1] - links->offset[k] > most ? links->offset[k + 1] - links->offset[k] : most;
    if (backup->copies == nullptr)
        TRY(NEW(backup->copies, most));
    *backup = (struct link_backup){.is_valid = true, .step = method->step, .slot = slot, .copies = backup->copies};
    copy_link(method, slot, (struct link_state){backup->copies, &backup->is_started}, link_in_use(method, slot));
    return STATUS_OK;
}

/* ---- exchanges ---- */

static enum status submit(struct exchange *exchange, bool is_early)
{
    TRY(protect_link(exchange, is_early));
    const struct call call = {.spec = "", .own = run_exchange, .context = exchange};
    return queue_submit(group_queue(exchange->method->group), &call, &exchange->work);
}

static enum status await(struct exchange *exchange)
{
    chorale_work *work = exchange->work;
    exchange->work = nullptr;
    return work != nullptr ? chorale_wait(work, 0) : STATUS_OK;
}

static enum status end_early(struct real *real)
{
    real->mixes_early = false;
    return await(&real->early);
}

bool method_mixes_early(const chorale_method *method, const struct act *act)
{
    if (act->kind != ACT_EXCHANGE || act->vector != PARAMETERS || act->sent != NO_VECTOR || method->buckets > 1 ||
        method->facts.workers == 1)
        return false;
    const size_t route = plan_routes_find(&method->routes, act, 0);
    return route < method->routes.count && method->routes.route[route].carrier->mixing != nullptr &&
           !plan_route_has_residuals(&method->routes.route[route], &method->wire);
}

/* Gossip can send the model while the pass reads it. The result is dropped if the step never happens. */
static enum status start_early(const chorale_method *method, struct real *real)
{
    struct script script;
    const struct act *act = &script.act[1];
    TRY(plan_script(method->plan, real->rank, (struct plan_step){.step = method->step, .rate = 1}, &script));
    if (script.acts < 2 || !method_mixes_early(method, act))
        return STATUS_OK;
    const size_t route = plan_routes_find(&method->routes, act, 0);
    if (real->mixed == nullptr)
        TRY(method_allocate(method, &real->mixed));
    real->early = (struct exchange){.method = method,
                                    .task.act = *act,
                                    .route = route,
                                    .runs = real->route[route].runs[0],
                                    .input = vector_of(real, PARAMETERS),
                                    .output = real->mixed};
    real->mixes_early = true;
    return submit(&real->early, true);
}

static enum status start(const chorale_method *method, struct real *real, struct exchange *exchange)
{
    const struct act_task *task = &exchange->task;
    STAILQ_REMOVE(&real->ready, exchange, exchange, link);
    STAILQ_INSERT_TAIL(&real->running, exchange, link);
    real->started += task->act.fragments > 1 || task->bucket + 1 == method->buckets;
    exchange->runs = real->route[exchange->route].runs[task->bucket];
    real->route[exchange->route].runs[task->bucket] += task->sent < 0;
    if (real->mixes_early) {
        swap(&real->mixed, &real->arena[task->to]);
        return end_early(real);
    }
    exchange->input = real->arena[task->from[0]];
    exchange->output = real->arena[task->to];
    exchange->sent = task->sent >= 0 ? real->arena[task->sent] : nullptr;
    return submit(exchange, false);
}

static enum status add_exchange(const chorale_method *method, struct real *real, const struct act_task *task)
{
    const size_t route = plan_routes_find(&method->routes, &task->act, task->number);
    struct exchange *exchange;
    if (route == method->routes.count)
        return fail(STATUS_INTERNAL, "%s: a step has an exchange that the method's cycle lacks", method->facts.method);
    TRY(NEW(exchange, 1));
    *exchange = (struct exchange){.method = method, .task = *task, .route = route};
    STAILQ_INSERT_TAIL(&real->ready, exchange, link);
    while (exchange != nullptr) {
        const bool due = exchange->task.number == real->started;
        if (due)
            TRY(start(method, real, exchange));
        exchange = due ? STAILQ_FIRST(&real->ready) : STAILQ_NEXT(exchange, link);
    }
    return STATUS_OK;
}

static enum status await_oldest(struct real *real)
{
    struct exchange *exchange = STAILQ_FIRST(&real->running);
    if (exchange == nullptr)
        return fail(STATUS_INTERNAL, "the method waits, but no exchange is running");
    TRY(await(exchange));
    agenda_done(real->agenda, &exchange->task);
    STAILQ_REMOVE_HEAD(&real->running, link);
    free(exchange);
    return STATUS_OK;
}

/* Calls end in order, and a failure ends the group. So the last bucket's call stands for all. */
static enum status real_exchange(chorale_method *method, int index, float *vector, float *sent, chorale_work **work)
{
    struct real *real = method->workers;
    struct act_task task = {
        .act = method->script.act[index], .when.step = method->step, .number = method_exchange_number(method, index)};
    const size_t route = plan_routes_find(&method->routes, &task.act, task.number);
    for (; task.bucket < method->buckets; task.bucket++) {
        struct exchange *exchange = &real->slot[route * method->buckets + task.bucket];
        if (!act_covers(&task.act, &method->bucket[task.bucket]))
            continue;
        *exchange = (struct exchange){.method = method,
                                      .task = task,
                                      .route = route,
                                      .runs = real->route[route].runs[task.bucket],
                                      .input = vector,
                                      .output = vector,
                                      .sent = sent};
        TRY(submit(exchange, method->turn.kind == CHORALE_PASS));
        if (*work != nullptr)
            chorale_forget(*work, nullptr, nullptr);
        *work = exchange->work;
    }
    return STATUS_OK;
}

/* ---- local acts ---- */

static enum status check_finite(const chorale_method *method, const float *data, int vector)
{
    return all_finite(data, method->facts.count) ? STATUS_OK : method_not_finite(method, vector);
}

static enum status run_sum(const chorale_method *method, struct real *real, const struct act_task *task)
{
    const struct bucket *range = &method->bucket[task->bucket];
    float factor[MAX_TERMS];
    const float *from[MAX_TERMS];
    for (int k = 0; k < task->act.terms; k++) {
        factor[k] = (float)task->act.term[k].factor;
        from[k] = real->arena[task->from[k]];
    }
    if (!combine_range(real->arena[task->to], task->act.terms, factor, from, range->offset,
                       range->offset + range->count))
        return method_not_finite(method, task->act.vector);
    agenda_done(real->agenda, task);
    return STATUS_OK;
}

static enum status offer_update(chorale_method *method, struct real *real, const struct act_task *task)
{
    real->update = *task;
    method->turn = (chorale_turn){.kind = CHORALE_UPDATE,
                                  .rank = real->rank,
                                  .step = task->when.step,
                                  .number = task->number,
                                  .rate = task->when.rate,
                                  .parameters = real->arena[task->to],
                                  .gradient = real->arena[task->from[0]],
                                  .momentum = real->arena[task->momentum],
                                  .squares = real->arena[task->squares]};
    return check_finite(method, method->turn.gradient, task->act.term[0].vector);
}

/* ---- turns ---- */

static enum status run_task(const chorale_method *method, struct real *real, const struct act_task *task)
{
    switch (task->act.kind) {
    case ACT_EXCHANGE:
        return add_exchange(method, real, task);
    case ACT_COMBINE:
        return run_sum(method, real, task);
    case ACT_PASS:
        swap(&real->gradient, &real->arena[task->to]);
        for (size_t b = 0; b < method->buckets; b++)
            agenda_done(real->agenda, task);
        return STATUS_OK;
    default: /* The caller has performed the whole update in the task of bucket 0. */
        agenda_done(real->agenda, task);
        return STATUS_OK;
    }
}

static bool step_is_over(const struct real *real)
{
    return real->updates == 0 && agenda_step_is_over(real->agenda) && agenda_exchanges_started(real->agenda);
}

/* Run tasks until an update is due. Returns STATUS_AGAIN at the end of the step, or with `all` after the last act. */
static enum status run_agenda(chorale_method *method, struct real *real, bool all)
{
    for (struct act_task task;;) {
        while (agenda_next(real->agenda, &task)) {
            if (task.act.kind == ACT_UPDATE && task.bucket == 0)
                return offer_update(method, real, &task);
            TRY(run_task(method, real, &task));
        }
        if (all ? agenda_is_idle(real->agenda) : step_is_over(real))
            return STATUS_AGAIN;
        TRY(await_oldest(real));
    }
}

static enum status add_step(const chorale_method *method, struct real *real, double rate)
{
    const uint64_t before = agenda_state(real->agenda)->updates;
    if (real->loaded) /* A load during the pass drops the early exchange, which has sent the old model. */
        TRY(method_agree(
            method, method->identity + 2 * method->step + real->mixes_early,
            "the workers resume at different steps or turns: load the same step on all workers, at one turn"));
    real->loaded = false;
    real->started = 0;
    TRY(agenda_add(real->agenda, (struct plan_step){.step = method->step, .rate = rate, .finishes = method->finishes}));
    real->updates = agenda_state(real->agenda)->updates - before;
    return STATUS_OK;
}

static enum status real_begin(chorale_method *method)
{
    struct real *real = method->workers;
    if (method->lists_acts)
        return STATUS_OK;
    if (!method->finishes)
        return start_early(method, real);
    TRY(end_early(real));
    return add_step(method, real, method->step_rate);
}

static enum status real_next(chorale_method *method)
{
    struct real *real = method->workers;
    if (method->lists_acts)
        return method_next_acts(method);
    if (method->turn.kind == CHORALE_PASS) {
        TRY(check_finite(method, real->gradient, GRADIENT));
        TRY(add_step(method, real, method->rate));
    } else if (method->turn.kind == CHORALE_UPDATE) {
        agenda_done(real->agenda, &real->update);
        real->updates--;
    } else if (!method->finishes) {
        method->turn = (chorale_turn){.kind = CHORALE_PASS,
                                      .rank = real->rank,
                                      .step = method->step,
                                      .parameters = vector_of(real, method->plan->facts.pass_vector),
                                      .gradient = real->gradient};
        return STATUS_OK;
    }
    return run_agenda(method, real, method->finishes);
}

/* ---- state ---- */

static const float *real_vector(const chorale_method *method, int, int vector)
{
    return vector_of(method->workers, vector);
}

static bool real_is_alive(const chorale_method *method, int rank)
{
    return rank == chorale_rank(method->group);
}

static enum status real_average(chorale_method *method, size_t offset, size_t count, float *slice)
{
    struct mean mean = {method->lists_acts ? slice : vector_of(method->workers, PARAMETERS) + offset, slice, count};
    return queue_submit(group_queue(method->group), &(struct call){.spec = "", .own = run_mean, .context = &mean},
                        nullptr);
}

static enum status real_settle(chorale_method *method)
{
    return run_agenda(method, method->workers, true);
}

/* An early exchange has sent the old model, so its result takes the change too. */
static enum status real_assign(chorale_method *method, const float *parameters)
{
    struct real *real = method->workers;
    TRY(real_settle(method));
    TRY(await(&real->early));
    const float *old = vector_of(real, PARAMETERS);
    for (size_t i = 0; real->mixes_early && i < method->facts.count; i++)
        real->mixed[i] += parameters[i] - old[i];
    if (method->facts.pass_vector != PARAMETERS) { /* A prediction keeps its distance from the model. */
        const float *before = vector_of(real, method->facts.pass_vector);
        float *after = real->arena[agenda_detach(real->agenda, method->facts.pass_vector)];
        for (size_t i = 0; i < method->facts.count; i++)
            after[i] = before[i] + (parameters[i] - old[i]);
    }
    memmove(real->arena[agenda_detach(real->agenda, PARAMETERS)], parameters, method->facts.count * sizeof(float));
    return STATUS_OK;
}

static enum status create_agenda(const chorale_method *method, struct real *real)
{
    const struct agenda_request request = {.plan = method->plan,
                                           .rank = real->rank,
                                           .bucket = method->bucket,
                                           .buckets = method->buckets,
                                           .whole_updates = true};
    return agenda_create(&request, &real->agenda);
}

/* In a new agenda, no two vectors share an arena. */
static enum status real_restart(chorale_method *method, int, uint64_t)
{
    struct real *real = method->workers;
    TRY(real_settle(method));
    TRY(end_early(real));
    real->loaded = true;
    real->backup.is_valid = false;
    agenda_destroy(real->agenda);
    return create_agenda(method, real);
}

static void clear_slots(const chorale_method *method, struct real *real)
{
    queue_pause(group_queue(method->group));
    exchange_calls_clear(&real->calls);
    queue_resume(group_queue(method->group));
}

static enum status copy_plan(const chorale_method *method, struct method_plan **copy)
{
    TRY(plan_create(&method->plan->spec, &method->plan->layout, method->plan->seed, copy));
    const bool uses_wire = method->plan->spares_weights || method->plan->page > 0;
    return plan_use_wire(*copy, uses_wire ? &method->wire : nullptr);
}

static enum status add_residuals(chorale_method *method, struct real *real)
{
    for (size_t r = 0; r < method->routes.count; r++)
        if (plan_route_has_residuals(&method->routes.route[r], &method->wire) && real->route[r].residual == nullptr)
            TRY(NEW_IN(&method->memory, real->route[r].residual, method->facts.count));
    return STATUS_OK;
}

static enum status real_replan(chorale_method *method)
{
    struct real *real = method->workers;
    clear_slots(method, real);
    real->backup.is_valid = false;
    memset(real->calls.linked.is_started, 0, method->links.slots * sizeof(bool));
    TRY(add_residuals(method, real));
    plan_destroy(real->queue_plan);
    return copy_plan(method, &real->queue_plan);
}

static enum status real_set_vector(chorale_method *method, int, int vector, const void *data)
{
    memcpy(vector_of(method->workers, vector), data, method->facts.count * sizeof(float));
    return STATUS_OK;
}

static struct counters real_counters(chorale_method *method, int)
{
    struct agenda_state *state = agenda_state(((struct real *)method->workers)->agenda);
    return (struct counters){&state->updates, state->weights};
}

static struct route_state real_route(chorale_method *method, int, size_t route)
{
    return ((struct real *)method->workers)->route[route];
}

/* ---- open, close ---- */

static enum status open_routes(chorale_method *method, struct real *real)
{
    TRY(copy_plan(method, &real->queue_plan));
    real->calls = (struct exchange_calls){
        .routes = &method->routes, .bucket = method->sent, .buckets = method->buckets, .links = &method->links};
    TRY(exchange_calls_open(&real->calls, &method->memory));
    TRY(NEW_IN(&method->memory, real->calls.linked.is_started, method->links.slots));
    TRY(NEW_IN(&method->memory, real->calls.linked.copies, method->links.count));
    TRY(NEW_IN(&method->memory, real->route, method->routes.count));
    for (size_t r = 0; r < method->routes.count; r++)
        TRY(NEW_IN(&method->memory, real->route[r].runs, method->buckets));
    return add_residuals(method, real);
}

static enum status open_vectors(const chorale_method *method, struct real *real, const float *initial)
{
    const size_t bytes = method->facts.count * sizeof(float);
    TRY(method_allocate(method, &real->gradient));
    memcpy(real->gradient, initial, bytes);
    TRY(chorale_broadcast(method->group, nullptr, real->gradient, bytes, 0, nullptr));
    for (int v = 0; v < agenda_arenas(method->plan); v++) {
        if (!method_has_vector(method, v))
            continue;
        TRY(method_allocate(method, &real->arena[v]));
        if (v < method->plan->vectors && plan_starts_as_parameters(method->plan, v))
            memcpy(real->arena[v], real->gradient, bytes);
    }
    return STATUS_OK;
}

static enum status real_open(chorale_method *method, const float *initial)
{
    struct real *real;
    TRY(NEW_IN(&method->memory, real, 1));
    method->workers = real;
    real->rank = chorale_rank(method->group);
    STAILQ_INIT(&real->ready);
    STAILQ_INIT(&real->running);
    TRY(open_routes(method, real));
    if (method->lists_acts)
        TRY(NEW_IN(&method->memory, real->slot, method->routes.count * method->buckets));
    else
        TRY(open_vectors(method, real, initial));
    return create_agenda(method, real);
}

/* The group keeps the cause if an exchange fails here. */
static void drop_exchanges(struct exchanges *list)
{
    for (struct exchange *exchange = STAILQ_FIRST(list), *next; exchange != nullptr; exchange = next) {
        next = STAILQ_NEXT(exchange, link);
        (void)await(exchange);
        free(exchange);
    }
}

static void real_close(chorale_method *method)
{
    struct real *real = method->workers;
    drop_exchanges(&real->running);
    drop_exchanges(&real->ready);
    (void)await(&real->early);
    clear_slots(method, real);
    agenda_destroy(real->agenda);
    plan_destroy(real->queue_plan);
    free(real->backup.copies);
    if (group_has_failed(method->group)) /* Transfers may still use the vectors, so chorale_close() frees them. */
        return;
    for (int a = 0; a < MAX_ARENAS; a++)
        chorale_free(method->group, real->arena[a]);
    chorale_free(method->group, real->gradient);
    chorale_free(method->group, real->mixed);
}

const struct workers_ops real_ops = {.open = real_open,
                                     .close = real_close,
                                     .begin = real_begin,
                                     .next = real_next,
                                     .vector = real_vector,
                                     .is_alive = real_is_alive,
                                     .average = real_average,
                                     .assign = real_assign,
                                     .exchange = real_exchange,
                                     .settle = real_settle,
                                     .restart = real_restart,
                                     .replan = real_replan,
                                     .set_vector = real_set_vector,
                                     .counters = real_counters,
                                     .route = real_route,
                                     .link = real_link};
