/* acts.c - see acts.h. run_ready() runs all tasks that can start, and a pass calls it again between layers. */
#include "nn/train/step/acts.h"

#include <stdlib.h>

#include "base/clock.h"

struct acts {
    struct acts_request request;
    struct agenda *agenda;
    const struct bucket *bucket;
    size_t buckets, count; /* `count` is the number of elements of a vector */
    size_t *cut;           /* offset of each bucket */
    float *arena[MAX_ARENAS];
    uint64_t written_in[MAX_ARENAS]; /* the step that last wrote each arena */
    float *average;                  /* see acts_average() */
    bool whole_updates, overlaps_forward;
    bool screens_mean, screens_own; /* at most one is set; see struct acts_screen */

    acts_pass *compute;
    void *context;
    struct act_task pass; /* the latest pass */
    float *earlier;       /* the sum of the gradients before its last batch; NULL without accumulation */
    bool releases;        /* other acts may use the buckets that backward is finishing now */
    size_t computed;      /* number of buckets that this pass has finished */
    size_t awaited;       /* this pass has not yet asked for the buckets below this number */
    bool abandoned;       /* this pass cannot get its parameters, because the run has stopped */
    bool unchecked;       /* an update or sum has run since optimizer_finite() */
    bool *inspected;      /* for each bucket: a direct prediction has read the latest gradient, and so checked it */
    bool stopped;         /* an exchange was withheld, because its input might not be finite */
    struct acts_report report;
};

/* ---- tasks ---- */

/* Leave out an update whose gradient was discarded. The prediction is then a copy of the weights. */
static enum status skip_update(struct acts *acts, const struct update *update)
{
    const struct combination copy = {.offset = update->offset,
                                     .count = update->count,
                                     .to = update->predicted,
                                     .terms = 1,
                                     .factor = {1},
                                     .from = {update->parameters}};
    acts_state(acts)->updates--; /* Adam's bias correction counts only the updates that ran. */
    return update->predicted != nullptr ? optimizer_combine(acts->request.optimizer, &copy, nullptr) : STATUS_OK;
}

static enum status run_update(struct acts *acts, const struct act_task *task, bool *finite)
{
    const struct bucket range =
        acts->whole_updates ? (struct bucket){.count = acts->count} : acts->bucket[task->bucket];
    const struct update update = {.rate = task->when.rate,
                                  .number = task->number,
                                  .offset = range.offset,
                                  .count = range.count,
                                  .gradient = acts->arena[task->from[0]],
                                  .parameters = acts->arena[task->direct ? task->origin : task->to],
                                  .momentum = acts->arena[task->momentum],
                                  .squares = acts->arena[task->squares],
                                  .predicted = task->direct ? acts->arena[task->to] : nullptr};
    const struct acts_screen *screen = &acts->request.screen;
    const uint64_t origin = acts->written_in[task->from[0]];
    acts->report.late_gradient = origin < task->when.step;
    if (acts->screens_mean)
        TRY(screen->inspect(screen->context, origin, acts->arena[task->from[0]], true));
    if (screen->inspect != nullptr && screen->discarded(screen->context, origin))
        return skip_update(acts, &update);
    return optimizer_update(acts->request.optimizer, &update, finite);
}

static enum status run_average(struct acts *acts, const struct act_task *task)
{
    const struct bucket *range = &acts->bucket[task->bucket];
    const float keep = (float)task->act.term[0].factor;
    const struct combination sum = {.offset = range->offset,
                                    .count = range->count,
                                    .to = acts->average,
                                    .terms = 2,
                                    .factor = {keep, 1 - keep},
                                    .from = {acts->average, acts->arena[task->from[0]]}};
    return optimizer_combine(acts->request.optimizer, &sum, nullptr);
}

static enum status run_sum(struct acts *acts, const struct act_task *task, bool *finite)
{
    if (task->to == NO_ARENA)
        return run_average(acts, task);
    const struct bucket *range = &acts->bucket[task->bucket];
    struct combination sum = {
        .offset = range->offset, .count = range->count, .to = acts->arena[task->to], .terms = task->act.terms};
    for (int k = 0; k < sum.terms; k++) {
        sum.factor[k] = (float)task->act.term[k].factor;
        sum.from[k] = acts->arena[task->from[k]];
    }
    /* Replicated workers must all fail in the same step, so only their updates report non-finite values. */
    return optimizer_combine(acts->request.optimizer, &sum, acts->request.plan->facts.replicated ? nullptr : finite);
}

