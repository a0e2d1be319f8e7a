/* bine.c - recursive halving and doubling with Bine's peers, which keep the large messages local.
 *
 * In round s of the reduce-scatter, peers at distance rho(s) = 1, -1, 3, -5, ... swap halves (negabinary.h). The
 * allgather runs in reverse. Each worker ends with the chunk given by its `position`. The positions are chosen so that
 * every message is one contiguous range.
 *
 *   core of 8    worker       0  1  2  3  4  5  6  7
 *                position     0  7  4  1  2  5  6  3
 *     round 0: 0<->1 2<->3 4<->5 6<->7    0 keeps [0 1 2 3], sends [4 5 6 7]
 *     round 1: 0<->7 2<->1 4<->3 6<->5    0 keeps [0 1], sends [2 3]
 *     round 2: 0<->3 2<->5 4<->7 6<->1    0 keeps [0], sends [1]          chunk c is complete at position c
 *
 * Like recursive halving, Bine sends the most bytes to a neighbour. Its later peers are about a third nearer on a ring
 * of ranks, but they cross the boundaries of aligned nodes earlier. Swing uses the same peers but sends non-contiguous
 * messages. Workers beyond a power of two are folded (fold.h).
 *
 * Cost, m = 2^l: 2 l alpha + 2 (m-1)/m n beta + (m-1)/m n gamma. Folding adds 2 (alpha + n beta) + n gamma.
 * Source: D. De Sensi et al., SC'25, arXiv:2508.17311.
 */
#include "algos/algorithms/blocks.h"
#include "algos/algorithms/fold.h"
#include "algos/algorithms/negabinary.h"

static enum status bine_shape(const struct shape_request *, struct shape *shape)
{
    const struct fold fold = fold_of(shape->workers);
    shape->chunks = (uint32_t)fold.core;
    shape->split = (uint32_t)fold.levels + (fold.extra > 0);
    shape->rounds = 2 * shape->split;
    return STATUS_OK;
}

/* Return the chunk that worker `core` owns after the reduce-scatter. The bit reversal keeps messages contiguous. */
static uint32_t position_of(const struct fold *fold, int core)
{
    if (fold->levels == 0)
        return 0;
    const int even = core % 2 == 0 ? core : negabinary_peer(core, fold->levels - 1, fold->core);
    return reversed_digits((uint32_t)even / 2, 2, fold->levels - 1) << 1 | (uint32_t)(core % 2);
}

static enum status bine_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct fold fold = fold_of(shape->workers);
    const int core = fold_core_of(&fold, rank), t = (int)round - (fold.extra > 0);

    if (t < 0 || t >= 2 * fold.levels) /* extra first and last round if p is not a power of two */
        return fold_emit(&fold, rank, t < 0, shape->chunks, sink);
    if (core < 0)
        return STATUS_OK;

    const bool halving = t < fold.levels;
    const int step = halving ? t : 2 * fold.levels - 1 - t;
    const int peer = fold_rank_of(&fold, negabinary_peer(core, step, fold.core));
    const uint32_t n = shape->chunks >> (step + 1), mine = position_of(&fold, core) & ~(n - 1), theirs = mine ^ n;
    return emit_swap(sink, peer, mine, theirs, n, halving, step == fold.levels - 1);
}

static int bine_owner(const struct shape *shape, uint32_t chunk)
{
    const struct fold fold = fold_of(shape->workers);
    if (fold.levels == 0)
        return 0;
    const int even = (int)(2 * reversed_digits(chunk >> 1, 2, fold.levels - 1)); /* Invert position_of(). */
    return fold_rank_of(&fold, chunk % 2 == 0 ? even : negabinary_peer(even, fold.levels - 1, fold.core));
}

static double bine_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const struct fold fold = fold_of(shape->workers);
    const double move = (double)bytes * model->seconds_per_byte, add = (double)bytes * model->reduce_s_per_byte;
    const double part = (fold.core - 1.0) / fold.core, folding = fold.extra > 0 ? 1 : 0;
    return 2 * fold.levels * model->latency_s + part * (2 * move + add) +
           folding * (2 * (model->latency_s + move) + add);
}

const struct algorithm algorithm_bine = {
    .name = "bine",
    .aliases = "",
    .summary = "halving and doubling that sends large messages to near peers",
    .source = "De Sensi et al. 2025",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS,
    .shape = bine_shape,
    .emit = bine_emit,
    .owner = bine_owner,
    .cost = bine_cost,
};
