/* labels.h - labels for test images that are not sorted into class folders. labels.c lists the label files.
 *
 * A file is used only if it leaves no doubt about its labels. Otherwise a note says why, and the search continues.
 * For validation images, the reason also becomes a fault (nn/data/faults.h), which the caller clears if it finds labels. */
#ifndef CHORALE_NN_DATA_LABELS_H
#define CHORALE_NN_DATA_LABELS_H

#include "nn/data/formats/layout.h"
#include "nn/data/formats/listing.h"

/* Look for a label file in and around `root`, and set the label of each image. The set must have its classes, sorted by
 * name. An image without a label, or of another class, gets a negative label. *found is false if no file is usable. */
enum status labels_find(const char *root, const struct source *source, struct listing *list, bool *found);

#endif
