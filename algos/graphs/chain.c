/* chain.c - a ring without the edge between the last worker and the first.
 *
 * Edges have the Metropolis weight 1/3, or 1/2 for two workers. The spectral gap is (2/3) (1 - cos(pi / n)), about a
 * quarter of a ring's.
 * Source: L. Xiao, S. Boyd, Systems and Control Letters 53, 2004.
 */
#include "algos/graph.h"

static void chain_row(const struct graph_instance *graph, int vertex, uint64_t, struct graph_row *row)
{
    const double weight = graph->vertices == 2 ? 0.5 : 1.0 / 3;
    if (vertex > 0)
        row_add(row, vertex - 1, weight);
    if (vertex + 1 < graph->vertices)
        row_add(row, vertex + 1, weight);
}

const struct graph graph_chain = {
    .name = "chain",
    .aliases = "",
    .summary = "both neighbours in a line, with weight 1/3 each",
    .source = "Xiao, Boyd 2004; Metropolis weights",
    .traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_SYMMETRIC | GRAPH_STATIC,
    .row = chain_row,
};
