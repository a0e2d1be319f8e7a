/* pool.h - max pooling with stride 2, and adaptive average pooling. */
#ifndef CHORALE_NN_CPU_POOL_H
#define CHORALE_NN_CPU_POOL_H

#include <stdint.h>

#include "nn/cpu/kernels.h"
#include "nn/cpu/value.h"

constexpr int POOL_TAPS = 9;

struct pool {
    const struct kernels *kernels;
    int threads;
    const struct value *x, *y; /* shapes and memory layouts of the input and output */
    size_t kernel, padding;    /* max pooling supports kernel 3 with padding 1, and kernel 2 without padding */
    uint8_t *which;            /* max pooling: position of the maximum in each window */
};

void max_pool_forward(const struct pool *pool, const float *x, float *y);
void max_pool_backward(const struct pool *pool, const float *gradient, float *input_gradient);
/* Average pooling to the shape (N, C, side, side), with the same windows as PyTorch's AdaptiveAvgPool2d. */
void average_pool_forward(const struct pool *pool, const float *x, float *y);
void average_pool_backward(const struct pool *pool, const float *gradient, float *input_gradient);

#endif
