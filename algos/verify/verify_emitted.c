/* verify_emitted.c - static checks of emitted ops: unmatched messages, races between lanes, and rotation. */
#include <stdlib.h>
#include <string.h>

#include "algos/interpreter/lane_order.h"
#include "algos/interpreter/routes.h"
#include "algos/verify/verify_internal.h"
#include "base/hash.h"

#define NONE UINT32_MAX

/* ---- matching ---- */

/* One send or receive operation. `next` is the index of the next message in the same queue. */
struct message {
    uint32_t round, chunks, next;
};

struct queue {
    uint32_t first, last, count;
};

/* All sends and receives of one route, which is a (sender, receiver, lane) triple. */
struct channel {
    struct queue sends, receives;
};

struct matching {
    struct sink sink;
    int rank;
    struct verify_result *result;
    struct routes routes;
    struct channel *channel; /* indexed by route number */
    size_t channels, channel_capacity;
    struct message *message;
    size_t messages, message_capacity;
};

static enum status collect_message(struct sink *sink, const struct op *op)
{
    struct matching *m = (struct matching *)sink;
    if (!op_is_message(op))
        return STATUS_OK;
    const bool receives = op->kind != OP_SEND;
    uint32_t c = NONE;
    TRY(routes_find(&m->routes, receives ? op->peer : m->rank, receives ? m->rank : op->peer, op->lane, &c));
    TRY(GROW(m->channel, m->channel_capacity, m->routes.count));
    while (m->channels < m->routes.count)
        m->channel[m->channels++] = (struct channel){.sends = {NONE, NONE, 0}, .receives = {NONE, NONE, 0}};
    struct queue *queue = receives ? &m->channel[c].receives : &m->channel[c].sends;
    TRY(GROW(m->message, m->message_capacity, m->messages + 1));
    const uint32_t index = (uint32_t)m->messages++;
    m->message[index] =
        (struct message){.round = op->round, .chunks = receives ? op->dst.chunks : op->src.chunks, .next = NONE};
    if (queue->count++ == 0)
        queue->first = index;
    else
        m->message[queue->last].next = index;
    queue->last = index;
    return STATUS_OK;
}

static void match_channel(struct matching *m, size_t i)
{
    const struct route *route = &m->routes.route[i];
    const struct queue *sends = &m->channel[i].sends, *recvs = &m->channel[i].receives;
    const bool unequal = sends->count != recvs->count;
    const struct message *const messages = m->message;
    if (messages == nullptr)
        return;
    uint32_t s = sends->first, r = recvs->first;
    for (; s != NONE && r != NONE; s = messages[s].next, r = messages[r].next) {
        const struct message *send = &messages[s], *recv = &messages[r];
        if (unequal && send->round != recv->round)
            break;
        if (!unequal && send->round != recv->round)
            verify_report(m->result, FAULT_ROUND,
                          "worker %d sends to worker %d in round %u, but the matching receive is in round %u (lane %u)",
                          route->src, route->dst, (unsigned)send->round, (unsigned)recv->round, (unsigned)route->lane);
        if (!unequal && send->chunks != recv->chunks)
            verify_report(m->result, FAULT_SIZE,
                          "worker %d sends %u chunks to worker %d, which expects %u (round %u lane %u)", route->src,
                          (unsigned)send->chunks, route->dst, (unsigned)recv->chunks, (unsigned)send->round,
                          (unsigned)route->lane);
    }
    if (!unequal)
        return;
    if (sends->count > recvs->count)
        verify_report(m->result, FAULT_UNMATCHED,
                      "worker %d sends to worker %d in round %u, but there is no matching receive (lane %u)",
                      route->src, route->dst, (unsigned)messages[s == NONE ? sends->last : s].round,
                      (unsigned)route->lane);
    else
        verify_report(m->result, FAULT_UNMATCHED,
                      "worker %d receives from worker %d in round %u, but there is no matching send (lane %u)",
                      route->dst, route->src, (unsigned)messages[r == NONE ? recvs->last : r].round,
                      (unsigned)route->lane);
}