static enum status run_local(struct acts *acts, const struct act_task *task)
{
    const bool updates = task->act.kind == ACT_UPDATE;
    if (acts->request.optimizer == nullptr || (updates && acts->whole_updates && task->bucket > 0))
        return STATUS_OK;
    const uint64_t before = clock_ns();
    bool finite = true;
    TRY(updates ? run_update(acts, task, &finite) : run_sum(acts, task, &finite));
    if (!finite && task->when.step < acts->report.failed_step)
        acts->report.failed_step = task->when.step;
    acts->report.finite &= finite;
    acts->unchecked = true;
    if (acts->request.space.device != nullptr) { /* the host cannot time a GPU's work */
        exchanges_note_gpu_work(acts->request.exchanges);
        return STATUS_OK;
    }
    const uint64_t now = clock_ns();
    timeline_add(acts->request.timeline, updates ? "update" : "sum", TIMELINE_STEPS, task->when.step, before, now);
    if (acts->computed < acts->buckets)
        acts->report.inside_ns += now - before;
    return STATUS_OK;
}

/* Clear report.finite if the input of an exchange might not be finite. */
static enum status check_input(struct acts *acts, const struct act_task *exchange)
{
    const int input = exchange->from[0];
    const bool is_unchecked_gradient = input == acts->pass.to && !acts->inspected[exchange->bucket];
    acts->inspected[exchange->bucket] = false; /* The exchange may overwrite the gradient. */
    if (is_unchecked_gradient) {               /* Copying it onto itself checks it. */
        struct act_task copy = *exchange;
        copy.to = input;
        TRY(run_local(acts, &copy));
    }
    if (acts->unchecked)
        TRY(optimizer_finite(acts->request.optimizer, &acts->report.finite));
    acts->unchecked = false;
    return STATUS_OK;
}

/* Create an arena unless it exists. With --device=replay, the optimizer's arenas are created only on demand. */
static enum status provide(struct acts *acts, int arena)
{
    if (arena < 0 || acts->arena[arena] != nullptr)
        return STATUS_OK;
    return arena_create(&acts->request.space, acts->count, &acts->arena[arena]);
}

static enum status start_exchange(struct acts *acts, const struct act_task *task)
{
    const struct method_plan *plan = acts->request.plan;
    const bool on_gpu = acts->request.space.device != nullptr; /* There the check would drain the compute queue. */
    if (!plan->facts.replicated && plan->layout.workers > 1 && !on_gpu) {
        TRY(check_input(acts, task));
        acts->stopped = !acts->report.finite;
    }
    if (acts->stopped)
        return STATUS_OK;
    TRY(provide(acts, task->from[0]));
    TRY(provide(acts, task->to));
    TRY(provide(acts, task->sent));
    return exchanges_start(acts->request.exchanges, task, acts->arena);
}

static enum status run_ready(struct acts *acts);

/* Compute to = factor * (earlier gradients + latest gradient). The acts that use it report non-finite values. */
static enum status add_gradients(struct acts *acts, float *to, float factor, struct bucket range)
{
    const struct combination sum = {.offset = range.offset,
                                    .count = range.count,
                                    .to = to,
                                    .terms = 2,
                                    .factor = {factor, factor},
                                    .from = {acts->earlier, acts->arena[acts->pass.to]}};
    return acts->earlier != nullptr ? optimizer_combine(acts->request.optimizer, &sum, nullptr) : STATUS_OK;
}

/* Complete the next bucket of the gradient, and let other acts use it. */
static enum status release_bucket(struct acts *acts)
{
    if (acts->awaited > 0)
        return fail(STATUS_INTERNAL, "the backend has computed gradients without waiting for all parameters");
    acts->written_in[acts->pass.to] = acts->pass.when.step;
    if (acts->request.accumulate > 1)
        TRY(add_gradients(acts, acts->arena[acts->pass.to], 1 / (float)acts->request.accumulate,
                          acts->bucket[acts->computed]));
    acts->inspected[acts->computed] = false;
    acts->computed++;
    agenda_done(acts->agenda, &acts->pass);
    return STATUS_OK;
}

