/* chain.c - pipelined reduce along a chain of workers, and broadcast back.
 *
 *   p = 3, chunks a b:   round  0        1        2        3        4
 *                            0 -a-> 1 -a-> 2 -a-> 1 -a-> 0
 *                                     0 -b-> 1 -b-> 2 -b-> 1 -b-> 0
 *
 * Worker i sends chunk k to i+1 in round k + i, and its sum to i-1 in round k + 2(p-1) - i (pipelined_tree.h).
 * Inputs are added in rank order: ((x0 + x1) + x2) + ...
 *
 * Rounds: 2(p-1) + chunks - 1. Inner workers send 2n bytes, the two ends n.
 * Cost for one chunk: (p-1) (2 (alpha + n beta) + n gamma). With many chunks it approaches 2 n beta.
 * Source: J. Worringen, LCN 2003; Open MPI (pipeline, chain); NCCL's trees within a node.
 */
#include <math.h>

#include "algos/algorithms/pipelined_tree.h"

static struct pipelined_tree chain_of(const struct shape *shape)
{
    return (struct pipelined_tree){.pieces = shape->chunks, .height = (uint32_t)shape->workers - 1};
}

static enum status chain_shape(const struct shape_request *request, struct shape *shape)
{
    shape->chunks = (uint32_t)option_int(request->options, "chunks");
    return pipelined_tree_shape(chain_of(shape), shape);
}

static enum status chain_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct pipelined_tree chain = chain_of(shape);
    const int last = shape->workers - 1;
    const struct tree_position at = {.parent = rank == last ? TREE_NONE : rank + 1,
                                     .child = {rank == 0 ? TREE_NONE : rank - 1, TREE_NONE},
                                     .level = (uint32_t)(last - rank)};
    return pipelined_tree_emit(&chain, &at, round, sink);
}

static int chain_owner(const struct shape *shape, uint32_t)
{
    return shape->workers - 1;
}

static double chain_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    if (shape->chunks > 1)
        return NAN; /* No formula covers several chunks, where reduce and broadcast compete for bandwidth. */
    const double n = (double)bytes, steps = shape->workers - 1;
    return steps * (2 * (model->latency_s + n * model->seconds_per_byte) + n * model->reduce_s_per_byte);
}

const struct algorithm algorithm_chain = {
    .name = "chain",
    .aliases = "pipeline",
    .summary = "pipelined reduce and broadcast along a chain; adds in rank order",
    .source = "Worringen 2003; Open MPI, NCCL (within nodes)",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER,
    .options = pipelined_tree_options,
    .shape = chain_shape,
    .emit = chain_emit,
    .owner = chain_owner,
    .cost = chain_cost,
};
