/* relay.c - see relay.h. A piece and its sums are both announced by WIRE_OFFER; the lane distinguishes them. */
#include "comm/collective/relay.h"

#include <string.h>

#include "comm/collective/executor_internal.h"
#include "comm/kernels/kernels.h"

enum { LANE_PIECE, LANE_SUMS };
enum { SEND_PART, REDUCE_PART, SEND_SUMS, RECEIVE_SUMS, RING_OPS };

constexpr size_t SEGMENT_LEAST = (size_t)128
                                 << 10; /* with shorter segments, the messages would cost more than the copies */
constexpr size_t PIECE_LEAST = (size_t)8 << 10; /* a short vector uses fewer slots instead of shorter pieces */
constexpr size_t BLOCK_BYTES = 512;             /* a piece is summed and written back in blocks of this size */

/* ---- recognising the schedule ---- */

struct listing {
    struct sink sink; /* must be first */
    struct op op[RING_OPS];
    size_t ops;
};

static enum status list_op(struct sink *sink, const struct op *op)
{
    struct listing *listing = (struct listing *)sink;
    if (listing->ops < RING_OPS)
        listing->op[listing->ops] = *op;
    listing->ops++;
    return STATUS_OK;
}

static enum status list_ops(const struct shape *shape, int rank, struct listing *listing)
{
    *listing = (struct listing){.sink = {.op = list_op}};
    for (uint32_t round = 0; round < shape->rounds && listing->ops <= RING_OPS; round++) {
        listing->sink.round = round;
        listing->sink.lane = 0;
        TRY(shape->algorithm->emit(shape, rank, round, &listing->sink));
    }
    return STATUS_OK;
}

/* True if the worker sends chunk `sent` of two, reduces the other, and then swaps the sums. */
static bool is_ring(const struct listing *listing, int peer, uint32_t sent)
{
    static const uint8_t kinds[RING_OPS] = {OP_SEND, OP_RECV_REDUCE, OP_SEND, OP_RECV};
    if (listing->ops != RING_OPS)
        return false;
    for (int k = 0; k < RING_OPS; k++) {
        const struct op *op = &listing->op[k];
        const struct range *range = op->kind == OP_SEND ? &op->src : &op->dst;
        const uint32_t chunk = k == SEND_PART || k == RECEIVE_SUMS ? sent : 1 - sent;
        if (op->kind != kinds[k] || op->peer != peer || op->lane != 0 || (op->flags & ~OP_FINAL) != 0 ||
            range->buffer != BUFFER_VECTOR || range->chunk != chunk || range->chunks != 1)
            return false;
    }
    return true;
}

static struct relay_half half_of(const struct collective *c, uint32_t chunk)
{
    const size_t begin = partition_offset(c->work.count, 2, chunk), end = partition_offset(c->work.count, 2, chunk + 1);
    return (struct relay_half){.offset = begin * c->work.size, .bytes = (end - begin) * c->work.size};
}

static int peer_of(const struct collective *c)
{
    return c->team->ranks[1 - c->team->rank];
}

enum status relay_plan(struct collective *c)
{
    struct relay *relay = &c->relay;
    struct listing mine, theirs;
    const int rank = c->team->rank;
    if (!collective_is_near_pair(c) || c->work.mixes || c->shape->chunks != 2 || c->slice != c->work.count ||
        c->mail->segment < SEGMENT_LEAST || c->work.count * c->work.size < 2 * PIECE_LEAST)
        return STATUS_OK;
    TRY(list_ops(c->shape, rank, &mine));
    TRY(list_ops(c->shape, 1 - rank, &theirs));
    const uint32_t sent = mine.op[SEND_PART].src.chunk;
    if (sent > 1 || !is_ring(&mine, 1 - rank, sent) || !is_ring(&theirs, rank, 1 - sent))
        return STATUS_OK;
    relay->possible = true;
    relay->sent = half_of(c, sent);
    relay->reduced = half_of(c, 1 - sent);
    c->addition = mine.op[REDUCE_PART];
    const size_t slots = c->calls->window, most = c->mail->segment / slots / BLOCK_BYTES * BLOCK_BYTES;
    const size_t even = (relay->sent.bytes / slots + BLOCK_BYTES - 1) / BLOCK_BYTES * BLOCK_BYTES;
    relay->piece = even > PIECE_LEAST ? even : PIECE_LEAST;
    relay->piece = relay->piece < most ? relay->piece : most;
    return STATUS_OK;
}

/* ---- the half that this worker sends ---- */

/* `at` is a position in that half, in bytes. */
static size_t piece_bytes(const struct relay *relay, size_t at)
{
    const size_t left = at < relay->sent.bytes ? relay->sent.bytes - at : 0;
    return left < relay->piece ? left : relay->piece;
}

static size_t slot_offset(const struct collective *c, size_t at)
{
    return at / c->relay.piece % c->calls->window * c->relay.piece;
}

static enum status announce(struct collective *c, uint16_t lane, size_t at, const struct node_offer *offer)
{
    const struct action action = {.op.lane = lane, .sequence = at};
    c->traffic.bytes_sent += offer->bytes;
    c->traffic.messages_sent += at == 0;
    return mail_send_for(c->mail, &c->owner, peer_of(c), WIRE_OFFER, &action, offer, sizeof *offer);
}

static enum status announce_piece(struct collective *c, size_t at)
{
    struct node_offer offer = {.ref = c->relay.ref, .bytes = piece_bytes(&c->relay, at)};
    offer.ref.offset += slot_offset(c, at);
    return announce(c, LANE_PIECE, at, &offer);
}

