/* route.c - finds the resources that a message passes (route.h). */
#include "sim/route.h"

static void add_hop(struct sim_route *route, size_t resource, double seconds_per_byte)
{
    if (seconds_per_byte > 0)
        route->hop[route->hops++] = (struct hop){.resource = resource, .seconds_per_byte = seconds_per_byte};
}

/* The pieces describe the inter link, so a node with its own rate has none. */
static struct hop interface_of(const struct platform *platform, int node, size_t resource)
{
    const double own = unequal_node(&platform->unequal, node).seconds_per_byte;
    return (struct hop){.resource = resource,
                        .seconds_per_byte = own > 0 ? own : platform->inter.seconds_per_byte,
                        .pieces = own > 0 ? nullptr : &platform->inter_pieces,
                        .interface = true};
}

static void find_unequal(const struct sim_request *request, const struct layout *layout, int a, int b,
                         struct sim_route *route)
{
    const struct platform *platform = request->platform;
    const struct unequal *unequal = &platform->unequal;
    const size_t receiving = sim_ports(layout) / 2, nodes = (size_t)layout->workers;
    const size_t sites = nodes + (size_t)layout->nodes;
    const int from = request->node_number != nullptr ? request->node_number[a] : a;
    const int to = request->node_number != nullptr ? request->node_number[b] : b;
    const int here = platform_site(platform, from), there = platform_site(platform, to);
    const struct pair *pair =
        unequal->pairs_of_nodes ? unequal_pair(unequal, from, to) : unequal_pair(unequal, here, there);
    route->hops = 0;
    route->hop[route->hops++] = interface_of(platform, from, nodes + (size_t)a);
    if (here != there)
        add_hop(route, sites + (size_t)site_of(request, a), platform_site_s_per_byte(platform, here));
    if (pair != nullptr)
        add_hop(route, 2 * receiving + (size_t)(pair - unequal->pair), pair->link.seconds_per_byte);
    if (here != there)
        add_hop(route, receiving + sites + (size_t)site_of(request, b), platform_site_s_per_byte(platform, there));
    route->hop[route->hops++] = interface_of(platform, to, receiving + nodes + (size_t)b);
    const struct link *link = here != there ? &platform->far : &platform->inter;
    route->latency_s = later(pair != nullptr && pair->link.latency_s >= 0 ? pair->link.latency_s : link->latency_s,
                             later(unequal_node(unequal, from).latency_s, unequal_node(unequal, to).latency_s));
}

void route_find(const struct sim_request *request, const struct layout *layout, int from, int to,
                struct sim_route *route)
{
    const struct platform *platform = request->platform;
    const int a = layout->node_of[from], b = layout->node_of[to];
    route->leaves_node = a != b;
    if (a != b && unequal_any(&platform->unequal)) {
        find_unequal(request, layout, a, b, route);
        return;
    }
    const struct link *link = a == b ? &platform->intra : &platform->inter;
    const int here = site_of(request, a), there = site_of(request, b);
    struct hop hop = {.seconds_per_byte = link->seconds_per_byte,
                      .least_s_per_byte = here != there ? platform->far.seconds_per_byte : 0,
                      .pieces = a == b ? &platform->intra_pieces : &platform->inter_pieces,
                      .interface = a != b};
    if (a != b) {
        from = layout->workers + (hop.least_s_per_byte > 0 ? layout->nodes + here : a);
        to = layout->workers + (hop.least_s_per_byte > 0 ? layout->nodes + there : b);
    }
    route->latency_s = here != there ? platform->far.latency_s : link->latency_s;
    route->hops = 2;
    route->hop[0] = route->hop[1] = hop;
    route->hop[0].resource = (size_t)from;
    route->hop[1].resource = sim_ports(layout) / 2 + (size_t)to;
}
