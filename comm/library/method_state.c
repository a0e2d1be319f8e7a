/* method_state.c - one worker's checkpoint, in the host's byte order. Real and simulated workers write equal bytes.
 *
 * The header has 64 bytes, which `enum offset` lists. It is followed by the persistent vectors (f32), the push-sum weights
 * (f64), each route's counters (u32) and residual (f32), and padding. Gossip with links has plan_links_hash() (u64) and
 * each slot's flag (u32) and copies (f32) before the padding. Every version keeps the checksum and the version
 * in their places. Any other change needs a new STATE_VERSION and a step in method_upgrade.c. */
#include <math.h>
#include <string.h>

#include "base/hash.h"
#include "comm/library/group.h"
#include "comm/library/method.h"

constexpr uint64_t COUNTER_MOST = UINT64_C(1)
                                  << 48; /* Methods add to steps and multiply them, which must not overflow. */

enum offset {
    AT_CHECKSUM = 0,  /* u64; covers all later bytes */
    AT_VERSION = 8,   /* u64 */
    AT_IDENTITY = 16, /* u64 */
    AT_RANK = 24,     /* u64 */
    AT_STEP = 32,     /* u64 */
    AT_UPDATES = 40,  /* u64 */
    AT_RATE = 48,     /* f64 */
    AT_FLAGS = 56,    /* u64: first_version << 32 | finished */
    HEADER_BYTES = CHORALE_STATE_VECTORS
};

bool method_has_vector(const chorale_method *method, int vector)
{
    if (vector == method->plan->reference)
        return method->plan->spares_weights;
    return (vector != MOMENTUM || method->facts.uses_momentum) && (vector != SQUARES || method->facts.uses_squares);
}

/* ---- the parts' sizes, which are 0 for absent parts ---- */

static size_t vector_bytes(const chorale_method *method, int vector)
{
    return vector != GRADIENT && method_has_vector(method, vector) ? method->facts.count * sizeof(float) : 0;
}

static size_t weight_bytes(const chorale_method *method)
{
    const struct method_plan *plan = method->plan;
    const bool dropped_reference = plan->reference != NO_VECTOR && !method_has_vector(method, plan->reference);
    const size_t vectors = (size_t)(plan->vectors - dropped_reference); /* The reference is the last. */
    return plan->facts.weighted ? vectors * (size_t)plan->layout.workers * sizeof(double) : 0;
}

static size_t residual_bytes(const chorale_method *method, size_t route)
{
    return plan_route_has_residuals(&method->routes.route[route], &method->wire) ? method->facts.count * sizeof(float)
                                                                                 : 0;
}

static size_t slot_bytes(const chorale_method *method, size_t slot)
{
    return (method->links.offset[slot + 1] - method->links.offset[slot]) * sizeof(float);
}

static size_t link_bytes(const chorale_method *method)
{
    const struct plan_links *links = &method->links;
    return links->slots > 0 ? sizeof(uint64_t) + links->slots * sizeof(uint32_t) + links->count * sizeof(float) : 0;
}

/* A caller may size its buffer before a load, which can switch to rounded weights. That gives each centred route a
 * residual, and the reference makes room for only one. */
static size_t padding_bytes(const chorale_method *method)
{
    size_t centred = 0;
    for (size_t r = 0; r < method->routes.count; r++)
        centred += method->routes.route[r].centred;
    return centred > 1 ? (centred - 1) * method->facts.count * sizeof(float) : 0;
}

size_t method_state_bytes(const chorale_method *method)
{
    size_t bytes = HEADER_BYTES + weight_bytes(method) + link_bytes(method) + padding_bytes(method);
    for (int v = 0; v < method->plan->vectors; v++)
        bytes += vector_bytes(method, v);
    for (size_t r = 0; r < method->routes.count; r++)
        bytes += method->buckets * sizeof(uint32_t) + residual_bytes(method, r);
    return bytes;
}

/* ---- saving ---- */

static uint64_t checksum(const char *state, size_t bytes)
{
    return hash_quick(state + AT_VERSION, bytes - AT_VERSION);
}

static enum status check_worker(const chorale_method *method, int rank, const char *what)
{
    TRY(method_check_rest(method, what));
    if (!method->ops->is_alive(method, rank))
        return fail(STATUS_USAGE, "%s: rank %d is not a living worker of this process: use a turn's rank", what, rank);
    return STATUS_OK;
}

static char *put(char *at, const void *part, size_t bytes)
{
    if (bytes > 0 && part != nullptr) /* A caller that owns the vectors has stored them. */
        memcpy(at, part, bytes);
    return at + bytes;
}

