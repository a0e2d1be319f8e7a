/* newest.c - each worker in turn visits the worker that made the latest round. The vectors of emit_latest() thus move
 * from worker to worker, which replaces a parameter server.
 *
 * Pitfall: only one meeting runs at a time, so many workers queue on a slow network.
 * Source: B. Liu et al., arXiv:2401.09135, where a server holds these vectors.
 */
#include "algos/gathering.h"

static double newest_gather(const struct gathering_input *now, enum attendance *attends)
{
    const int first = now->arrived[0].rank;
    int newest = first;
    for (int rank = 0; rank < now->workers; rank++)
        if (now->worker[rank].alive && now->worker[rank].round > now->worker[newest].round)
            newest = rank;
    if (now->worker[newest].free) {
        attends[newest] = ATTENDS_VISITED;
        attends[first] = ATTENDS_ARRIVED;
    }
    return 0;
}

const struct gathering gathering_newest = {
    .name = "newest",
    .summary = "a worker gets the shared model from the worker that updated it last",
    .source = "Liu et al. 2024",
    .style = GATHERS_NEWEST,
    .gather = newest_gather,
};
