/* costs_nodes.h - the time that a schedule loses between nodes, which its closed form leaves out.
 *
 * A closed form gives every worker its own link. In a cluster, the workers of a node share one full-duplex interface. A
 * round therefore lasts at least as long as the busiest interface needs for it.
 */
#ifndef CHORALE_ALGOS_COSTS_NODES_H
#define CHORALE_ALGOS_COSTS_NODES_H

#include "algos/schedule.h"

/* Set *seconds to the sum over all rounds of the time by which `interface` is slower than the workers' own `link`. The
 * vector has `bytes`. The result is 0 on one node. Only the first, the middle and the last node are examined, so that
 * the work does not grow with the square of the team. */
enum status costs_between_nodes(const struct shape *shape, const struct layout *layout, const struct cost_model *link,
                                const struct cost_model *interface, size_t bytes, double *seconds);

#endif
