/* double_tree.c - the edges of two mirrored binary trees, as three sets of pairs for each tree.
 *
 *   n = 6    0 -- 1 -- 2 -- 4      The parent of vertex v is v / 2. Turn 0 averages (0,1) (2,5), turn 1 averages
 *                 |    |           (1,2), and turn 2 averages (1,3) (2,4). Turns 3 to 5 repeat this with
 *                 3    5           vertex n-1-v in place of v, so the leaves of one tree are inside the other.
 *
 * A vertex without a partner keeps its vector.
 * Source: the double binary trees of RelaySum; T. Vogels et al., NeurIPS 2021 (arXiv:2110.04175), and their code.
 */
#include "algos/graph.h"

constexpr int TURNS_PER_TREE = 3;

static enum status double_tree_setup(const struct shape_request *, struct graph_instance *graph)
{
    graph->period = 2 * (uint64_t)TURNS_PER_TREE;
    return STATUS_OK;
}

/* Return the turn of the edge from `vertex` to its parent. The edges to the children take the other two turns. */
static uint64_t turn_of(long long vertex)
{
    return vertex == 1 ? 0 : (turn_of(vertex / 2) + 1 + (uint64_t)(vertex % 2)) % TURNS_PER_TREE;
}

/* Return the partner in the first tree, which may lie beyond the last vertex, or -1. */
static long long partner_of(long long vertex, uint64_t turn)
{
    if (vertex == 0)
        return turn == 0 ? 1 : -1;
    if (turn_of(vertex) == turn)
        return vertex / 2;
    return turn_of(2 * vertex) == turn ? 2 * vertex : 2 * vertex + 1;
}

static void double_tree_row(const struct graph_instance *graph, int vertex, uint64_t turn, struct graph_row *row)
{
    const bool mirrored = turn >= TURNS_PER_TREE;
    const int last = graph->vertices - 1;
    const long long partner = partner_of(mirrored ? last - vertex : vertex, turn % TURNS_PER_TREE);
    if (partner >= 0 && partner <= last)
        row_add(row, mirrored ? last - (int)partner : (int)partner, 0.5);
}

const struct graph graph_double_tree = {
    .name = "double-tree",
    .aliases = "",
    .summary = "the neighbours in two mirrored binary trees, one in each step",
    .source = "Vogels et al. 2021",
    .traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_SYMMETRIC,
    .setup = double_tree_setup,
    .row = double_tree_row,
};
