/* method_calls.c - adds a training's own collectives and computation to the simulated clock of its method. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "comm/library/method.h"
#include "comm/library/runner.h"

/* A call has this cost if all its workers start together. */
struct cost {
    const chorale_call *call;
    double seconds, bytes; /* the bytes are the mean over the call's workers */
};

struct calls {
    const chorale_method *method;
    int shards;
    const chorale_event *event;
    size_t count, next;
    /* These have one element per worker. */
    double *start_s;                     /* the start of the current call */
    double *blocking_s, *non_blocking_s; /* the end of the last call of each kind */
    double **done_s; /* by event: when each worker ends a non-blocking call; NULL if no wait for it is due */
    struct cost *known;
    size_t knowns, capacity;
    struct region memory;
};

/* Return the platform as one of `spacing` interleaved groups sees it. */
static struct platform share_of(struct platform platform, int spacing)
{
    const int on_node = spacing < platform.node_workers ? spacing : platform.node_workers;
    platform.node_workers /= on_node;
    if (spacing > on_node && platform.site_nodes > 0)
        platform.site_nodes = (int)fmax(1, (double)platform.site_nodes * on_node / spacing);
    const double fanout_s_per_byte = platform.fanout_s_per_byte;
    platform_scale_network(&platform, 1, on_node);
    platform.fanout_s_per_byte = fanout_s_per_byte;
    platform.far.seconds_per_byte *= (double)spacing / on_node;
    return platform;
}

/* Worker r starts at start_s[r] and ends at done_s[r]. Both may be NULL. */
static enum status simulate(const struct calls *calls, const chorale_call *own, const double *start_s, double *done_s,
                            struct cost *cost)
{
    const struct platform platform = share_of(method_platform(calls->method, own->compressed, false), own->spacing);
    const enum call_kind kind = (enum call_kind)own->collective;
    struct call call = {kind, own->spec != nullptr ? own->spec : call_default_spec(kind),
                        .dtype = (enum dtype)own->dtype, .step = own->turn};
    struct layout layout = {};
    struct runner runner = {.layout = &layout};
    struct sim_request request = {.platform = &platform,
                                  .layout = &layout,
                                  .segment = platform.call_s > 0 ? DEVICE_SEGMENT : DEFAULT_SEGMENT,
                                  .overlap_reduction = true};
    struct shape *shape = nullptr;
    struct operand operand;
    struct sim_result result;
    enum status status;
    call.bytes = own->count * call_element_bytes(&call);
    if (own->compressed)
        runner.wire = calls->method->wire;
    TRY(platform_layout(&platform, own->workers, &layout));
    TRY_TO(done, runner_shape(&runner, &call, &shape, &operand));
    request.wire = operand.wire;
    TRY_TO(done, sim_schedule(&request, shape, operand.count, operand.element_bytes, start_s, done_s, &result));
    const double copies_s = 2 * platform.copy_s_per_byte * (double)call.bytes; /* to the host and back */
    for (int r = 0; done_s != nullptr && r < own->workers; r++)
        done_s[r] += copies_s;
    *cost = (struct cost){own, result.time_s + copies_s, (double)result.bytes / own->workers};
done:
    shape_destroy(shape);
    layout_release(&layout);
    return status;
}

static bool cost_alike(const chorale_call *a, const chorale_call *b)
{
    return a->collective == b->collective && a->count == b->count && a->dtype == b->dtype &&
           a->compressed == b->compressed && a->workers == b->workers && a->spacing == b->spacing &&
           strcmp(a->spec != nullptr ? a->spec : "", b->spec != nullptr ? b->spec : "") == 0;
}

static enum status find_cost(struct calls *calls, const chorale_call *call, struct cost *cost)
{
    for (size_t k = 0; k < calls->knowns; k++) {
        *cost = calls->known[k];
        if (cost_alike(cost->call, call))
            return STATUS_OK;
    }
    TRY(simulate(calls, call, nullptr, nullptr, cost));
    TRY(GROW_IN(&calls->memory, calls->known, calls->capacity, calls->knowns + 1));
    calls->known[calls->knowns++] = *cost;
    return STATUS_OK;
}

