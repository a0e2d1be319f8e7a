/* binary_tree.c - pipelined reduce up a balanced binary tree, and broadcast down it.
 *
 *   p = 6        0            children of i: 2i+1 and 2i+2; height H = floor(lg p) = 2
 *              /   \
 *             1     2         chunk k:  round k    3 4 -> 1   5 -> 2      round k+2  0 -> 1 2
 *            / \   /                    round k+1  1 2 -> 0               round k+3  1 -> 3 4   2 -> 5
 *           3   4 5
 *
 * Deviation: Sanders et al. number their trees in order, which keeps subtrees on consecutive ranks. The default here is
 * the textbook heap, whose edges mostly leave their node. numbering=post-order has that locality (numbering.h).
 *
 * Rounds: 2H + chunks - 1. A worker with two children sends and receives 3n bytes, so large vectors cost about 3 n
 * beta.
 * Source: folklore; see P. Sanders, J. Speck, J. L. Traeff, Parallel Computing 35(12), 2009.
 */
#include "algos/algorithms/numbering.h"

static const struct option binary_options[] = {
    TREE_CHUNKS_OPTION,
    NUMBERING_OPTION("heap"),
    {.key = nullptr},
};

static struct pipelined_tree tree_of(const struct shape *shape)
{
    return (struct pipelined_tree){.pieces = shape->chunks, .height = heap_level(shape->workers - 1)};
}

static enum status binary_shape(const struct shape_request *request, struct shape *shape)
{
    shape->chunks = (uint32_t)option_int(request->options, "chunks");
    TRY(numbering_keep(request, shape));
    return pipelined_tree_shape(tree_of(shape), shape);
}

static enum status binary_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct pipelined_tree tree = tree_of(shape);
    const struct tree_position at = numbering_position(shape, rank, 0, shape->workers);
    return pipelined_tree_emit(&tree, &at, round, sink);
}

static int binary_owner(const struct shape *shape, uint32_t)
{
    return numbering_root(shape, 0, shape->workers);
}

const struct algorithm algorithm_binary_tree = {
    .name = "binary-tree",
    .aliases = "",
    .summary = "pipelined reduce and broadcast on a binary tree",
    .source = "folklore; see Sanders, Speck, Traeff 2009",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER,
    .options = binary_options,
    .shape = binary_shape,
    .emit = binary_emit,
    .owner = binary_owner,
};
