/* auto_costs.h - the networks that `auto` assumes, by its options. Private to auto.c.
 *
 * Every function takes the request of an `auto` shape. They keep no state and are thread-safe. */
#ifndef CHORALE_ALGOS_AUTO_COSTS_H
#define CHORALE_ALGOS_AUTO_COSTS_H

#include "algos/algorithms/costs_estimate.h"

bool auto_shares_interfaces(const struct shape_request *request);
/* True if the options leave the costs within a node at their defaults. */
bool auto_has_default_node(const struct shape_request *request);
/* True if the layout has several nodes or sites, and no option states the bandwidth between them. */
bool auto_guesses_bandwidth(const struct shape_request *request);

enum auto_network {
    AUTO_EXPECTED, /* what the options and their defaults say */
    AUTO_DISTANT,  /* the same, with at least Ethernet's latency between nodes of one worker too */
    AUTO_SLOW,     /* that latency, and 10 Mbit/s between the sites, or else the nodes, if that is a guess */
    AUTO_FAST      /* nodes that are connected as well as the workers within them, unless options say otherwise */
};
struct cluster_costs auto_costs(const struct shape_request *request, enum auto_network network);

#endif
