/* pointwise.h - 1x1 convolutions with stride 1 as matrix products, for AVX-512. im2col (windows.h) reduces other
 * convolutions to these.
 *
 * The products are blocked for the caches as in K. Goto, R. van de Geijn, Anatomy of High-Performance Matrix
 * Multiplication (2008), but the operands are not packed. While one block is multiplied, the next is prefetched.
 * A training step finds few operands in the caches, and oneDNN's kernels then wait for memory.
 * Results do not depend on the number of threads. */
#ifndef CHORALE_NN_CPU_POINTWISE_H
#define CHORALE_NN_CPU_POINTWISE_H

#include <stddef.h>

#include "nn/cpu/value.h"

/* Weights and their gradients have the layout (O/16, I/16, 16 inputs, 16 outputs).
 * `source` and `result` only describe shapes, and must have the same layout. */
struct pointwise {
    const struct value *source, *result; /* (N, I, H, W) and (N, O, H, W) */
    int threads;
};

/* Requires AVX-512, blocks of 16 channels, and multiples of 64 channels. */
bool pointwise_supported(const struct value *source, const struct value *result);
/* The number of scratch floats that pointwise_backward_data() needs. Align the buffer to 64 bytes. */
size_t pointwise_scratch(const struct pointwise *pointwise);

/* Each call overwrites its output. */
void pointwise_forward(const struct pointwise *pointwise, const float *source, const float *weights, float *result);
void pointwise_backward_data(const struct pointwise *pointwise, const float *result_gradient, const float *weights,
                             float *source_gradient, float *scratch);
void pointwise_backward_weights(const struct pointwise *pointwise, const float *source, const float *result_gradient,
                                float *weights_gradient);

/* Backward-data for a source that is the output of a ReLU and has a second reader. `source_gradient` holds that
 * reader's gradient. It receives the sum of both, or 0 where the source is 0. This hides two passes over memory. */
void pointwise_backward_join(const struct pointwise *pointwise, const float *result_gradient, const float *weights,
                             const float *source, float *source_gradient, float *scratch);

#endif
