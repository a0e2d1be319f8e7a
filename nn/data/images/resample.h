/* resample.h - resizes 8-bit images row by row with an antialiased triangle filter. The result is bit-identical to
 * Pillow's Image.resize(BILINEAR), which torchvision uses.
 *
 * An output pixel is the weighted mean of the inputs within max(scale, 1) pixels of its centre. The horizontal pass
 * comes first. Weights are rounded to 22 bits, the result of each pass to 8 bits. */
#ifndef CHORALE_NN_DATA_RESAMPLE_H
#define CHORALE_NN_DATA_RESAMPLE_H

#include <stddef.h>
#include <stdint.h>

#include "base/memory.h"

/* The scaling along one axis. */
struct resample_axis {
    double begin, extent; /* start and length of the input range that is scaled */
    int first, end;       /* only input pixels in [first, end) may be read */
    int out;              /* length after scaling */
    int from, size;       /* start and length of the output range that is computed */
};

/* The filter for one axis: output[o] = sum over k < count[o] of weight[o * most + k] * input[first[o] + k]. */
struct resample_taps {
    int size, most;
    int begin, end; /* the filter reads input pixels [begin, end) */
    int *first, *count;
    int32_t *weight;
    size_t first_capacity, count_capacity, weight_capacity;
};

/* The caller must zero this struct before its first use. To free it, call region_release() on `memory`. */
struct resample {
    struct region memory;
    struct resample_taps across, down;
    uint8_t *ring; /* ring buffer of horizontally resized rows, which the vertical pass reads */
    size_t ring_capacity;
    int next_in, next_out; /* the next input row and output row */
};

/* Start a new image. */
enum status resample_begin(struct resample *resample, const struct resample_axis *across,
                           const struct resample_axis *down);
/* Call for each input row in [down.begin, down.end), in order. `rgbx` starts at column `across.begin` and has 4 bytes
 * per pixel. Completed output rows are written to `rgb`, which has (size, size, 3) bytes. */
void resample_row(struct resample *resample, const uint8_t *rgbx, uint8_t *rgb);

/* For tests: non-zero disables the AVX2 path. Not thread-safe. */
void resample_force_plain(int plain);

#endif
