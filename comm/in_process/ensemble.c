/* ensemble.c - each worker performs its acts one after the other, on whole vectors that are copied on write.
 *
 * Passes are handed out only when nothing else can run, so that their groups are as large as possible. */
#include "comm/in_process/ensemble.h"

#include <stdlib.h>
#include <string.h>

#include "algos/plan/meetings.h"
#include "algos/plan/plan_routes.h"
#include "algos/plan/weights.h"
#include "base/rng.h"
#include "comm/in_process/joint.h"
#include "comm/in_process/space.h"
#include "comm/kernels/combine.h"

/* The memory behind one or more equal vectors. */
struct value {
    float *data;
    int users;
    bool checked; /* all elements are known to be finite */
    struct value *older, *next_free;
};

struct worker {
    struct ensemble_worker report;
    int rank;
    struct value *vector[MAX_VECTORS];
    double rate;
    uint64_t updates;
    size_t entries; /* the worker has begun all its entries of the list before this index */
    bool waits;     /* it cannot begin another entry before the next group of turns is done */
    int next;       /* index in `script` */
    struct script script;
};

/* A route keeps this state between its turns. */
struct feedback {
    float *residuals; /* one vector per worker; NULL without error feedback */
    uint32_t *runs;   /* one count per bucket */
};

struct ensemble {
    struct ensemble_request request;
    int workers, living;
    size_t count; /* elements of a vector */
    struct space *space;
    struct worker *worker;
    struct value *values, *free;
    double *weights; /* push-sum */
    struct plan_routes routes;
    struct feedback *feedback; /* one per route */
    struct plan_links links;
    struct link_state linked; /* the copies of one worker after the other; the flags serve all */

    uint64_t goal, reached; /* steps, or entries of the list */
    bool finishes, in_step;
    uint64_t exchanges; /* in the current step so far */
    struct turn *turn;
    int turns;

    /* These arrays are scratch space for one exchange. */
    struct worker **team;
    struct joint_member *member;
    struct region memory;
};

/* ---- vectors ---- */

/* Get a value without users. Its elements are undefined unless it is newly allocated. */
static enum status take_value(struct ensemble *ensemble, struct value **value)
{
    float *data;
    *value = ensemble->free;
    if (*value != nullptr) {
        ensemble->free = (*value)->next_free;
        return STATUS_OK;
    }
    TRY(NEW_IN(&ensemble->memory, *value, 1));
    TRY(space_alloc(ensemble->space, ensemble->count, &data));
    **value = (struct value){.data = data, .older = ensemble->values};
    ensemble->values = *value;
    return STATUS_OK;
}

static void assign(struct ensemble *ensemble, struct worker *worker, int vector, struct value *value)
{
    struct value *old = worker->vector[vector];
    worker->vector[vector] = value;
    value->users++;
    if (old != nullptr && --old->users == 0) {
        old->next_free = ensemble->free;
        ensemble->free = old;
    }
}

enum contents { DISCARD, KEEP };

/* Make a vector writable for `sharers` consecutive workers that hold the same value. Its other users keep the old one. */
static enum status claim(struct ensemble *ensemble, struct worker *worker, int sharers, int vector,
                         enum contents contents, float **data)
{
    struct value *value = worker->vector[vector];
    if (value->users > sharers) {
        TRY(take_value(ensemble, &value));
        if (contents == KEEP)
            TRY(space_copy(ensemble->space, value->data, worker->vector[vector]->data, ensemble->count));
        for (int k = 0; k < sharers; k++)
            assign(ensemble, &worker[k], vector, value);
    }
    value->checked = false;
    *data = value->data;
    return STATUS_OK;
}

static enum status not_finite(const struct ensemble *ensemble, const struct worker *worker, int vector)
{
    return fail(STATUS_FORMAT, "step %llu: vector \"%s\" of rank %d is not finite: lower the learning rate",
                (unsigned long long)worker->report.step, plan_vector_name(ensemble->request.plan, vector),
                worker->rank);
}

static enum status check_finite(const struct ensemble *ensemble, const struct worker *worker, int vector)
{
    struct value *value = worker->vector[vector];
    value->checked = value->checked || ensemble->space != nullptr || all_finite(value->data, ensemble->count);
    return value->checked ? STATUS_OK : not_finite(ensemble, worker, vector);
}

static bool covers(const struct act *act, const struct bucket *bucket)
{
    return act->fragments == 1 || act->fragment == bucket->fragment;
}

