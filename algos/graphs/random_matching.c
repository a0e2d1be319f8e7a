/* random_matching.c - every turn shuffles the workers and averages them in pairs.
 *
 * The shuffle depends only on the run's seed and the turn, so all workers agree without messages. With an odd count,
 * one worker keeps its vector. For even n, a turn multiplies the expected variance by (n - 2) / (2 (n - 1)).
 * Source: S. Boyd et al., IEEE Trans. Information Theory 52(6), 2006.
 */
#include "algos/graph.h"
#include "base/rng.h"

static enum status random_matching_setup(const struct shape_request *, struct graph_instance *graph)
{
    graph->period = 0;
    return STATUS_OK;
}

static void random_matching_row(const struct graph_instance *graph, int vertex, uint64_t turn, struct graph_row *row)
{
    const uint64_t n = (uint64_t)graph->vertices, key = rng_key(graph->seed, "matching", turn, 0);
    const uint64_t beside = rng_unpermute(key, n, (uint64_t)vertex) ^ 1;
    if (beside < n)
        row_add(row, (int)rng_permute(key, n, beside), 0.5);
}

const struct graph graph_random_matching = {
    .name = "random-matching",
    .aliases = "",
    .summary = "new random pairs in each step, drawn from the run's seed",
    .source = "Boyd et al. 2006",
    .traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_SYMMETRIC,
    .setup = random_matching_setup,
    .row = random_matching_row,
};
