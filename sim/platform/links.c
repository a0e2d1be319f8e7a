/* links.c - what follows from the links of a platform (platform.h). */
#include <math.h>
#include <stdlib.h>

#include "algos/plan/connections.h"
#include "base/memory.h"
#include "sim/platform/platform.h"

enum status platform_place(const struct platform *platform, struct layout *layout)
{
    int *site;
    if (layout->sites > 0)
        return STATUS_OK;
    TRY(NEW(site, (size_t)layout->workers));
    for (int r = 0; r < layout->workers; r++)
        site[r] = platform_site(platform, layout->node_of[r]);
    const enum status status = layout_set_sites(layout, site);
    free(site);
    return status;
}

enum status platform_layout(const struct platform *platform, int workers, struct layout *layout)
{
    TRY(layout_groups(workers, platform->node_workers, layout));
    return platform_place(platform, layout);
}

int platform_site(const struct platform *platform, int node)
{
    const struct unequal *unequal = &platform->unequal;
    int site = 0;
    if (unequal->sites == 0)
        return platform->site_nodes > 0 ? node / platform->site_nodes : 0;
    while (unequal->site[site].end <= node % unequal->site[unequal->sites - 1].end)
        site++;
    return site;
}

double platform_site_s_per_byte(const struct platform *platform, int site)
{
    const double own = site < platform->unequal.sites ? platform->unequal.site[site].seconds_per_byte : 0;
    return own > 0 ? own : platform->far.seconds_per_byte;
}

static void scale_link(struct link *link, double latency, double per_byte)
{
    link->latency_s *= link->latency_s > 0 ? latency : 1;
    link->seconds_per_byte *= per_byte;
}

void platform_scale_network(struct platform *platform, double latency, double per_byte)
{
    struct unequal *unequal = &platform->unequal;
    scale_link(&platform->inter, latency, per_byte);
    scale_link(&platform->far, latency, per_byte);
    platform->fanout_s_per_byte *= per_byte;
    platform->limits.connection_s_per_byte *= per_byte;
    platform->limits.adapter_s_per_byte *= per_byte;
    for (int k = 0; k < platform->inter_pieces.count; k++)
        platform->inter_pieces.seconds_per_byte[k] *= per_byte;
    for (int n = 0; n < unequal->nodes; n++)
        scale_link(&unequal->node[n], latency, per_byte);
    for (int s = 0; s < unequal->sites; s++)
        unequal->site[s].seconds_per_byte *= per_byte;
    for (int p = 0; p < unequal->pairs; p++)
        scale_link(&unequal->pair[p].link, latency, per_byte);
}

void platform_speed_up_network(struct platform *platform, double factor)
{
    platform_scale_network(platform, 1, 1 / factor);
    platform->measured.network_speed = factor;
}

void platform_set_intra_rate(struct platform *platform, double bytes_per_s, enum intra_source source)
{
    platform->intra.seconds_per_byte = 1 / bytes_per_s;
    platform->intra_pieces.count = 0;
    platform->intra_source = source;
}

void platform_use_intra_rate(struct platform *platform, double bytes_per_s)
{
    if (bytes_per_s > 0 && platform->intra_source == INTRA_ASSUMED)
        platform_set_intra_rate(platform, bytes_per_s, INTRA_PROFILE);
}

double pieces_seconds(const struct pieces *pieces, double seconds_per_byte, double begin, double end)
{
    double seconds = 0;
    for (int k = 0; k < pieces->count && begin < end; k++) {
        const double until = fmax(begin, fmin(end, pieces->until[k]));
        seconds += (until - begin) * pieces->seconds_per_byte[k];
        begin = until;
    }
    return seconds + (end - begin) * seconds_per_byte;
}

bool limits_any(const struct limits *limits)
{
    return limits->connection_s_per_byte > 0 || limits->adapter_s_per_byte > 0;
}

double limits_s_per_byte(const struct limits *limits)
{
    return fmax(limits->connection_s_per_byte / fmax(1, limits->connections), limits->adapter_s_per_byte);
}

bool platform_limits_bind(const struct platform *platform)
{
    return limits_s_per_byte(&platform->limits) > platform->inter.seconds_per_byte;
}

int platform_connections_needed(const struct platform *platform)
{
    const double worker_s_per_byte = fmax(platform->inter.seconds_per_byte, platform->limits.adapter_s_per_byte);
    return (int)connections_needed(1 / platform->limits.connection_s_per_byte, 1 / worker_s_per_byte);
}

enum status platform_set_connections(struct platform *platform, const char *text)
{
    unsigned given;
    if (text == nullptr)
        return STATUS_OK;
    TRY(connections_parse("--connections", text, &given));
    platform->limits.connections = given == CONNECTIONS_AUTO ? platform_connections_needed(platform) : (int)given;
    return STATUS_OK;
}

bool platform_beyond_cache(const struct platform *platform, double bytes)
{
    return platform->beyond.cache > 0 && bytes > platform->beyond.cache;
}

static struct link worse(struct link a, struct link b)
{
    return (struct link){fmax(a.latency_s, b.latency_s), fmax(a.seconds_per_byte, b.seconds_per_byte)};
}

/* Return the longest latency and the lowest rate among the first `nodes` nodes. */
static struct link worst_link(const struct platform *platform, int nodes)
{
    const struct unequal *unequal = &platform->unequal;
    struct link worst = {platform->inter.latency_s, 0};
    int sites = 0;
    for (int n = 0; n < nodes; n++) {
        struct link own = unequal_node(unequal, n);
        own.seconds_per_byte = own.seconds_per_byte > 0 ? own.seconds_per_byte : platform->inter.seconds_per_byte;
        worst = worse(worst, own);
        sites += platform_site(platform, n) == sites;
    }
    for (int s = 0; sites > 1 && s < sites; s++)
        worst = worse(worst, (struct link){platform->far.latency_s, platform_site_s_per_byte(platform, s)});
    const int ends = unequal->pairs_of_nodes ? nodes : sites;
    for (const struct pair *pair = unequal->pair; pair < unequal->pair + unequal->pairs; pair++)
        if (pair->from < ends && pair->to < ends)
            worst = worse(worst, pair->link);
    return worst;
}

void platform_cost_model(const struct platform *platform, int workers, struct cost_model *model)
{
    const int nodes = (workers - 1) / platform->node_workers + 1;
    struct link link = nodes == 1 ? platform->intra : platform->inter;
    if (nodes > 1 && unequal_any(&platform->unequal))
        link = worst_link(platform, nodes);
    if (nodes > 1)
        link.seconds_per_byte = fmax(link.seconds_per_byte, limits_s_per_byte(&platform->limits));
    model->latency_s = link.latency_s;
    model->seconds_per_byte = link.seconds_per_byte;
    model->reduce_s_per_byte = platform->reduce_s_per_byte;
}
