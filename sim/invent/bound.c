/* bound.c - see bound.h. Each element must leave and enter each of G groups, and cross between them 2 (G - 1) times. */
#include "sim/invent/bound.h"

#include <math.h>
#include <stdio.h>

#include "sim/route.h"

#define ROUNDING (1 - 1e-9) /* A schedule that meets the bound must not seem to beat it. */
enum { SHORT_SEGMENT = 65536, DISTANCES_MOST = 128 };

/* The messages that enter a group can be counted at its interfaces, at its site's port, or on the links of pairs. */
enum cut { INTERFACE, SITE_PORT, PAIR, CUTS };
static const char *const one_link[CUTS] = {"the interface", "the far link", "the pair links"};
static const char *const all_links[CUTS] = {"the interfaces", "the far links", "the pair links"};

struct border {
    double rate[CUTS]; /* bytes per second */
    double latency_s;  /* of the nearest other group */
};

/* The workers, grouped by node or by site, and the messages that enter a group, or those that leave it. */
struct level {
    const struct sim_request *request;
    bool sites, leaving;
    int groups;
    int *worker;           /* one of each node */
    int (*counted)[CUTS];  /* for each resource: the last group that counted it, plus 1 */
    struct border *border; /* of each group */
    struct border all;
    double (*distance_s)[DISTANCES_MOST]; /* [to][from]; NULL for more groups, and for leaving messages */
};

static void raise_to(struct bound *bound, double time_s, const char *link, const char *of, int number)
{
    if (time_s == 0 || time_s * ROUNDING < bound->time_s) /* Nodes come after sites, and so win ties. */
        return;
    bound->time_s = time_s * ROUNDING;
    if (number >= 0)
        (void)snprintf(bound->link, sizeof bound->link, "%s %s %d", link, of, number);
    else
        (void)snprintf(bound->link, sizeof bound->link, "%s %s", link, of);
}

/* Return the highest rate that any byte of a message can have. */
static double rate_of(const struct hop *hop)
{
    double cost = hop->seconds_per_byte;
    for (int i = 0; hop->pieces != NULL && i < hop->pieces->count; i++)
        cost = fmin(cost, hop->pieces->seconds_per_byte[i]);
    cost = fmax(cost, hop->least_s_per_byte);
    return cost > 0 ? 1 / cost : INFINITY;
}

static int group_of(const struct level *level, int node)
{
    return level->sites ? platform_site(level->request->platform, node) : node;
}

/* Add the route between two nodes to the border of the first. Each cut counts one hop, on that node's side. */
static void add_route(struct level *level, int node, int peer)
{
    const struct layout *layout = level->request->layout;
    const int group = group_of(level, node), other = group_of(level, peer);
    const size_t half = sim_ports(layout) / 2, first_site = half - (size_t)layout->nodes;
    struct border *border = &level->border[group];
    struct sim_route route;
    if (group == other)
        return;
    route_find(level->request, layout, level->worker[level->leaving ? node : peer],
               level->worker[level->leaving ? peer : node], &route);
    const struct hop *hop = &route.hop[level->leaving ? 0 : route.hops - 1];
    for (enum cut cut = INTERFACE; cut < CUTS; cut++) {
        for (const struct hop *at = route.hop; at < route.hop + route.hops; at++)
            if (cut == PAIR
                    ? at->resource >= 2 * half
                    : cut == SITE_PORT && at->resource / half == !level->leaving && at->resource % half >= first_site)
                hop = at;
        int *counted = &level->counted[hop->resource][cut];
        border->rate[cut] += *counted != group + 1 ? rate_of(hop) : 0;
        level->all.rate[cut] += *counted == 0 ? rate_of(hop) : 0;
        *counted = group + 1;
    }
    border->latency_s = fmin(border->latency_s, route.latency_s);
    level->all.latency_s = fmin(level->all.latency_s, route.latency_s);
    if (level->distance_s != NULL)
        level->distance_s[group][other] = fmin(level->distance_s[group][other], route.latency_s);
}

static enum status measure_level(struct level *level, struct region *memory)
{
    const struct layout *layout = level->request->layout;
    const int nodes = layout->nodes;
    for (int node = 0; node < nodes; node++)
        level->groups = group_of(level, node) >= level->groups ? group_of(level, node) + 1 : level->groups;
    const bool unequal = unequal_any(&level->request->platform->unequal);
    const int distances = unequal && !level->leaving && level->groups <= DISTANCES_MOST ? level->groups : 0;
    TRY(NEW_IN(memory, level->worker, (size_t)nodes));
    TRY(NEW_IN(memory, level->border, (size_t)level->groups));
    TRY(NEW_IN(memory, level->counted, sim_resources(level->request->platform, layout)));
    if (distances > 0)
        TRY(NEW_IN(memory, level->distance_s, (size_t)distances));
    for (int r = 0; r < layout->workers; r++)
        level->worker[layout->node_of[r]] = r;
    for (int g = 0; g < level->groups; g++) {
        level->border[g].latency_s = level->all.latency_s = INFINITY;
        for (int k = 0; k < distances; k++)
            level->distance_s[g][k] = k == g ? 0 : INFINITY;
    }
    for (int node = 0; node < nodes; node++) {
        const int kinds[] = {0, (node + nodes - 1) % nodes, (node + 1) % nodes, nodes - 1}; /* among equal nodes */
        for (int i = 0; i < (unequal ? nodes : 4); i++)
            add_route(level, node, unequal ? i : kinds[i]);
    }
    for (int via = 0; via < distances; via++)
        for (int g = 0; g < distances; g++)
            for (int k = 0; k < distances; k++)
                level->distance_s[g][k] =
                    fmin(level->distance_s[g][k], level->distance_s[g][via] + level->distance_s[via][k]);
    return STATUS_OK;
}

