/* holdout.h - a view of a data set that uses some of its training images as the test set.
 *
 * The held-out images are evenly spaced in the list of training images sorted by label. So each class gives its share,
 * to within one image, and no seed has a say. They are then shuffled.
 * Do not change this choice: resumed runs rely on it. */
#ifndef CHORALE_NN_DATA_HOLDOUT_H
#define CHORALE_NN_DATA_HOLDOUT_H

#include "nn/data/reader.h"

/* Choose `count` of a part's images in this way, and write their indices to `chosen`. */
enum status holdout_choose(const struct data_set *set, enum part part, size_t count, size_t *chosen);

/* Fill *view, which borrows from `whole`. Release it with set_release(), also after a failure. `count` must be
 * positive. Returns STATUS_USAGE if no training image would be left, unless `count` is DATA_HOLD_OUT_ALL. */
enum status holdout_open(const struct data_set *whole, size_t count, struct data_set *view);

#endif
