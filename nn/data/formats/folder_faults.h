/* folder_faults.h - the faults (nn/data/faults.h) that only the names of an ImageFolder set show. */
#ifndef CHORALE_NN_DATA_FOLDER_FAULTS_H
#define CHORALE_NN_DATA_FOLDER_FAULTS_H

#include "nn/data/formats/listing.h"

/* Record them in `set`, whose labels must be complete, and count its left-out images. `has_splits` is false if the
 * class folders lie directly in the data set's folder. */
enum status folder_find_faults(struct data_set *set, const struct listing list[PARTS], bool has_splits);

#endif