/* ---- local acts ---- */

static const struct act *next_act(const struct worker *worker)
{
    return worker->next < worker->script.acts ? &worker->script.act[worker->next] : nullptr;
}

static bool is_at(const struct worker *worker, enum act_kind kind)
{
    return worker->next < worker->script.acts && worker->script.act[worker->next].kind == kind;
}

static struct turn *add_turn(struct ensemble *ensemble, struct worker *worker, enum turn_kind kind)
{
    worker->waits = true;
    ensemble->turn[ensemble->turns] = (struct turn){.kind = kind,
                                                    .rank = worker->rank,
                                                    .step = worker->report.step,
                                                    .rate = worker->rate,
                                                    .entry = worker->entries > 0 ? worker->entries - 1 : 0};
    return &ensemble->turn[ensemble->turns++];
}

static enum status offer_update(struct ensemble *ensemble, struct worker *worker, int sharers, const struct act *act)
{
    TRY(check_finite(ensemble, worker, act->term[0].vector));
    for (int k = 0; k < sharers; k++)
        worker[k].updates++;
    struct turn *turn = add_turn(ensemble, worker, TURN_UPDATE);
    turn->number = worker->updates;
    turn->for_all = sharers == ensemble->workers;
    turn->gradient = worker->vector[act->term[0].vector]->data;
    TRY(claim(ensemble, worker, sharers, act->vector, KEEP, &turn->parameters));
    if (!ensemble->request.own_momentum)
        TRY(claim(ensemble, worker, sharers, MOMENTUM, KEEP, &turn->momentum));
    return ensemble->request.squares ? claim(ensemble, worker, sharers, SQUARES, KEEP, &turn->squares) : STATUS_OK;
}

static enum status compute_sum(struct ensemble *ensemble, struct worker *worker, int sharers, const struct act *act)
{
    const struct ensemble_gpu *gpu = &ensemble->request.gpu;
    float factor[MAX_TERMS], *to;
    const float *from[MAX_TERMS];
    for (int k = 0; k < act->terms; k++) {
        factor[k] = (float)act->term[k].factor;
        from[k] = worker->vector[act->term[k].vector]->data;
    }
    TRY(claim(ensemble, worker, sharers, act->vector, act->fragments > 1 ? KEEP : DISCARD, &to));
    for (size_t b = 0; b < ensemble->request.buckets; b++) {
        const struct bucket *range = &ensemble->request.bucket[b];
        if (!covers(act, range))
            continue;
        if (gpu->device != nullptr)
            TRY(gpu->combine(gpu->context, to, act->terms, factor, from, range));
        else if (!combine_range(to, act->terms, factor, from, range->offset, range->offset + range->count))
            return not_finite(ensemble, worker, act->vector);
    }
    return STATUS_OK;
}

/* Apply a pass or a sum to the worker's push-sum weights. */
static enum status weigh(const struct ensemble *ensemble, const struct worker *worker, struct act *act)
{
    const struct method_plan *plan = ensemble->request.plan;
    return plan->facts.weighted ? weights_assign(plan, ensemble->weights, worker->rank, act) : STATUS_OK;
}

static enum status run_sum(struct ensemble *ensemble, struct worker *worker, int sharers, const struct act *act)
{
    struct act weighed = *act;
    for (int k = 0; k < sharers; k++) {
        weighed = *act;
        TRY(weigh(ensemble, &worker[k], &weighed));
    }
    if (act->fragments > 1 || act->terms != 1 || act->term[0].factor != 1 || act->debiases)
        return compute_sum(ensemble, worker, sharers, &weighed);
    for (int k = 0; k < sharers; k++)
        assign(ensemble, &worker[k], act->vector, worker[k].vector[act->term[0].vector]);
    return STATUS_OK;
}

static bool has_local_act(const struct worker *worker)
{
    return !worker->waits && (is_at(worker, ACT_UPDATE) || is_at(worker, ACT_COMBINE));
}

/* Perform the next act of `sharers` consecutive workers once for all of them. */
static enum status run_local(struct ensemble *ensemble, struct worker *worker, int sharers)
{
    const struct act *act = &worker->script.act[worker->next];
    for (int k = 0; k < sharers; k++) {
        worker[k].next++;
        worker[k].waits = act->kind == ACT_UPDATE;
    }
    return act->kind == ACT_UPDATE ? offer_update(ensemble, worker, sharers, act)
                                   : run_sum(ensemble, worker, sharers, act);
}

