/* borders.c - see borders.h. */
#include "sim/invent/borders.h"

#include <math.h>
#include <stdcountof.h>

constexpr int NOBODY = 0;

/* For each resource and cut: the last group that has counted it, plus 1, or NOBODY. */
struct counted {
    int by[CUTS];
};

double hop_best_rate(const struct hop *hop)
{
    double s_per_byte = hop->seconds_per_byte;
    for (int i = 0; hop->pieces != nullptr && i < hop->pieces->count; i++)
        s_per_byte = fmin(s_per_byte, hop->pieces->seconds_per_byte[i]);
    s_per_byte = fmax(s_per_byte, hop->least_s_per_byte);
    return s_per_byte > 0 ? 1 / s_per_byte : INFINITY;
}

const struct hop *route_pair_link(const struct sim_route *route, const struct layout *layout)
{
    for (const struct hop *hop = route->hop; hop < route->hop + route->hops; hop++)
        if (hop->resource >= sim_ports(layout))
            return hop;
    return nullptr;
}

/* Return the route's sending or receiving port of a site, or NULL. struct hop explains the numbers of resources. */
static const struct hop *site_port(const struct sim_route *route, const struct layout *layout, enum direction direction)
{
    const size_t sending_ports = sim_ports(layout) / 2;
    const size_t end = direction == LEAVING ? sending_ports : 2 * sending_ports;
    const size_t first = end - (size_t)layout->nodes;
    for (const struct hop *hop = route->hop; hop < route->hop + route->hops; hop++)
        if (hop->resource >= first && hop->resource < end)
            return hop;
    return nullptr;
}

int borders_group(const struct borders *borders, int node)
{
    return borders->grouping == BY_SITE ? platform_site(borders->request->platform, node) : node;
}

static void count_hop(struct borders *borders, int group, enum cut cut, const struct hop *hop, struct counted *counted)
{
    int *last = &counted[hop->resource].by[cut];
    if (*last != group + 1)
        borders->border[group].rate[cut] += hop_best_rate(hop);
    if (*last == NOBODY)
        borders->all.rate[cut] += hop_best_rate(hop);
    *last = group + 1;
}

/* Add the route between two nodes to the border of the first. Each cut counts one hop, on that node's side. */
static void add_route(struct borders *borders, int node, int peer, struct counted *counted)
{
    const struct layout *layout = borders->request->layout;
    const int group = borders_group(borders, node);
    const int other = borders_group(borders, peer);
    const bool leaves = borders->direction == LEAVING;
    struct sim_route route;
    if (group == other)
        return;
    const int sender = borders->worker[leaves ? node : peer];
    const int receiver = borders->worker[leaves ? peer : node];
    route_find(borders->request, layout, sender, receiver, &route);

    const struct hop *at_cut[CUTS] = {[CUT_INTERFACE] = &route.hop[leaves ? 0 : route.hops - 1],
                                      [CUT_SITE_PORT] = site_port(&route, layout, borders->direction),
                                      [CUT_PAIR] = route_pair_link(&route, layout)};
    const struct hop *hop = at_cut[CUT_INTERFACE];
    for (enum cut cut = CUT_INTERFACE; cut < CUTS; cut++) {
        if (at_cut[cut] != nullptr)
            hop = at_cut[cut];
        count_hop(borders, group, cut, hop, counted);
    }
    borders->border[group].latency_s = fmin(borders->border[group].latency_s, route.latency_s);
    borders->all.latency_s = fmin(borders->all.latency_s, route.latency_s);
    if (borders->distance_s != nullptr)
        borders->distance_s[group][other] = fmin(borders->distance_s[group][other], route.latency_s);
}

static void add_routes_of(struct borders *borders, int node, struct counted *counted)
{
    const int nodes = borders->request->layout->nodes;
    if (unequal_any(&borders->request->platform->unequal)) {
        for (int peer = 0; peer < nodes; peer++)
            add_route(borders, node, peer, counted);
        return;
    }
    /* Among equal nodes, these peers have every kind of route: within the site, and beyond it. */
    const int peers[] = {0, (node + nodes - 1) % nodes, (node + 1) % nodes, nodes - 1};
    for (size_t k = 0; k < countof(peers); k++)
        add_route(borders, node, peers[k], counted);
}

static enum status begin_distances(struct borders *borders, struct region *memory)
{
    TRY(NEW_IN(memory, borders->distance_s, (size_t)borders->groups));
    for (int to = 0; to < borders->groups; to++)
        for (int from = 0; from < borders->groups; from++)
            borders->distance_s[to][from] = from == to ? 0 : INFINITY;
    return STATUS_OK;
}

/* This is the algorithm of Floyd and Warshall. */
static void shorten_distances(struct borders *borders)
{
    double(*distance_s)[DISTANCES_MOST] = borders->distance_s;
    for (int via = 0; via < borders->groups; via++)
        for (int to = 0; to < borders->groups; to++)
            for (int from = 0; from < borders->groups; from++)
                distance_s[to][from] = fmin(distance_s[to][from], distance_s[to][via] + distance_s[via][from]);
}

enum status borders_measure(const struct sim_request *request, enum grouping grouping, enum direction direction,
                            struct region *memory, struct borders *borders)
{
    const struct layout *layout = request->layout;
    struct counted *counted;
    *borders =
        (struct borders){.request = request, .grouping = grouping, .direction = direction, .all.latency_s = INFINITY};
    for (int node = 0; node < layout->nodes; node++)
        if (borders_group(borders, node) >= borders->groups)
            borders->groups = borders_group(borders, node) + 1;
    TRY(NEW_IN(memory, borders->worker, (size_t)layout->nodes));
    TRY(NEW_IN(memory, borders->border, (size_t)borders->groups));
    TRY(NEW_IN(memory, counted, sim_resources(request->platform, layout)));
    for (int worker = 0; worker < layout->workers; worker++)
        borders->worker[layout->node_of[worker]] = worker;
    for (int group = 0; group < borders->groups; group++)
        borders->border[group].latency_s = INFINITY;

    const bool has_distances =
        unequal_any(&request->platform->unequal) && direction == ENTERING && borders->groups <= DISTANCES_MOST;
    if (has_distances)
        TRY(begin_distances(borders, memory));
    for (int node = 0; node < layout->nodes; node++)
        add_routes_of(borders, node, counted);
    if (has_distances)
        shorten_distances(borders);
    return STATUS_OK;
}
