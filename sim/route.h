/* route.h - the ports that a message uses, and what it costs. Both engines share these rules, so that they compute the
 * same bits. All functions are pure. */
#ifndef CHORALE_SIM_ROUTE_H
#define CHORALE_SIM_ROUTE_H

#include "algos/interpreter/progression.h"
#include "sim/sim.h"

static inline double later(double a, double b)
{
    return a > b ? a : b;
}

/* One exchange, as sim_schedule() hands it to an engine. */
struct exchange {
    const struct sim_request *request;
    const struct platform *platform;
    const struct layout *layout;
    const struct shape *shape;
    struct progression_params params;
    size_t size;                    /* bytes of an element */
    const struct wire_format *wire; /* NULL if the elements are not encoded */
    double reduce_s_per_byte;       /* for a vector of this size */
    double encode_s_per_byte;       /* 0 without a wire format */
    double fanout_s_per_byte;       /* 0 unless a node sends to several nodes */
    double due_bytes;               /* an estimate of all messages, for progress reports */
    const double *start_s;          /* may be NULL */
    double *done_s;                 /* may be NULL */
};

/* The ports of one direction are numbered: the workers' first, then the nodes', then the sites'. */
struct sim_route {
    size_t from, to;
    double latency_s, seconds_per_byte;
    double least_s_per_byte; /* of a far link that is shared, else 0 */
    const struct pieces *pieces;
    bool leaves_node;
};

static inline int site_of(const struct sim_request *request, int node)
{
    const int nodes = request->platform->site_nodes;
    return request->site_of != NULL ? request->site_of[node] : nodes > 0 ? node / nodes : 0;
}

static inline struct sim_route route_between(const struct exchange *exchange, int from, int to)
{
    const struct platform *platform = exchange->platform;
    const int a = exchange->layout->node_of[from], b = exchange->layout->node_of[to];
    const size_t workers = (size_t)exchange->layout->workers;
    if (a == b)
        return (struct sim_route){.from = (size_t)from,
                                  .to = (size_t)to,
                                  .latency_s = platform->intra.latency_s,
                                  .seconds_per_byte = platform->intra.seconds_per_byte,
                                  .pieces = &platform->intra_pieces};
    struct sim_route route = {.from = workers + (size_t)a,
                              .to = workers + (size_t)b,
                              .latency_s = platform->inter.latency_s,
                              .seconds_per_byte = platform->inter.seconds_per_byte,
                              .pieces = &platform->inter_pieces,
                              .leaves_node = true};
    const int here = site_of(exchange->request, a), there = site_of(exchange->request, b);
    if (here == there)
        return route;
    route.latency_s = platform->far.latency_s;
    route.least_s_per_byte = platform->far.seconds_per_byte;
    if (route.least_s_per_byte > 0) {
        route.from = workers + (size_t)exchange->layout->nodes + (size_t)here;
        route.to = workers + (size_t)exchange->layout->nodes + (size_t)there;
    }
    return route;
}

static inline double exchange_wire_bytes(const struct exchange *exchange, size_t elements)
{
    return exchange->wire != NULL ? (double)wire_format_bound(exchange->wire, elements)
                                  : (double)elements * (double)exchange->size;
}

/* Return how long segment number `segment` of a message, with `bytes` on the wire, occupies both ports. */
static inline double route_occupies_s(const struct exchange *exchange, const struct sim_route *route, size_t segment,
                                      double bytes)
{
    double seconds = bytes * route->seconds_per_byte;
    if (route->pieces->count > 0) {
        const double before = (double)segment * exchange_wire_bytes(exchange, exchange->params.segment);
        seconds = pieces_seconds(route->pieces, route->seconds_per_byte, before, before + bytes);
    }
    if (route->leaves_node)
        seconds += bytes * exchange->fanout_s_per_byte;
    return seconds > bytes * route->least_s_per_byte ? seconds : bytes * route->least_s_per_byte;
}

/* Report that `bytes` of the exchange have been delivered. */
static inline void exchange_report(const struct exchange *exchange, double bytes)
{
    const struct sim_progress *progress = &exchange->request->progress;
    const double part = progress->part > 0 ? progress->part : 1;
    if (progress->call != NULL && exchange->due_bytes > 0)
        progress->call(progress->context,
                       progress->from + part * (bytes < exchange->due_bytes ? bytes / exchange->due_bytes : 1));
}

#endif
