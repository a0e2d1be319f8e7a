/* check.h - rejects a data set whose results would describe other images than its user means (docs/data.md). */
#ifndef CHORALE_NN_DATA_CHECK_H
#define CHORALE_NN_DATA_CHECK_H

#include "nn/data/data.h"

/* Check the training or the test images before they are used. This decodes a fixed sample of up to about 1000 image
 * files, and one of each class. Returns STATUS_REFUSED for a fault (faults.h), if over 1 % of the images can't be
 * decoded, if no image of a class can, or if many test images are training images (copies.h). Does nothing unless
 * data_facts.checked is set. */
enum status data_check(const struct data *data, bool test);

#endif
