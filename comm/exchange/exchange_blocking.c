/* exchange_blocking.c - the blocking calls of exchange.h: meetings and exact means. */
#include <string.h>

#include "base/clock.h"
#include "comm/exchange/exchange_internal.h"
#include "comm/exchange/meeting.h"

/* ---- meetings ---- */

/* Run a meeting of the first workers of exchanges->member. */
static enum status run_group(struct exchanges *exchanges, struct meeting meeting, bool counted, float *vector)
{
    meeting.comm = exchanges->request.comm;
    meeting.request.on_device = exchanges->request.device != nullptr;
    meeting.request.input_ready = exchanges->request.meets_beside_passes;
    meeting.member = exchanges->member;
    meeting.lost = &exchanges->lost;
    meeting.bytes = counted ? &exchanges->tally.bytes : nullptr;
    meeting.encoded = &exchanges->encoded;
    return meeting_run(&meeting, vector);
}

static enum status copy_from_source(struct exchanges *exchanges, const struct meetings_entry *entry, float *vector,
                                    size_t count, bool counted)
{
    struct meeting meeting = {.bucket = &(struct bucket){.count = count}, .buckets = 1};
    meeting_of_entry(entry, true, exchanges->member, &meeting);
    return run_group(exchanges, meeting, counted, vector);
}

static enum status average_members(struct exchanges *exchanges, const struct meetings_entry *entry, float *vector)
{
    struct meeting meeting = {.request.wire = exchanges->request.wire,
                              .spares = exchanges->request.plan->spares_weights,
                              .bucket = exchanges->request.bucket,
                              .buckets = exchanges->request.buckets};
    meeting_of_entry(entry, false, exchanges->member, &meeting);
    return run_group(exchanges, meeting, true, vector);
}

enum status exchanges_meet(struct exchanges *exchanges, const struct meetings_entry *entry, bool latest, float *vector)
{
    const uint64_t before = clock_ns();
    const enum status status = latest ? copy_from_source(exchanges, entry, vector, exchanges->request.parameters, true)
                                      : average_members(exchanges, entry, vector);
    if (status < 0)
        return fail_context(status, "the recorded exchange at %g s", entry->time_s);
    const uint64_t now = clock_ns();
    exchanges_count_flight(exchanges, before, now);
    exchanges->tally.blocked_ns += now - before;
    const size_t row = exchanges->request.meets_beside_passes ? TIMELINE_BUCKETS : TIMELINE_STEPS;
    timeline_add(exchanges->request.timeline, "meeting", row, entry->rate_step, before, now);
    return STATUS_OK;
}

enum status exchanges_copy_state(struct exchanges *exchanges, const struct meetings_entry *entry, float *state,
                                 size_t count)
{
    return copy_from_source(exchanges, entry, state, count, false);
}

enum status exchanges_copy_count(struct exchanges *exchanges, const struct meetings_entry *entry, uint64_t *count)
{
    float *bits;
    void *memory = nullptr;
    struct meeting meeting = {.comm = exchanges->request.comm,
                              .bucket = &(struct bucket){.count = sizeof *count / sizeof *bits},
                              .buckets = 1,
                              .lost = &exchanges->lost};
    TRY(comm_alloc(meeting.comm, sizeof *count, &memory)); /* after a failure, comm_close() frees it */
    bits = memcpy(memory, count, sizeof *count);
    meeting_of_entry(entry, true, exchanges->member, &meeting);
    TRY(meeting_run(&meeting, bits));
    memcpy(count, bits, sizeof *count);
    comm_free(meeting.comm, memory);
    return STATUS_OK;
}

static enum status reduce_living(struct exchanges *exchanges, struct collective_request request, float *vector,
                                 size_t count)
{
    struct meeting group = {.request = request, .bucket = &(struct bucket){.count = count}, .buckets = 1};
    for (int rank = 0; rank < comm_size(exchanges->request.comm); rank++)
        if (exchanges->request.alive[rank])
            exchanges->member[group.members++] = rank;
    return run_group(exchanges, group, false, vector);
}

/* ---- exact means ---- */

static enum status mean_shape(const struct exchanges *exchanges, size_t count, struct shape **shape)
{
    const struct method_plan *plan = exchanges->request.plan;
    return plan_mean_shape(plan, &exchanges->routes, plan->layout.workers, count, shape);
}

static enum status find_sums(struct exchanges *exchanges, size_t count, struct collective **collective)
{
    for (size_t k = 0; k < exchanges->sums_made; k++) {
        *collective = exchanges->sums[k].collective;
        if (exchanges->sums[k].bytes == count * sizeof(double) && *collective != nullptr)
            return STATUS_OK;
    }
    TRY(GROW_IN(&exchanges->memory, exchanges->sums, exchanges->sums_capacity, exchanges->sums_made + 1));
    struct exchange_call *call = &exchanges->sums[exchanges->sums_made++];
    *call = (struct exchange_call){.bytes = count * sizeof(double)}; /* here: of the vector */
    TRY(mean_shape(exchanges, count, &call->shape));
    const struct collective_request request = {.team = exchanges->sums_team,
                                               .shape = call->shape,
                                               .name = "sums of batch norms",
                                               .count = count,
                                               .dtype = DTYPE_F64,
                                               .op = REDUCE_SUM};
    TRY(collective_create(&request, &call->collective));
    *collective = call->collective;
    return STATUS_OK;
}

enum status exchanges_add(void *context, double *values, size_t count)
{
    struct exchanges *exchanges = context;
    struct collective *collective = nullptr;
    const uint64_t before = clock_ns();
    if (exchanges->sums_team == nullptr)
        return STATUS_OK;
    TRY(find_sums(exchanges, count, &collective));
    TRY(collective_start(collective, values, values));
    TRY(collective_wait(collective));
    const uint64_t now = clock_ns();
    TRY(exchanges_count_running(exchanges,
                                now)); /* exchanges_count_flight() must see the earlier buckets before this allreduce */
    exchanges_count_flight(exchanges, before, now);
    exchanges->tally.blocked_ns += now - before;
    exchanges->tally.inside_ns += now - before;
    return STATUS_OK;
}

static enum status reduce_once(struct exchanges *exchanges, const char *what, float *vector, size_t count,
                               enum reduce_op op)
{
    struct comm *comm = exchanges->request.comm;
    const struct collective_request request = {.team = comm_world(comm),
                                               .name = what,
                                               .count = count,
                                               .op = op,
                                               .on_device = exchanges->request.device != nullptr};
    struct exchange_call call = {};
    if (exchanges->request.alive != nullptr)
        return reduce_living(exchanges, request, vector, count);
    enum status status = mean_shape(exchanges, count, &call.shape);
    if (status >= 0)
        status = exchange_call_run(comm, request, &call, vector, vector, &exchanges->lost);
    exchange_call_release(&call);
    return status;
}

enum status exchanges_mean(struct exchanges *exchanges, const char *what, float *vector, size_t count)
{
    return reduce_once(exchanges, what, vector, count, REDUCE_AVG);
}

enum status exchanges_total(struct exchanges *exchanges, const char *what, float *vector, size_t count)
{
    return reduce_once(exchanges, what, vector, count, REDUCE_SUM);
}
