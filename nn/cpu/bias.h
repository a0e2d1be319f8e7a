/* bias.h - in-place bias and ReLU after a convolution or linear layer without batch norm.
 *
 * A tensor without channel blocks must have height = width = 1. Results do not depend on the number of threads. */
#ifndef CHORALE_NN_CPU_BIAS_H
#define CHORALE_NN_CPU_BIAS_H

#include "nn/cpu/value.h"

struct bias {
    const struct value *value; /* layout of the result and its gradient */
    bool relu;
    int threads;
};

/* Compute y += bias, then the optional ReLU. `bias` has one element per channel or is NULL. NaNs propagate. */
void bias_forward(const struct bias *of, const float *bias, float *y);
/* Backward pass of bias_forward(). With ReLU, `gradient` is first set to 0 wherever result <= 0. `bias_gradient`, if
 * not NULL, receives the sum of `gradient` for each channel. */
void bias_backward(const struct bias *of, const float *result, float *gradient, float *bias_gradient);

#endif