/* The call follows the one that ends at free_s[r], and sets that to its own end. */
static enum status run_call(struct calls *calls, const chorale_call *call, const struct sim_step *step, double *free_s,
                            double *bytes)
{
    const int workers = calls->method->facts.workers;
    const bool mixes = call->collective == CHORALE_MIX;
    struct cost cost = {};
    double last_s = 0;
    for (int r = 0; r < workers; r++) {
        const double ready_s =
            call->at < 1 ? step->began_s[r] + call->at * step->factor[r] * step->compute_s : step->clock_s[r];
        calls->start_s[r] = fmax(ready_s, free_s[r]);
        last_s = fmax(last_s, calls->start_s[r]);
    }
    TRY(mixes ? simulate(calls, call, calls->start_s, free_s, &cost) : find_cost(calls, call, &cost));
    for (int r = 0; !mixes && r < workers; r++)
        free_s[r] = last_s + cost.seconds;
    *bytes += cost.bytes * workers;
    return STATUS_OK;
}

static void wait_until(const struct calls *calls, const struct sim_step *step, const double *until_s)
{
    for (int r = 0; r < calls->method->facts.workers; r++)
        step->clock_s[r] = fmax(step->clock_s[r], until_s[r]);
}

static enum status start_call(struct calls *calls, size_t index, const struct sim_step *step, double *bytes)
{
    const size_t workers = (size_t)calls->method->facts.workers;
    TRY(run_call(calls, &calls->event[index].call, step, calls->non_blocking_s, bytes));
    if (calls->done_s[index] == nullptr)
        TRY(NEW(calls->done_s[index], workers));
    memcpy(calls->done_s[index], calls->non_blocking_s, workers * sizeof *calls->non_blocking_s);
    return STATUS_OK;
}

/* After a restart, a wait can repeat without its start. That call has long ended. */
static void end_call(struct calls *calls, size_t start, const struct sim_step *step)
{
    if (calls->done_s[start] != nullptr)
        wait_until(calls, step, calls->done_s[start]);
    free(calls->done_s[start]);
    calls->done_s[start] = nullptr;
}

static enum status run_event(struct calls *calls, size_t index, const struct sim_step *step, double *bytes)
{
    const chorale_event *event = &calls->event[index];
    switch (event->kind) {
    case CHORALE_EVENT_CALL:
        TRY(run_call(calls, &event->call, step, calls->blocking_s, bytes));
        wait_until(calls, step, calls->blocking_s);
        break;
    case CHORALE_EVENT_START:
        return start_call(calls, index, step, bytes);
    case CHORALE_EVENT_WAIT:
        end_call(calls, event->start, step);
        break;
    case CHORALE_EVENT_COMPUTE:
        for (int r = 0; r < calls->method->facts.workers; r++)
            step->clock_s[r] += event->seconds * step->factor[r];
        break;
    }
    return STATUS_OK;
}

static enum status after_step(void *context, const struct sim_step *step)
{
    struct calls *calls = context;
    double bytes = 0;
    while (calls->next > 0 && calls->event[calls->next - 1].call.step >= step->step) /* A restart repeats steps. */
        calls->next--;
    memset(calls->blocking_s, 0, (size_t)calls->method->facts.workers * sizeof *calls->blocking_s);
    for (; calls->next < calls->count && calls->event[calls->next].call.step == step->step; calls->next++)
        TRY(run_event(calls, calls->next, step, &bytes));
    if (step->step == calls->method->facts.steps)
        wait_until(calls, step, calls->non_blocking_s);
    *step->bytes += (size_t)llround(bytes);
    return STATUS_OK;
}

