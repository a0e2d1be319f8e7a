/* swing_latency.c - recursive doubling with Swing's peers, which cut ring distances by about a third.
 *
 * The distances are 1, 1, 3, 5, 11, ... (negabinary.h). Workers beyond a power of two are folded (fold.h).
 *
 *   p = 8:   0 <-> 1   2 <-> 3   4 <-> 5   6 <-> 7     rho = 1
 *            0 <-> 7   1 <-> 2   3 <-> 4   5 <-> 6     rho = -1
 *            0 <-> 3   2 <-> 5   4 <-> 7   6 <-> 1     rho = 3: 0 had 0 1 6 7, now all
 *
 * With 8 or more workers the order of summation differs between workers, so replicas can drift apart. The algorithm
 * bine-latency avoids this by visiting the same peers farthest first.
 *
 * Cost, l = floor(lg p): l (alpha + n beta + n gamma). Folding adds 2 (alpha + n beta) + n gamma.
 * Source: D. De Sensi, T. Bonato, D. Saam, T. Hoefler, NSDI 2024, arXiv:2401.09356.
 */
#include "algos/algorithms/fold.h"
#include "algos/algorithms/negabinary.h"

static enum status swing_shape(const struct shape_request *request, struct shape *shape)
{
    if (fold_of(shape->workers).core <= 4) /* With at most two steps, all workers add in the same order. */
        shape->traits |= TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER;
    return butterfly_shape(request, shape);
}

static int swing_peer(const struct fold *fold, int core, int step)
{
    return negabinary_peer(core, step, fold->core);
}

static enum status swing_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    return butterfly_emit(shape, rank, round, sink, swing_peer);
}

const struct algorithm algorithm_swing_latency = {
    .name = "swing-latency",
    .aliases = "",
    .summary = "Swing for small vectors; not bitwise identical from 8 workers on",
    .source = "De Sensi, Bonato, Saam, Hoefler 2024",
    .traits = TRAIT_ANY_SIZE,
    .shape = swing_shape,
    .emit = swing_emit,
    .cost = butterfly_cost,
};
