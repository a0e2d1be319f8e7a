/* kernels.h - the vector loops of batch norm, ReLU, residual addition and max pooling.
 *
 * Each loop is compiled for AVX-512, for AVX2 and for any CPU, and chosen at run time. All versions are
 * bit-identical, because none fuses multiply and add. Kernels are single-threaded; callers split channel blocks
 * among threads. */
#ifndef CHORALE_NN_CPU_KERNELS_H
#define CHORALE_NN_CPU_KERNELS_H

#include <stddef.h>
#include <stdint.h>

constexpr int TRANSPOSED = 8; /* transpose() works on blocks of this many rows and columns */

/* Each loop iteration processes LANES floats. A per-channel operand, such as the mean, must be an array of LANES floats
 * that repeats the values of its 8 or 16 channels. */
constexpr int LANES = 32;

/* The memory ranges that hold one block of 8 or 16 channels for the whole batch. There are `count` ranges that start
 * `stride` floats apart. Each range holds `length` floats, a multiple of 8. */
struct runs {
    size_t count, length, stride;
};

/* How the backward pass finds the elements that ReLU set to zero. Their gradient is masked to zero. */
enum mask_kind {
    MASK_NONE,
    MASK_BY_INPUT, /* recompute ReLU's input as scale * x + shift */
    MASK_BY_RESULT /* read the output that the forward pass stored */
};

/* Operands of batch norm's backward pass. `scale`, `shift` and `mean` each hold LANES floats. */
struct norm_gradient {
    const float *x;               /* input of the batch norm                              */
    const float *result;          /* used only with MASK_BY_RESULT */
    const float *gradient, *more; /* the output gradient is `gradient` + `more`; `more` may be NULL */
    const float *scale, *shift;   /* used only with MASK_BY_INPUT */
    const float *mean;
    size_t next; /* floats from `x` to the next block of channels, which norm_apply() prefetches */
    enum mask_kind mask;
};

struct kernels {
    const char *name;
    /* Add (x - center) to `sum` and (x - center)^2 to `square`. Both arrays hold LANES partial sums. */
    void (*statistics)(const struct runs *runs, const float *x, const float *center, double *sum, double *square);
    /* y = scale * x + shift + add, then the optional ReLU. `add` may be NULL. */
    void (*scale_shift)(const struct runs *runs, const float *x, const float *add, const float *scale,
                        const float *shift, bool relu, float *y);
    /* Let g be the output gradient after the ReLU mask. Add g to `sum` and g * (x - mean) to `product`. Both arrays
     * hold LANES partial sums. If `masked` is not NULL, it receives g. */
    void (*norm_reduce)(const struct runs *runs, const struct norm_gradient *in, float *masked, double *sum,
                        double *product);
    /* dx = a * g - b * (x - mean) - c, where g is the masked gradient. `dx` may alias in->gradient or in->more. */
    void (*norm_apply)(const struct runs *runs, const struct norm_gradient *in, const float *a, const float *b,
                       const float *c, float *dx);
    /* Add `x` to `y`. `count` must be a multiple of 8. */
    void (*add)(const float *x, float *y, size_t count);
    /* Transpose a block of 8x8 floats. */
    void (*transpose)(const float *from, float *to);
    /* Compute one output pixel of max pooling for `lanes` channels (a multiple of 8). The window has `taps` pixels.
     * Pixel t starts at x[offset[t]]; a negative offset marks padding. `which` receives the index of the first
     * maximum. */
    void (*pool_forward)(const float *x, const ptrdiff_t *offset, int taps, size_t lanes, float *y, uint8_t *which);
    /* Add the pixel's gradient to the input that held the maximum. */
    void (*pool_backward)(const float *gradient, const uint8_t *which, const ptrdiff_t *offset, int taps, size_t lanes,
                          float *dx);
};

const struct kernels *kernels_select(void);
/* The fastest kernels for tensors with `block` channels per block. All lengths must be multiples of `block`. */
const struct kernels *kernels_for_block(int block);
const struct kernels *kernels_plain(void); /* for tests */

#endif
