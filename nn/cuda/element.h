/* element.h - per-element arithmetic of the layers and updates, for device and host; compiles as C23, C++ and CUDA.
 *
 * Kernels are compiled with --fmad=false. A multiply-add is therefore fused only where the code calls fmaf().
 */
#ifndef CHORALE_NN_CUDA_ELEMENT_H
#define CHORALE_NN_CUDA_ELEMENT_H

#include <math.h>

#include "comm/cuda/element.h"
#include "nn/update.h"

/* ---- layers ---- */

ELEMENT bool element_is_nan(float value)
{
    return value != value; /* NOLINT(misc-redundant-expression): the NaN test */
}

ELEMENT bool element_is_finite(float value)
{
    return (element_bits(value) & 0x7fffffff) < ELEMENT_INFINITY;
}

/* True if a ReLU with output y passes the gradient. NaN counts as positive, so it propagates. */
ELEMENT bool element_open(float y)
{
    return !(y <= 0);
}

ELEMENT float element_relu(float value)
{
    return element_open(value) ? value : 0;
}

/* Apply batch norm to one element. `scale` is gamma divided by the standard deviation. */
ELEMENT float element_norm(float x, float mean, float scale, float beta)
{
    return fmaf(x - mean, scale, beta);
}

/* Input gradient of a batch norm, from the output gradient g and the per-channel coefficients a, b and c. */
ELEMENT float element_norm_gradient(float g, float x, float mean, float a, float b, float c)
{
    return fmaf(a, g, -fmaf(b, x - mean, c));
}

/* Add the n-th value to a running mean and sum of squared deviations (Welford); share = 1 / n. */
ELEMENT void element_welford(float value, float share, float *mean, float *squares)
{
    const float before = value - *mean;
    *mean = fmaf(before, share, *mean);
    *squares = fmaf(before, value - *mean, *squares);
}

/* ---- images ---- */

/* Linear interpolation along one axis: output = (1 - weight) * input[low] + weight * input[high]. */
struct element_tap {
    int low, high;
    float weight;
};

/* Return the two source pixels and the weight for output pixel `o`. The crop [begin, begin + extent) is resized to
 * `out` pixels. The source axis has `in` pixels. Pixel centres are clamped to the crop, as in nn/data/data.c. */
ELEMENT struct element_tap element_tap(int o, int out, float begin, float extent, int in)
{
    const float scale = extent / (float)out, centre = scale * ((float)o + 0.5F) - 0.5F;
    const float from = floorf(begin), source = (centre > 0 ? centre : 0) + (begin - from);
    int first = (int)from, last = (int)ceilf(begin + extent) - 1;
    if (first < 0)
        first = 0;
    if (first > in - 1)
        first = in - 1;
    if (last > in - 1)
        last = in - 1;
    if (last < first)
        last = first;
    struct element_tap tap;
    tap.low = first + (int)source < last ? first + (int)source : last;
    tap.high = tap.low + 1 <= last ? tap.low + 1 : tap.low;
    tap.weight = source - (float)(tap.low - first);
    return tap;
}

ELEMENT float element_between(float left, float right, float weight)
{
    return (1.0F - weight) * left + weight * right;
}

/* ---- updates ---- */

/* SGD with momentum for one weight w, with gradient g and velocity u. */
ELEMENT void element_sgd(float g, float *w, float *u, float rate, float momentum, float decay)
{
    *u = momentum * *u + (g + decay * *w);
    *w = *w - rate * *u;
}

/* Like element_sgd(), but with Nesterov momentum. */
ELEMENT void element_nesterov(float g, float *w, float *u, float rate, float momentum, float decay)
{
    const float decayed = g + decay * *w;
    *u = momentum * *u + decayed;
    *w = *w - rate * (decayed + momentum * *u);
}

/* LARS update of one weight. Unlike in SGD, the velocity v includes the learning rate. */
ELEMENT void element_lars(float g, float *w, float *v, float rate, float momentum, float decay)
{
    *v = momentum * *v + rate * (g + decay * *w);
    *w = *w - *v;
}

/* AdamW update of one weight, with the first moment u and the second moment v. */
ELEMENT void element_adamw(float g, float *w, float *u, float *v, float rate, const struct adamw_factors *by,
                           float decay)
{
    *u = by->beta1 * *u + by->rest1 * g;
    *v = by->beta2 * *v + by->rest2 * g * g;
    *w = (1 - rate * decay) * *w - by->step * *u / (sqrtf(*v) * by->unbias + ADAMW_EPSILON);
}

#endif
