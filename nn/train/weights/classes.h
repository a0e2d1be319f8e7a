/* classes.h - matches the classes of a data set with those that stored weights were trained on. */
#ifndef CHORALE_NN_TRAIN_WEIGHTS_CLASSES_H
#define CHORALE_NN_TRAIN_WEIGHTS_CLASSES_H

#include "base/memory.h"
#include "nn/train/weights/weights.h"

enum { CLASS_UNKNOWN = -1, CLASS_DIFFERENCE_BYTES = 256 };

struct class_match {
    /* The class numbers disagree: a name has another number in the weights, or the two sides share names but differ in
     * their counts of classes. Names that were only replaced, as by a translation, do not set this. */
    bool by_name;
    int32_t *output; /* if by_name: for each class of the data, the model's output or CLASS_UNKNOWN */
};

/* Match the names. match->output belongs to `memory`. Fails only for lack of memory. */
enum status classes_match(const struct weights *weights, const struct data *data, struct region *memory,
                          struct class_match *match);

/* Return true if a class number has different names on the two sides, and describe the first such class. */
bool classes_differ(const struct weights *weights, const struct data *data, char difference[CLASS_DIFFERENCE_BYTES]);

#endif
