/* all_pairs.c - direct reduce-scatter and allgather, bandwidth-optimal in two rounds.
 *
 * The vector has p chunks. Worker r owns chunk r.
 *
 *   p = 3    round 0: r sends chunk c to c, for each c but r; r adds up chunk r in rank order
 *            round 1: r sends chunk r, complete, to everyone
 *
 * Rank order sums all chunks alike, but needs scratch memory. With order=own, an owner starts with its own input, as in
 * MSCCL. A GPU then needs one kernel for each round.
 *
 * Cost: 2 alpha + 2 (p-1)/p n beta + (p-1)/p n gamma. This ignores per-message overhead and incast, which slow real
 * runs down. No partial sums are sent.
 * Source: NCCL (RSxLD_AGxST), MSCCL (two-phase all-pairs); direct reduce-scatter of MPI libraries.
 */
#include <string.h>

#include "algos/algorithms/common.h"
#include "algos/algorithms/group.h"

static const struct option all_pairs_options[] = {
    {.key = "order",
     .type = OPTION_CHOICE,
     .choices = "rank|own",
     .default_text = "rank",
     .help = "order of a sum: rank = the same for every element; own = each worker starts with its own values, which "
             "needs no temporary buffer and only one kernel on a GPU"},
    {.key = nullptr},
};

static enum status all_pairs_shape(const struct shape_request *request, struct shape *shape)
{
    if (shape->workers > 2 && strcmp(option_text(request->options, "order"), "own") == 0)
        shape->traits &= ~(unsigned)TRAIT_SAME_ORDER;
    shape->chunks = (uint32_t)shape->workers;
    shape->split = shape->workers > 1;
    shape->rounds = 2 * shape->split;
    shape->scratch = shape->workers > 2 && (shape->traits & TRAIT_SAME_ORDER) != 0;
    return STATUS_OK;
}

static enum status all_pairs_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct group all = group_of_all(shape, rank);
    if (round == 1)
        return group_gather(sink, &all, 0, 1);
    if (shape->scratch > 0)
        return group_scatter(sink, shape, &all, 0, 1, true);
    TRY(group_deal(sink, &all, 0, 1));
    for (int place = 1; place < all.members; place++)
        TRY(group_receive(sink, &all, group_sender(&all, place), OP_RECV_REDUCE, vector_part((uint32_t)rank, 1),
                          place + 1 == all.members));
    return STATUS_OK;
}

const struct algorithm algorithm_all_pairs = {
    .name = "all-pairs",
    .aliases = "two-shot direct",
    .summary = "direct reduce-scatter and allgather; for few workers on a switch",
    .source = "NCCL, MSCCL (two-phase all-pairs)",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER | TRAIT_WHOLE_INPUTS,
    .options = all_pairs_options,
    .shape = all_pairs_shape,
    .emit = all_pairs_emit,
    .owner = owner_by_index,
    .cost = bandwidth_optimal_cost,
};
