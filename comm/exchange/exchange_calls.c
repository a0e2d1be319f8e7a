/* exchange_calls.c - see exchange_calls.h. */
#include "comm/exchange/exchange_calls.h"

void exchange_call_release(struct exchange_call *call)
{
    collective_destroy(call->collective);
    shape_destroy(call->shape);
    *call = (struct exchange_call){.shape = nullptr};
}

/* Create the collective of call->shape on `request.count` floats. */
static enum status create_call(struct comm *comm, struct collective_request request, struct exchange_call *call)
{
    const struct encoding encoding = {.wire = request.wire, .segment = comm_segment(comm)};
    request.shape = call->shape;
    request.dtype = DTYPE_F32;
    TRY(collective_create(&request, &call->collective));
    return traffic_of_shape(call->shape, team_rank(request.team), request.count, encoding, &call->bytes);
}

enum status exchange_call_run(struct comm *comm, struct collective_request request, struct exchange_call *call,
                              const float *input, float *output, bool *lost)
{
    TRY(create_call(comm, request, call));
    enum status status = collective_start(call->collective, input, output);
    if (status >= 0)
        status = collective_wait(call->collective);
    if (status < 0 && lost != nullptr)
        *lost = true;
    return status;
}

enum status exchange_call_traffic(const struct exchange_call *call, struct collective_traffic *traffic)
{
    collective_traffic(call->collective, traffic);
    if (traffic->bytes_sent != call->bytes)
        return fail(STATUS_INTERNAL, "%s: %zu bytes sent, but the schedule has %zu; this is a bug in the executor",
                    call->shape->algorithm->name, traffic->bytes_sent, call->bytes);
    return STATUS_OK;
}

size_t exchange_cached_period(const struct plan_route *route)
{
    const uint64_t period = route->carrier->mixing != nullptr ? mixing_period(route->carrier->mixing) : 1;
    return period <= MAX_CACHED_PERIOD ? (size_t)period : 0;
}

enum status exchange_calls_open(struct exchange_calls *calls, struct region *memory)
{
    TRY(NEW_IN(memory, calls->cache, calls->routes->count));
    for (size_t r = 0; r < calls->routes->count; r++) {
        const size_t period = exchange_cached_period(&calls->routes->route[r]), slots = period > 0 ? period : 1;
        TRY(NEW_IN(memory, calls->cache[r].call, slots * calls->buckets));
        calls->cache[r].slots = slots;
    }
    return STATUS_OK;
}

void exchange_calls_clear(const struct exchange_calls *calls)
{
    for (size_t r = 0; calls->cache != nullptr && r < calls->routes->count; r++)
        for (size_t k = 0; k < calls->cache[r].slots * calls->buckets; k++)
            exchange_call_release(&calls->cache[r].call[k]);
}

enum status exchange_calls_find(const struct exchange_calls *calls, size_t r, uint64_t turn, size_t b,
                                struct collective_request request, struct exchange_call **found)
{
    const struct plan_route *route = &calls->routes->route[r];
    const uint64_t phase = carrier_phase(route->carrier, turn);
    struct exchange_call *call = *found = &calls->cache[r].call[phase % calls->cache[r].slots * calls->buckets + b];
    struct act act = route->act;
    struct text name = {};
    const size_t slot = plan_links_slot(calls->links, r, turn, b);
    if (slot < calls->links->slots) {
        act.is_fresh = !calls->linked.is_started[slot];
        request.links = calls->linked.copies + calls->links->offset[slot];
    }
    if (call->collective != nullptr && call->phase == phase && call->is_fresh == act.is_fresh)
        return STATUS_OK;
    exchange_call_release(call);
    call->phase = phase;
    call->is_fresh = act.is_fresh;
    act.turn = turn;
    request.count = calls->bucket[b].count;
    request.op = route->carrier->mixing != nullptr ? REDUCE_SUM : REDUCE_AVG;
    request.compressed = act.sent != NO_VECTOR;
    TRY(plan_route_shape(calls->plan, &act, request.count, request.wire, &call->shape));
    if (calls->limits_in_flight)
        TRY(overlap_in_flight(call->shape, &calls->plan->layout, request.wire, request.count, &request.in_flight));
    if (request.name == nullptr) {
        spec_call_name(calls->spec, call->shape, &name);
        request.name = text_string(&name);
    }
    const enum status status = create_call(calls->comm, request, call);
    text_release(&name);
    return status;
}

enum status exchange_calls_start(const struct exchange_calls *calls, size_t r, const struct act_task *task,
                                 const struct exchange_call *call, float *const vector[3], uint32_t *runs)
{
    const size_t at = calls->bucket[task->bucket].offset;
    const uint64_t key =
        plan_route_key(calls->plan, &calls->routes->route[r], task->when.step, task->bucket, calls->buckets, runs);
    uint32_t *own = collective_feedback(call->collective).runs;
    const size_t slot = plan_links_slot(calls->links, r, task->act.turn, task->bucket);
    (void)plan_links_start(calls->links, slot, calls->linked.is_started);
    if (vector[2] != nullptr)
        return collective_start_compressed(call->collective, vector[0] + at, vector[1] + at, vector[2] + at, key);
    if (own != nullptr)
        *own = (uint32_t)key - 1; /* The start counts this run. */
    return collective_start(call->collective, vector[0] + at, vector[1] + at);
}
