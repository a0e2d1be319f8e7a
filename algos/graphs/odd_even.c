/* odd_even.c - the edges of a chain, as two alternating sets of pairs.
 *
 *   Even turns average the pairs (0,1) (2,3) ..., and odd turns average (1,2) (3,4) ...
 *
 * A worker without a partner keeps its vector. The spectral gap per turn is 1 - cos(pi / n).
 * Source: C. Xu, F. Lau, J. Parallel and Distributed Computing 16(4), 1992.
 */
#include "algos/graph.h"

static enum status odd_even_setup(const struct shape_request *, struct graph_instance *graph)
{
    graph->period = 2;
    return STATUS_OK;
}

static void odd_even_row(const struct graph_instance *graph, int vertex, uint64_t turn, struct graph_row *row)
{
    const int peer = vertex % 2 == (int)turn ? vertex + 1 : vertex - 1;
    if (peer >= 0 && peer < graph->vertices)
        row_add(row, peer, 0.5);
}

const struct graph graph_odd_even = {
    .name = "odd-even",
    .aliases = "",
    .summary = "the left and the right neighbour in a line, in alternate steps",
    .source = "Xu, Lau 1992",
    .traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_SYMMETRIC,
    .setup = odd_even_setup,
    .row = odd_even_row,
};