/* ---- exchanges ---- */

/* Run the schedule on a bucket, for the workers in ensemble->team. */
static enum status exchange_bucket(struct ensemble *ensemble, const struct shape *shape, size_t b, uint64_t key)
{
    const struct joint_request request = {.shape = shape,
                                          .member = ensemble->member,
                                          .offset = ensemble->request.bucket[b].offset,
                                          .count = ensemble->request.bucket[b].count,
                                          .encoding = ensemble->request.encoding,
                                          .space = ensemble->space,
                                          .key = key};
    return joint_run(&request);
}

static enum status begin_exchange(struct ensemble *ensemble, const struct act *act, int members)
{
    for (int k = 0; k < members; k++) {
        struct joint_member *member = &ensemble->member[k];
        *member = (struct joint_member){.vector = nullptr};
        TRY(claim(ensemble, ensemble->team[k], 1, act->vector, KEEP, &member->vector));
        if (act->sent != NO_VECTOR)
            TRY(claim(ensemble, ensemble->team[k], 1, act->sent, KEEP, &member->sent));
    }
    return STATUS_OK;
}

static void end_exchange(struct ensemble *ensemble, const struct act *act, int members, bool equal)
{
    for (int k = 0; k < members; k++) {
        struct worker *worker = ensemble->team[k];
        worker->report.bytes_sent += ensemble->member[k].bytes_sent;
        codec_statistics_add(&worker->report.wire, &ensemble->member[k].wire);
        if (equal)
            assign(ensemble, worker, act->vector, ensemble->team[0]->vector[act->vector]);
    }
}

static enum status run_route(struct ensemble *ensemble, size_t route, const struct act *act, size_t b)
{
    const struct ensemble_request *request = &ensemble->request;
    const uint64_t key = plan_route_key(request->plan, &ensemble->routes.route[route], ensemble->worker[0].report.step,
                                        b, request->buckets, &ensemble->feedback[route].runs[b]);
    const size_t slot = plan_links_slot(&ensemble->links, route, act->turn, b);
    struct act own = *act;
    struct shape *shape;
    own.is_fresh = plan_links_start(&ensemble->links, slot, ensemble->linked.is_started);
    for (int r = 0; slot < ensemble->links.slots && r < ensemble->workers; r++)
        ensemble->member[r].links = ensemble_links(ensemble, r).copies + ensemble->links.offset[slot];
    TRY(plan_shape(request->plan, &own, request->bucket[b].count, &shape));
    const enum status status = exchange_bucket(ensemble, shape, b, key);
    shape_destroy(shape);
    return status;
}

/* Perform the exchange at which all workers have arrived. */
static enum status exchange_all(struct ensemble *ensemble, const struct act *act)
{
    const struct method_plan *plan = ensemble->request.plan;
    const size_t route = plan_routes_find(&ensemble->routes, act, ensemble->exchanges++);
    for (int r = 0; r < ensemble->workers; r++) {
        if (route == ensemble->routes.count || !acts_equal(act, next_act(&ensemble->worker[r])))
            return fail(STATUS_INTERNAL, "%s: step %llu has an exchange that the method's cycle or rank %d lacks",
                        plan->method->name, (unsigned long long)ensemble->reached, r);
        ensemble->team[r] = &ensemble->worker[r];
        ensemble->worker[r].next++;
    }
    TRY(begin_exchange(ensemble, act, ensemble->workers));
    for (int r = 0; r < ensemble->workers && ensemble->feedback[route].residuals != nullptr; r++)
        ensemble->member[r].residual = ensemble->feedback[route].residuals + (size_t)r * ensemble->count;
    for (size_t b = 0; b < ensemble->request.buckets; b++)
        if (covers(act, &ensemble->request.bucket[b]))
            TRY(run_route(ensemble, route, act, b));
    end_exchange(ensemble, act, ensemble->workers, act->fragments == 1 && plan_carrier(plan, act->by)->averages);
    if (plan->facts.weighted)
        weights_exchange(plan, ensemble->weights, act);
    return STATUS_OK;
}

/* ---- fixed partners ---- */

static enum status list_acts(const struct ensemble *ensemble, const struct worker *worker, struct script *script)
{
    const struct plan_step when = {.step = worker->report.step, .rate = worker->rate, .finishes = ensemble->finishes};
    return plan_script(ensemble->request.plan, worker->rank, when, script);
}

