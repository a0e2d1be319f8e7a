/* one_way_ring.c - worker r averages with worker r - 1, and sends to worker r + 1.
 *
 * The spectral gap is 1 - cos(pi / n). The graph sends half the bytes of a ring, but it is not symmetric.
 * Source: A. Nedic, A. Olshevsky, M. Rabbat, Proc. IEEE 106(5), 2018.
 */
#include "algos/graph.h"

static void one_way_ring_row(const struct graph_instance *graph, int vertex, uint64_t, struct graph_row *row)
{
    if (graph->vertices > 1)
        row_add(row, (vertex > 0 ? vertex : graph->vertices) - 1, 0.5);
}

const struct graph graph_one_way_ring = {
    .name = "one-way-ring",
    .aliases = "directed-ring",
    .summary = "the previous ring neighbour only, with weight 1/2",
    .source = "Nedic et al. 2018",
    .traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_STATIC,
    .row = one_way_ring_row,
};