/* The backend has computed the gradient from `offset` on. The last bucket is held back until the loss is known. */
static enum status between_layers(void *context, size_t offset)
{
    struct acts *acts = context;
    while (acts->releases && acts->computed + 1 < acts->buckets && acts->cut[acts->computed] >= offset)
        TRY(release_bucket(acts));
    return run_ready(acts);
}

static enum status await_bucket(struct acts *acts, size_t bucket)
{
    TRY(run_ready(acts));
    while (!agenda_pass_may_use(acts->agenda, &acts->pass, bucket)) {
        acts->abandoned = acts->stopped;
        if (acts->abandoned)
            return fail(STATUS_INTERRUPTED, "the parameters are not finite");
        TRY(exchanges_wait(acts->request.exchanges));
        TRY(run_ready(acts));
    }
    return STATUS_OK;
}

/* The backend is about to use the parameters below `end`. */
static enum status before_layers(void *context, size_t end)
{
    struct acts *acts = context;
    while (acts->awaited > 0 && acts->cut[acts->awaited - 1] < end) {
        exchanges_note_stall(acts->request.exchanges, true);
        TRY(await_bucket(acts, --acts->awaited));
        exchanges_note_stall(acts->request.exchanges, false);
    }
    return STATUS_OK;
}

/* Run forward and backward for each batch of the pass. Only the last batch releases buckets. */
static enum status compute_batches(struct acts *acts, const struct gradient_watch *watch)
{
    const float *parameters = acts->arena[acts->pass.from[0]];
    float *gradient = acts->arena[acts->pass.to];
    acts->releases = false;
    for (int k = 0; k + 1 < acts->request.accumulate; k++) {
        float *to = k == 0 && acts->earlier != nullptr ? acts->earlier : gradient;
        TRY(acts->compute(acts->context, acts->pass.when.step, parameters, to, watch));
        if (k > 0)
            TRY(add_gradients(acts, acts->earlier, 1, (struct bucket){.count = acts->count}));
    }
    acts->releases = acts->request.overlap != OVERLAP_NONE && !acts->screens_own;
    return acts->compute(acts->context, acts->pass.when.step, parameters, gradient, watch);
}

static enum status run_pass(struct acts *acts, const struct act_task *task)
{
    const struct acts_request *request = &acts->request;
    const struct gradient_watch watch = {.context = acts,
                                         .ready = between_layers,
                                         .cut = acts->cut,
                                         .cuts = acts->buckets - 1,
                                         .need = acts->overlaps_forward ? before_layers : nullptr};
    const bool lone_gpu = request->space.device != nullptr && request->plan->layout.workers == 1;
    const bool overlaps = request->overlap != OVERLAP_NONE && !lone_gpu;
    const bool watches = overlaps || exchanges_need_driving(request->exchanges);
    TRY(provide(acts, task->to));
    acts->pass = *task;
    acts->computed = 0;
    acts->awaited = acts->overlaps_forward ? acts->buckets : 0;
    acts->report.inside_ns = 0;
    exchanges_note_pass(request->exchanges, true);
    const enum status status = compute_batches(acts, watches ? &watch : nullptr);
    exchanges_note_pass(request->exchanges, false);
    if (acts->abandoned) /* report.finite tells the caller. */
        return STATUS_OK;
    TRY(status);
    while (acts->computed < acts->buckets)
        TRY(release_bucket(acts));
    if (!acts->screens_own)
        return STATUS_OK;
    return request->screen.inspect(request->screen.context, task->when.step, acts->arena[task->to], false);
}

