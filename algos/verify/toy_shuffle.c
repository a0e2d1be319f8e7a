/* toy_shuffle.c - in each move, a random worker starts a task, finishes a running task, or begins its next step. */
#include "algos/verify/toy_shuffle.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/plan/agenda.h"
#include "base/rng.h"

/* One exchange of one bucket. As in a communicator, the workers' calls are matched by their order in a team. */
struct call {
    struct act_task task; /* the task of the first worker that started the call */
    uint64_t sequence;
    int started, finished; /* workers */
    double *input;         /* elements x workers */
};

/* A pass or an exchange that has started. */
struct running {
    struct act_task task;
    size_t call;
    size_t unread;                  /* the number of buckets that a pass with forward overlap has not reached yet */
    double input[TOY_MAX_ELEMENTS]; /* the input, as the task has read it */
};

struct worker {
    int rank;
    struct agenda *agenda;
    double arena[MAX_ARENAS][TOY_MAX_ELEMENTS];
    uint64_t added;              /* steps, including the finish */
    uint64_t sequence[MAX_ACTS]; /* calls so far in each team */
    struct running *running;     /* in starting order */
    size_t count, capacity;
};

struct shuffle {
    struct shuffle_request request;
    int workers;
    struct toy_run *reference;
    double *history; /* the reference's parameters: steps x workers x elements */
    struct bucket *bucket;
    size_t buckets;
    struct worker *worker;
    struct call *call;
    size_t calls, capacity;
    double *result; /* one element of each worker */
    uint64_t draws;
    struct region memory;
};

static size_t draw(struct shuffle *s, size_t bound)
{
    return (size_t)rng_below(~s->request.seed, s->draws++, bound);
}

/* The rate changes, so that a late update with the wrong step's rate shows. */
static double rate_of(uint64_t step)
{
    return 0.05 + (double)(step % 3) / 128;
}

static struct bucket whole(const struct shuffle *s)
{
    return (struct bucket){.count = s->reference->elements};
}

static void poison(double *arena, struct bucket part)
{
    for (size_t e = part.offset; e < part.offset + part.count; e++)
        arena[e] = (double)NAN;
}

static bool equal(const double *a, const double *b, struct bucket part)
{
    for (size_t e = part.offset; e < part.offset + part.count; e++)
        if (a[e] != b[e] && !(isnan(a[e]) && isnan(b[e])))
            return false;
    return true;
}

static enum status fault(const struct worker *w, const struct act_task *task, const char *what)
{
    return fail(STATUS_INTERNAL, "worker %d, step %llu, bucket %zu: %s", w->rank, (unsigned long long)task->when.step,
                task->bucket, what);
}

/* ---- starting tasks ---- */

static void update(const struct shuffle *s, struct worker *w, const struct act_task *task)
{
    const struct toy_settings *settings = &s->reference->settings;
    if (settings->clip > 0 && task->bucket > 0)
        return;
    const struct bucket part = settings->clip > 0 ? whole(s) : s->bucket[task->bucket];
    double spare[TOY_MAX_ELEMENTS];
    for (size_t e = part.offset; task->direct && e < part.offset + part.count; e++) {
        w->arena[task->to][e] = w->arena[task->origin][e];
        spare[e] = w->arena[task->momentum][e];
    }
    const struct toy_update operands = {.parameters = w->arena[task->to],
                                        .momentum = task->direct ? spare : w->arena[task->momentum],
                                        .squares = w->arena[task->squares],
                                        .gradient = w->arena[task->from[0]],
                                        .rate = task->when.rate,
                                        .number = task->number};
    toy_optimize(settings, &operands, part);
}

static void combine(const struct shuffle *s, struct worker *w, const struct act_task *task)
{
    const struct bucket part = s->bucket[task->bucket];
    for (size_t e = part.offset; e < part.offset + part.count; e++) {
        double sum = 0;
        for (int k = 0; k < task->act.terms; k++)
            sum += task->act.term[k].factor * w->arena[task->from[k]][e];
        w->arena[task->to][e] = sum;
    }
}

/* Find the team's call with this sequence number. The first worker creates it, in a finished call's slot if possible. */
static enum status find_call(struct shuffle *s, const struct act_task *task, uint64_t sequence, size_t *index)
{
    *index = s->calls;
    for (size_t i = 0; i < s->calls; i++) {
        const bool found = s->call[i].task.number == task->number && s->call[i].sequence == sequence;
        if (found || s->call[i].finished == s->workers)
            *index = i;
        if (found)
            return STATUS_OK;
    }
    if (*index == s->calls) {
        TRY(GROW_IN(&s->memory, s->call, s->capacity, ++s->calls));
        TRY(NEW_IN(&s->memory, s->call[*index].input, whole(s).count * (size_t)s->workers));
    }
    s->call[*index] = (struct call){.task = *task, .sequence = sequence, .input = s->call[*index].input};
    return STATUS_OK;
}

