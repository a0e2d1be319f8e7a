/* costs.c - see costs.h.
 *
 * A plan finds its bottleneck by removing each of these costs in turn:
 *
 *   bandwidth   all time per byte between nodes and sites; for NCCL or MPI on several nodes, the transfer time
 *   latency     all latencies and overheads per message; for NCCL or MPI, the overhead
 *   reduction   the time to sum vectors
 *   intra       the link within a node, and copies to the host; for NCCL or MPI on one node, all communication
 *   lateness    the wait for gradients, which all become ready when the backward pass begins */
#include "sim/advice/costs.h"

#include <math.h>

#include "sim/platform/nccl_mpi.h"

constexpr double GPU_S_PER_BYTE = 1e-11; /* two reads and a write at 300 GB/s, which is slow for a GPU's memory */
constexpr double PCIE_3_RATE = 12e9;     /* bytes per second over 16 lanes */
constexpr double GPU_MESSAGE_S = 7e-6;
constexpr double GPU_CALL_S = 2e-6;
constexpr double GPU_CODER_RATE = 300e9;
constexpr double ROUNDING = 1e-9;

const char *const cost_names[] = {"bandwidth", "latency", "reduction", "intra", "lateness", "nothing"};

/* Lower a cost to `most`, and return true if it was higher. */
static bool cap(double *cost, double most)
{
    const bool higher = *cost > most;
    *cost = fmin(*cost, most);
    return higher;
}

static bool cap_reduction(struct platform *platform, double most)
{
    const bool beyond = cap(&platform->beyond.reduce_s_per_byte, most);
    const bool usual = cap(&platform->reduce_s_per_byte, most);
    return usual || beyond;
}

static void remove_bandwidth(struct platform *platform)
{
    platform_scale_network(platform, 1, 0);
    platform->measured.no_transfer = true;
}

static void remove_latency(struct platform *platform)
{
    platform_scale_network(platform, 0, 1);
    platform->intra.latency_s = 0;
    platform->send_overhead_s = 0;
    platform->receive_overhead_s = 0;
    platform->call_s = 0;
    platform->measured.no_overhead = true;
}

/* On one node, all of a library's time is spent within the node. */
static void remove_intra(struct platform *platform, bool one_node)
{
    platform->intra = (struct link){};
    platform->intra_pieces.count = 0;
    platform->copy_s_per_byte = 0;
    platform->measured.no_overhead = one_node;
    platform->measured.no_transfer = one_node;
}

bool cost_remove(enum cost cost, const struct layout *layout, struct platform *platform, struct profile *profile)
{
    const bool one_node = layout->nodes == 1;
    const bool one_worker_per_node = layout->nodes == layout->workers;
    if (cost == COST_BANDWIDTH && one_node)
        return false;
    if (cost == COST_INTRA && one_worker_per_node && platform->copy_s_per_byte == 0)
        return false;
    if (cost == COST_REDUCTION)
        return cap_reduction(platform, 0);
    if (cost == COST_BANDWIDTH)
        remove_bandwidth(platform);
    else if (cost == COST_LATENCY)
        remove_latency(platform);
    else if (cost == COST_INTRA)
        remove_intra(platform, one_node);
    profile->early = cost == COST_LATENESS;
    return true;
}

static bool is_figure(double value, double figure)
{
    return fabs(value - figure) <= ROUNDING * figure;
}

static bool has_log_of_one_node(const struct measured *measured)
{
    for (int k = 0; k < measured->curves; k++)
        if (measured->curve[k].nodes == 1)
            return true;
    return false;
}

static double staged_s_per_byte(const struct layout *layout, double copy_rate)
{
    return (double)layout->nodes / layout->workers / copy_rate;
}

static bool intra_is_assumed(const struct layout *layout, const struct platform *platform, const char *library)
{
    const bool has_copies = library == nullptr && platform->copy_s_per_byte > 0;
    const bool uses_link = library != nullptr ? layout->nodes == 1 : layout->nodes < layout->workers;
    if (has_copies)
        return true;
    const bool is_given = platform->intra_source == INTRA_OPTION || platform->intra_source == INTRA_PROFILE;
    if (!uses_link || is_given)
        return false;
    if (library != nullptr || nccl_mpi_derives(platform))
        return !has_log_of_one_node(&platform->measured);
    return is_figure(platform->intra.seconds_per_byte, 1 / ASSUMED_INTRA_RATE);
}

static bool latency_is_assumed(const struct layout *layout, const struct platform *platform)
{
    if (is_figure(platform->send_overhead_s, GPU_MESSAGE_S))
        return true;
    if (layout->nodes == 1)
        return is_figure(platform->intra.latency_s, ASSUMED_INTRA_LATENCY_S);
    const bool has_other_latencies = layout->sites > 0 || platform->unequal.pairs > 0;
    return !has_other_latencies && is_figure(platform->inter.latency_s, ASSUMED_INTER_LATENCY_S);
}