static enum cut narrowest(const struct border *border)
{
    const enum cut cut = border->rate[SITE_PORT] < border->rate[INTERFACE] ? SITE_PORT : INTERFACE;
    return border->rate[PAIR] < border->rate[cut] ? PAIR : cut;
}

/* Apply both rules to a level of several groups. Returns the rate of all its borders together. */
static double bound_level(const struct level *level, double bytes, struct bound *bound)
{
    const struct platform *platform = level->request->platform;
    const bool replaced = level->sites && !unequal_any(&platform->unequal) && platform->far.seconds_per_byte > 0;
    double rate = 0;
    for (int g = 0; g < level->groups; g++) {
        const enum cut cut = replaced ? SITE_PORT : narrowest(&level->border[g]);
        double latency_s = level->border[g].latency_s;
        for (int k = 0; level->distance_s != NULL && k < level->groups; k++) /* Each sum needs the farthest input. */
            latency_s = fmax(latency_s, level->distance_s[g][k]);
        raise_to(bound, latency_s + bytes / level->border[g].rate[cut], one_link[cut],
                 level->sites ? "of site" : "of node", g);
        rate += level->border[g].rate[cut];
    }
    const enum cut cut = replaced ? SITE_PORT : narrowest(&level->all);
    rate = fmin(rate, level->all.rate[cut]);
    raise_to(bound, level->all.latency_s + 2 * (level->groups - 1) * bytes / rate, all_links[cut],
             level->sites ? "of all sites" : "of all nodes", -1);
    return rate;
}

/* Make each worker of the largest nodes a group of its own. `nodes` holds the rate and latency between nodes. */
static enum status bound_workers(const struct sim_request *request, struct border nodes, double bytes,
                                 struct region *memory, struct bound *bound)
{
    const struct layout *layout = request->layout;
    const struct link *intra = &request->platform->intra;
    const struct hop port = {.seconds_per_byte = intra->seconds_per_byte, .pieces = &request->platform->intra_pieces};
    int *size, *of_size, groups = layout->nodes;
    TRY(NEW_IN(memory, size, (size_t)layout->nodes));
    TRY(NEW_IN(memory, of_size, (size_t)layout->workers + 1));
    for (int r = 0; r < layout->workers; r++)
        size[layout->node_of[r]]++;
    for (int node = 0; node < layout->nodes; node++)
        of_size[size[node]]++;
    for (int s = layout->workers; s > 1; s--) {
        if (of_size[s] == 0)
            continue;
        groups += of_size[s] * (s - 1);
        nodes.rate[INTERFACE] += of_size[s] * s * rate_of(&port);
        raise_to(bound, fmin(intra->latency_s, nodes.latency_s) + 2 * (groups - 1) * bytes / nodes.rate[INTERFACE],
                 "the links", "within nodes", -1);
    }
    return STATUS_OK;
}

/* Return the fewest bytes per element in a segment of any length. Short segments of top-k have short indices. */
static double wire_bytes(const struct wire_format *wire)
{
    const size_t endless = (size_t)1 << 52;
    double bytes = (double)wire_format_bound(wire, endless) / (double)endless;
    for (size_t n = 1; wire->codec->element_bytes == 0 && n <= SHORT_SEGMENT; n++)
        bytes = fmin(bytes, (double)wire_format_bound(wire, n) / (double)n);
    return bytes;
}

enum status sim_bound(const struct sim_request *request, size_t count, size_t size, struct bound *bound)
{
    enum status status = STATUS_OK;
    const struct platform *platform = request->platform;
    const struct sim_request plain = {.platform = platform, .layout = request->layout};
    const bool encoded = wire_format_changes(request->wire, DTYPE_F32);
    const double bytes = (double)count * (encoded ? wire_bytes(request->wire) : (double)size);
    /* sim_time() interpolates across the size of the cache, so only the lower cost of reducing is safe. */
    const double add =
        fmin(platform->reduce_s_per_byte, platform->beyond.cache > 0 ? platform->beyond.reduce_s_per_byte : INFINITY);
    const double work_s = (double)count * (double)size * (add + (encoded ? 4 * platform->encode_s_per_byte : 0));
    struct border nodes = {.latency_s = INFINITY};
    struct region memory = {0};
    *bound = (struct bound){.link = "nothing"};
    if (count == 0)
        return STATUS_OK;
    raise_to(bound, work_s * (plain.layout->workers - 1) / plain.layout->workers, "the processors", "of all workers",
             -1);
    for (int i = 0; i < 4; i++) {
        struct level level = {.request = &plain, .sites = i < 2, .leaving = i % 2 == 0};
        TRY_TO(done, measure_level(&level, &memory));
        if (level.groups > 1)
            nodes = (struct border){.rate = {bound_level(&level, bytes, bound)}, .latency_s = level.all.latency_s};
    }
    status = bound_workers(&plain, nodes, bytes, &memory, bound);
done:
    region_release(&memory);
    return status;
}