static enum status join_call(struct shuffle *s, struct worker *w, const struct act_task *task, size_t *index)
{
    const struct bucket part = s->bucket[task->bucket];
    const bool gossips = s->workers > 1 && plan_carrier(s->request.plan, task->act.by)->mixing != nullptr;
    TRY(find_call(s, task, w->sequence[task->number]++, index));
    struct call *call = &s->call[*index];
    if (call->task.when.step != task->when.step || call->task.bucket != task->bucket)
        return fault(w, task, "the workers start the exchanges of one process group in different orders");
    if (gossips && task->act.fragments == 1 && task->from[0] == task->to)
        return fault(w, task, "a gossip exchange overwrites the input that its neighbours read");
    if (task->sent == task->from[0] || task->sent == task->to)
        return fault(w, task, "a compressed exchange uses one arena for two purposes");
    for (size_t e = part.offset; e < part.offset + part.count; e++)
        call->input[e * (size_t)s->workers + (size_t)w->rank] =
            toy_on_wire(s->reference, &task->act, e, w->arena[task->from[0]][e]);
    call->started++;
    return STATUS_OK;
}

/* A worker has one backend for its passes, and one collective for each team and bucket. */
static bool collide(const struct act_task *a, const struct act_task *b)
{
    return a->act.kind == b->act.kind &&
           (a->act.kind == ACT_PASS || (a->number == b->number && a->bucket == b->bucket));
}

static void begin_part(struct worker *w, struct running *running, struct bucket part)
{
    const struct act_task *task = &running->task;
    poison(w->arena[task->to], part);
    if (task->sent >= 0)
        poison(w->arena[task->sent], part);
    memcpy(running->input + part.offset, w->arena[task->from[0]] + part.offset, part.count * sizeof(double));
}

static enum status start_in_background(struct shuffle *s, struct worker *w, const struct act_task *task)
{
    const struct bucket part = task->act.kind == ACT_PASS ? whole(s) : s->bucket[task->bucket];
    for (size_t i = 0; i < w->count; i++)
        if (collide(&w->running[i].task, task))
            return fault(w, task, "a pass or collective starts again while it is still running");
    TRY(GROW_IN(&s->memory, w->running, w->capacity, w->count + 1));
    struct running *running = &w->running[w->count++];
    running->task = *task;
    if (task->act.kind == ACT_EXCHANGE)
        TRY(join_call(s, w, task, &running->call));
    running->unread = s->request.overlaps_forward && task->act.kind == ACT_PASS ? s->buckets : 0;
    if (running->unread == 0)
        begin_part(w, running, part);
    return STATUS_OK;
}

/* The three moves return STATUS_AGAIN if they are not possible now. */
static enum status start_task(struct shuffle *s, struct worker *w)
{
    struct act_task task;
    if (!agenda_next(w->agenda, &task))
        return STATUS_AGAIN;
    if (task.act.kind == ACT_PASS || task.act.kind == ACT_EXCHANGE)
        return start_in_background(s, w, &task);
    (task.act.kind == ACT_UPDATE ? update : combine)(s, w, &task);
    agenda_done(w->agenda, &task);
    return STATUS_OK;
}

/* ---- finishing tasks ---- */

static bool can_finish(const struct shuffle *s, const struct worker *w, size_t index)
{
    const struct running *running = &w->running[index];
    for (size_t i = 0; i < index; i++)
        if (w->running[i].task.id == running->task.id)
            return false;
    if (running->unread > 0)
        return agenda_pass_may_use(w->agenda, &running->task, running->unread - 1);
    return running->task.act.kind == ACT_PASS || s->call[running->call].started == s->workers;
}

static void write_element(struct shuffle *s, struct worker *w, const struct running *running, size_t e)
{
    const struct act_task *task = &running->task;
    if (task->act.kind == ACT_PASS) {
        w->arena[task->to][e] = toy_gradient(w->rank, task->when.step, e, running->input[e]);
        return;
    }
    const double *input = &s->call[running->call].input[e * (size_t)s->workers];
    plan_apply(s->request.plan, &task->act, input, s->result);
    w->arena[task->to][e] = s->result[w->rank];
    if (task->sent >= 0)
        w->arena[task->sent][e] = input[w->rank];
}