static void put_word(char *state, enum offset at, uint64_t word)
{
    memcpy(state + at, &word, sizeof word);
}

static void put_header(const chorale_method *method, int rank, uint64_t updates, char *state)
{
    put_word(state, AT_VERSION, STATE_VERSION);
    put_word(state, AT_IDENTITY, method->identity);
    put_word(state, AT_RANK, (uint64_t)rank);
    put_word(state, AT_STEP, method->step);
    put_word(state, AT_UPDATES, updates);
    memcpy(state + AT_RATE, &method->step_rate, sizeof method->step_rate);
    put_word(state, AT_FLAGS, (uint64_t)method->first_version << 32 | (method->turn.kind == CHORALE_OVER));
    put_word(state, AT_CHECKSUM, checksum(state, method->facts.state_bytes));
}

static char *put_links(chorale_method *method, int rank, char *at)
{
    const uint64_t hash = plan_links_hash(method->plan, method->sent, method->buckets);
    at = put(at, &hash, method->links.slots > 0 ? sizeof hash : 0);
    for (size_t slot = 0; slot < method->links.slots; slot++) {
        const struct link_state link = method->ops->link(method, rank, slot);
        at = put(at, &(uint32_t){*link.is_started}, sizeof(uint32_t));
        at = put(at, link.copies, slot_bytes(method, slot));
    }
    return at;
}

int chorale_method_save(chorale_method *method, int rank, void *state)
{
    TRY(check_worker(method, rank, "save"));
    if (method->ops->settle != nullptr)
        TRY(method_record(method, method->ops->settle(method)));
    const struct counters counters = method->ops->counters(method, rank);
    char *at = (char *)state + HEADER_BYTES;
    for (int v = 0; v < method->plan->vectors; v++)
        at = put(at, method->ops->vector(method, rank, v), vector_bytes(method, v));
    at = put(at, counters.weights, weight_bytes(method));
    for (size_t r = 0; r < method->routes.count; r++) {
        const struct route_state route = method->ops->route(method, rank, r);
        at = put(at, route.runs, method->buckets * sizeof *route.runs);
        at = put(at, route.residual, residual_bytes(method, r));
    }
    at = put_links(method, rank, at);
    memset(at, 0, padding_bytes(method));
    put_header(method, rank, *counters.updates, state);
    return STATUS_OK;
}

/* ---- loading ---- */

static const char *get(const char *at, void *part, size_t bytes)
{
    if (bytes > 0)
        memcpy(part, at, bytes);
    return at + bytes;
}

static bool states_are_equal(const chorale_method *method)
{
    bool equal = method->facts.replicated;
    for (size_t r = 0; r < method->routes.count; r++)
        equal = equal && !plan_route_has_residuals(&method->routes.route[r], &method->wire);
    return equal;
}

static uint64_t get_word(const char *state, enum offset at)
{
    uint64_t word;
    memcpy(&word, state + at, sizeof word);
    return word;
}

static enum status damaged(void)
{
    return fail(STATUS_USAGE, "load: the state is truncated or damaged: use another checkpoint");
}

static enum status read_header(const char *state, size_t bytes, struct state_header *header)
{
    constexpr int VERSION_MOST = 1000; /* a larger number is damage */
    if (bytes < HEADER_BYTES)
        return damaged();
    *header = (struct state_header){.version = get_word(state, AT_VERSION),
                                    .identity = get_word(state, AT_IDENTITY),
                                    .rank = get_word(state, AT_RANK),
                                    .step = get_word(state, AT_STEP),
                                    .updates = get_word(state, AT_UPDATES),
                                    .finished = (uint32_t)get_word(state, AT_FLAGS) != 0,
                                    .first_version = (uint32_t)(get_word(state, AT_FLAGS) >> 32)};
    memcpy(&header->rate, state + AT_RATE, sizeof header->rate);
    if (header->version == 0 || header->version > VERSION_MOST)
        return damaged();
    if (header->version > STATE_VERSION)
        return fail(STATUS_USAGE,
                    "load: the state was written by a newer libchorale (version %d, this one reads 1 to %d): update it",
                    (int)header->version, STATE_VERSION);
    return STATUS_OK;
}