enum status verify_matching(const struct shape *shape, struct verify_result *result)
{
    enum status status = STATUS_OK;
    struct matching m = {.sink = {.op = collect_message}, .result = result};
    for (m.rank = 0; m.rank < shape->workers; m.rank++)
        TRY_TO(done, shape_emit_all(shape, m.rank, &m.sink));
    /* Check channels with unequal send and receive counts first. One missing message causes misleading size and round
     * errors for the messages after it. */
    for (size_t i = 0; i < m.channels; i++)
        if (m.channel[i].sends.count != m.channel[i].receives.count)
            match_channel(&m, i);
    for (size_t i = 0; i < m.channels; i++)
        match_channel(&m, i);
done:
    free(m.channel);
    routes_release(&m.routes);
    free(m.message);
    return status;
}

/* ---- races: conflicting ops of two lanes that nothing orders (rules 2 and 3) ---- */

/* Records when one lane (stream) last read and last wrote one chunk. Each field holds the op's position + 1, or 0 for
 * never. Waiting for the last access also waits for all earlier accesses. */
struct touches {
    uint64_t read, written;
};

/* The race detector for one worker. */
struct watcher {
    struct sink sink;
    const struct shape *shape;
    struct lane_order order;
    struct touches *touches; /* indexed by [chunk][lane] */
    size_t size;
    uint32_t number; /* ops seen in this round */
    bool found;
    uint64_t earlier, later; /* positions of the two racing ops */
};

static void watch_range(struct watcher *watcher, const struct op *op, const struct range *range, bool writes)
{
    const uint64_t position = (uint64_t)op->round << 32 | watcher->number;
    const uint32_t clock = lane_order_clock(&watcher->order, op->lane);
    const size_t base = range_start(watcher->shape, range), lanes = watcher->shape->lanes;
    for (uint32_t i = 0; i < range->chunks && !watcher->found; i++) {
        struct touches *leaf = &watcher->touches[(base + i) * lanes];
        for (uint16_t l = 0; l < lanes && !watcher->found; l++) {
            uint64_t latest = leaf[l].written;
            if (writes && leaf[l].read > latest)
                latest = leaf[l].read;
            if (l == op->lane || latest == 0 || lane_order_precedes(&watcher->order, l, latest - 1, clock))
                continue;
            watcher->found = true;
            watcher->earlier = latest - 1;
            watcher->later = position;
        }
        *(writes ? &leaf[op->lane].written : &leaf[op->lane].read) = position + 1;
    }
}

static enum status watch(struct sink *sink, const struct op *op)
{
    struct watcher *watcher = (struct watcher *)sink;
    const struct shape *shape = watcher->shape;
    const bool orders = op->kind == OP_WAIT || op->kind == OP_FENCE;
    watcher->number++;
    if (op->lane >= shape->lanes || (op->kind == OP_WAIT && op->wait_lane >= shape->lanes) ||
        (op->kind == OP_FENCE && op->lanes > shape->lanes - op->lane))
        return STATUS_OK; /* Skip ops with an invalid lane: this pass looks only for races. */
    if (orders)
        return lane_order_take(&watcher->order, (uint64_t)op->round << 32 | watcher->number, op);
    if (op_has_src(op) && range_fits(shape, &op->src))
        watch_range(watcher, op, &op->src, false);
    if (op_has_dst(op) && range_fits(shape, &op->dst))
        watch_range(watcher, op, &op->dst, true);
    return STATUS_OK;
}

/* A callback for emit() that extracts one op from a round. `number` selects the op. */
struct getter {
    struct sink sink;
    uint32_t number;
    struct op op;
};

static enum status get(struct sink *sink, const struct op *op)
{
    struct getter *getter = (struct getter *)sink;
    if (--getter->number == 0)
        getter->op = *op;
    return STATUS_OK;
}

static enum status op_at(const struct shape *shape, int rank, uint64_t position, struct op *op)
{
    struct getter getter = {.sink = {.op = get, .round = (uint32_t)(position >> 32)}, .number = (uint32_t)position};
    TRY(shape->algorithm->emit(shape, rank, getter.sink.round, &getter.sink));
    *op = getter.op;
    return STATUS_OK;
}