static enum status finish_bucket(struct shuffle *s, struct worker *w, size_t index)
{
    struct running *running = &w->running[index];
    struct act_task *task = &running->task;
    const struct bucket part = s->bucket[task->bucket];
    if (running->unread > 0) { /* This is the forward pass, which begins with the last bucket. */
        begin_part(w, running, s->bucket[--running->unread]);
        return STATUS_OK;
    }
    if (!equal(running->input, w->arena[task->from[0]], part))
        return fault(w, task, "the input of a running pass or exchange was overwritten");
    for (size_t e = part.offset; e < part.offset + part.count; e++)
        write_element(s, w, running, e);
    agenda_done(w->agenda, task);
    if (task->act.kind == ACT_EXCHANGE)
        s->call[running->call].finished++;
    if (task->act.kind == ACT_EXCHANGE || ++task->bucket == s->buckets)
        memmove(running, running + 1, (--w->count - index) * sizeof *running);
    return STATUS_OK;
}

static enum status finish_task(struct shuffle *s, struct worker *w)
{
    const size_t first = w->count > 1 ? draw(s, w->count) : 0;
    for (size_t i = 0; i < w->count; i++)
        if (can_finish(s, w, (first + i) % w->count))
            return finish_bucket(s, w, (first + i) % w->count);
    return STATUS_AGAIN;
}

/* ---- steps ---- */

static enum status new_agenda(const struct shuffle *s, int rank, struct agenda **agenda)
{
    const struct agenda_request request = {.plan = s->request.plan,
                                           .rank = rank,
                                           .bucket = s->bucket,
                                           .buckets = s->buckets,
                                           .whole_updates = s->reference->settings.clip > 0,
                                           .shuffle = s->request.seed * (uint64_t)(rank + 1),
                                           .overlaps_forward = s->request.overlaps_forward,
                                           .direct_predictions = rng_below(s->request.seed, 0, 2) == 0};
    return agenda_create(&request, agenda);
}

static enum status restart(const struct shuffle *s, struct worker *w)
{
    const struct method_plan *plan = s->request.plan;
    const size_t bytes = whole(s).count * sizeof(double);
    double saved[MAX_VECTORS][TOY_MAX_ELEMENTS];
    struct agenda *agenda;
    TRY(new_agenda(s, w->rank, &agenda));
    for (int v = 0; v < plan->vectors; v++)
        memcpy(saved[v], w->arena[agenda_arena(w->agenda, v)], bytes);
    for (int v = 0; v < plan->vectors; v++)
        memcpy(w->arena[v], saved[v], bytes);
    poison(w->arena[GRADIENT], whole(s));
    poison(w->arena[plan->vectors], whole(s));
    agenda_state(agenda)->updates = agenda_state(w->agenda)->updates;
    for (int i = 0; plan->facts.weighted && i < plan->vectors * s->workers; i++)
        agenda_state(agenda)->weights[i] = agenda_state(w->agenda)->weights[i];
    agenda_destroy(w->agenda);
    w->agenda = agenda;
    return STATUS_OK;
}

static double *history_of(const struct shuffle *s, uint64_t step, int rank)
{
    return s->history + (step * (size_t)s->workers + (size_t)rank) * whole(s).count;
}

static enum status compare(const struct shuffle *s, const struct worker *w, int vector, const double *expected)
{
    if (equal(w->arena[agenda_arena(w->agenda, vector)], expected, whole(s)))
        return STATUS_OK;
    return fail(STATUS_INTERNAL, "after step %llu, vector %s of worker %d differs from the sequential run",
                (unsigned long long)w->added - 1, plan_vector_name(s->request.plan, vector), w->rank);
}

/* Every third step may be added before the previous step is over. */
static enum status add_step(struct shuffle *s, struct worker *w)
{
    const uint64_t step = w->added;
    const bool over = agenda_step_is_over(w->agenda), early = (step + s->request.seed / 2) % 3 == 0;
    const bool due = s->request.overlaps_forward ? agenda_passes_are_over(w->agenda) : over;
    if (step > s->request.steps || !(s->request.restarts ? agenda_is_idle(w->agenda) : due || early))
        return STATUS_AGAIN;
    for (size_t i = 0; due && i < w->count; i++)
        if (w->running[i].task.act.kind == ACT_PASS)
            return fault(w, &w->running[i].task, "the step counts as over while its pass is running");
    if (over && step > 0)
        TRY(compare(s, w, PARAMETERS, history_of(s, step - 1, w->rank)));
    if (s->request.restarts)
        TRY(restart(s, w));
    w->added++;
    return agenda_add(w->agenda,
                      (struct plan_step){.step = step, .rate = rate_of(step), .finishes = step == s->request.steps});
}