bool cost_is_assumed(enum cost cost, const struct layout *layout, const struct platform *platform,
                     const struct profile *profile, const char *library)
{
    if (cost == COST_LATENESS)
        return profile->layers == 0;
    if (cost == COST_INTRA)
        return intra_is_assumed(layout, platform, library);
    if (library != nullptr)
        return false;
    if (cost == COST_LATENCY)
        return latency_is_assumed(layout, platform);
    if (cost == COST_REDUCTION)
        return is_figure(platform->reduce_s_per_byte, ASSUMED_REDUCE_S_PER_BYTE) ||
               is_figure(platform->reduce_s_per_byte, GPU_S_PER_BYTE);
    const bool stages_segments = is_figure(platform->send_overhead_s, GPU_MESSAGE_S);
    return stages_segments && is_figure(platform->inter.seconds_per_byte, staged_s_per_byte(layout, PCIE_3_RATE));
}

const char *staging_name(enum staging staging)
{
    static const char *const names[] = {"none", "vector", "segments"};
    return names[staging];
}

struct host_costs host_costs_of(const struct profile *profile)
{
    const struct profile *given = profile != nullptr ? profile : &(const struct profile){};
    return (struct host_costs){.message_s = given->message_s > 0 ? given->message_s : GPU_MESSAGE_S,
                               .call_s = given->call_s > 0 ? given->call_s : GPU_CALL_S,
                               .copy_rate = given->copy_rate > 0 ? given->copy_rate : PCIE_3_RATE,
                               .coder_rate = given->coder_rate > 0 ? given->coder_rate : GPU_CODER_RATE};
}

void costs_of_host(struct host_costs host, struct platform *platform)
{
    platform->send_overhead_s = fmax(platform->send_overhead_s, host.message_s);
    platform->receive_overhead_s = fmax(platform->receive_overhead_s, host.message_s);
    platform->call_s = fmax(platform->call_s, host.call_s);
}

void costs_staged(enum staging staging, struct host_costs host, const struct layout *layout, struct platform *platform)
{
    const bool is_fitted = platform->measured.schedules.nodes > 0;
    if (layout->workers == 1) /* It exchanges nothing. */
        return;
    if (staging == STAGING_VECTOR)
        platform->copy_s_per_byte = 1 / host.copy_rate;
    if (staging == STAGING_VECTOR && !is_fitted) {
        platform->intra.seconds_per_byte = fmax(platform->intra.seconds_per_byte, 1 / ASSUMED_INTRA_RATE);
        platform->reduce_s_per_byte = fmax(platform->reduce_s_per_byte, ASSUMED_REDUCE_S_PER_BYTE);
    }
    if (staging == STAGING_SEGMENTS && !is_fitted) {
        platform->inter.seconds_per_byte =
            fmax(platform->inter.seconds_per_byte, staged_s_per_byte(layout, host.copy_rate));
        if (platform->inter.seconds_per_byte < 1 / host.copy_rate) /* A worker cannot use the others' copies. */
            platform->limits.adapter_s_per_byte = fmax(platform->limits.adapter_s_per_byte, 1 / host.copy_rate);
        costs_of_host(host, platform);
    }
}

void costs_on_gpu(struct host_costs host, struct platform *platform)
{
    platform->codings.kernel_s_per_byte = 1 / host.coder_rate;
    platform->codings.gpu_s_per_byte = GPU_S_PER_BYTE;
    (void)cap(&platform->mix_s_per_byte, GPU_S_PER_BYTE);
    (void)cap_reduction(platform, GPU_S_PER_BYTE);
}

static bool fills_nodes_in_order(const struct layout *layout, int per_node)
{
    for (int rank = 0; rank < layout->workers; rank++)
        if (layout->node_of[rank] != rank / per_node)
            return false;
    return true;
}

enum status costs_of_shard(int shards, struct layout *layout, struct platform *platform)
{
    const int per_node = layout->workers / layout->nodes;
    const int replicas = layout->workers / shards;
    const int groups_per_node = shards < per_node ? shards : per_node;
    const int replica_nodes = shards / groups_per_node;
    const int members_per_node = per_node / groups_per_node; /* of one group */
    const bool whole_replicas = layout->workers % shards == 0;
    const bool replicas_fit_nodes = per_node % groups_per_node == 0 && shards % groups_per_node == 0;
    const bool alike = whole_replicas && replicas_fit_nodes && fills_nodes_in_order(layout, per_node);
    if (!alike)
        return fail(STATUS_USAGE,
                    "--shards=%d does not fit %d workers on %d nodes: use equal nodes, and replicas that divide a node "
                    "or fill whole nodes",
                    shards, layout->workers, layout->nodes);
    const bool splits_a_site = platform->site_nodes % replica_nodes != 0;
    if (replica_nodes > 1 && (splits_a_site || unequal_any(&platform->unequal)))
        return fail(STATUS_USAGE,
                    "--shards=%d spreads a replica over unequal nodes or over sites: use at most a node's %d workers",
                    shards, per_node);
    const struct limits own_limits = platform->limits; /* The groups share a node's link, but no worker. */
    platform_scale_network(platform, 1, groups_per_node);
    platform->limits = own_limits;
    platform->far.seconds_per_byte *= replica_nodes;
    platform->site_nodes /= replica_nodes;
    const bool group_spans_nodes = replicas > members_per_node;
    platform->measured.side_by_side = group_spans_nodes ? groups_per_node : 1;
    platform->measured.replica_nodes = replica_nodes;
    platform->measured.node_shards = groups_per_node;
    layout_release(layout);
    TRY(layout_groups(replicas, members_per_node, layout));
    return platform_place(platform, layout);
}
