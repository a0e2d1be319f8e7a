/* winograd.h - Winograd convolution for 3x3 filters with padding 1. F(m, r) is the variant that computes m outputs for
 * a filter of size r. Along each axis, stride 1 uses F(2, 3) or F(4, 3). Stride 2 uses F(2, 2) for the two outer
 * weights, and multiplies by the middle weight directly.
 *
 * S. Winograd, Arithmetic Complexity of Computations (1980); A. Lavin, S. Gray, Fast Algorithms for Convolutional
 * Neural Networks (2016).
 * A direct convolution needs 2.25 (m = 2), 4 (m = 4) or 1.44 (stride 2) times as many multiplications.
 * Below, A, B and G are the transform matrices, ' transposes, and . multiplies element by element:
 *   - forward            Y = A' [(G w G') . (B' x B)] A
 *   - backward-data      the same on dY, with the weights rotated by 180 degrees and transposed
 *   - backward-weights   dw = G' [(A dY A') . (B' x B)] G, summed over tiles (tiny outputs use taps.h)
 * The relative rounding error (2-norm) is below 1e-6 for m = 2 and 4e-6 for m = 4.
 *
 * Requires AVX2 and FMA; tensors must have channel blocks (value.h). AVX-512 is used for 16-channel blocks if both
 * channel counts are multiples of 32. Results do not depend on the number of threads.
 */
#ifndef CHORALE_NN_CPU_WINOGRAD_H
#define CHORALE_NN_CPU_WINOGRAD_H

#include <stddef.h>

#include "base/status.h"
#include "nn/cpu/value.h"

/* Weights and their gradients have the layout (O/b, I/b, 3, 3, b inputs, b outputs), with b channels per block.
 * `source` and `result` only describe shapes and layouts. */
struct winograd {
    const struct value *source, *result; /* (N, I, H, W) and (N, O, H, W) */
    int tile;                            /* side of an output tile: 2 or 4, and always 2 with stride 2 */
    int stride;
    int threads;
};

bool winograd_supported(void); /* true if the CPU is supported */
/* The best tile size m, or 0 if the shape is unsupported or direct convolution is faster. */
int winograd_tile(const struct value *source, const struct value *result, int stride);

/* The number of scratch floats that the calls below need. Align the buffer to 64 bytes. */
enum status winograd_scratch(const struct winograd *winograd, size_t *count);

void winograd_forward(const struct winograd *winograd, const float *source, const float *weights, float *result,
                      float *scratch);
void winograd_backward_data(const struct winograd *winograd, const float *result_gradient, const float *weights,
                            float *source_gradient, float *scratch);
void winograd_backward_weights(const struct winograd *winograd, const float *source, const float *result_gradient,
                               float *weights_gradient, float *scratch);

#endif
