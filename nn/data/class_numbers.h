/* class_numbers.h - what the names of the class folders say about labels that are numbers.
 *
 * torchvision numbers the folders in the order of their bytes, where class10 precedes class2, and Zebra precedes ant.
 * A person who writes a label file may follow the numbers in the names, or the alphabet, instead. */
#ifndef CHORALE_NN_DATA_CLASS_NUMBERS_H
#define CHORALE_NN_DATA_CLASS_NUMBERS_H

#include "nn/data/reader.h"

constexpr int NO_CLASS_NUMBER = -1;

/* Store the number in each class's name, such as 7 for class7, in `number`, which has one element per class. One class,
 * such as "background", may have NO_CLASS_NUMBER. Returns false unless the numbers tell the classes apart. */
bool class_numbers_of_names(const struct data_set *set, long *number);
/* Return a class that a person might number after the next one, or -1. `number` is NULL if the names have none. */
int class_out_of_order(const struct data_set *set, const long *number);

#endif
