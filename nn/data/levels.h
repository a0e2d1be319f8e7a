/* levels.h - fits images with 16 bits per value into the 8 bits that the loaders deliver.
 *
 * Scanners and scientific cameras use a small part of the 16-bit range, of which the high byte keeps little or nothing.
 * So one range of values, chosen from a fixed sample of the training images, is spread over the 8 bits. All images of a
 * data set share it, and their brightness stays comparable. */
#ifndef CHORALE_NN_DATA_LEVELS_H
#define CHORALE_NN_DATA_LEVELS_H

#include "nn/data/reader.h"

/* Narrow set->levels if the sampled images use less than a quarter of the range. Record a fault (faults.h) if most of
 * them would still be blank. Images that can't be read are skipped. Fails only for lack of memory. */
enum status set_choose_levels(struct data_set *set);

#endif