static bool is_valid_call(const struct calls *calls, const chorale_call *call)
{
    const int workers = calls->method->facts.workers;
    const bool is_known = (unsigned)call->collective <= CHORALE_MIX && (unsigned)call->dtype <= CHORALE_BF16;
    const bool has_group = call->workers >= 1 && call->spacing >= 1 && call->workers <= workers * calls->shards;
    const bool lacks_vertices = call->collective == CHORALE_MIX && call->workers != workers;
    const bool is_within_step = call->at >= 0 && call->at <= 1;
    return is_known && has_group && !lacks_vertices && is_within_step &&
           call->count <= SIZE_MAX / 32 / (size_t)call->workers;
}

static bool is_valid_event(const struct calls *calls, size_t index)
{
    const chorale_event *event = &calls->event[index];
    const bool is_sorted = index == 0 || event->call.step >= event[-1].call.step;
    if (!is_sorted || event->call.step > calls->method->facts.steps)
        return false;
    switch (event->kind) {
    case CHORALE_EVENT_CALL:
    case CHORALE_EVENT_START:
        return is_valid_call(calls, &event->call);
    case CHORALE_EVENT_WAIT:
        return event->start < index && calls->event[event->start].kind == CHORALE_EVENT_START;
    case CHORALE_EVENT_COMPUTE:
        return isfinite(event->seconds) && event->seconds >= 0;
    }
    return false;
}

static enum status check_calls(const struct calls *calls)
{
    if (calls->shards < 1 || calls->shards > 1 << 20)
        return fail(STATUS_USAGE, "times: %d shards are out of range: use 1 for a whole model", calls->shards);
    for (size_t k = 0; k < calls->count; k++)
        if (!is_valid_event(calls, k))
            return fail(STATUS_USAGE, "times: a field of call %zu is out of range: see chorale_call in chorale.h", k);
    return STATUS_OK;
}

static enum status allocate_times(struct calls *calls)
{
    const size_t workers = (size_t)calls->method->facts.workers;
    TRY(NEW_IN(&calls->memory, calls->start_s, workers));
    TRY(NEW_IN(&calls->memory, calls->blocking_s, workers));
    TRY(NEW_IN(&calls->memory, calls->non_blocking_s, workers));
    return NEW_IN(&calls->memory, calls->done_s, calls->count + 1);
}

static void release_times(struct calls *calls)
{
    for (size_t k = 0; calls->done_s != nullptr && k < calls->count; k++)
        free(calls->done_s[k]);
    region_release(&calls->memory);
}

int chorale_method_times_with_events(chorale_method *method, int shards, const chorale_event *events, size_t count,
                                     double *seconds, double *bytes)
{
    struct calls calls = {.method = method, .shards = shards, .event = events, .count = count};
    struct profile profile;
    struct sim_train_request request;
    struct sim_clock clock = {};
    enum status status;
    if (shards == 1 && count == 0)
        return chorale_method_times(method, seconds, bytes);
    if (method->facts.asynchronous)
        return fail(STATUS_REFUSED, "%s: further collectives would change the selected partners: use fixed partners",
                    method->facts.method);
    TRY(check_calls(&calls));
    if (shards > method->platform.node_workers && unequal_any(&method->platform.unequal))
        return fail(
            STATUS_REFUSED,
            "platform %s: its nodes or sites differ, so a replica cannot span several nodes: use at most %d shards",
            method->platform.name, method->platform.node_workers);
    TRY(method_request(method, method->facts.steps, &profile, &request));
    const struct platform platform = share_of(method->charged, shards);
    request.network.platform = &platform;
    request.after_step = after_step;
    request.context = &calls;
    TRY_TO(done, allocate_times(&calls));
    TRY_TO(done, sim_clock_run(&request, &clock));
    method_read_clock(&clock, seconds, bytes);
done:
    sim_clock_release(&clock);
    release_times(&calls);
    return status;
}

int chorale_method_times_with(chorale_method *method, int shards, const chorale_call *calls, size_t count,
                              double *seconds, double *bytes)
{
    chorale_event *events;
    TRY(NEW(events, count + 1));
    for (size_t k = 0; k < count; k++)
        events[k] = (chorale_event){.kind = CHORALE_EVENT_CALL, .call = calls[k]};
    const enum status status = chorale_method_times_with_events(method, shards, events, count, seconds, bytes);
    free(events);
    return status;
}
