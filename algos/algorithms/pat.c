/* pat.c - parallel aggregated trees. Bandwidth-optimal for any p, with small messages to far peers.
 *
 * The allgather sends block b down a binomial tree rooted at worker b, longest distance first. A message over distance
 * 2^i carries about p / 2^(i+1) blocks. The reduce-scatter runs in reverse. All trees advance together (blocks.h).
 *
 *   p = 8, block 0 is spread        distance 4    0 -> 4                            1 block a message
 *                                   distance 2    0 -> 2   4 -> 6                   2
 *                                   distance 1    0 -> 1   2 -> 3   4 -> 5   6 -> 7 4
 *
 * With aggregation=A, a message carries at most A blocks. The first lg A rounds run as above. Then the A subtrees are
 * traversed together, depth first, one worker per round. So aggregation=1 needs p - 1 rounds per phase. NCCL uses this
 * to bound its staging buffers.
 *
 * For p = 2^k, blocks are stored in bit-reversed order, which makes every message contiguous.
 *
 * Deviations: NCCL's allgather is the mirror image, in which blocks travel to lower ranks. NCCL also derives the
 * aggregation from its buffer size, whereas the default here has no limit.
 *
 * Cost with R rounds each way: 2 R alpha + 2 (p-1)/p n beta + (p-1)/p n gamma.
 * Source: S. Jeaugey, 2025, arXiv:2506.20252; NCCL from 2.23 on (there for reduce-scatter and allgather alone).
 */
#include <stdlib.h>

#include "algos/algorithms/blocks.h"
#include "algos/algorithms/common.h"

static const struct option pat_options[] = {
    {.key = "aggregation",
     .type = OPTION_INT,
     .min = 1,
     .max = 1 << 30,
     .unit = "chunks",
     .help = "maximum chunks per message, a power of two (default: no limit)"},
    {.key = nullptr},
};

static uint32_t lowest_bit(uint32_t value)
{
    return value & (~value + 1);
}

/* Return the next offset in a depth-first walk of the binomial tree, farthest child first, or 0 at the end. For 8
 * workers the order is 4 6 7 5 2 3 1. */
static uint32_t next_in_tree(uint32_t offset)
{
    if (offset % 2 == 0)
        return offset + lowest_bit(offset) / 2;
    const uint32_t parent = offset - 1; /* An odd offset is its parent's last child. */
    return parent == 0 ? 0 : parent - lowest_bit(parent) / 2;
}

struct plan {
    uint32_t workers, span; /* `span` is `workers` rounded up to a power of two */
    uint32_t subtree;       /* workers per subtree, span / aggregation */
    uint32_t steps;         /* steps assigned so far */
    uint32_t *step_of;      /* step_of[d] is the allgather step in which a block reaches rank owner + d. */
};

/* Add an allgather step in which each block reaches the ranks owner + first, owner + first + stride, and so on. */
static void add_step(struct plan *plan, uint32_t first, uint32_t stride)
{
    if (first >= plan->workers)
        return;
    for (uint64_t offset = first; offset < plan->workers; offset += stride)
        plan->step_of[offset] = plan->steps;
    plan->steps++;
}

/* Group the blocks by the reduce-scatter step that sends them. set_of[] is indexed by (owner - sender) mod p. */
static enum status make_sets(struct region *memory, struct plan *plan, struct block_sets **sets)
{
    const uint32_t p = plan->workers;
    TRY(NEW(plan->step_of, 2 * (size_t)p));
    uint32_t *set_of = plan->step_of + p;
    for (uint32_t bit = plan->span / 2; bit >= plan->subtree; bit /= 2)
        add_step(plan, bit, 2 * bit);
    for (uint32_t offset = plan->subtree / 2; offset > 0; offset = next_in_tree(offset))
        add_step(plan, offset, plan->subtree);
    for (uint32_t offset = 1; offset < p; offset++)
        set_of[p - offset] = plan->steps - 1 - plan->step_of[offset];
    const enum status status = block_sets_create(memory, set_of, p, plan->steps, p == plan->span ? 2 : 0, sets);
    free(plan->step_of);
    return status;
}

static enum status pat_shape(const struct shape_request *request, struct shape *shape)
{
    const uint32_t p = (uint32_t)shape->workers, aggregation = (uint32_t)option_int(request->options, "aggregation");
    struct block_sets *sets = nullptr;
    if ((aggregation & (aggregation - 1)) != 0 && aggregation != 0)
        return fail(STATUS_USAGE, "pat: aggregation=%u: use a power of two", aggregation);
    if (p == 1)
        return STATUS_OK;
    struct plan plan = {.workers = p, .span = 1U << ceil_log2(p)};
    plan.subtree = aggregation == 0 || aggregation >= plan.span ? 1 : plan.span / aggregation;
    TRY(make_sets(&shape->memory, &plan, &sets));
    shape->chunks = p;
    shape->split = plan.steps;
    shape->rounds = 2 * plan.steps;
    shape->state = sets;
    return STATUS_OK;
}

static enum status pat_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct block_sets *sets = shape->state;
    const bool reducing = round < shape->split;
    const uint32_t step = reducing ? round : shape->rounds - 1 - round;
    /* All blocks of a step travel the same distance, so the first block determines the peers. */
    const uint32_t offset = sets->blocks - sets->delta[sets->first[step]];
    const long long p = shape->workers, distance = lowest_bit(offset);
    const struct block_move down = {
        .set = step, .from = rank, .to = (int)((rank + p - distance) % p), .reducing = reducing};
    const struct block_move up = {.set = step,
                                  .from = (int)((rank + distance) % p),
                                  .to = rank,
                                  .reducing = reducing,
                                  .final = step == shape->split - 1};
    TRY(blocks_emit(sets, rank, reducing ? &down : &up, sink));
    return blocks_emit(sets, rank, reducing ? &up : &down, sink);
}

static int pat_owner(const struct shape *shape, uint32_t chunk)
{
    return shape->state == nullptr ? 0 : (int)block_of_chunk(shape->state, chunk);
}

static void pat_describe(const struct shape *shape, struct text *text)
{
    const struct block_sets *sets = shape->state;
    uint32_t most = 0;
    for (uint32_t step = 0; step < shape->split; step++) {
        const uint32_t blocks = sets->first[step + 1] - sets->first[step];
        most = blocks > most ? blocks : most;
    }
    if (shape->rounds > 0)
        text_addf(text, "at most %u of %u chunks in a message", most, shape->chunks);
}

const struct algorithm algorithm_pat = {
    .name = "pat",
    .aliases = "",
    .summary = "parallel aggregated trees; far peers get small messages",
    .source = "Jeaugey 2025; NCCL 2.23",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS,
    .options = pat_options,
    .shape = pat_shape,
    .emit = pat_emit,
    .owner = pat_owner,
    .describe = pat_describe,
    .cost = bandwidth_optimal_cost,
};
