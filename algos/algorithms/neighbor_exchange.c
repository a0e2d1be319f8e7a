/* neighbor_exchange.c - exchanges with the left and right neighbour alternately. Sends as few bytes as the ring in half
 * the rounds. Needs an even worker count.
 *
 *   allgather, p = 6       0 - 1   2 - 3   4 - 5     round 0: own chunks; now each pair has both of its chunks
 *   (0 is beside 5)       -0   1 - 2   3 - 4   5-    round 1: the pair of chunks that came last (here the own pair)
 *                          0 - 1   2 - 3   4 - 5     round 2: the pair of chunks that came last
 *
 * Workers and chunks are paired as (0 1), (2 3), ... In allgather round i, worker r receives chunk pair r/2 +- (i+1)/2
 * (mod p/2). The sign is minus if i + r is odd. The reduce-scatter is the allgather in reverse.
 *
 * The allgather is Open MPI's. Open MPI has no such reduce-scatter, and so no such allreduce.
 *
 * Cost: p alpha + 2(p-1)/p n beta + (p-1)/p n gamma, 2(p-1)/p n bytes sent by every worker.
 * Source: J. Chen, Y. Zhang, L. Zhang, W. Yuan, HPC Asia 2005; Open MPI (allgather neighbor exchange).
 */
#include "algos/algorithms/common.h"

static enum status neighbor_shape(const struct shape_request *, struct shape *shape)
{
    shape->chunks = (uint32_t)shape->workers;
    shape->split = shape->chunks / 2;
    shape->rounds = 2 * shape->split;
    return STATUS_OK;
}

/* The first chunk of the pair that `rank` receives in allgather round i. */
static uint32_t pair_after(const struct shape *shape, int rank, uint32_t i)
{
    const uint32_t pairs = shape->chunks / 2, own = (uint32_t)rank / 2, moved = (i + 1) / 2;
    const bool below = (i % 2 != 0) == (rank % 2 == 0);
    return 2 * ((below ? own + pairs - moved : own + moved) % pairs);
}

static enum status neighbor_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const bool reducing = round < shape->split;
    const uint32_t i = reducing ? shape->split - 1 - round : round - shape->split; /* round of the allgather */
    const int p = shape->workers, peer = i % 2 == 0 ? rank ^ 1 : (rank % 2 == 0 ? rank + p - 1 : rank + 1) % p;
    const uint32_t chunks = i == 0 ? 1 : 2;
    const uint32_t sent = i == 0 ? (uint32_t)rank : pair_after(shape, rank, i - 1);
    const uint32_t got = i == 0 ? (uint32_t)peer : pair_after(shape, rank, i);
    return emit_swap(sink, peer, sent, got, chunks, reducing, i == 0);
}

const struct algorithm algorithm_neighbor_exchange = {
    .name = "neighbor-exchange",
    .aliases = "",
    .summary = "like ring, but in half as many rounds; even worker counts only",
    .source = "Chen et al. 2005; Open MPI",
    .traits = TRAIT_EVEN | TRAIT_HALVES | TRAIT_EQUAL_BITS,
    .shape = neighbor_shape,
    .emit = neighbor_emit,
    .owner = owner_by_index,
    .cost = bandwidth_optimal_cost,
};
