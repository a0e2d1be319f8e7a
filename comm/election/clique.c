/* clique.c - see clique.h. This is a branch-and-bound search for a maximum clique, with a greedy colouring as its bound. */
#include "comm/election/clique.h"

bool clique_is_quorum(const struct site_graph *graph, site_set sites)
{
    const int size = set_size(sites);
    const bool is_majority = 2 * size > graph->sites || (2 * size == graph->sites && set_has(sites, graph->primary));
    if (!is_majority)
        return false;
    const bool has_model = graph->freshness[clique_preferred(graph, sites)] > 0;
    return has_model || size == graph->sites;
}

int clique_preferred(const struct site_graph *graph, site_set sites)
{
    int best = set_lowest(sites);
    for (int site = best + 1; site < graph->sites; site++)
        if (set_has(sites, site) && graph->freshness[site] > graph->freshness[best])
            best = site;
    return best;
}

/* Sites of one colour are not linked, so a clique has at most one site of each colour. */
static int count_colours(const struct site_graph *graph, site_set sites)
{
    int colours = 0;
    for (; sites != 0; colours++) {
        for (site_set allowed = sites; allowed != 0;) {
            const int site = set_lowest(allowed);
            sites &= ~set_of(site);
            allowed &= sites & ~graph->linked[site];
        }
    }
    return colours;
}

static bool may_improve(const struct site_graph *graph, site_set chosen, site_set candidates, site_set best)
{
    const int most = set_size(chosen) + count_colours(graph, candidates);
    const int least = set_has(chosen | candidates, graph->primary) ? (graph->sites + 1) / 2 : graph->sites / 2 + 1;
    return most > set_size(best) && most >= least && clique_is_quorum(graph, chosen | candidates);
}

/* All candidates are linked with all chosen sites. Preferred sites are tried first, so they win ties. */
static void extend(const struct site_graph *graph, site_set chosen, site_set candidates, site_set *best)
{
    while (may_improve(graph, chosen, candidates, *best)) {
        if (candidates == 0) {
            *best = chosen;
            return;
        }
        const int site = clique_preferred(graph, candidates);
        candidates &= ~set_of(site);
        extend(graph, chosen | set_of(site), candidates & graph->linked[site], best);
    }
}

site_set clique_best(const struct site_graph *graph, int site)
{
    site_set best = 0;
    extend(graph, set_of(site), graph->linked[site], &best);
    return best;
}
