/* all_pairs.c - direct reduce-scatter and allgather, bandwidth-optimal in two rounds.
 *
 * The vector has p chunks. Worker r owns chunk r.
 *
 *   p = 3    round 0: r sends chunk c to c, for each c but r; r adds up chunk r in rank order
 *            round 1: r sends chunk r, complete, to everyone
 *
 * Deviation: in MSCCL's all-pairs an owner starts with its own input. Rank order sums all chunks alike.
 *
 * Cost: 2 alpha + 2 (p-1)/p n beta + (p-1)/p n gamma. This ignores per-message overhead and incast, which slow real
 * runs down. No partial sums are sent.
 * Source: NCCL (RSxLD_AGxST), MSCCL (two-phase all-pairs); direct reduce-scatter of MPI libraries.
 */
#include "algos/algorithms/common.h"
#include "algos/algorithms/group.h"

static enum status all_pairs_shape(const struct shape_request *, struct shape *shape)
{
    shape->chunks = (uint32_t)shape->workers;
    shape->split = shape->workers > 1;
    shape->rounds = 2 * shape->split;
    shape->scratch = shape->workers > 2;
    return STATUS_OK;
}

static enum status all_pairs_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct group all = group_of_all(shape, rank);
    return round == 0 ? group_scatter(sink, shape, &all, 0, 1, true) : group_gather(sink, &all, 0, 1);
}

const struct algorithm algorithm_all_pairs = {
    .name = "all-pairs",
    .aliases = "two-shot direct",
    .summary = "direct reduce-scatter and allgather; for few workers on a switch",
    .source = "NCCL, MSCCL (two-phase all-pairs)",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER | TRAIT_WHOLE_INPUTS,
    .shape = all_pairs_shape,
    .emit = all_pairs_emit,
    .owner = owner_by_index,
    .cost = bandwidth_optimal_cost,
};
