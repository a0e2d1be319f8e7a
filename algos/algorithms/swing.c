/* swing.c - bandwidth-optimal in 2 ceil(lg p) rounds, with peers on alternating sides of a ring.
 *
 * In round s, a worker's peer is at distance rho(s) = 1, -1, 3, -5, ... (negabinary.h). Worker r owns block r of the
 * vector. A worker sends block b to its peer if the peer is b, or has a path to b in later rounds. The allgather runs
 * in reverse. If p is not a power of two, this rule can select a block twice. The worker then sends it only in the
 * later round. The trees of even owners are rotations of one tree; those of odd owners are its mirror image (blocks.h).
 *
 *   p = 6, the tree of block 0       round 0: 1 -> 0   2 -> 3      (4 and 5 send only later)
 *                                    round 1: 5 -> 0   4 -> 3
 *                                    round 2: 3 -> 0               complete
 *
 * For odd p the last worker, called the helper, exchanges each block directly with its owner. Its p-1 messages per
 * phase are spread over the rounds so that it sends about as many bytes per round as the other workers.
 *
 * Deviation: the ranks form one ring with one port. The paper also alternates between the dimensions of a torus.
 *
 * Cost for even p: 2 ceil(lg p) alpha + 2 (p-1)/p n beta + (p-1)/p n gamma. Source: D. De Sensi, T. Bonato, D. Saam, T.
 * Hoefler, NSDI 2024, arXiv:2401.09356.
 */
#include <math.h>
#include <stdlib.h>

#include "algos/algorithms/blocks.h"
#include "algos/algorithms/common.h"
#include "algos/algorithms/negabinary.h"

/* Compute which blocks each step sends. set_of[d] is the step for the block whose owner is d ranks from the sender. */
static enum status make_sets(struct region *memory, int core, int steps, struct block_sets **sets)
{
    uint32_t *holders;
    TRY(NEW(holders, 2 * (size_t)core));
    uint32_t *set_of = holders + core;
    uint32_t count = 1;
    for (int delta = 0; delta < core; delta++)
        set_of[delta] = BLOCKS_OWN;
    for (int step = steps - 1; step >= 0; step--) {
        const uint32_t known = count;
        for (uint32_t i = 0; i < known; i++) {
            const int sender = negabinary_peer((int)holders[i], step, core);
            const int delta = sender % 2 != 0 ? sender : core - sender; /* Odd workers count distances backwards. */
            if (sender == 0 || set_of[delta] != BLOCKS_OWN)
                continue;
            set_of[delta] = (uint32_t)step;
            holders[count++] = (uint32_t)sender;
        }
    }
    const enum status status = block_sets_create(memory, set_of, (uint32_t)core, (uint32_t)steps, 0, sets);
    free(holders);
    return status;
}

static enum status swing_shape(const struct shape_request *, struct shape *shape)
{
    const int core = shape->workers - shape->workers % 2;
    struct block_sets *sets = nullptr;
    if (core == 0)
        return STATUS_OK;
    shape->split = ceil_log2(core);
    TRY(make_sets(&shape->memory, core, (int)shape->split, &sets));
    shape->chunks = (uint32_t)core;
    shape->rounds = 2 * shape->split;
    shape->state = sets;
    return STATUS_OK;
}

/* Return the step in which the helper (the last worker if p is odd) sends `block`. It sends the upper half of the
 * blocks in step 0, the next quarter in step 1, and so on. */
static uint32_t helper_step(const struct shape *shape, uint32_t block)
{
    uint32_t step = shape->split - 1;
    for (; block > 1; block /= 2)
        step--;
    return step;
}

static enum status emit_helper(const struct shape *shape, uint32_t step, bool reducing, struct sink *sink)
{
    for (uint32_t b = 0; b < shape->chunks; b++)
        if (helper_step(shape, b) == step)
            TRY(reducing ? emit_send(sink, (int)b, b, 1) : emit_recv(sink, (int)b, b, 1));
    return STATUS_OK;
}

/* If p is odd, exchange this worker's own block with the last worker (the helper). */
static enum status emit_helped(const struct shape *shape, int rank, uint32_t step, bool reducing, struct sink *sink)
{
    const int helper = (int)shape->chunks;
    const uint32_t own = (uint32_t)rank;
    if (helper == shape->workers || helper_step(shape, own) != step)
        return STATUS_OK;
    return reducing ? emit_recv_reduce(sink, helper, own, 1, false) : emit_send(sink, helper, own, 1);
}

static enum status swing_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const int core = (int)shape->chunks;
    const bool reducing = round < shape->split;
    const uint32_t step = reducing ? round : shape->rounds - 1 - round;
    if (rank == core)
        return emit_helper(shape, step, reducing, sink);
    const int peer = negabinary_peer(rank, (int)step, core);
    const bool odd = rank % 2 != 0;
    const struct block_move there = {.set = step,
                                     .from = rank,
                                     .to = peer,
                                     .mirrored = odd,
                                     .reducing = reducing,
                                     .final = step == shape->split - 1};
    struct block_move here = there;
    here.from = peer;
    here.to = rank;
    here.mirrored = !odd;
    /* For odd p, add the last worker's data first, because blocks_emit() below marks the sum as complete. */
    TRY(emit_helped(shape, rank, step, reducing, sink));
    TRY(blocks_emit(shape->state, rank, reducing ? &there : &here, sink));
    return blocks_emit(shape->state, rank, reducing ? &here : &there, sink);
}

static void swing_describe(const struct shape *shape, struct text *text)
{
    if (shape->workers % 2 != 0 && shape->workers > 1)
        text_addf(text, "%d workers swing, worker %d helps them", shape->workers - 1, shape->workers - 1);
}

static double swing_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    return shape->workers > 1 && shape->workers % 2 != 0 ? (double)NAN : bandwidth_optimal_cost(shape, model, bytes);
}

const struct algorithm algorithm_swing = {
    .name = "swing",
    .aliases = "",
    .summary = "bandwidth-optimal with near peers; for large vectors on a ring",
    .source = "De Sensi, Bonato, Saam, Hoefler 2024",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS,
    .shape = swing_shape,
    .emit = swing_emit,
    .owner = owner_by_index,
    .describe = swing_describe,
    .cost = swing_cost,
};
