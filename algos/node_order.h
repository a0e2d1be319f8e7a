/* node_order.h - the order in which algorithms and graphs see the workers: by site, then by node, then by rank.
 *
 * A launcher can deal its ranks to the nodes in any way, for example in turn (srun -m cyclic). Algorithms are written for
 * nodes of consecutive workers, so they get each worker's position in this order in place of its rank. shape_create()
 * and mixing_create() translate the positions back, so that their callers see only ranks.
 * Source: NCCL, which also sorts the ranks by node before it builds its rings and trees. */
#ifndef CHORALE_ALGOS_NODE_ORDER_H
#define CHORALE_ALGOS_NODE_ORDER_H

#include "algos/layout.h"

struct node_order {
    int *rank;            /* by position */
    int *position;        /* by rank */
    struct layout layout; /* by position */
};

/* True if each worker's position is its rank. */
bool node_order_is_by_rank(const struct layout *layout);
/* Sets *order to NULL if node_order_is_by_rank(). Free it with node_order_destroy(), which accepts NULL. */
enum status node_order_create(const struct layout *layout, struct node_order **order);
void node_order_destroy(struct node_order *order);

static inline int node_order_position(const struct node_order *order, int rank)
{
    return order != nullptr ? order->position[rank] : rank;
}

static inline int node_order_rank(const struct node_order *order, int position)
{
    return order != nullptr ? order->rank[position] : position;
}

#endif