/* The learning rate is known only after the pass, so the step's acts are listed a second time. */
static enum status apply_rate(const struct ensemble *ensemble, struct worker *worker)
{
    struct script script;
    TRY(list_acts(ensemble, worker, &script));
    for (int i = 0; i < worker->next; i++)
        if (i >= script.acts || !acts_equal(&script.act[i], &worker->script.act[i]))
            return fail(STATUS_REFUSED, "%s: an act before the pass uses the learning rate: move it behind the pass",
                        ensemble->request.plan->method->name);
    return list_acts(ensemble, worker, &worker->script);
}

static bool share(const struct worker *a, const struct worker *b, int vector)
{
    return a->vector[vector] == b->vector[vector];
}

/* True if all workers are about to perform the same local act on the same values. The caller's optimizer may have
 * private state, so workers share an update only if they share all updates. An optimizer that predicts has no such
 * state. Each worker uses its own push-sum weight. */
static bool act_alike(const struct ensemble *ensemble)
{
    const struct worker *first = ensemble->worker;
    const struct act *act = &first->script.act[first->next];
    if (!has_local_act(first))
        return false;
    const bool uses_weight = act->debiases || act->centring != CENTRING_NONE;
    const struct method_facts *facts = &ensemble->request.plan->facts;
    bool alike = !uses_weight && (act->kind != ACT_UPDATE || facts->replicated || facts->predicts);
    for (const struct worker *other = first + 1; alike && other < first + ensemble->workers; other++) {
        alike = acts_equal(act, next_act(other)) && share(first, other, act->vector);
        for (int k = 0; k < act->terms; k++)
            alike = alike && share(first, other, act->term[k].vector);
        if (act->kind == ACT_UPDATE)
            alike =
                alike && first->rate == other->rate && share(first, other, MOMENTUM) && share(first, other, SQUARES);
    }
    return alike;
}

/* Let each worker perform one local act. Returns STATUS_AGAIN if no worker has one. */
static enum status run_locals(struct ensemble *ensemble)
{
    enum status status = STATUS_AGAIN;
    if (act_alike(ensemble))
        return run_local(ensemble, ensemble->worker, ensemble->workers);
    for (int r = 0; r < ensemble->workers && status >= 0; r++)
        if (has_local_act(&ensemble->worker[r]))
            status = run_local(ensemble, &ensemble->worker[r], 1);
    return status;
}

static const struct act *find_act(const struct ensemble *ensemble, enum act_kind kind)
{
    for (int r = 0; r < ensemble->workers; r++)
        if (is_at(&ensemble->worker[r], kind))
            return next_act(&ensemble->worker[r]);
    return nullptr;
}

static enum status begin_step(struct ensemble *ensemble)
{
    ensemble->in_step = true;
    ensemble->exchanges = 0;
    for (int r = 0; r < ensemble->workers; r++) {
        ensemble->worker[r].next = 0;
        TRY(list_acts(ensemble, &ensemble->worker[r], &ensemble->worker[r].script));
    }
    return STATUS_OK;
}

static void end_step(struct ensemble *ensemble)
{
    ensemble->in_step = false;
    ensemble->reached++;
    for (int r = 0; r < ensemble->workers && !ensemble->finishes; r++)
        ensemble->worker[r].report.step++;
}

/* Run until the goal, an update or a pass. */
static enum status run_steps(struct ensemble *ensemble)
{
    while (ensemble->turns == 0 && ensemble->reached < ensemble->goal) {
        const enum status status = ensemble->in_step ? run_locals(ensemble) : begin_step(ensemble);
        TRY(status);
        if (status != STATUS_AGAIN)
            continue;
        if (find_act(ensemble, ACT_PASS) != nullptr)
            break;
        const struct act *exchange = find_act(ensemble, ACT_EXCHANGE);
        if (exchange != nullptr)
            TRY(exchange_all(ensemble, exchange));
        else
            end_step(ensemble);
    }
    return STATUS_OK;
}

/* ---- following a list ---- */

static void copy_from_source(struct ensemble *ensemble, const struct meetings_entry *entry, int vector)
{
    struct worker *source = &ensemble->worker[entry->source];
    for (int k = 0; k < entry->members; k++) {
        if (!entry->member[k].behind)
            continue;
        assign(ensemble, ensemble->team[k], vector, source->vector[vector]);
        source->report.bytes_sent += ensemble->count * sizeof(float);
    }
}