static enum status run_task(struct acts *acts, const struct act_task *task)
{
    if (task->act.kind == ACT_PASS)
        return run_pass(acts, task);
    if (task->to != NO_ARENA)
        acts->written_in[task->to] = task->when.step;
    if (task->act.kind == ACT_EXCHANGE)
        return start_exchange(acts, task);
    TRY(run_local(acts, task));
    if (task->direct && task->from[0] == acts->pass.to)
        acts->inspected[task->bucket] = true;
    agenda_done(acts->agenda, task);
    return STATUS_OK;
}

/* Run all tasks that can start without waiting. A bucket is used as soon as it arrives, while it is in the cache. */
static enum status run_ready(struct acts *acts)
{
    struct act_task task;
    while (!acts->stopped) {
        if (agenda_next(acts->agenda, &task)) {
            TRY(run_task(acts, &task));
            continue;
        }
        const enum status status = exchanges_poll(acts->request.exchanges, &task);
        if (status != STATUS_OK)
            return status < 0 ? status : STATUS_OK;
        agenda_done(acts->agenda, &task);
    }
    return STATUS_OK;
}

/* ---- steps ---- */

static enum status run_until(struct acts *acts, bool (*done)(const struct agenda *))
{
    TRY(run_ready(acts));
    while (!acts->stopped && !done(acts->agenda)) {
        TRY(exchanges_wait(acts->request.exchanges));
        TRY(run_ready(acts));
    }
    return STATUS_OK;
}

/* Between steps, the caller may start other collectives. Every worker must have started the same exchanges by then. */
static bool step_can_end(const struct agenda *agenda)
{
    return agenda_step_is_over(agenda) && agenda_exchanges_started(agenda);
}

static bool lagging_step_can_end(const struct agenda *agenda)
{
    return agenda_passes_are_over(agenda) && agenda_exchanges_started(agenda);
}

enum status acts_step(struct acts *acts, struct plan_step when, acts_pass *pass, void *context)
{
    acts->compute = pass;
    acts->context = context;
    TRY(agenda_add(acts->agenda, when));
    acts->report.lags = acts->overlaps_forward;
    TRY(run_until(acts, acts->report.lags ? lagging_step_can_end : step_can_end));
    return provide(acts, agenda_arena(acts->agenda, PARAMETERS));
}

enum status acts_catch_up(struct acts *acts)
{
    if (!acts->report.lags)
        return STATUS_OK;
    acts->report.lags = false;
    return run_until(acts, step_can_end);
}

enum status acts_average(struct acts *acts, struct plan_step when, float *average, float keep)
{
    acts->average = average;
    TRY(agenda_add_outside_sum(acts->agenda, when, (struct term){(double)keep, PARAMETERS}));
    return run_ready(acts);
}

enum status acts_settle(struct acts *acts)
{
    acts->report.lags = false;
    return run_until(acts, agenda_is_idle);
}

bool acts_are_settled(const struct acts *acts)
{
    return agenda_is_idle(acts->agenda);
}

static enum status perform_pass(struct acts *acts, const struct act_task *task)
{
    acts->pass = *task;
    TRY(compute_batches(acts, nullptr));
    return add_gradients(acts, acts->arena[task->to], 1 / (float)acts->request.accumulate,
                         (struct bucket){.count = acts->count});
}

enum status acts_perform(struct acts *acts, const struct act *act, struct plan_step when, acts_pass *pass,
                         void *context)
{
    struct act_task task = {.act = *act, .when = when, .to = act->vector, .momentum = MOMENTUM, .squares = SQUARES};
    for (int k = 0; k < act->terms; k++)
        task.from[k] = act->term[k].vector;
    acts->compute = pass;
    acts->context = context;
    acts->written_in[task.to] = when.step;
    if (act->kind == ACT_PASS)
        return perform_pass(acts, &task);
    if (act->kind == ACT_UPDATE)
        task.number = ++acts_state(acts)->updates;
    for (; task.bucket < acts->buckets; task.bucket++)
        TRY(run_local(acts, &task));
    return STATUS_OK;
}

float *acts_vector(const struct acts *acts, int vector)
{
    return acts->arena[agenda_arena(acts->agenda, vector)];
}

struct agenda_state *acts_state(struct acts *acts)
{
    return agenda_state(acts->agenda);
}

const struct acts_report *acts_report(const struct acts *acts)
{
    return &acts->report;
}

