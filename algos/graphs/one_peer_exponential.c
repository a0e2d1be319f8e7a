/* one_peer_exponential.c - in turn t worker r averages with worker r - 2^k, where k = t mod ceil(lg n).
 *
 *   With n = 8, worker 7 receives from workers 6, 5, 3, 6, ... in turns 0, 1, 2, 3, ...
 *
 * Each worker sends one message per turn. For n = 2^m, any m consecutive turns yield the exact mean. For other n each
 * W(t) is doubly stochastic, but no finite number of turns is exact.
 * Source: B. Ying et al., NeurIPS 2021 (arXiv:2110.13363); M. Assran et al., ICML 2019.
 */
#include "algos/graph.h"

static enum status one_peer_exponential_setup(const struct shape_request *, struct graph_instance *graph)
{
    while ((1LL << graph->period) < graph->vertices)
        graph->period++;
    return STATUS_OK;
}

static void one_peer_exponential_row(const struct graph_instance *graph, int vertex, uint64_t turn,
                                     struct graph_row *row)
{
    const long long n = graph->vertices;
    if (n > 1)
        row_add(row, (int)((vertex + n - (1LL << turn)) % n), 0.5);
}

const struct graph graph_one_peer_exponential = {
    .name = "one-peer-exponential",
    .aliases = "",
    .summary = "one peer per step, at a distance that doubles with each step",
    .source = "Ying et al. 2021",
    .traits = GRAPH_DOUBLY_STOCHASTIC,
    .setup = one_peer_exponential_setup,
    .row = one_peer_exponential_row,
};
