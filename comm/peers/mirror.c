/* mirror.c - see mirror.h. */
#include "comm/peers/mirror.h"

#include <stdlib.h>
#include <string.h>

#include "comm/engine/slices.h"

/* ---- pairs of ops ---- */

/* One worker's messages in one round. */
struct listing {
    struct sink sink; /* must be first */
    struct region *memory;
    struct ops {
        struct op *op;
        size_t count, capacity;
    } sends, receives;
};

static enum status list_op(struct sink *sink, const struct op *op)
{
    struct listing *listing = (struct listing *)sink;
    struct ops *ops = op->kind == OP_SEND ? &listing->sends : &listing->receives;
    if (!op_is_message(op))
        return STATUS_OK;
    TRY(GROW_IN(listing->memory, ops->op, ops->capacity, ops->count + 1));
    ops->op[ops->count++] = *op;
    return STATUS_OK;
}

static enum status list_round(const struct shape *shape, int rank, uint32_t round, struct listing *listing)
{
    listing->sink = (struct sink){.op = list_op, .round = round};
    listing->sends.count = listing->receives.count = 0;
    return shape->algorithm->emit(shape, rank, round, &listing->sink);
}

static enum reach reach_of(const struct layout *layout, int rank, int peer)
{
    return layout->node_of[rank] == layout->node_of[peer] ? REACH_NODE : REACH_NETWORK;
}

static bool is_like(const struct listing *listing, const struct pair *pair, size_t pairs)
{
    bool alike = listing->sends.count == pairs && listing->receives.count == pairs;
    for (size_t k = 0; alike && k < pairs; k++)
        alike = listing->sends.op[k].src.chunks == pair[k].send.src.chunks &&
                listing->receives.op[k].dst.chunks == pair[k].send.src.chunks;
    return alike;
}

/* `leaving` counts this pair's messages that leave each node. */
static void count_send(const struct mirror *mirror, const struct layout *layout, int rank, const struct op *send,
                       struct pair *pair, int *leaving)
{
    const enum reach reach = reach_of(layout, rank, send->peer);
    const int sharers = reach == REACH_NETWORK ? ++leaving[layout->node_of[rank]] : 1;
    pair->senders[reach]++;
    pair->sharers[reach] = sharers > pair->sharers[reach] ? sharers : pair->sharers[reach];
    pair->encodes[reach] |= wire_format_encodes(mirror->call.wire, send);
}

static enum status compare_workers(const struct mirror *mirror, const struct layout *layout, uint32_t round,
                                   struct listing *listing, struct pair *pair, size_t pairs)
{
    const size_t nodes = (size_t)layout->nodes;
    enum status status = STATUS_OK;
    int *leaving;
    TRY(NEW(leaving, pairs * nodes));
    for (int rank = 0; rank < layout->workers; rank++) {
        TRY_TO(done, list_round(mirror->call.shape, rank, round, listing));
        if (!is_like(listing, pair, pairs))
            TRY_TO(done, fail(STATUS_REFUSED,
                              "%s: its %d workers do not all send and receive alike in round %u, so one cannot stand "
                              "for the others: use chorale sim train, or an algorithm such as ring",
                              mirror->call.name, layout->workers, (unsigned)round));
        for (size_t k = 0; k < pairs; k++)
            count_send(mirror, layout, rank, &listing->sends.op[k], &pair[k], &leaving[k * nodes]);
    }
done:
    free(leaving);
    return status;
}

/* round_end[r] becomes the number of pairs up to and including round r. */
static enum status list_pairs(struct mirror *mirror, const struct layout *layout, struct region *memory,
                              size_t *round_end)
{
    struct listing listing = {.memory = memory};
    size_t capacity = 0;
    for (uint32_t round = 0; round < mirror->call.shape->rounds; round++) {
        TRY(list_round(mirror->call.shape, 0, round, &listing));
        const size_t pairs =
            listing.sends.count < listing.receives.count ? listing.sends.count : listing.receives.count;
        TRY(GROW_IN(&mirror->memory, mirror->pair, capacity, mirror->pairs + pairs + 1));
        struct pair *pair = &mirror->pair[mirror->pairs];
        for (size_t k = 0; k < pairs; k++)
            pair[k] = (struct pair){.send = listing.sends.op[k], .receive = listing.receives.op[k]};
        TRY(compare_workers(mirror, layout, round, &listing, pair, pairs));
        round_end[round] = mirror->pairs += pairs;
    }
    return STATUS_OK;
}

