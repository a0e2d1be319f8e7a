/* costs_estimate.h - estimates an allreduce's time on a cluster from its cost formula, for `auto`.
 *
 * The formulas ignore per-message overhead, so each message from worker 0 adds twice that. They also ignore that the
 * workers of a node share one interface, and those of a site one port. The time that this adds to each round comes from
 * costs_nodes.h. The function keeps no state and is thread-safe. */
#ifndef CHORALE_ALGOS_COSTS_ESTIMATE_H
#define CHORALE_ALGOS_COSTS_ESTIMATE_H

#include "algos/schedule.h"

struct cluster_costs {
    struct cost_model worker, interface, far; /* Only `worker` has a cost of reducing. */
    double overhead_us;                       /* per message sent or received */
};

struct estimate_request {
    const struct cluster_costs *costs;
    const struct layout *layout;
    const struct shape *shape; /* Its algorithm must have cost(). */
    size_t count, bytes;       /* of the vector */
    bool overlaps;             /* segments flow around a ring of sites, so its latencies overlap with its bytes */
    double limit_s;            /* An estimate that exceeds this may be incomplete. */
};

/* Returns STATUS_INTERNAL for a malformed schedule. */
enum status costs_estimate(const struct estimate_request *request, double *seconds);

#endif
