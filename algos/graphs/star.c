/* star.c - worker 0 exchanges with all other workers.
 *
 * Edges have the Metropolis weight 1/n, and the spectral gap is 1/n too. This is not a parameter server, because the
 * other workers keep most of their own vector.
 * Source: L. Xiao, S. Boyd, Systems and Control Letters 53, 2004.
 */
#include "algos/graph.h"

static void star_row(const struct graph_instance *graph, int vertex, uint64_t, struct graph_row *row)
{
    const double weight = 1.0 / graph->vertices;
    if (vertex > 0)
        row_add(row, 0, weight);
    else
        for (int peer = 1; peer < graph->vertices; peer++)
            row_add(row, peer, weight);
}

const struct graph graph_star = {
    .name = "star",
    .aliases = "",
    .summary = "worker 0 with all others, with weight 1/n each",
    .source = "Xiao, Boyd 2004; Metropolis weights",
    .traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_SYMMETRIC | GRAPH_STATIC,
    .row = star_row,
};
