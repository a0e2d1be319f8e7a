/* exchange_blocking.c - the blocking calls of exchange.h: meetings and exact means. */
#include "base/clock.h"
#include "comm/training/exchange_internal.h"

/* ---- meetings ---- */

/* One blocking exchange among the first `members` workers of exchanges->member. */
struct group_exchange {
    struct collective_request request;
    int members;
    bool copies; /* broadcast the first member's vector instead of reducing */
    bool counted;
    const struct bucket *bucket;
    size_t buckets;
};

/* The source sends every copy, because replicas count its bytes that way. The catalogue's broadcast is a tree. */
static enum status broadcast_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    (void)round;
    for (int peer = 1; rank == 0 && peer < shape->workers; peer++)
        TRY(emit_send(sink, peer, 0, 1));
    return rank == 0 ? STATUS_OK : emit_recv(sink, 0, 0, 1);
}

static enum status broadcast_rounds(const struct shape_request *request, struct shape *shape)
{
    (void)request;
    shape->rounds = 1;
    return STATUS_OK;
}

static enum status broadcast_shape(int members, struct shape **shape)
{
    static const struct algorithm broadcast = {.name = "broadcast",
                                               .traits = TRAIT_ANY_SIZE | TRAIT_INEXACT,
                                               .shape = broadcast_rounds,
                                               .emit = broadcast_emit};
    struct layout layout;
    TRY(layout_flat(members, &layout));
    const enum status status = shape_create(&broadcast, &(struct shape_request){.layout = &layout}, shape);
    layout_release(&layout);
    return status;
}

/* Create the collective of `call`, and run it in place. */
static enum status run_call(struct exchanges *exchanges, struct collective_request request, struct exchange_call *call,
                            float *vector, size_t count)
{
    request.count = count;
    request.on_device = exchanges->request.device != NULL;
    TRY(exchange_call_create(exchanges->request.comm, request, call));
    enum status status = collective_start(call->collective, vector, vector);
    if (status >= 0)
        status = collective_wait(call->collective);
    exchanges->lost = exchanges->lost || status < 0;
    return status;
}

static enum status run_group_bucket(struct exchanges *exchanges, const struct group_exchange *group, size_t b,
                                    float *vector)
{
    struct exchange_call call = {0};
    struct collective_traffic traffic;
    TRY(group->copies ? broadcast_shape(group->members, &call.shape) : meetings_shape(group->members, &call.shape));
    const enum status status =
        run_call(exchanges, group->request, &call, vector + group->bucket[b].offset, group->bucket[b].count);
    if (status >= 0 && group->counted) {
        collective_traffic(call.collective, &traffic);
        exchanges->tally.bytes += traffic.bytes_sent;
        codec_statistics_add(&exchanges->encoded, &traffic.wire);
    }
    exchange_call_release(&call);
    return status;
}

/* A run can have far more groups than a communicator has teams, so each exchange creates and destroys its own. */
static enum status run_group(struct exchanges *exchanges, struct group_exchange group, float *vector)
{
    struct comm *comm = exchanges->request.comm;
    enum status status = STATUS_OK;
    bool listed = false;
    for (int k = 0; k < group.members; k++)
        listed |= exchanges->member[k] == comm_rank(comm);
    if (!listed || group.members == 1 || group.bucket[0].count == 0)
        return STATUS_OK;
    TRY(team_create(comm, exchanges->member, group.members, &group.request.team));
    for (size_t b = 0; b < group.buckets && status >= 0; b++)
        status = run_group_bucket(exchanges, &group, b, vector);
    team_destroy(group.request.team);
    return status;
}

static enum status copy_from_source(struct exchanges *exchanges, const struct meetings_entry *entry, float *vector,
                                    size_t count, bool counted)
{
    struct group_exchange group = {.request = {.name = "copy of the latest vector", .op = REDUCE_SUM},
                                   .copies = true,
                                   .counted = counted,
                                   .bucket = &(struct bucket){.count = count},
                                   .buckets = 1};
    exchanges->member[group.members++] = entry->source;
    for (int k = 0; k < entry->members; k++)
        if (entry->member[k].behind)
            exchanges->member[group.members++] = entry->member[k].rank;
    return run_group(exchanges, group, vector);
}

static enum status average_members(struct exchanges *exchanges, const struct meetings_entry *entry, float *vector)
{
    const struct group_exchange group = {
        .request = {.name = "mean of a meeting", .op = REDUCE_AVG, .wire = exchanges->request.wire},
        .members = entry->members,
        .counted = true,
        .bucket = exchanges->request.bucket,
        .buckets = exchanges->request.buckets};
    for (int k = 0; k < entry->members; k++)
        exchanges->member[k] = entry->member[k].rank;
    return run_group(exchanges, group, vector);
}

enum status exchanges_meet(struct exchanges *exchanges, const struct meetings_entry *entry, bool latest, float *vector)
{
    const uint64_t before = clock_ns();
    const enum status status = latest ? copy_from_source(exchanges, entry, vector, exchanges->request.parameters, true)
                                      : average_members(exchanges, entry, vector);
    if (status < 0)
        return fail_context(status, "the meeting at %g s of the list", entry->time_s);
    const uint64_t now = clock_ns();
    exchanges_count_flight(exchanges, before, now);
    exchanges->tally.blocked_ns += now - before;
    timeline_add(exchanges->request.timeline, "meeting", TIMELINE_STEPS, entry->rate_step, before, now);
    return STATUS_OK;
}

enum status exchanges_copy_state(struct exchanges *exchanges, const struct meetings_entry *entry, float *state,
                                 size_t count)
{
    return copy_from_source(exchanges, entry, state, count, false);
}

static enum status reduce_living(struct exchanges *exchanges, struct collective_request request, float *vector,
                                 size_t count)
{
    struct group_exchange group = {.request = request, .bucket = &(struct bucket){.count = count}, .buckets = 1};
    for (int rank = 0; rank < comm_size(exchanges->request.comm); rank++)
        if (exchanges->request.alive[rank])
            exchanges->member[group.members++] = rank;
    return run_group(exchanges, group, vector);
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
        if (exchanges->sums[k].bytes == count * sizeof(double) && *collective != NULL)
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
    struct collective *collective = NULL;
    const uint64_t before = clock_ns();
    if (exchanges->sums_team == NULL)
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
    const struct collective_request request = {.team = comm_world(exchanges->request.comm), .name = what, .op = op};
    struct exchange_call call = {0};
    if (exchanges->request.alive != NULL)
        return reduce_living(exchanges, request, vector, count);
    enum status status = mean_shape(exchanges, count, &call.shape);
    if (status >= 0)
        status = run_call(exchanges, request, &call, vector, count);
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
