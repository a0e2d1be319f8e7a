/* derived_links.c - see derived_links.h. */
#include "sim/fit/derived_links.h"

#include <math.h>

#include "sim/platform/nccl_mpi.h"

constexpr double LEAST_BANDWIDTH = 1.0; /* bytes per second; a platform file cannot hold a lower one */

/* ---- the curves to derive from ---- */

/* More nodes are better, then more workers, then a higher bandwidth. `curve` wins a tie. */
static bool is_better_source(const struct library_curve *curve, const struct library_curve *other)
{
    if (curve->nodes != other->nodes)
        return curve->nodes > other->nodes;
    if (curve->workers != other->workers)
        return curve->workers > other->workers;
    return nccl_mpi_bandwidth(curve) >= nccl_mpi_bandwidth(other);
}

static const struct library_curve *best_curve(const struct measured *measured)
{
    const struct library_curve *best = &measured->curve[0];
    for (int i = 1; i < measured->curves; i++)
        if (is_better_source(&measured->curve[i], best))
            best = &measured->curve[i];
    return best;
}

/* Returns NULL if all curves are of several nodes. */
static const struct library_curve *best_curve_of_one_node(const struct measured *measured)
{
    const struct library_curve *best = nullptr;
    for (int i = 0; i < measured->curves; i++) {
        const struct library_curve *curve = &measured->curve[i];
        if (curve->nodes != 1)
            continue;
        if (best == nullptr || is_better_source(curve, best))
            best = curve;
    }
    return best;
}

/* ---- bandwidths, in bytes per second ---- */

/* If the library's bandwidth falls at large sizes, the links can still carry what it reached before. */
static double link_bandwidth(const struct library_curve *curve)
{
    const double bandwidth = nccl_mpi_bandwidth(curve);
    const double peak = nccl_mpi_peak(curve);
    const bool has_fallen = bandwidth < NCCL_MPI_FALL * peak;
    return has_fallen ? peak : bandwidth;
}

/* The nominal bandwidth is a limit, unless the curve shows a faster path between the nodes, such as NVLink. */
static double bandwidth_between_nodes(const struct measured *measured, const struct library_curve *curve)
{
    if (nccl_mpi_exceeds(measured, curve))
        return link_bandwidth(curve);
    return fmin(link_bandwidth(curve), nccl_mpi_rate(measured));
}

static double seconds_per_byte(double bandwidth)
{
    return 1 / fmax(LEAST_BANDWIDTH, bandwidth);
}

/* ---- latencies, in seconds ---- */

/* Return the curve's shortest time, less the transfer of its smallest vector. */
static double smallest_overhead_s(const struct library_curve *curve)
{
    double shortest_s = INFINITY;
    for (int k = 0; k < curve->points; k++)
        shortest_s = fmin(shortest_s, curve->seconds[k]);
    const double sent_bytes = 2.0 * (curve->workers - 1) / curve->workers * curve->bytes[0];
    const double transfer_s = sent_bytes / link_bandwidth(curve);
    return fmax(0, shortest_s - transfer_s);
}

static double chain_hops(int workers)
{
    return 2.0 * (workers - 1);
}

static double tree_hops(int nodes)
{
    return 2 * log2(nodes);
}

/* All hops get the same latency, unless a curve of one node shows that those within a node are faster. The hops between
 * the nodes then get the rest of the overhead. `one_node` may be NULL. */
static void set_latencies(const struct library_curve *largest, const struct library_curve *one_node,
                          struct platform *platform)
{
    const double overhead_s = smallest_overhead_s(largest);
    const double hops_within = chain_hops(platform->node_workers);
    const double hops_between = tree_hops(largest->nodes);
    const double mean_hop_s = overhead_s / (hops_within + hops_between);
    platform->intra.latency_s = mean_hop_s;
    platform->inter.latency_s = mean_hop_s;
    if (one_node == nullptr || one_node == largest)
        return;

    const double hop_within_s = smallest_overhead_s(one_node) / chain_hops(one_node->workers);
    platform->intra.latency_s = fmin(mean_hop_s, hop_within_s);
    platform->inter.latency_s = (overhead_s - hops_within * platform->intra.latency_s) / hops_between;
}

void derived_links_set(struct platform *platform)
{
    const struct library_curve *largest = best_curve(&platform->measured);
    const struct library_curve *one_node = best_curve_of_one_node(&platform->measured);
    const struct library_curve *source_within = one_node != nullptr ? one_node : largest;
    platform->node_workers = (largest->workers + largest->nodes - 1) / largest->nodes;
    platform->inter.seconds_per_byte = seconds_per_byte(bandwidth_between_nodes(&platform->measured, largest));
    platform->intra.seconds_per_byte = seconds_per_byte(link_bandwidth(source_within));
    set_latencies(largest, one_node, platform);
}