static enum status report_race(struct verify_result *result, int rank, const struct watcher *watcher)
{
    struct op earlier = {}, later = {};
    TRY(op_at(watcher->shape, rank, watcher->earlier, &earlier));
    TRY(op_at(watcher->shape, rank, watcher->later, &later));
    verify_report(
        result, FAULT_RACE,
        "worker %d: two ops conflict without a WAIT or FENCE: (round %u lane %u %s %d) and (round %u lane %u %s %d)",
        rank, (unsigned)earlier.round, (unsigned)earlier.lane, verify_op_words(&earlier), (int)earlier.peer,
        (unsigned)later.round, (unsigned)later.lane, verify_op_words(&later), (int)later.peer);
    return STATUS_OK;
}

static enum status watch_worker(struct watcher *watcher, int rank)
{
    const struct shape *shape = watcher->shape;
    memset(watcher->touches, 0, watcher->size * sizeof(struct touches));
    lane_order_restart(&watcher->order);
    for (uint32_t round = 0; round < shape->rounds && !watcher->found; round++) {
        watcher->sink = (struct sink){.op = watch, .round = round};
        watcher->number = 0;
        TRY(shape->algorithm->emit(shape, rank, round, &watcher->sink));
    }
    return STATUS_OK;
}

enum status verify_races(const struct shape *shape, struct verify_result *result)
{
    enum status status = STATUS_OK;
    struct watcher watcher = {.shape = shape};
    if (shape->lanes == 1)
        return STATUS_OK;
    lane_order_init(&watcher.order, shape->lanes);
    watcher.size = (size_t)shape->chunks * (1 + (size_t)shape->scratch) * shape->lanes;
    TRY_TO(done, NEW(watcher.touches, watcher.size));
    for (int r = 0; r < shape->workers && !watcher.found; r++) {
        TRY_TO(done, watch_worker(&watcher, r));
        if (watcher.found)
            TRY_TO(done, report_race(result, r, &watcher));
    }
done:
    free(watcher.touches);
    lane_order_release(&watcher.order);
    return status;
}

/* ---- rotation ---- */

struct rotation {
    struct sink sink;
    const struct shape *shape;
    int rank;
    uint64_t hash;
};

static enum status hash_rotated(struct sink *sink, const struct op *op)
{
    struct rotation *rotation = (struct rotation *)sink;
    const int workers = rotation->shape->workers;
    const uint32_t chunks = rotation->shape->chunks, back = chunks - (uint32_t)rotation->rank % chunks;
    const double fields[] = {
        op->kind,          op->flags,
        op->lane,          op->wait_lane,
        op->lanes,         op->round,
        op->wait_round,    op->weight,
        op_dst_weight(op), op_is_message(op) ? (op->peer + workers - rotation->rank) % workers : 0};
    rotation->hash = hash_bytes(rotation->hash, fields, sizeof fields);
    for (int k = !op_has_src(op); k <= op_has_dst(op); k++) {
        const struct range *range = k == 0 ? &op->src : &op->dst;
        const uint32_t place[] = {range->buffer, range->chunks, range->chunk / chunks, (range->chunk + back) % chunks};
        rotation->hash = hash_bytes(rotation->hash, place, sizeof place);
    }
    return STATUS_OK;
}

enum status verify_hash_ops(const struct shape *shape, int rank, uint64_t *hash)
{
    struct rotation rotation = {.sink = {.op = hash_rotated}, .shape = shape, .rank = rank, .hash = *hash};
    TRY(shape_emit_all(shape, rank, &rotation.sink));
    *hash = rotation.hash;
    return STATUS_OK;
}

enum status verify_rotation(const struct shape *shape, struct verify_result *result)
{
    uint64_t first = 0;
    for (int rank = 0; rank < shape->workers && result->fault == FAULT_NONE; rank++) {
        uint64_t hash = HASH_START;
        TRY(verify_hash_ops(shape, rank, &hash));
        first = rank == 0 ? hash : first;
        if (hash != first)
            verify_report(result, FAULT_TRAIT,
                          "%s declares TRAIT_ROTATES, but the ops of worker %d are not those of worker 0 shifted by %d",
                          shape->algorithm->name, rank, rank);
    }
    return STATUS_OK;
}
