/* broadcast.c - the root's vector flows down a binary tree.
 *
 * Positions count from the root. The first worker of a range halves the rest and sends to the first worker of each
 * half. Subtrees are therefore ranges of ranks, and few edges cross between nodes.
 *
 *   p = 7, root 0      round 0: 0->1 0->4      round 1: 1->2 1->3 4->5 4->6
 *
 * No worker sends more than 2 n bytes, whereas the root of a binomial tree sends n lg p. With pipelined segments, this
 * one schedule therefore suits both short and long vectors.
 * Source: Open MPI (bintree); J. Pjesivac-Grbovic et al., Cluster Computing 10(2), 2007.
 */
#include "algos/algorithms/common.h"

static const struct option options[] = {
    {.key = "root",
     .type = OPTION_INT,
     .default_text = "0",
     .min = 0,
     .max = INT32_MAX,
     .help = "rank that has the data"},
    {.key = nullptr},
};

static enum status broadcast_shape(const struct shape_request *, struct shape *shape)
{
    shape->rounds = (uint32_t)floor_log2(shape->workers);
    return STATUS_OK;
}

static int rank_at(const struct shape *shape, long long position)
{
    return (int)((shape->root + position) % shape->workers);
}

static enum status broadcast_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const long long p = shape->workers, position = (rank + p - shape->root) % p;
    long long first = 0, end = p, middle = 1 + p / 2;
    for (uint32_t depth = 0; depth < round; depth++) {
        if (position == first)
            return STATUS_OK;
        first = position < middle ? first + 1 : middle;
        end = position < middle ? middle : end;
        middle = first + 1 + (end - first) / 2;
    }
    if (position == first + 1 || position == middle)
        return emit_recv(sink, rank_at(shape, first), 0, 1);
    if (position == first && first + 1 < end)
        TRY(emit_send(sink, rank_at(shape, first + 1), 0, 1));
    if (position == first && middle < end)
        TRY(emit_send(sink, rank_at(shape, middle), 0, 1));
    return STATUS_OK;
}

const struct algorithm collective_broadcast = {
    .name = "broadcast",
    .aliases = "",
    .summary = "broadcast of the root's vector along a pipelined binary tree",
    .source = "Open MPI; Pjesivac-Grbovic et al. 2007",
    .goal = GOAL_BROADCAST,
    .traits = TRAIT_ANY_SIZE | TRAIT_EQUAL_BITS | TRAIT_WHOLE_INPUTS,
    .options = options,
    .shape = broadcast_shape,
    .emit = broadcast_emit,
};
