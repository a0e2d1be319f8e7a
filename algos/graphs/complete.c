/* complete.c - every worker averages with all others, so one turn yields the exact mean.
 *
 * Each worker sends n - 1 vectors, where an allreduce sends fewer than 2. Use this graph as a baseline for accuracy.
 * Workers add in different orders, so their last bits can differ.
 * Source: L. Xiao, S. Boyd, Systems and Control Letters 53, 2004.
 */
#include "algos/graph.h"

static void complete_row(const struct graph_instance *graph, int vertex, uint64_t, struct graph_row *row)
{
    for (int peer = 0; peer < graph->vertices; peer++)
        if (peer != vertex)
            row_add(row, peer, 0);
    row_equalise(row);
}

const struct graph graph_complete = {
    .name = "complete",
    .aliases = "",
    .summary = "all other workers: the exact mean, at n - 1 times the bytes",
    .source = "Xiao, Boyd 2004",
    .traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_SYMMETRIC | GRAPH_STATIC,
    .row = complete_row,
};