/* ---- segments ---- */

size_t mirror_bytes(const struct mirror *mirror, bool is_encoded, size_t count)
{
    return is_encoded ? wire_format_bound(mirror->call.wire, count) : count * sizeof(float);
}

static bool is_same_message(const struct op *a, const struct op *b)
{
    const struct range *x = a->kind == OP_SEND ? &a->src : &a->dst, *y = b->kind == OP_SEND ? &b->src : &b->dst;
    return a->peer == b->peer && a->lane == b->lane && x->buffer == y->buffer && x->chunk == y->chunk;
}

static const struct pair *pair_of(const struct mirror *mirror, const size_t *round_end, const struct op *op)
{
    for (size_t k = op->round > 0 ? round_end[op->round - 1] : 0; k < round_end[op->round]; k++)
        if (is_same_message(op, op->kind == OP_SEND ? &mirror->pair[k].send : &mirror->pair[k].receive))
            return &mirror->pair[k];
    return nullptr;
}

static struct segment segment_of(struct mirror *mirror, const struct layout *layout, const struct action *action)
{
    const bool is_send = action->kind == ACTION_SEND;
    const size_t count = is_send ? action->src.count : action->dst.count;
    const enum reach reach = reach_of(layout, 0, action->op.peer);
    const size_t bytes = mirror_bytes(mirror, wire_format_encodes(mirror->call.wire, &action->op), count);
    const enum wire_class large = reach == REACH_NODE ? WIRE_OFFER : WIRE_GRANT;
    const bool is_small = bytes <= mirror->call.eager_most[reach];
    return (struct segment){.mirror = mirror,
                            .is_send = is_send,
                            .sequence = action->sequence,
                            .index = action->segment,
                            .count = count,
                            .reach = reach,
                            .class = is_small ? WIRE_EAGER : large,
                            .is_granted = !is_small && (reach == REACH_NETWORK || mirror->call.awaits_requests)};
}

/* Interpret the schedule as if every message were there at once. */
static enum status list_segments(struct mirror *mirror, const struct layout *layout, const size_t *round_end,
                                 struct slices *slices)
{
    struct action action;
    enum status status;
    size_t capacity = 0;
    while ((status = slices_next(slices, &action)) == STATUS_OK) {
        slices_complete(slices, &action);
        if (action.kind != ACTION_SEND && action.kind != ACTION_POST)
            continue;
        TRY(GROW_IN(&mirror->memory, mirror->segment, capacity, mirror->segments + 1));
        struct segment *segment = &mirror->segment[mirror->segments++];
        *segment = segment_of(mirror, layout, &action);
        segment->pair = pair_of(mirror, round_end, &action.op);
        if (segment->pair == nullptr)
            return fail(STATUS_FORMAT, "%s: the schedule changes from call to call: run chorale verify",
                        mirror->call.name);
        mirror->sends += segment->is_send;
    }
    return status < 0 ? status : STATUS_OK;
}

/* ---- sources ---- */

#define COMPARE(a, b) (((a) > (b)) - ((a) < (b)))

static int compare_ops(const struct segment *a, const struct segment *b)
{
    const int slices = COMPARE(a->sequence >> WIRE_SLICE_SHIFT, b->sequence >> WIRE_SLICE_SHIFT);
    return slices != 0 ? slices : COMPARE(a->pair, b->pair);
}

static int by_schedule(const void *x, const void *y)
{
    const struct segment *a = x, *b = y;
    if (a->is_send != b->is_send)
        return a->is_send ? -1 : 1;
    const int ops = compare_ops(a, b);
    return ops != 0 ? ops : COMPARE(a->index, b->index);
}

/* Count the segments from `at` on that belong to the op of `like`. */
static size_t count_op(const struct segment *at, const struct segment *end, const struct segment *like)
{
    size_t count = 0;
    while (at + count < end && compare_ops(at + count, like) == 0)
        count++;
    return count;
}