/* With an odd seed, a worker usually finishes a task only if it has no other move. */
static enum status move(struct shuffle *s, struct worker *w)
{
    static enum status (*const moves[])(struct shuffle *, struct worker *) = {add_step, start_task, finish_task};
    const size_t drawn = draw(s, s->request.seed % 2 == 1 ? 24 : 3), first = drawn < 3 ? drawn : 0;
    enum status status = STATUS_AGAIN;
    for (size_t i = 0; i < 3 && status == STATUS_AGAIN; i++)
        status = moves[(first + i) % 3](s, w);
    return status;
}

/* A worker makes many moves in a row, so that it gets ahead of the others. */
static enum status run_until_all_wait(struct shuffle *s)
{
    for (int rank = 0, waiting = 0; waiting < s->workers;) {
        const enum status status = move(s, &s->worker[rank]);
        TRY(status);
        waiting = status == STATUS_AGAIN ? waiting + 1 : 0;
        if (waiting > 0)
            rank = (rank + 1) % s->workers;
        else if (s->draws % 16 == 0)
            rank = (int)draw(s, (size_t)s->workers);
    }
    return STATUS_OK;
}

/* ---- a whole run ---- */

static enum status set_up(struct shuffle *s)
{
    static const size_t bucket_bytes[] = {BUCKET_TENSOR, 4 * sizeof(float), 8 * sizeof(float), BUCKET_WHOLE,
                                          BUCKET_TENSOR};
    const uint64_t seed = s->request.seed;
    const bool clips = seed % 4 >= 2 && !s->request.overlaps_forward;
    const struct toy_settings settings = {.optimizer = (enum toy_optimizer)(seed % 3),
                                          .momentum = 0.5,
                                          .decay = 0.01,
                                          .clip = clips ? 1 : 0,
                                          .compresses = true};
    TRY(toy_create(s->request.plan, &settings, &s->reference));
    TRY(toy_buckets(s->reference, bucket_bytes[seed % 5], &s->bucket, &s->buckets));
    TRY(NEW_IN(&s->memory, s->result, (size_t)s->workers));
    TRY(NEW_IN(&s->memory, s->worker, (size_t)s->workers));
    for (int r = 0; r < s->workers; r++) {
        s->worker[r].rank = r;
        TRY(new_agenda(s, r, &s->worker[r].agenda));
        for (int v = 0; v < s->request.plan->vectors; v++)
            memcpy(s->worker[r].arena[v], toy_vector(s->reference, r, v), whole(s).count * sizeof(double));
    }
    return STATUS_OK;
}

static enum status run_reference(struct shuffle *s)
{
    TRY(NEW_IN(&s->memory, s->history, s->request.steps * (size_t)s->workers * whole(s).count));
    for (uint64_t step = 0; step < s->request.steps; step++) {
        TRY(toy_step(s->reference, rate_of(step)));
        for (int r = 0; r < s->workers; r++)
            memcpy(history_of(s, step, r), toy_vector(s->reference, r, PARAMETERS), whole(s).count * sizeof(double));
    }
    return toy_finish(s->reference, rate_of(s->request.steps));
}

static enum status run(struct shuffle *s)
{
    TRY(set_up(s));
    TRY(run_reference(s));
    TRY(run_until_all_wait(s));
    for (const struct worker *w = s->worker; w < s->worker + s->workers; w++) {
        if (!agenda_is_idle(w->agenda))
            return fail(STATUS_INTERNAL, "worker %d deadlocks in step %llu", w->rank, (unsigned long long)w->added - 1);
        for (int v = 0; v < s->request.plan->vectors; v++)
            if (v != GRADIENT)
                TRY(compare(s, w, v, toy_vector(s->reference, w->rank, v)));
    }
    return STATUS_OK;
}

enum status toy_shuffle(const struct shuffle_request *request)
{
    struct shuffle s = {.request = *request, .workers = request->plan->layout.workers};
    const enum status status = run(&s);
    for (int r = 0; s.worker != nullptr && r < s.workers; r++)
        agenda_destroy(s.worker[r].agenda);
    toy_destroy(s.reference);
    free(s.bucket);
    region_release(&s.memory);
    return status < 0 ? fail_context(status, "seed %llu", (unsigned long long)request->seed) : status;
}
