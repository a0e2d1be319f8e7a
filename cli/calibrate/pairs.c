/* pairs.c - times the first workers of each two nodes. The order and the verdicts are doctor's (links.h).
 *
 * A ring of two workers sends the vector once in each direction at the same time, and needs one round trip.
 *
 * The pairs of a round are disjoint and run at once, so the number of rounds grows only linearly with the nodes.
 * A node is slow if even its best pair has less than 75 % of the median node's bandwidth. It is also slow if its
 * latency is over three times the median node's, and 1 ms longer. Other pairs are compared with the median pair.
 * A node or pair must be slow in all of three passes, so that a brief disturbance does not mark it.
 *
 * The method has these limits:
 *
 * - One worker may not fill a fast link, and it uses only one adapter. That can hide a slow node. If a node has too
 *   little bandwidth, the platform takes the other nodes' rate from these pairs too.
 * - If most nodes or pairs are slow, they count as the usual ones.
 * - Pairs that share an uplink can appear slow, because they run at once.
 * - A large vector can take a second round trip. Up to three round trips in all, its rate is therefore only a lower
 *   bound. Beyond that the second one counts as transfer, which can halve the rate of distant nodes. */
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "cli/calibrate/calibrate.h"

constexpr double SMALL_S = 0.01; /* A pair's latency is timed for this many seconds. */
constexpr double LARGE_S = 0.06; /* Its bandwidth is timed for this many seconds. */
constexpr double SLOW =
    0.75; /* Less of the usual bandwidth is slow. doctor's limit is lower, because it measures only once. */
constexpr double MARGIN_S = 1e-3; /* A worker that shares its core can answer this late. */
constexpr int PASSES = 3;
constexpr int FEW_NODES = 4; /* So few may have only one healthy pair. If that is disturbed, no node seems slow. */

/* A link keeps the best of its measurements, in the table of rank 0. `all` has room for each worker's times. */
static enum status measure_round(const struct stopwatch *watch, size_t bytes, int round, struct pair_times *all,
                                 struct links *links)
{
    const struct layout *layout = &watch->worker.layout;
    const int rank = job_rank(watch->worker.job), node = layout->node_of[rank];
    const int peer = links_first_worker(layout, links_partner(layout->nodes, round, node));
    int ranks[] = {rank < peer ? rank : peer, rank < peer ? peer : rank};
    const struct group group = {ranks, rank == links_first_worker(layout, node) && rank != peer ? 2 : 0};
    struct lap small, large;
    TRY(stopwatch_time(watch, group, "ring", 2 * sizeof(float), SMALL_S, &small));
    TRY(stopwatch_time(watch, group, "ring", bytes, LARGE_S, &large));
    const struct pair_times mine = {small.least_s, large.mean_s};
    TRY(job_gather(watch->worker.job, &mine, sizeof mine, all));
    for (int a = 0; rank == 0 && a < layout->nodes; a++) {
        const int b = links_partner(layout->nodes, round, a);
        if (b <= a)
            continue;
        const struct pair_times one = all[links_first_worker(layout, a)], other = all[links_first_worker(layout, b)];
        const struct pair_times longer = {fmax(one.round_trip_s, other.round_trip_s),
                                          fmax(one.vector_s, other.vector_s)};
        slow_add_times(links_between(links, a, b), bytes, longer);
    }
    return STATUS_OK;
}

static enum status measure_all(const struct stopwatch *watch, size_t bytes, struct links *links, host_name **names)
{
    const struct layout *layout = &watch->worker.layout;
    struct pair_times *all = nullptr;
    host_name mine = "";
    TRY(links_create(layout->nodes, links));
    TRY(NEW_IN(&links->memory, all, (size_t)layout->workers));
    TRY(NEW_IN(&links->memory, *names, (size_t)layout->workers));
    links->slow_share = SLOW;
    links->margin = MARGIN_S;
    for (int pass = 0; pass < PASSES; pass++) {
        for (int round = 0; round < links_rounds(layout->nodes); round++)
            TRY(measure_round(watch, bytes, round, all, links));
        if (job_rank(watch->worker.job) == 0)
            TRY(links_judge(links));
        TRY(job_broadcast(watch->worker.job, 0, &links->slow, sizeof links->slow));
        const bool settled = links->slow == 0 && layout->nodes > FEW_NODES;
        if (settled)
            break;
    }
    (void)snprintf(mine, sizeof mine, "%s", job_host(watch->worker.job));
    TRY(job_gather(watch->worker.job, mine, sizeof mine, *names));
    for (int node = 0; node < layout->nodes; node++)
        memmove((*names)[node], (*names)[links_first_worker(layout, node)], sizeof mine);
    return STATUS_OK;
}

enum status pairs_measure(const struct stopwatch *watch, size_t bytes, struct platform *platform, struct text *report)
{
    struct links links = {};
    host_name *names = nullptr;
    enum status status = measure_all(watch, bytes, &links, &names);
    if (status >= 0 && job_rank(watch->worker.job) == 0)
        status = slow_describe(&links, names, platform, report);
    region_release(&links.memory);
    return status;
}
