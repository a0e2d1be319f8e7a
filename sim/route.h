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
    struct limits limits; /* those of the platform that apply */
    const struct layout *layout;
    const struct shape *shape;
    struct progression_params params;
    size_t size;                    /* bytes of an element */
    const struct wire_format *wire; /* NULL if the elements are not encoded */
    double reduce_s_per_byte;       /* for a vector of this size */
    struct coding_costs coding;     /* of `wire`; all 0 without one */
    double network_s_per_byte;      /* the processor's time for each byte of `wire` between nodes */
    double fanout_s_per_byte;       /* see sim_extra_cost() */
    double due_bytes;               /* an estimate of all messages, for progress reports */
    unsigned in_flight;             /* see struct sim_call */
    const double *start_s;          /* may be NULL */
    double *done_s;                 /* may be NULL */
};

/* A resource that a message passes. It serves one segment at a time, and is busy only for its own time per byte. */
struct hop {
    /* Below sim_resources(). The sending ports come first: the workers', the nodes', and from workers + nodes on the
     * sites'. The receiving ports follow in the same order, and then the platform's pairs. */
    size_t resource;
    double seconds_per_byte;
    double least_s_per_byte;     /* of a site's port that replaces the interfaces, else 0 */
    const struct pieces *pieces; /* may be NULL */
    bool interface;              /* it pays the cost of fanning out */
};

/* Alone, a segment arrives after the latency and the time of its slowest hop. Without an unequal part, a platform has
 * only routes of two hops with equal costs. */
struct sim_route {
    int hops;
    struct hop hop[5]; /* in order: interface, site, pair, site, interface */
    double latency_s;
    bool leaves_node;
};

static inline int site_of(const struct sim_request *request, int node)
{
    return request->site_of != nullptr ? request->site_of[node] : platform_site(request->platform, node);
}

/* Find the route between two different workers. Of `request`, this reads the platform, site_of and node_number. */
void route_find(const struct sim_request *request, const struct layout *layout, int from, int to,
                struct sim_route *route);

static inline double exchange_wire_bytes(const struct exchange *exchange, size_t elements)
{
    return exchange->wire != nullptr ? (double)wire_format_bound(exchange->wire, elements)
                                     : (double)elements * (double)exchange->size;
}

/* The same for the message of `op`, which a format with pages may leave as it is. */
static inline double exchange_message_bytes(const struct exchange *exchange, const struct op *op, size_t elements)
{
    return wire_format_encodes(exchange->wire, op) ? exchange_wire_bytes(exchange, elements)
                                                   : (double)elements * (double)exchange->size;
}

/* Return the processor's time for the bytes of a segment that leaves or reaches its node. */
static inline double exchange_network_s(const struct exchange *exchange, size_t elements)
{
    return exchange->network_s_per_byte > 0 ? exchange->network_s_per_byte * exchange_wire_bytes(exchange, elements)
                                            : 0;
}

/* True if a GPU reads this message together with the others of its phase (algos/interpreter/phases.h). */
static inline bool exchange_joins(const struct exchange *exchange, const struct op *op, bool leaves_node)
{
    return op->is_joint && exchange->platform->call_s > 0 && !leaves_node && !wire_format_encodes(exchange->wire, op);
}

/* Return the kernels and copies that a GPU's engine (comm/engine/device.c) posts for one segment of an op. It can join
 * some that are ready together. The coder's kernel reads and writes host memory, so pages need no copies. The one kernel
 * that scales a mean in 16 bits is not counted. */
static inline int exchange_launches(const struct exchange *exchange, enum action_kind kind, const struct op *op,
                                    bool leaves_node)
{
    if (exchange->platform->call_s == 0)
        return 0;
    const bool converts = exchange->wire != nullptr && wire_format_by_element(exchange->wire);
    const bool is_paged = (op->coding & CODING_BYTES) != 0, forwards = (op->coding & CODING_KEEPS) != 0;
    if (kind == ACTION_SEND)
        return is_paged ? !forwards : leaves_node + converts;
    if (kind == ACTION_POST && is_paged)
        return op->kind == OP_RECV;
    if (kind == ACTION_POST)
        return leaves_node ? 1 + converts : op->kind == OP_RECV || converts;
    return kind == ACTION_LOCAL && converts && (op->flags & OP_ROUND_SOURCE) != 0 ? 2 : 1;
}

/* Return the processor's overhead for a send or a receive, without its kernels and copies. After a GPU has read a
 * neighbour's memory, its host records an event and finds it complete. */
static inline double exchange_overhead_s(const struct exchange *exchange, enum action_kind kind, bool leaves_node)
{
    const struct platform *platform = exchange->platform;
    if (platform->call_s > 0 && !leaves_node)
        return kind == ACTION_POST ? 2 * platform->call_s : 0;
    return kind == ACTION_SEND ? platform->send_overhead_s : platform->receive_overhead_s;
}

/* Return how long a segment of `bytes` on the wire occupies a hop. It follows `before` bytes of its message. */
static inline double hop_occupies_s(const struct exchange *exchange, const struct hop *hop, double before, double bytes)
{
    double seconds = bytes * hop->seconds_per_byte;
    if (hop->pieces != nullptr && hop->pieces->count > 0)
        seconds = pieces_seconds(hop->pieces, hop->seconds_per_byte, before, before + bytes);
    if (hop->interface)
        seconds += bytes * exchange->fanout_s_per_byte;
    return later(seconds, bytes * hop->least_s_per_byte);
}

/* Report that `bytes` of the exchange have been delivered. */
static inline void exchange_report(const struct exchange *exchange, double bytes)
{
    const struct sim_progress *progress = &exchange->request->progress;
    const double part = progress->part > 0 ? progress->part : 1;
    if (progress->call != nullptr && exchange->due_bytes > 0)
        progress->call(progress->context,
                       progress->from + part * (bytes < exchange->due_bytes ? bytes / exchange->due_bytes : 1));
}

#endif