static enum status average_members(struct ensemble *ensemble, const struct act *act, int members)
{
    enum status status = STATUS_OK;
    struct shape *shape;
    TRY(begin_exchange(ensemble, act, members));
    const bool spares = ensemble->request.plan->spares_weights;
    TRY((spares ? mixing_spared_mean : meetings_shape)(members, &shape));
    for (size_t b = 0; b < ensemble->request.buckets && status >= 0; b++)
        status = exchange_bucket(ensemble, shape, b, 0);
    shape_destroy(shape);
    end_exchange(ensemble, act, members, !spares);
    return status;
}

static enum status meet(struct ensemble *ensemble, const struct meetings_entry *entry)
{
    struct script script;
    TRY(meetings_script(ensemble->request.plan, entry, ensemble->worker[entry->rank].rate, &script));
    for (int i = 0; i < script.acts && entry->members > 1; i++) {
        if (script.act[i].latest)
            copy_from_source(ensemble, entry, script.act[i].vector);
        else
            TRY(average_members(ensemble, &script.act[i], entry->members));
    }
    return STATUS_OK;
}

static void join(struct ensemble *ensemble, const struct meetings_entry *entry)
{
    const struct method_plan *plan = ensemble->request.plan;
    struct worker *donor = &ensemble->worker[entry->source], *worker = ensemble->team[!entry->member[0].behind];
    for (int v = 0; v < plan->vectors; v++)
        if (v != SQUARES || ensemble->request.squares || plan->facts.uses_squares)
            copy_from_source(ensemble, entry, v);
    worker->rate = donor->rate;
    worker->updates = donor->updates;
    worker->report.step = donor->report.step;
    worker->report.alive = donor->waits = true;
    ensemble->living++;
    add_turn(ensemble, worker, TURN_JOIN)->donor = donor->rank;
}

static enum status run_alone(struct ensemble *ensemble, struct worker *worker)
{
    while (has_local_act(worker))
        TRY(run_local(ensemble, worker, 1));
    worker->waits = worker->waits || is_at(worker, ACT_PASS);
    return STATUS_OK;
}

static enum status begin_entry(struct ensemble *ensemble, size_t index)
{
    const struct meetings_entry *entry = &ensemble->request.meetings->entry[index];
    struct worker *worker = &ensemble->worker[entry->member[0].rank];
    for (int k = 0; k < entry->members; k++) {
        ensemble->team[k] = &ensemble->worker[entry->member[k].rank];
        ensemble->team[k]->entries = index + 1;
    }
    switch (entry->kind) {
    case ENTRY_MEETING:
        return meet(ensemble, entry);
    case ENTRY_DEATH:
        worker->report.alive = false;
        ensemble->living--;
        return STATUS_OK;
    case ENTRY_JOIN:
        join(ensemble, entry);
        return STATUS_OK;
    default:
        worker->next = 0;
        worker->report.step = entry->step;
        TRY(meetings_script(ensemble->request.plan, entry, worker->rate, &worker->script));
        return run_alone(ensemble, worker);
    }
}

static int waiting_members(const struct ensemble *ensemble, const struct meetings_entry *entry)
{
    int count = 0;
    for (int k = 0; k < entry->members; k++)
        count += ensemble->worker[entry->member[k].rank].waits;
    return count;
}

static bool has_begun(const struct ensemble *ensemble, size_t index)
{
    return ensemble->worker[ensemble->request.meetings->entry[index].member[0].rank].entries > index;
}

/* Begin the entries whose members have completed all their earlier entries. */
static enum status follow_list(struct ensemble *ensemble)
{
    int waiting = 0;
    for (int r = 0; r < ensemble->workers; r++) {
        TRY(run_alone(ensemble, &ensemble->worker[r]));
        waiting += ensemble->worker[r].waits;
    }
    for (size_t index = ensemble->reached; index < ensemble->goal && waiting < ensemble->living; index++) {
        const struct meetings_entry *entry = &ensemble->request.meetings->entry[index];
        if (has_begun(ensemble, index))
            continue;
        const int before = waiting_members(ensemble, entry);
        if (before == 0)
            TRY(begin_entry(ensemble, index));
        for (int k = 0; k < entry->members && before > 0; k++)
            ensemble->worker[entry->member[k].rank].waits = true;
        waiting += waiting_members(ensemble, entry) - before;
    }
    while (ensemble->reached < ensemble->goal && has_begun(ensemble, ensemble->reached))
        ensemble->reached++;
    return STATUS_OK;
}

