/* faults.h - finds the reasons why a data set that opens is still not the one that its user means.
 *
 * Such a fault does not fail the opening, because chorale data inspect must describe the set, and because a command may
 * not need the faulty part. data_check() turns it into an error. */
#ifndef CHORALE_NN_DATA_FAULTS_H
#define CHORALE_NN_DATA_FAULTS_H

#include "nn/data/reader.h"

/* Record a fault as "cause: fix" in set->fault[part], unless that part already has one. */
enum status set_fault(struct data_set *set, enum part part, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* Record that the test images are the training images, as the two paths show. */
enum status set_fault_same_file(struct data_set *set, const char *tested, const char *trained);
/* For a set without test images: find a folder or an archive in `root` that could hold them, for set->unused_split. */
enum status set_find_unused_split(struct data_set *set, const char *root);
/* Record the faults that the labels and the counts show in any format. The labels must be in range. */
enum status set_find_faults(struct data_set *set);
/* Record that a part has only one class. Images that are only tested, without a training set, may have that. */
enum status set_find_single_class(struct data_set *set);

/* The most images of `count` that may be missing from a result: 1 %, but at least one. */
size_t images_tolerated(size_t count);

#endif
