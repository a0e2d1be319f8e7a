/* copies.h - finds test images that are copies of training images, on which an accuracy is no test of the model.
 *
 * A copy has the same bytes and the same class. Only a fixed sample of a few classes is read, so the result is an
 * estimate, and an image that was scaled or compressed again is not found. */
#ifndef CHORALE_NN_DATA_COPIES_H
#define CHORALE_NN_DATA_COPIES_H

#include "nn/data/data.h"

/* Returns STATUS_REFUSED if over a tenth of the test images are copies. Images that can't be read are skipped. */
enum status data_check_copies(const struct data *data);

#endif