/* ---- turns ---- */

void ensemble_run_to(struct ensemble *ensemble, uint64_t goal)
{
    const struct meetings *list = ensemble->request.meetings;
    ensemble->goal = list != nullptr && goal > list->finish_at ? list->finish_at : goal;
}

void ensemble_finish(struct ensemble *ensemble, double rate)
{
    const struct meetings *list = ensemble->request.meetings;
    ensemble->goal = list != nullptr ? list->entries : ensemble->reached + 1;
    ensemble->finishes = true;
    ensemble->in_step = false;
    ensemble->turns = 0;
    for (int r = 0; r < ensemble->workers; r++)
        ensemble->worker[r].rate = rate;
}

static enum status offer_passes(struct ensemble *ensemble)
{
    for (struct worker *worker = ensemble->worker; worker < ensemble->worker + ensemble->workers; worker++) {
        if (!is_at(worker, ACT_PASS))
            continue;
        struct turn *turn = add_turn(ensemble, worker, TURN_PASS);
        turn->parameters = worker->vector[ensemble->request.plan->facts.pass_vector]->data;
        TRY(claim(ensemble, worker, 1, GRADIENT, DISCARD, &turn->gradient));
    }
    return STATUS_OK;
}

static enum status complete_pass(struct ensemble *ensemble, const struct turn *turn)
{
    struct worker *worker = &ensemble->worker[turn->rank];
    const bool rate_changed = turn->rate != worker->rate;
    worker->rate = turn->rate;
    TRY(weigh(ensemble, worker, &worker->script.act[worker->next]));
    worker->next++;
    TRY(check_finite(ensemble, worker, GRADIENT));
    return rate_changed && ensemble->request.meetings == nullptr ? apply_rate(ensemble, worker) : STATUS_OK;
}

static int by_rank(const void *a, const void *b)
{
    return ((const struct turn *)a)->rank - ((const struct turn *)b)->rank;
}

enum status ensemble_next(struct ensemble *ensemble, struct turn **turn, int *turns)
{
    *turn = ensemble->turn;
    *turns = 0;
    for (int k = 0; k < ensemble->turns; k++)
        if (ensemble->turn[k].kind == TURN_PASS)
            TRY(complete_pass(ensemble, &ensemble->turn[k]));
    ensemble->turns = 0;
    for (int r = 0; r < ensemble->workers; r++)
        ensemble->worker[r].waits = false;
    TRY(ensemble->request.meetings != nullptr ? follow_list(ensemble) : run_steps(ensemble));
    if (ensemble->turns == 0)
        TRY(offer_passes(ensemble));
    qsort(ensemble->turn, (size_t)ensemble->turns, sizeof *ensemble->turn, by_rank);
    *turns = ensemble->turns;
    return STATUS_OK;
}

/* ---- results ---- */

const float *ensemble_vector(const struct ensemble *ensemble, int rank, int vector)
{
    return ensemble->worker[rank].vector[vector]->data;
}

enum status ensemble_equal(struct ensemble *ensemble, const float *a, const float *b, bool *equal)
{
    return space_equal(ensemble->space, a, b, ensemble->count, equal);
}

const struct ensemble_worker *ensemble_worker(const struct ensemble *ensemble, int rank)
{
    return &ensemble->worker[rank].report;
}

enum status ensemble_mean(struct ensemble *ensemble, float *const *vector, size_t count)
{
    struct shape *shape;
    if (count == 0)
        return STATUS_OK;
    for (int r = 0, k = 0; r < ensemble->workers; r++)
        if (ensemble->worker[r].report.alive)
            ensemble->member[k++] = (struct joint_member){.vector = vector[r]};
    TRY(plan_mean_shape(ensemble->request.plan, &ensemble->routes, ensemble->living, count, &shape));
    const enum status status = joint_run(
        &(struct joint_request){.shape = shape, .member = ensemble->member, .count = count, .space = ensemble->space});
    shape_destroy(shape);
    return status;
}

