/* ring.c - in every turn each worker averages with its two neighbours.
 *
 *   W = circulant(1/3, 1/3, 0, ..., 0, 1/3) has Metropolis weights and is doubly stochastic.
 *   The second eigenvalue is (1 + 2 cos(2 pi / n)) / 3, so a long ring converges slowly.
 *
 * Two workers use weights of 1/2. Unlike 1/3, weight=0.25 is exact in f32, so methods/d2.c need not round it.
 * Source: X. Lian et al., NeurIPS 2017; L. Xiao, S. Boyd, Systems and Control Letters 53, 2004, for the weights.
 */
#include "algos/graph.h"

static const struct option ring_options[] = {
    {.key = "weight",
     .type = OPTION_REAL,
     .min = 0.01,
     .max = 0.49,
     .help = "weight of each neighbour; by default equal to the worker's own"},
    {.key = nullptr},
};

static enum status ring_setup(const struct shape_request *request, struct graph_instance *graph)
{
    double *weight;
    TRY(NEW_IN(&graph->memory, weight, 1));
    *weight = option_real(request->options, "weight");
    graph->state = weight;
    return STATUS_OK;
}

static void ring_row(const struct graph_instance *graph, int vertex, uint64_t, struct graph_row *row)
{
    const double *weight = graph->state;
    row_add_ring(row, vertex, graph->vertices, 1);
    row_equalise(row);
    if (*weight == 0)
        return;
    for (int e = 0; e < row->edges; e++)
        row->edge[e].weight = *weight;
    row->self = 1 - row->edges * *weight;
}

const struct graph graph_ring = {
    .name = "ring",
    .aliases = "",
    .summary = "both ring neighbours, with weight 1/3 each",
    .source = "Lian et al. 2017; Metropolis weights",
    .traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_SYMMETRIC | GRAPH_STATIC,
    .options = ring_options,
    .setup = ring_setup,
    .row = ring_row,
};
