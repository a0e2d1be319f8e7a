/* stored_order.h - the workers' nodes and sites in a checkpoint.
 *
 * They decide the order of an allreduce's sums and a worker's neighbours in a graph (algos/node_order.h), and some methods
 * store sums over these neighbours. So a resumed run keeps them, even if the launcher deals the ranks differently. */
#ifndef CHORALE_NN_TRAIN_STORED_ORDER_H
#define CHORALE_NN_TRAIN_STORED_ORDER_H

#include "algos/layout.h"
#include "base/formats/json.h"

#define STORED_ORDER_KEY "order" /* in the main file's header */

/* Return a new JSON object, or NULL if out of memory. */
json_t *stored_order_json(const struct layout *layout);
/* Give `layout` the order in a checkpoint's header. A header without one is from a release that ordered by rank. A layout
 * with other numbers of workers per node or site keeps its own nodes. Set *is_foreign if the order then no longer follows
 * the nodes that `layout` had. Returns STATUS_FORMAT if the stored order is invalid. */
enum status stored_order_restore(const json_t *header, struct layout *layout, bool *is_foreign);

#endif
