/* hypercube.c - each of 2^d workers averages with the d workers whose rank differs in one bit.
 *
 * The spectral gap is 2 / (d + 1). To use one dimension per turn instead, choose base-k.
 * Source: G. Cybenko, J. Parallel and Distributed Computing 7(2), 1989.
 */
#include "algos/graph.h"

static enum status hypercube_setup(const struct shape_request *, struct graph_instance *graph)
{
    long long above = 1;
    while (above < graph->vertices)
        above *= 2;
    if (above == graph->vertices)
        return STATUS_OK;
    return fail(STATUS_REFUSED, "the number of %s must be a power of two, not %d: use %lld or %lld", graph->unit,
                graph->vertices, above / 2, above);
}

static void hypercube_row(const struct graph_instance *graph, int vertex, uint64_t, struct graph_row *row)
{
    for (int bit = 1; bit < graph->vertices; bit *= 2)
        row_add(row, vertex ^ bit, 0);
    row_equalise(row);
}

const struct graph graph_hypercube = {
    .name = "hypercube",
    .aliases = "",
    .summary = "the lg n ranks that differ in one bit; n is a power of two",
    .source = "Cybenko 1989",
    .traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_SYMMETRIC | GRAPH_STATIC,
    .setup = hypercube_setup,
    .row = hypercube_row,
};