static enum status check_state(const chorale_method *method, int rank, const char *state, size_t bytes,
                               const struct state_header *header)
{
    struct plan_ending ending = {.has_acts = false};
    /* A caller may pass the length that the facts had before a load dropped the reference. */
    if (bytes == method->first_state_bytes && bytes > method->facts.state_bytes)
        bytes = method->facts.state_bytes;
    if (header->identity != method->identity)
        return fail(STATUS_USAGE,
                    "load: the state has another method, wire format, seed, model or worker count, or "
                    "other gossip neighbours: resume with the same ones, and the same ranks on each node");
    if (bytes != method->facts.state_bytes || get_word(state, AT_CHECKSUM) != checksum(state, bytes) ||
        header->first_version < 1 || header->first_version > STATE_VERSION)
        return damaged();
    if (header->step > COUNTER_MOST || header->updates > COUNTER_MOST || !isfinite(header->rate) || header->rate < 0)
        return fail(STATUS_USAGE,
                    "load: the state's counters or learning rate are out of range: use another checkpoint");
    if (header->rank != (uint64_t)rank && !states_are_equal(method))
        return fail(STATUS_USAGE,
                    "load: rank %s got the state of rank %s, but the workers of %s differ: save one state per rank",
                    rank_name(group_names(method->group), rank).text,
                    rank_name(group_names(method->group), (int)header->rank).text, method->facts.method);
    if (header->finished)
        TRY(plan_ending(method->plan, header->step, &ending));
    if (ending.has_acts)
        return fail(STATUS_REFUSED, "load: the state includes the final operations of %s: save before the run finishes",
                    method->facts.method);
    return STATUS_OK;
}

/* The links start afresh on other nodes or slices, and if the state may be that of another worker. */
static void get_links(chorale_method *method, int rank, const char *at, bool is_copy)
{
    uint64_t hash = 0;
    at = get(at, &hash, method->links.slots > 0 ? sizeof hash : 0);
    const bool are_valid = !is_copy && hash == plan_links_hash(method->plan, method->sent, method->buckets);
    for (size_t slot = 0; slot < method->links.slots; slot++) {
        const struct link_state link = method->ops->link(method, rank, slot);
        uint32_t is_started;
        at = get(at, &is_started, sizeof is_started);
        at = get(at, link.copies, slot_bytes(method, slot));
        *link.is_started = are_valid && is_started != 0;
    }
}

static enum status restore(chorale_method *method, int rank, const struct state_header *header, const char *at,
                           bool is_copy)
{
    const struct counters counters = method->ops->counters(method, rank);
    method->turn_is_stale |= rank == method->turn.rank;
    method->step = header->step;
    method->step_rate = header->rate;
    method->first_version = header->first_version;
    *counters.updates = header->updates;
    for (int v = 0; v < method->plan->vectors; at += vector_bytes(method, v++))
        if (vector_bytes(method, v) > 0 && !method->lists_acts)
            TRY(method->ops->set_vector(method, rank, v, at));
    at = get(at, counters.weights, weight_bytes(method));
    for (size_t r = 0; r < method->routes.count; r++) {
        const struct route_state route = method->ops->route(method, rank, r);
        at = get(at, route.runs, method->buckets * sizeof *route.runs);
        at = get(at, route.residual, residual_bytes(method, r));
    }
    get_links(method, rank, at, is_copy);
    return STATUS_OK;
}

static enum status load(chorale_method *method, int rank, const void *state, size_t bytes, bool copy)
{
    struct state_header header = {};
    chorale_method *twin = nullptr;
    TRY(check_worker(method, rank, "load"));
    if (method->facts.asynchronous)
        return fail(STATUS_REFUSED, "load: an asynchronous run cannot resume: replay it from its meetings.txt");
    if (method->finishes)
        return fail(STATUS_USAGE, "load: the run has finished: open a new method");
    TRY(read_header(state, bytes, &header));
    header.rank = copy ? (uint64_t)rank : header.rank;
    TRY(method_upgrade(method, &header, &twin));
    enum status status = check_state(twin != nullptr ? twin : method, rank, state, bytes, &header);
    if (status >= 0)
        status = method_record(method, method->ops->restart(method, rank, header.step));
    if (status < 0) {
        chorale_method_close(twin);
        return status;
    }
    if (twin != nullptr)
        TRY(method_record(method, method_adopt(method, twin)));
    return method_record(method, restore(method, rank, &header, (const char *)state + HEADER_BYTES, copy));
}

int chorale_method_load(chorale_method *method, int rank, const void *state, size_t bytes)
{
    return load(method, rank, state, bytes, false);
}

int chorale_method_load_copy(chorale_method *method, int rank, const void *state, size_t bytes)
{
    TRY(method_check(method));
    if (method->plan->facts.mixes && plan_own_vectors(method->plan) > 0)
        return fail(STATUS_REFUSED, "load: the workers of %s need their own vectors: save one state per rank",
                    method->facts.method);
    return load(method, rank, state, bytes, true);
}
