/* costs.c - see costs.h. */
#include "sim/advice/costs.h"

#include <math.h>

#define GPU_S_PER_BYTE 1e-11 /* two reads and a write at 300 GB/s, which is slow for a GPU's memory */

const char *const cost_names[] = {"bandwidth", "latency", "reduction", "intra", "lateness", "nothing"};

static bool limit(double *cost, double most)
{
    const bool higher = *cost > most;
    *cost = fmin(*cost, most);
    return higher;
}

static bool limit_reduction(struct platform *platform, double most)
{
    const bool beyond = limit(&platform->beyond.reduce_s_per_byte, most);
    return limit(&platform->reduce_s_per_byte, most) || beyond;
}

bool cost_remove(enum cost cost, const struct layout *layout, struct platform *platform, struct profile *profile)
{
    if ((cost == COST_BANDWIDTH && layout->nodes == 1) || (cost == COST_INTRA && layout->nodes == layout->workers))
        return false;
    if (cost == COST_REDUCTION)
        return limit_reduction(platform, 0);
    if (cost == COST_BANDWIDTH) {
        platform_scale_network(platform, 1, 0);
        platform->measured.no_transfer = true;
    } else if (cost == COST_LATENCY) {
        platform_scale_network(platform, 0, 1);
        platform->intra.latency_s = platform->send_overhead_s = platform->receive_overhead_s = 0;
        platform->measured.no_overhead = true;
    } else if (cost == COST_INTRA) {
        platform->intra = (struct link){0};
        platform->intra_pieces.count = 0;
        platform->measured.no_overhead = platform->measured.no_transfer = layout->nodes == 1;
    }
    profile->early = cost == COST_LATENESS;
    return true;
}

bool costs_on_gpu(struct platform *platform)
{
    const bool encode = limit(&platform->encode_s_per_byte, GPU_S_PER_BYTE);
    const bool mix = limit(&platform->mix_s_per_byte, GPU_S_PER_BYTE);
    return limit_reduction(platform, GPU_S_PER_BYTE) || encode || mix;
}

enum status costs_of_shard(int shards, struct layout *layout, struct platform *platform)
{
    const int per_node = layout->workers / layout->nodes, replicas = layout->workers / shards;
    const int sharing = shards < per_node ? shards : per_node, span = shards / sharing; /* a replica has `span` nodes */
    bool alike = layout->workers % shards == 0 && per_node % sharing == 0 && shards % sharing == 0;
    for (int r = 0; r < layout->workers; r++)
        alike &= layout->node_of[r] == r / per_node;
    if (!alike)
        return fail(STATUS_USAGE,
                    "--shards=%d does not fit %d workers on %d nodes: use equal nodes, and replicas that divide a node "
                    "or fill whole nodes",
                    shards, layout->workers, layout->nodes);
    if (span > 1 && (platform->site_nodes % span != 0 || unequal_any(&platform->unequal)))
        return fail(STATUS_USAGE,
                    "--shards=%d spreads a replica over unequal nodes or over sites: use at most a node's %d workers",
                    shards, per_node);
    platform_scale_network(platform, 1, sharing);
    platform->far.seconds_per_byte *= span;
    platform->site_nodes /= span;
    platform->measured.side_by_side = replicas > per_node / sharing ? sharing : 1;
    layout_release(layout);
    TRY(layout_groups(replicas, per_node / sharing, layout));
    return platform_place(platform, layout);
}
