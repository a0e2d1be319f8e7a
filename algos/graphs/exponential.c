/* exponential.c - in every turn worker r averages with workers r - 1, r - 2, r - 4, ...
 *
 * Each worker sends d = ceil(lg n) messages. The spectral gap is 2 / (d + 1) for even n, and larger for odd n.
 * Source: B. Ying et al., NeurIPS 2021 (arXiv:2110.13363).
 */
#include "algos/graph.h"

static void exponential_row(const struct graph_instance *graph, int vertex, uint64_t, struct graph_row *row)
{
    const long long n = graph->vertices;
    for (long long distance = 1; distance < n; distance *= 2)
        row_add(row, (int)((vertex + n - distance) % n), 0);
    row_equalise(row);
}

const struct graph graph_exponential = {
    .name = "exponential",
    .aliases = "static-exponential",
    .summary = "the peers at distances 1, 2, 4, ..., all in every step",
    .source = "Ying et al. 2021",
    .traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_STATIC,
    .row = exponential_row,
};
