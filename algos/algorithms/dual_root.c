/* dual_root.c - two binary trees over half of the workers each, whose roots exchange their sums. This saves a round
 * over a single tree and uses every link in both directions.
 *
 *   p = 7    3 ------- 6        the roots exchange and add their partial sums
 *          /   \      / \
 *         1     2    4   5      chunk k:  round k    0 -> 1
 *        /                                round k+1  1 2 -> 3   4 5 -> 6
 *       0                                 round k+2  3 <-> 6
 *                                         round k+3  3 -> 1 2   6 -> 4 5
 *                                         round k+4  1 -> 0
 *
 * The first h = ceil(p / 2) workers form one tree, and the rest form the other (pipelined_tree.h). The trees are
 * numbered in post-order, as in the paper. numbering=heap sends far more bytes between nodes (numbering.h).
 *
 * Rounds: 2 floor(lg h) + chunks. A worker with two children sends 3n bytes.
 * Cost in the paper's model: O(lg p + sqrt(n lg p)) + 3 n beta.
 * Source: J. L. Traeff, "A doubly-pipelined, dual-root reduction-to-all algorithm", arXiv:2109.12626.
 */
#include "algos/algorithms/numbering.h"

static const struct option dual_root_options[] = {
    TREE_CHUNKS_OPTION,
    NUMBERING_OPTION("post-order"),
    {.key = nullptr},
};

/* The number of workers in the first tree. */
static int first_half(const struct shape *shape)
{
    return shape->workers / 2 + shape->workers % 2;
}

static struct pipelined_tree tree_of(const struct shape *shape)
{
    return (struct pipelined_tree){
        .pieces = shape->chunks, .height = heap_level(first_half(shape) - 1), .turn = shape->workers > 1};
}

static enum status dual_root_shape(const struct shape_request *request, struct shape *shape)
{
    shape->chunks = (uint32_t)option_int(request->options, "chunks");
    TRY(numbering_keep(request, shape));
    return pipelined_tree_shape(tree_of(shape), shape);
}

static enum status dual_root_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct pipelined_tree tree = tree_of(shape);
    const int half = first_half(shape), rest = shape->workers - half;
    const struct tree_position at =
        rank < half ? numbering_position(shape, rank, 0, half) : numbering_position(shape, rank, half, rest);
    TRY(pipelined_tree_emit(&tree, &at, round, sink));
    uint32_t leaf;
    if (at.parent != TREE_NONE || !pipelined_tree_piece(&tree, round, tree.height, &leaf))
        return STATUS_OK;
    const int other_root = rank < half ? numbering_root(shape, half, rest) : numbering_root(shape, 0, half);
    TRY(emit_send(sink, other_root, leaf, 1));
    return emit_recv_reduce(sink, other_root, leaf, 1, true);
}

const struct algorithm algorithm_dual_root = {
    .name = "dual-root",
    .aliases = "",
    .summary = "two pipelined binary trees joined at their roots",
    .source = "Traeff 2021 (arXiv:2109.12626)",
    .traits = TRAIT_ANY_SIZE | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER,
    .options = dual_root_options,
    .shape = dual_root_shape,
    .emit = dual_root_emit,
};