enum status ensemble_average(struct ensemble *ensemble, float *average)
{
    enum status status;
    float **copy;
    TRY(NEW(copy, (size_t)ensemble->workers));
    for (int r = 0, k = 0; r < ensemble->workers; r++) {
        if (!ensemble->worker[r].report.alive)
            continue;
        if (k++ == 0)
            copy[r] = average;
        else
            TRY_TO(done, space_alloc(ensemble->space, ensemble->count, &copy[r]));
        TRY_TO(done, space_copy(ensemble->space, copy[r], ensemble_vector(ensemble, r, PARAMETERS), ensemble->count));
    }
    status = ensemble_mean(ensemble, copy, ensemble->count);
done:
    for (int r = 0; r < ensemble->workers; r++)
        if (copy[r] != average)
            space_free(ensemble->space, copy[r], ensemble->count);
    free((void *)copy);
    return status;
}

/* ---- checkpoints ---- */

uint64_t *ensemble_updates(struct ensemble *ensemble, int rank)
{
    return &ensemble->worker[rank].updates;
}

double *ensemble_weights(struct ensemble *ensemble)
{
    return ensemble->weights;
}

uint32_t *ensemble_runs(struct ensemble *ensemble, size_t route)
{
    return ensemble->feedback[route].runs;
}

float *ensemble_residual(struct ensemble *ensemble, size_t route, int rank)
{
    float *residuals = ensemble->feedback[route].residuals;
    return residuals != nullptr ? residuals + (size_t)rank * ensemble->count : nullptr;
}

const struct plan_links *ensemble_slots(const struct ensemble *ensemble)
{
    return &ensemble->links;
}

struct link_state ensemble_links(const struct ensemble *ensemble, int rank)
{
    struct link_state state = ensemble->linked;
    if (state.copies != nullptr)
        state.copies += (size_t)rank * ensemble->links.count;
    return state;
}

enum status ensemble_set_vector(struct ensemble *ensemble, int rank, int vector, const void *data)
{
    float *own;
    for (int r = 0; r < ensemble->workers; r++) {
        bool equal;
        TRY(ensemble_equal(ensemble, ensemble_vector(ensemble, r, vector), data, &equal));
        if (equal) {
            assign(ensemble, &ensemble->worker[rank], vector, ensemble->worker[r].vector[vector]);
            return STATUS_OK;
        }
    }
    TRY(claim(ensemble, &ensemble->worker[rank], 1, vector, DISCARD, &own));
    TRY(space_copy(ensemble->space, own, data, ensemble->count));
    return ensemble->space != nullptr ? space_wait(ensemble->space) : STATUS_OK;
}

enum status ensemble_set_step(struct ensemble *ensemble, int rank, uint64_t step)
{
    struct worker *worker = &ensemble->worker[rank];
    worker->report.step = step;
    return ensemble->in_step ? list_acts(ensemble, worker, &worker->script) : STATUS_OK;
}

/* ---- create, destroy ---- */

static enum status check_exchange(const struct ensemble_request *request, struct space *space, const struct act *act,
                                  size_t count)
{
    const struct carrier *carrier = plan_carrier(request->plan, act->by);
    struct shape *shape = nullptr;
    if (carrier->mixing == nullptr && carrier->allreduce.kind == SPEC_EXTERNAL)
        return fail(STATUS_REFUSED, "%s: an external library needs real processes: use an algorithm such as ring",
                    carrier->allreduce.external->name);
    enum status status = plan_route_shape(request->plan, act, count, request->encoding.wire, &shape);
    const struct joint_request joint = {.shape = shape, .count = count, .encoding = request->encoding, .space = space};
    if (status >= 0 && space != nullptr)
        status = joint_check(&joint, act->sent != NO_VECTOR);
    shape_destroy(shape);
    return status;
}

enum status ensemble_check_exchange(const struct ensemble_request *request, const struct act *act, size_t count)
{
    return check_exchange(request, nullptr, act, count);
}

static enum status add_residuals(struct ensemble *ensemble)
{
    for (size_t r = 0; r < ensemble->routes.count; r++) {
        struct feedback *feedback = &ensemble->feedback[r];
        const bool needed = plan_route_has_residuals(&ensemble->routes.route[r], ensemble->request.encoding.wire);
        if (needed && feedback->residuals == nullptr)
            TRY(NEW_IN(&ensemble->memory, feedback->residuals, (size_t)ensemble->workers * ensemble->count));
    }
    return STATUS_OK;
}

static enum status open_links(struct ensemble *ensemble)
{
    const struct ensemble_request *request = &ensemble->request;
    struct plan_links *links = &ensemble->links;
    TRY(plan_links_list(request->plan, &ensemble->routes, request->bucket, request->buckets, &ensemble->memory, links));
    if (links->slots == 0)
        return STATUS_OK;
    TRY(NEW_IN(&ensemble->memory, ensemble->linked.is_started, links->slots));
    const size_t count = (size_t)ensemble->workers * links->count;
    return count > 0 ? space_alloc(ensemble->space, count, &ensemble->linked.copies) : STATUS_OK;
}

