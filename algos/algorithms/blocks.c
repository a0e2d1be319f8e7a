/* blocks.c - builds sets of blocks and emits each set as one message. */
#include "algos/algorithms/blocks.h"

uint32_t reversed_digits(uint32_t value, uint32_t radix, int digits)
{
    uint32_t reversed = 0;
    for (int i = 0; i < digits; i++) {
        reversed = reversed * radix + value % radix;
        value /= radix;
    }
    return reversed;
}

uint32_t block_of_chunk(const struct block_sets *sets, uint32_t chunk)
{
    return sets->radix == 0 ? chunk : reversed_digits(chunk, sets->radix, sets->digits);
}

enum status block_sets_create(struct region *memory, const uint32_t *set_of, uint32_t blocks, uint32_t sets,
                              uint32_t radix, struct block_sets **out)
{
    *out = nullptr;
    for (uint32_t delta = 1; delta < blocks; delta++)
        if (set_of[delta] >= sets)
            return fail(STATUS_INTERNAL,
                        "blocks: no message carries the block at distance %u from its owner (%u blocks)", delta,
                        blocks);
    struct block_sets *made = region_new(memory, 1, sizeof *made + ((size_t)sets + 1 + blocks) * sizeof(uint32_t));
    if (made == nullptr)
        return STATUS_NO_MEMORY;
    *made = (struct block_sets){.blocks = blocks, .radix = radix, .delta = made->first + sets + 1};
    for (uint32_t power = 1; radix > 0 && power < blocks; power *= radix)
        made->digits++;
    /* Counting sort. Filling each set from its end leaves first[] at the start of the set. */
    for (uint32_t delta = 1; delta < blocks; delta++)
        made->first[set_of[delta]]++;
    for (uint32_t i = 0; i < sets; i++)
        made->first[i + 1] += made->first[i];
    for (uint32_t delta = blocks; delta-- > 1;)
        made->delta[--made->first[set_of[delta]]] = delta;
    *out = made;
    return STATUS_OK;
}

/* A message under construction. Its latest op is held back until we know whether another op follows (OP_MORE). */
struct message {
    struct sink *sink;
    struct op op;
    bool begun;
};

static enum status message_add(struct message *message, uint32_t chunk, uint32_t chunks)
{
    struct range *range = message->op.kind == OP_SEND ? &message->op.src : &message->op.dst;
    if (message->begun && range->chunk + range->chunks == chunk) {
        range->chunks += chunks;
        return STATUS_OK;
    }
    if (message->begun) {
        const uint8_t flags = message->op.flags;
        message->op.flags |= OP_MORE;
        TRY(message->sink->op(message->sink, &message->op));
        message->op.flags = flags;
    }
    message->begun = true;
    *range = (struct range){.chunk = chunk, .chunks = chunks, .buffer = BUFFER_VECTOR};
    return STATUS_OK;
}

static uint32_t block_at(const struct block_sets *sets, int from, bool mirrored, uint32_t delta)
{
    const uint32_t sender = (uint32_t)from;
    const uint32_t ahead = mirrored ? sets->blocks - delta : delta; /* delta is never 0 */
    return ahead < sets->blocks - sender ? sender + ahead : sender - (sets->blocks - ahead);
}

static enum status add_blocks(const struct block_sets *sets, const struct block_move *move, struct message *message)
{
    const uint32_t first = sets->first[move->set], count = sets->first[move->set + 1] - first;
    if (sets->radix > 0 && count > 0) { /* The set's chunks are contiguous and start at a multiple of `count`. */
        const uint32_t chunk = block_of_chunk(sets, block_at(sets, move->from, move->mirrored, sets->delta[first]));
        return message_add(message, chunk - chunk % count, count);
    }
    for (uint32_t i = 0; i < count; i++) {
        const uint32_t k = move->mirrored ? first + count - 1 - i : first + i; /* ascending block order */
        TRY(message_add(message, block_at(sets, move->from, move->mirrored, sets->delta[k]), 1));
    }
    return STATUS_OK;
}

enum status blocks_emit(const struct block_sets *sets, int rank, const struct block_move *move, struct sink *sink)
{
    const bool sends = move->reducing ? rank == move->from : rank == move->to;
    const enum op_kind receive = move->reducing ? OP_RECV_REDUCE : OP_RECV;
    const bool final = move->final && !sends && move->reducing;
    struct message message = {.sink = sink,
                              .op = {.kind = (uint8_t)(sends ? OP_SEND : receive),
                                     .flags = final ? OP_FINAL : 0,
                                     .lane = sink->lane,
                                     .peer = rank == move->from ? move->to : move->from,
                                     .weight = 1,
                                     .round = sink->round}};
    TRY(add_blocks(sets, move, &message));
    return message.begun ? sink->op(sink, &message.op) : STATUS_OK;
}
