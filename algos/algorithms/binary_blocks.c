/* binary_blocks.c - recursive halving and doubling within power-of-two blocks of workers.
 *
 * Split p into powers of two, e.g. 13 = 8 + 4 + 1. Each block runs recursive halving, nearest peers first unless
 * order=far. Partial sums then move from the smallest block up to the largest. Results move back down, and each block
 * runs recursive doubling.
 *
 *   p = 7 = 4 + 2 + 1: workers 0 1 2 3 | 4 5 | 6; chunks 0..3
 *     rounds 0 1   halving in each block: workers 0 1 2 3 have chunks 0 2 1 3, 4 has 0 1, 5 has 2 3, 6 has all
 *     round  2     6 -> 4 (0 1), 5 (2 3)
 *     round  3     4 -> 0 (0), 2 (1)    5 -> 1 (2), 3 (3)    complete
 *     round  4     0, 2 -> 4    1, 3 -> 5
 *     round  5     4, 5 -> 6
 *     rounds 6 7   doubling in each block
 *
 * No worker has to sit out, in contrast to fold.h. But a small block next to a much larger one is a bottleneck.
 * Cost for powers of two: 2 lg p alpha + 2 (p-1)/p n beta + (p-1)/p n gamma. For other p, blocks_cost() is an upper
 * bound, at most 10 % too high for p <= 64.
 * Source: R. Rabenseifner, J. L. Traeff, EuroPVM/MPI 2004; Gloo (halving-doubling).
 */
#include <math.h>

#include "algos/algorithms/blocks.h"
#include "algos/algorithms/common.h"
#include "algos/algorithms/order.h"

static const struct option blocks_options[] = {
    HALVING_ORDER_OPTION,
    {.key = nullptr},
};

/* Workers [first, first + size), with size = 2^levels. Block 0 is the largest. */
struct block {
    int number, first, size, levels;
};

static struct block block_at(int workers, int number)
{
    struct block block = {};
    for (int rest = workers;; rest -= block.size) {
        block.levels = floor_log2(rest);
        block.size = 1 << block.levels;
        if (block.number == number)
            return block;
        block.number++;
        block.first += block.size;
    }
}

static struct block block_of(int workers, int rank)
{
    struct block block = block_at(workers, 0);
    while (rank >= block.first + block.size)
        block = block_at(workers, block.number + 1);
    return block;
}

static enum status blocks_shape(const struct shape_request *request, struct shape *shape)
{
    const struct block largest = block_at(shape->workers, 0);
    shape->chunks = (uint32_t)largest.size;
    shape->split = (uint32_t)(largest.levels + __builtin_popcount((unsigned)shape->workers) - 1);
    shape->rounds = 2 * shape->split;
    return order_keep(request, shape);
}

/* Return which of its block's parts of the vector `rank` holds after the halving. */
static uint32_t part_of(const struct shape *shape, const struct block *block, int rank)
{
    const uint32_t local = (uint32_t)(rank - block->first);
    return order_kept_far(shape) ? local : reversed_digits(local, 2, block->levels);
}

/* The inverse of part_of(). */
static int holder_of(const struct shape *shape, const struct block *block, uint32_t part)
{
    return block->first + (int)(order_kept_far(shape) ? part : reversed_digits(part, 2, block->levels));
}

/* Emit step t of recursive halving within a block. If `reducing` is false, emit the matching doubling step. */
static enum status emit_within(const struct shape *shape, const struct block *block, int rank, int t, bool reducing,
                               struct sink *sink)
{
    if (t >= block->levels)
        return STATUS_OK;
    const uint32_t parts = (uint32_t)block->size >> (t + 1), part = part_of(shape, block, rank);
    const uint32_t own = shape->chunks / (uint32_t)block->size, begin = part & ~(parts - 1);
    return emit_swap(sink, holder_of(shape, block, part ^ parts), begin * own, (begin ^ parts) * own, parts * own,
                     reducing, parts == 1 && block->size == shape->workers);
}

/* Send partial sums from a block to the next larger one, or send the results back. */
static enum status emit_between(const struct shape *shape, const struct block *from, const struct block *larger,
                                int rank, bool reducing, struct sink *sink)
{
    const uint32_t smaller_own = shape->chunks / (uint32_t)from->size, own = shape->chunks / (uint32_t)larger->size;
    if (rank < from->first) { /* This worker is in the larger block. */
        const uint32_t chunk = part_of(shape, larger, rank) * own;
        const int peer = holder_of(shape, from, chunk / smaller_own);
        return reducing ? emit_recv_reduce(sink, peer, chunk, own, larger->number == 0)
                        : emit_send(sink, peer, chunk, own);
    }
    const uint32_t begin = part_of(shape, from, rank) * smaller_own;
    for (uint32_t chunk = begin; chunk < begin + smaller_own; chunk += own) {
        const int peer = holder_of(shape, larger, chunk / own);
        TRY(reducing ? emit_send(sink, peer, chunk, own) : emit_recv(sink, peer, chunk, own));
    }
    return STATUS_OK;
}

static enum status binary_blocks_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct block block = block_of(shape->workers, rank);
    const bool reducing = round < shape->split;
    const int step = (int)(reducing ? round : shape->rounds - 1 - round);
    const int levels = (int)ceil_log2(shape->chunks), steps = (int)shape->split;
    if (step < levels)
        return emit_within(shape, &block, rank, step, reducing, sink);
    const int smaller = steps - step; /* Blocks `smaller` and `smaller - 1` are active in this step. */
    if (block.number != smaller && block.number != smaller - 1)
        return STATUS_OK;
    const struct block from = block_at(shape->workers, smaller), to = block_at(shape->workers, smaller - 1);
    return emit_between(shape, &from, &to, rank, reducing, sink);
}

static int blocks_owner(const struct shape *shape, uint32_t chunk)
{
    const struct block largest = block_at(shape->workers, 0);
    return holder_of(shape, &largest, chunk);
}

static double blocks_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const double move = (double)bytes * model->seconds_per_byte, add = (double)bytes * model->reduce_s_per_byte;
    const int blocks = __builtin_popcount((unsigned)shape->workers);
    double reduced = 0, spread = 0, end = 0;
    for (int i = blocks - 1; i >= 0; i--) {
        const struct block block = block_at(shape->workers, i);
        const double alone = block.levels * model->latency_s + (block.size - 1.0) / block.size * (move + add);
        const double size = block.size;
        reduced = fmax(alone, reduced);
        if (i < blocks - 1)
            reduced += model->latency_s + move / block_at(shape->workers, i + 1).size + add / size;
    }
    for (int i = 0; i < blocks; i++) {
        const struct block block = block_at(shape->workers, i);
        if (i > 0)
            spread += model->latency_s + move / block.size;
        const double sent = i < blocks - 1 ? move / block.size : 0;
        end = fmax(end, spread + sent + block.levels * model->latency_s + (block.size - 1.0) / block.size * move);
    }
    return reduced + end;
}

const struct algorithm algorithm_binary_blocks = {
    .name = "binary-blocks",
    .aliases = "",
    .summary = "halving and doubling within power-of-two groups of workers",
    .source = "Rabenseifner, Traeff 2004; Gloo",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER,
    .options = blocks_options,
    .shape = blocks_shape,
    .emit = binary_blocks_emit,
    .owner = blocks_owner,
    .cost = blocks_cost,
};