static enum status fill_slots(struct collective *c)
{
    struct relay *relay = &c->relay;
    relay->state = RELAY_ON;
    TRY(task_take(c->mail, TASK_OFFER, &relay->task));
    TRY(buffer_take(&c->mail->bounce, &relay->task->parcel.buffer));
    if (!node_locate(c->mail->node, relay->task->parcel.buffer, c->mail->segment, &relay->ref))
        return fail(STATUS_INTERNAL, "node memory: a send buffer is not in shared memory");
    for (size_t at = 0; at < relay->sent.bytes && at < c->calls->window * relay->piece; at += relay->piece) {
        copy_through(nullptr, (unsigned char *)relay->task->parcel.buffer + at, c->work.input + relay->sent.offset + at,
                     piece_bytes(relay, at));
        TRY(announce_piece(c, at));
    }
    return STATUS_OK;
}

static enum status unexpected(const struct collective *c)
{
    return fail(STATUS_FORMAT, "%s: unexpected message from rank %s", c->name, peer_name(c->mail, peer_of(c)).text);
}

static enum status take_sums(struct collective *c, uint64_t at, const struct node_offer *offer)
{
    struct relay *relay = &c->relay;
    if (at != relay->sent.done || offer->bytes != piece_bytes(relay, relay->sent.done))
        return unexpected(c);
    const size_t next = at + c->calls->window * relay->piece, refill = piece_bytes(relay, next);
    unsigned char *slot = (unsigned char *)relay->task->parcel.buffer + slot_offset(c, at);
    unsigned char *out = c->work.output + relay->sent.offset + at;
    if (refill > 0) {
        copy_through(out, slot, c->work.input + relay->sent.offset + next, refill);
        TRY(announce_piece(c, next));
    }
    copy_through(out + refill, slot + refill, nullptr, offer->bytes - refill);
    relay->sent.done += offer->bytes;
    if (relay->sent.done == relay->sent.bytes)
        relay_release(c);
    return STATUS_OK;
}

/* ---- the half that this worker reduces ---- */

static void sum_piece(const struct collective *c, size_t offset, unsigned char *slot, size_t bytes)
{
    const double divisor = work_divisor(&c->work, &c->addition);
    const unsigned char *in = c->work.input + offset;
    unsigned char *out = c->work.output + offset;
    const size_t block = BLOCK_BYTES / c->work.size, whole = bytes / BLOCK_BYTES * BLOCK_BYTES;
    for (size_t at = 0; at < whole; at += BLOCK_BYTES) {
        for (size_t line = at; line < at + BLOCK_BYTES; line += COPY_LINE) {
            prefetch_shared(slot + line);
            prefetch_private(in + line);
            if (in != out)
                prefetch_private(out + line);
        }
        kernel_reduce(c->work.dtype, c->work.op, out + at, in + at, slot + at, block, divisor);
        for (size_t line = at; line < at + BLOCK_BYTES; line += COPY_LINE)
            memcpy(slot + line, out + line, COPY_LINE);
    }
    kernel_reduce(c->work.dtype, c->work.op, out + whole, in + whole, slot + whole, (bytes - whole) / c->work.size,
                  divisor);
    memcpy(slot + whole, out + whole, bytes - whole);
}

static enum status take_piece(struct collective *c, uint64_t at, const struct node_offer *offer)
{
    struct relay_half *half = &c->relay.reduced;
    void *slot = nullptr;
    if (at != half->done || offer->bytes > half->bytes - half->done || offer->bytes % c->work.size != 0)
        return unexpected(c);
    TRY(node_map_writable(c->mail->node, peer_of(c), &offer->ref, offer->bytes, &slot));
    sum_piece(c, half->offset + half->done, slot, offer->bytes);
    TRY(check_sender(c, peer_of(c)));
    half->done += offer->bytes;
    return announce(c, LANE_SUMS, at, offer);
}

/* ---- a run ---- */

enum status relay_start(struct collective *c, bool wanted)
{
    const struct action none = {};
    c->relay.sent.done = c->relay.reduced.done = 0;
    if (wanted)
        return fill_slots(c);
    c->relay.state = RELAY_ASKING;
    return mail_send_for(c->mail, &c->owner, peer_of(c), WIRE_HELLO, &none, nullptr, 0);
}

enum status relay_arrived(struct collective *c, const struct wire_header *header, const void *payload)
{
    struct node_offer offer;
    if (header->class == WIRE_HELLO) {
        if (c->relay.state == RELAY_ASKING)
            c->relay.state = RELAY_OFF;
        return STATUS_OK;
    }
    if (header->class != WIRE_OFFER || header->bytes != sizeof offer || header->lane > LANE_SUMS)
        return unexpected(c);
    memcpy(&offer, payload, sizeof offer);
    if (offer.bytes == 0)
        return unexpected(c);
    if (c->relay.state == RELAY_ASKING)
        TRY(fill_slots(c));
    return header->lane == LANE_PIECE ? take_piece(c, header->sequence, &offer)
                                      : take_sums(c, header->sequence, &offer);
}

bool relay_is_complete(const struct collective *c)
{
    return c->relay.sent.done == c->relay.sent.bytes && c->relay.reduced.done == c->relay.reduced.bytes;
}

void relay_release(struct collective *c)
{
    if (c->relay.task != nullptr)
        task_give(c->mail, c->relay.task);
    c->relay.task = nullptr;
}