/* ---- create, destroy ---- */

static bool is_needed(const struct acts_request *request, int arena)
{
    if (request->optimizer == nullptr && request->plan->gathering == nullptr) /* a meeting cannot create an arena */
        return arena != MOMENTUM && arena != SQUARES;
    return arena != SQUARES || request->squares || request->plan->facts.uses_squares;
}

static bool adds_gradients(const struct acts_request *request)
{
    return request->accumulate > 1 && request->optimizer != nullptr;
}

int acts_arenas(const struct acts_request *request)
{
    return agenda_arenas(request->plan) - !is_needed(request, MOMENTUM) - !is_needed(request, SQUARES) +
           adds_gradients(request);
}

static enum status set_up(struct acts *acts)
{
    const struct acts_request *request = &acts->request;
    acts->bucket = exchanges_buckets(request->exchanges, &acts->buckets);
    acts->count = acts->bucket[0].offset + acts->bucket[0].count;
    acts->computed = acts->buckets;
    const bool alone = request->plan->layout.workers == 1;
    acts->overlaps_forward = request->overlap == OVERLAP_FORWARD && !alone;
    /* On a GPU one large kernel is the fastest update, unless an exchange or a pass waits for the first buckets. */
    const bool buckets_are_awaited = acts->overlaps_forward || (!request->plan->facts.replicated && !alone);
    const bool one_kernel = request->space.device != nullptr && !buckets_are_awaited;
    const bool screens = request->screen.inspect != nullptr;
    acts->whole_updates =
        request->optimizer != nullptr && (one_kernel || screens || !optimizer_takes_parts(request->optimizer));
    /* An overflow may enter the allreduce, and so keep the overlap, only if the method has no vector to store it in. */
    acts->screens_mean = screens && request->plan->facts.replicated && request->plan->vectors == OWN;
    acts->screens_own = screens && !acts->screens_mean;
    for (int arena = 0; arena < MAX_ARENAS; arena++)
        acts->written_in[arena] = request->first - (request->first > 0);
    TRY(NEW(acts->cut, acts->buckets));
    TRY(NEW(acts->inspected, acts->buckets));
    for (size_t b = 0; b < acts->buckets; b++)
        acts->cut[b] = acts->bucket[b].offset;
    for (int arena = 0; arena < agenda_arenas(request->plan); arena++)
        if (is_needed(request, arena))
            TRY(provide(acts, arena));
    if (adds_gradients(request))
        TRY(arena_create(&request->space, acts->count, &acts->earlier));
    const bool direct_predictions = request->optimizer != nullptr && optimizer_can_predict(request->optimizer);
    /* Starting an exchange can copy a bucket. A GPU does that beside its pass, so a replayed pass must not wait. */
    const struct agenda_request agenda = {.plan = request->plan,
                                          .rank = comm_rank(request->space.comm),
                                          .bucket = acts->bucket,
                                          .buckets = acts->buckets,
                                          .whole_updates = acts->whole_updates,
                                          .one_team = exchanges_share_team(request->exchanges),
                                          .pass_first =
                                              request->optimizer == nullptr && request->overlap != OVERLAP_NONE,
                                          .overlaps_forward = acts->overlaps_forward,
                                          .direct_predictions = direct_predictions};
    return agenda_create(&agenda, &acts->agenda);
}

enum status acts_create(const struct acts_request *request, struct acts **out)
{
    TRY(NEW(*out, 1));
    **out =
        (struct acts){.request = *request, .pass = {.to = -1}, .report = {.finite = true, .failed_step = UINT64_MAX}};
    const enum status status = set_up(*out);
    if (status < 0) {
        acts_destroy(*out, false);
        *out = nullptr;
    }
    return status;
}

void acts_destroy(struct acts *acts, bool in_flight)
{
    if (acts == nullptr)
        return;
    for (int arena = 0; arena < MAX_ARENAS && !in_flight; arena++)
        arena_destroy(&acts->request.space, acts->arena[arena]);
    arena_destroy(&acts->request.space, acts->earlier);
    agenda_destroy(acts->agenda);
    free(acts->cut);
    free(acts->inspected);
    free(acts);
}
