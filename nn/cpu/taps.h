/* taps.h - the weight gradient of padded 3x3 convolutions whose output has at most 2x2 pixels.
 *
 * A tap is one of the nine filter positions. On such small images many taps read padding, and this code skips them.
 * A 2x2 output then needs 16 multiplications instead of 36 (25 with stride 2).
 * Winograd saves no further multiplications and must also transform the data, so it is slower here.
 * Requires AVX2, FMA and blocks of 8 channels. Results do not depend on the number of threads. */
#ifndef CHORALE_NN_CPU_TAPS_H
#define CHORALE_NN_CPU_TAPS_H

#include "nn/cpu/value.h"

/* `source` and `result` only describe shapes and layouts; their data pointers are not used. */
struct taps {
    const struct value *source, *result; /* (N, I, H, W) and (N, O, h, w) */
    int stride, threads;
};

/* True if the CPU and the shapes are supported. */
bool taps_supported(const struct taps *taps);

/* Overwrites weights_gradient, whose layout is (O/8, I/8, 3, 3, 8 inputs, 8 outputs). */
void taps_backward_weights(const struct taps *taps, const float *source, const float *result_gradient,
                           float *weights_gradient);

#endif
