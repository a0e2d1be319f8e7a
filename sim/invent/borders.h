/* borders.h - the highest rates at which messages can leave or enter each node, or each site.
 *
 * Rates are bytes per second, and infinite if nothing limits them. All functions are thread-safe. */
#ifndef CHORALE_SIM_INVENT_BORDERS_H
#define CHORALE_SIM_INVENT_BORDERS_H

#include "base/memory.h"
#include "sim/route.h"

constexpr int DISTANCES_MOST = 128; /* groups */

enum grouping { BY_SITE, BY_NODE };
enum direction { LEAVING, ENTERING };
/* A group's messages can be counted at its interfaces, at its site's port, or on the links of pairs. A route that lacks
 * one of the last two is counted at the one before. */
enum cut { CUT_INTERFACE, CUT_SITE_PORT, CUT_PAIR, CUTS };

struct border {
    double rate[CUTS];
    double latency_s; /* of the nearest other group */
};

struct borders {
    const struct sim_request *request;
    enum grouping grouping;
    enum direction direction;
    int groups;
    struct border *border; /* of each group */
    struct border all;     /* A link that several groups share counts once here. */
    int *worker;           /* one of each node */
    /* [to][from]: the lowest latency, also by way of other groups. It is NULL on a platform of equal nodes, for LEAVING,
     * and for more than DISTANCES_MOST groups. */
    double (*distance_s)[DISTANCES_MOST];
};

/* The result points to `request`, and into `memory`. On an unequal platform, this visits all pairs of nodes. */
enum status borders_measure(const struct sim_request *request, enum grouping grouping, enum direction direction,
                            struct region *memory, struct borders *borders);
int borders_group(const struct borders *borders, int node);
/* Return the highest rate that any byte of a message can have on this hop. */
double hop_best_rate(const struct hop *hop);
/* Return the route's link of a pair, or NULL. */
const struct hop *route_pair_link(const struct sim_route *route, const struct layout *layout);

#endif
