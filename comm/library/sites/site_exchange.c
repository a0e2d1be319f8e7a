/* site_exchange.c - the transfers between sites. See site_method.h. */
#include <string.h>

#include "comm/exchange/meeting.h"
#include "comm/library/sites/site_method.h"

struct site_exchange {
    struct site_method *method;
    struct comm *comm;
    const struct meetings_entry *entry;
    size_t *bytes;
};

/* ---- copies ---- */

enum status site_copy(struct comm *comm, const int *rank, int ranks, float *values, size_t count, size_t *bytes)
{
    struct meeting meeting = {.comm = comm,
                              .request = {.name = "copy of a model", .op = REDUCE_SUM},
                              .member = rank,
                              .members = ranks,
                              .copies = true,
                              .bucket = &(struct bucket){.count = count},
                              .buckets = 1,
                              .encoded = &(struct codec_statistics){.infinite = 0}};
    meeting.bytes = bytes;
    return meeting_run(&meeting, values);
}

/* The shift carries high bits downwards. Without it, as in hash_quick(), two flipped signs could cancel. */
static uint64_t mix_into(uint64_t hash, uint64_t word)
{
    hash = (hash ^ word) * UINT64_C(0x9e3779b97f4a7c15);
    return hash ^ hash >> 29;
}

uint64_t site_digest(const float *values, size_t count)
{
    constexpr int LANES = 8;
    uint64_t lane[LANES] = {1, 2, 3, 4, 5, 6, 7, 8}, hash = 0;
    uint32_t any = 0;
    for (size_t i = 0; i < count; i++) {
        uint32_t bits;
        memcpy(&bits, &values[i], sizeof bits);
        any |= bits;
        lane[i % LANES] = mix_into(lane[i % LANES], bits);
    }
    for (size_t k = 0; k < LANES; k++)
        hash = mix_into(hash, lane[k]);
    return any != 0 ? hash | 1 : 0;
}

/* ---- meetings ---- */

/* Average `count` floats among the members, or copy them from the entry's source to the members that are behind. */
static enum status run(const struct site_exchange *exchange, struct meeting meeting, bool copies, float *values,
                       size_t count)
{
    int member[JOB_SITES_MOST];
    meeting.comm = exchange->comm;
    meeting.bucket = &(struct bucket){.count = count};
    meeting.buckets = 1;
    meeting.bytes = exchange->bytes;
    meeting.encoded = &(struct codec_statistics){.infinite = 0};
    meeting_of_entry(exchange->entry, copies, member, &meeting);
    return meeting_run(&meeting, values);
}

static enum status copy_latest(const struct site_exchange *exchange, int vector)
{
    const struct meetings_entry *entry = exchange->entry;
    struct site_method *method = exchange->method;
    if (entry->member[meetings_member(entry, comm_rank(exchange->comm))].behind)
        site_method_save(method, vector);
    return run(exchange, (struct meeting){}, true, method->vector[vector], method->count);
}

static enum status mix_vector(const struct site_exchange *exchange, const struct act *act)
{
    const struct meetings_entry *entry = exchange->entry;
    struct site_method *method = exchange->method;
    /* A site keeps its own term unrounded, so only f32 makes the final models equal. */
    const bool is_encoded = !entry->finishes && wire_format_changes(&method->wire, DTYPE_F32);
    struct meeting meeting = {.request.wire = is_encoded ? &method->wire : nullptr,
                              .spares = method->plan->spares_weights};
    if (method->has_graph && !entry->finishes) {
        TRY(site_use_graph_of(method, entry->members));
        meeting.graph_plan = method->graph_plan;
        meeting.exchange = act;
    }
    meeting.input = site_method_save_by_swap(method, act->vector);
    return run(exchange, meeting, false, method->vector[act->vector], method->count);
}

