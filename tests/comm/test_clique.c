/* test_clique.c - compares the search for the best quorum with an enumeration of all sets. */
#include <criterion/criterion.h>
#include <stdlib.h>

#include "comm/election/clique.h"

static struct site_graph draw_graph(unsigned *seed)
{
    struct site_graph graph = {.sites = 1 + rand_r(seed) % 9};
    const int linked_percent = 50 + rand_r(seed) % 60;
    const int ages = 1 + rand_r(seed) % 3;
    graph.primary = rand_r(seed) % graph.sites;
    for (int a = 0; a < graph.sites; a++) {
        graph.freshness[a] = (uint64_t)(rand_r(seed) % ages);
        for (int b = 0; b < a; b++) {
            if (rand_r(seed) % 100 < linked_percent) {
                graph.linked[a] |= set_of(b);
                graph.linked[b] |= set_of(a);
            }
        }
    }
    return graph;
}

static bool may_train(const struct site_graph *graph, site_set sites)
{
    bool has_model = false;
    for (int site = 0; site < graph->sites; site++) {
        if (!set_has(sites, site))
            continue;
        if ((sites & ~graph->linked[site]) != set_of(site))
            return false;
        has_model = has_model || graph->freshness[site] > 0;
    }
    const bool is_majority = 2 * set_size(sites) + set_has(sites, graph->primary) > graph->sites;
    return has_model ? is_majority : set_size(sites) == graph->sites;
}

/* The size is in the highest bits. Below it, a fresher site has a higher bit, and so has a lower number. */
static uint64_t merit(const struct site_graph *graph, site_set sites)
{
    uint64_t bits = (uint64_t)set_size(sites) << 32;
    for (int site = 0; site < graph->sites; site++)
        if (set_has(sites, site))
            bits |= UINT64_C(512) >> site << 10 * graph->freshness[site];
    return bits;
}

Test(clique, the_search_finds_the_best_of_all_sets)
{
    unsigned seed = 1;
    for (int trial = 0; trial < 3000; trial++) {
        const struct site_graph graph = draw_graph(&seed);
        const int site = rand_r(&seed) % graph.sites;
        site_set best = 0;
        for (site_set sites = 1; sites <= set_of_all(graph.sites); sites++)
            if (set_has(sites, site) && may_train(&graph, sites) && merit(&graph, sites) > merit(&graph, best))
                best = sites;
        cr_assert_eq(clique_best(&graph, site), best, "trial %d", trial);
    }
}

/* This graph has 2^32 largest cliques, which a search without a bound would enumerate. */
Test(clique, each_of_64_sites_lacks_one_link)
{
    struct site_graph graph = {.sites = 64, .primary = 0};
    for (int site = 0; site < graph.sites; site++) {
        graph.freshness[site] = 1;
        graph.linked[site] = ~(set_of(site) | set_of(site ^ 1));
    }
    cr_assert_eq(clique_best(&graph, 0), UINT64_C(0x5555555555555555));
    cr_assert_eq(clique_best(&graph, 1), 0);
}
