/* pair.c - a worker draws a random partner, and meets it as soon as that partner is free. The partner need not have come.
 * If it has, the meeting serves both.
 *
 * Pitfall: the partner is drawn first. Choosing among the free workers would starve some on a saturated network.
 * Source: X. Lian et al., ICML 2018 (arXiv:1710.06952). The paper avoids deadlocks with a bipartite graph; here any two
 * workers can meet.
 */
#include "algos/gathering.h"

/* The only living worker is its own partner. */
static int draw_partner(const struct gathering_input *now, const struct gathering_arrival *arrival)
{
    int skipped = (int)(arrival->luck * (now->living - 1));
    if (now->living == now->workers && now->workers > 1) /* This shortcut matters for large teams. */
        return skipped + (skipped >= arrival->rank);
    for (int rank = 0; rank < now->workers; rank++)
        if (rank != arrival->rank && now->worker[rank].alive && skipped-- == 0)
            return rank;
    return arrival->rank;
}

static double pair_gather(const struct gathering_input *now, enum attendance *attends)
{
    for (int k = 0; k < now->arrivals; k++) {
        const int partner = draw_partner(now, &now->arrived[k]);
        if (now->worker[partner].free) {
            attends[now->arrived[k].rank] = ATTENDS_ARRIVED;
            attends[partner] = now->worker[partner].waits ? ATTENDS_ARRIVED : ATTENDS_VISITED;
            break;
        }
    }
    return 0;
}

const struct gathering gathering_pair = {
    .name = "pair",
    .summary = "each worker exchanges with a random partner, which keeps computing",
    .source = "Lian et al. 2018",
    .style = GATHERS_VISITED,
    .gather = pair_gather,
};