/* Check all exchanges now, so that a refusal comes before the first step. */
static enum status open_routes(struct ensemble *ensemble)
{
    const struct ensemble_request *request = &ensemble->request;
    TRY(plan_routes_list(request->plan, &ensemble->memory, &ensemble->routes));
    TRY(NEW_IN(&ensemble->memory, ensemble->feedback, ensemble->routes.count));
    for (size_t r = 0; r < ensemble->routes.count; r++) {
        const struct act *act = &ensemble->routes.route[r].act;
        for (size_t b = 0; b < request->buckets; b++)
            TRY(check_exchange(request, ensemble->space, act, request->bucket[b].count));
        TRY(NEW_IN(&ensemble->memory, ensemble->feedback[r].runs, request->buckets));
    }
    TRY(open_links(ensemble));
    return add_residuals(ensemble);
}

enum status ensemble_replan(struct ensemble *ensemble)
{
    plan_routes_update(ensemble->request.plan, &ensemble->routes);
    return add_residuals(ensemble);
}

static enum status check_request(const struct ensemble_request *request)
{
    const struct method_plan *plan = request->plan;
    const struct meetings *list = request->meetings;
    TRY(traffic_check_method(plan, request->encoding.wire));
    if ((plan->gathering != nullptr) != (list != nullptr) || (list != nullptr && list->workers != plan->layout.workers))
        return fail(STATUS_USAGE, "%s: pass a list of events for %d workers exactly if the partners depend on time",
                    plan->method->name, plan->layout.workers);
    return STATUS_OK;
}

static enum status open_workers(struct ensemble *ensemble)
{
    const struct method_plan *plan = ensemble->request.plan;
    struct value *zeros, *start;
    TRY(take_value(ensemble, &zeros));
    TRY(take_value(ensemble, &start));
    TRY(space_copy(ensemble->space, start->data, ensemble->request.start, ensemble->count));
    for (int r = 0; r < ensemble->workers; r++) {
        struct worker *worker = &ensemble->worker[r];
        worker->rank = r;
        worker->report.alive = true;
        for (int v = 0; v < plan->vectors; v++)
            assign(ensemble, worker, v, plan_starts_as_parameters(plan, v) ? start : zeros);
    }
    return STATUS_OK;
}

static enum status set_up(struct ensemble *ensemble)
{
    const size_t workers = (size_t)ensemble->workers;
    const struct ensemble_request *request = &ensemble->request;
    TRY(check_request(request));
    if (request->gpu.device != nullptr)
        TRY(space_open(request->gpu.device, request->encoding.segment, &ensemble->space));
    TRY(NEW_IN(&ensemble->memory, ensemble->worker, workers));
    TRY(NEW_IN(&ensemble->memory, ensemble->turn, workers));
    TRY(NEW_IN(&ensemble->memory, ensemble->team, workers));
    TRY(NEW_IN(&ensemble->memory, ensemble->member, workers));
    TRY(weights_create(ensemble->request.plan, &ensemble->weights));
    if (ensemble->request.meetings == nullptr)
        TRY(open_routes(ensemble));
    return open_workers(ensemble);
}

enum status ensemble_create(const struct ensemble_request *request, struct ensemble **out)
{
    const int workers = request->plan->layout.workers;
    TRY(NEW(*out, 1));
    **out = (struct ensemble){.request = *request,
                              .workers = workers,
                              .living = workers,
                              .count = request->bucket[0].offset + request->bucket[0].count};
    const enum status status = set_up(*out);
    if (status < 0) {
        ensemble_destroy(*out);
        *out = nullptr;
    }
    return status;
}

void ensemble_destroy(struct ensemble *ensemble)
{
    if (ensemble == nullptr)
        return;
    if (ensemble->space != nullptr)
        space_drain(ensemble->space);
    for (const struct value *value = ensemble->values; value != nullptr; value = value->older)
        space_free(ensemble->space, value->data, ensemble->count);
    space_free(ensemble->space, ensemble->linked.copies, (size_t)ensemble->workers * ensemble->links.count);
    space_close(ensemble->space);
    region_release(&ensemble->memory);
    free(ensemble->weights);
    free(ensemble);
}
