/* loss.h - softmax and cross-entropy. */
#ifndef CHORALE_NN_CPU_LOSS_H
#define CHORALE_NN_CPU_LOSS_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

struct cross_entropy {
    const float *logits;   /* (count, classes) */
    const int32_t *labels; /* (count)          */
    size_t count, classes;
    double divisor;   /* the gradient is that of the summed loss divided by this number; 0 means `count` */
    double smoothing; /* label smoothing: the fraction of the target that is spread evenly over all classes */
};

/* Sum the loss over the images and count top-1 and top-5 hits. In a tie the lower class index wins. A class ranks above
 * the true class if either score is NaN. `gradient` (count, classes) receives the gradient of the mean loss. `top5` and
 * `gradient` may be NULL. Returns STATUS_FORMAT if a label is out of range. */
enum status cross_entropy(const struct cross_entropy *of, double *loss_sum, size_t *correct, size_t *top5,
                          float *gradient);

#endif
