/* flows.h - applies a platform's limits per connection and per adapter to one exchange. Both engines use it.
 *
 * These limits do not add hops to a route. Each gives a time before which a segment cannot have passed, counted from the
 * start of its send, and the segment arrives after the latest of these times and that of its route. A link's other
 * users thus get the bandwidth that a limited flow leaves.
 *
 * As in the TCP transport, a segment takes the connection with the least backlog, and a small one takes the first.
 * Unlike there, a worker with very many peers keeps all its connections, and a pair's segments arrive in order.
 * A rate limiter lets a short burst pass. So a small segment delays only later ones, and the end of its sender's exchange.
 */
#ifndef CHORALE_SIM_FLOWS_H
#define CHORALE_SIM_FLOWS_H

#include "algos/interpreter/routes.h"
#include "base/memory.h"
#include "sim/usage.h"

struct flows {
    bool are_limited;
    /* The remaining fields are private. All times say when something becomes free. */
    struct limits limits;
    struct usage_log *usage;
    struct region memory;
    int period;
    struct flow_ends *worker;
    struct routes pairs;
    double *connection_s; /* limits.connections for each pair */
    size_t capacity;
};

/* Only the first `period` workers send, and they stand for the others (rounds.h). `usage` may be NULL.
 * Release even after a failure. */
enum status flows_init(struct flows *flows, const struct limits *limits, struct usage_log *usage, int period);
void flows_release(struct flows *flows);
/* Book a segment between two nodes, whose send starts at `begin_s`. *end_s excludes the latency. Needs `are_limited`. */
enum status flows_book(struct flows *flows, int from, int to, double bytes, double begin_s, double *end_s);
/* Return the end of the worker's last segment, or 0. */
double flows_drained_s(const struct flows *flows, int worker);

#endif
