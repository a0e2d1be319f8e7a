/* recursive_doubling.c - whole vectors exchanged with the partner at distance 1, 2, 4, ...: fewest messages.
 *
 * Workers beyond a power of two are folded into a neighbour (fold.h).
 *
 *   p = 4:  0 <-> 1   2 <-> 3      distance 1
 *           0 <-> 2   1 <-> 3      distance 2: everyone has everything
 *
 * Every worker computes the whole sum in the same order, so all get equal bits.
 * Cost, l = floor(lg p): l (alpha + n beta + n gamma). Folding adds 2 (alpha + n beta) + n gamma.
 * Source: MPICH; R. Thakur, R. Rabenseifner, W. Gropp, IJHPCA 19(1), 2005.
 */
#include "algos/algorithms/fold.h"

static int doubling_peer(const struct fold *, int core, int step)
{
    return core ^ (1 << step);
}

static enum status doubling_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    return butterfly_emit(shape, rank, round, sink, doubling_peer);
}

const struct algorithm algorithm_recursive_doubling = {
    .name = "recursive-doubling",
    .aliases = "rd",
    .summary = "exchanges whole vectors in lg p rounds; best for small vectors",
    .source = "MPICH; Thakur, Rabenseifner, Gropp 2005",
    .traits = TRAIT_ANY_SIZE | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER,
    .shape = butterfly_shape,
    .emit = doubling_emit,
    .cost = butterfly_cost,
};