static void set_source(struct segment *segment, struct segment *source)
{
    segment->source = source;
    if (source->first == nullptr)
        source->first = segment;
    source->end = segment + 1;
}

/* A send waits for the first receive that needs it. A later one might not be posted before that one has arrived. */
static void match_op(struct segment *send, size_t sends, struct segment *receive, size_t receives)
{
    for (size_t i = 0, next = 0; i < receives; i++) {
        const size_t last = ((i + 1) * sends - 1) / receives;
        set_source(&receive[i], &send[last]);
        for (; next <= last; next++)
            if (send[next].is_granted && receive[i].is_granted)
                set_source(&send[next], &receive[i]);
    }
}

/* `earlier` may be NULL. */
static void follow_earlier(struct segment *earlier, struct segment *receive)
{
    const uint32_t round = receive->pair->receive.round;
    if (earlier == nullptr) {
        receive->rounds = round + 1;
        return;
    }
    receive->rounds = round > earlier->pair->send.round ? round - earlier->pair->send.round : 0;
    set_source(receive, earlier);
}

static void find_sources(struct mirror *mirror)
{
    struct segment *send = mirror->segment, *const sends_end = send + mirror->sends;
    const struct segment *const end = mirror->segment + mirror->segments;
    for (struct segment *receive = sends_end; receive < end;) {
        while (send < sends_end && compare_ops(send, receive) < 0)
            send++;
        const size_t sends = count_op(send, sends_end, receive), receives = count_op(receive, end, receive);
        if (sends > 0)
            match_op(send, sends, receive, receives);
        for (size_t i = 0; sends == 0 && i < receives; i++)
            follow_earlier(send > mirror->segment ? send - 1 : nullptr, &receive[i]);
        receive += receives;
    }
}

/* ---- finding a segment ---- */

static int by_name(const void *x, const void *y)
{
    const struct segment *a = *(const struct segment *const *)x, *b = *(const struct segment *const *)y;
    const struct op *p = segment_op(a), *q = segment_op(b);
    if (a->is_send != b->is_send)
        return a->is_send ? -1 : 1;
    if (p->peer != q->peer)
        return COMPARE(p->peer, q->peer);
    return p->lane != q->lane ? COMPARE(p->lane, q->lane) : COMPARE(a->sequence, b->sequence);
}

struct segment *mirror_find(const struct mirror *mirror, bool is_send, int peer, const struct wire_header *header)
{
    const struct op op = {.peer = peer, .lane = header->lane};
    const struct pair pair = {.send = op, .receive = op};
    const struct segment segment = {.pair = &pair, .is_send = is_send, .sequence = header->sequence}, *key = &segment;
    struct segment *const *found = (struct segment *const *)bsearch(
        (const void *)&key, (const void *)mirror->by_name, mirror->segments, sizeof(struct segment *), by_name);
    return found != nullptr ? *found : nullptr;
}

static enum status index_segments(struct mirror *mirror)
{
    TRY(NEW_IN(&mirror->memory, mirror->by_name, mirror->segments));
    if (mirror->segments == 0)
        return STATUS_OK;
    qsort(mirror->segment, mirror->segments, sizeof *mirror->segment, by_schedule);
    find_sources(mirror);
    for (size_t k = 0; k < mirror->segments; k++)
        mirror->by_name[k] = &mirror->segment[k];
    qsort((void *)mirror->by_name, mirror->segments, sizeof(struct segment *), by_name);
    return STATUS_OK;
}

enum status mirror_build(struct mirror *mirror, const struct layout *layout)
{
    const struct peers_call *call = &mirror->call;
    struct region memory = {};
    struct slices *slices = nullptr;
    size_t *round_end;
    enum status status;
    TRY(NEW_IN(&memory, round_end, call->shape->rounds));
    TRY_TO(done, list_pairs(mirror, layout, &memory, round_end));
    TRY_TO(done, slices_create(call->own_shape, 0, &call->params, call->slice, &slices));
    TRY_TO(done, list_segments(mirror, layout, round_end, slices));
    status = index_segments(mirror);
done:
    slices_destroy(slices);
    region_release(&memory);
    return status;
}