static enum status meet(const struct site_exchange *exchange)
{
    struct site_method *method = exchange->method;
    struct script script;
    if (exchange->entry->members == 1)
        return STATUS_OK;
    TRY(meetings_script(method->plan, exchange->entry, 1, &script));
    for (const struct act *act = script.act; act < script.act + script.acts; act++)
        TRY(act->latest ? copy_latest(exchange, act->vector) : mix_vector(exchange, act));
    if (!exchange->entry->finishes)
        return STATUS_OK;
    site_method_save_statistics(method);
    return run(exchange, (struct meeting){}, false, method->statistics, method->statistics_count);
}

/* ---- joins ----
 *
 * Both sites first swap the digests of their vectors. The joiner then receives only what it neither has nor can derive. */

enum { SOURCE, JOINER, STATISTICS = MAX_VECTORS };

union digests {
    uint64_t of[MAX_VECTORS + 1];
    float sent_as[2 * (MAX_VECTORS + 1)]; /* A copy keeps all bits. */
};

struct join {
    int rank[2];
    union digests digests[2];
    bool receives; /* this site is the joiner */
};

static bool is_lasting(const struct site_method *method, int vector)
{
    return (method->lasting & VECTOR_BIT(vector)) != 0;
}

static enum status swap_digests(const struct site_exchange *exchange, struct join *join)
{
    const struct site_method *method = exchange->method;
    union digests *own = &join->digests[join->receives ? JOINER : SOURCE];
    const size_t floats = sizeof own->sent_as / sizeof(float);
    const int backwards[] = {join->rank[JOINER], join->rank[SOURCE]};
    for (int v = 0; v < MAX_VECTORS; v++)
        own->of[v] = is_lasting(method, v) ? site_digest(method->vector[v], method->count) : 0;
    own->of[STATISTICS] = site_digest(method->statistics, method->statistics_count);
    TRY(site_copy(exchange->comm, join->rank, 2, join->digests[SOURCE].sent_as, floats, nullptr));
    return site_copy(exchange->comm, backwards, 2, join->digests[JOINER].sent_as, floats, nullptr);
}

/* The vectors go in rising order, so the joiner already has the source's values of all earlier ones. */
static enum status pass_vector(const struct site_exchange *exchange, const struct join *join, int vector)
{
    struct site_method *method = exchange->method;
    const uint64_t *wanted = join->digests[SOURCE].of;
    int equal = 0;
    if (join->digests[JOINER].of[vector] == wanted[vector])
        return STATUS_OK;
    if (join->receives)
        site_method_save_for_join(method, vector);
    while (wanted[equal] != wanted[vector])
        equal++;
    const bool is_zero = wanted[vector] == 0;
    if (!is_zero && equal == vector)
        return site_copy(exchange->comm, join->rank, 2, method->vector[vector], method->count, exchange->bytes);
    if (join->receives && is_zero)
        memset(method->vector[vector], 0, method->count * sizeof(float));
    else if (join->receives)
        memcpy(method->vector[vector], method->vector[equal], method->count * sizeof(float));
    return STATUS_OK;
}

static enum status let_join(const struct site_exchange *exchange)
{
    const struct meetings_entry *entry = exchange->entry;
    struct site_method *method = exchange->method;
    const int joiner = entry->member[entry->member[0].rank == entry->source].rank;
    struct join join = {.rank = {entry->source, joiner}, .receives = joiner == comm_rank(exchange->comm)};
    TRY(swap_digests(exchange, &join));
    for (int v = 0; v < MAX_VECTORS; v++)
        if (is_lasting(method, v))
            TRY(pass_vector(exchange, &join, v));
    if (join.digests[JOINER].of[STATISTICS] == join.digests[SOURCE].of[STATISTICS])
        return STATUS_OK;
    if (join.receives)
        site_method_save_statistics(method);
    return site_copy(exchange->comm, join.rank, 2, method->statistics, method->statistics_count, exchange->bytes);
}

enum status site_exchange(struct site_method *method, struct comm *comm, const struct meetings_entry *entry,
                          size_t *bytes)
{
    struct site_exchange exchange = {.method = method, .comm = comm, .entry = entry};
    exchange.bytes = bytes;
    return entry->kind == ENTRY_MEETING ? meet(&exchange) : let_join(&exchange);
}
