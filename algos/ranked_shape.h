/* ranked_shape.h - presents a schedule between positions (node_order.h) as one between ranks. Private to schedule.c. */
#ifndef CHORALE_ALGOS_RANKED_SHAPE_H
#define CHORALE_ALGOS_RANKED_SHAPE_H

#include "algos/node_order.h"
#include "algos/schedule.h"

/* Replace *shape, which was set up for order->layout, with a shape that owns it and `order`. After a failure, both still
 * belong to the caller. */
enum status ranked_shape_wrap(struct node_order *order, struct shape **shape);

#endif
