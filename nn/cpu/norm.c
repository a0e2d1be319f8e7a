/* norm.c - see norm.h. A single thread sums each channel, so results do not depend on the thread count. */
#include "nn/cpu/norm.h"

#include <math.h>
#include <string.h>

static const double epsilon = 1e-5, momentum = 0.1; /* PyTorch's defaults */

static struct runs runs_of_block(const struct value *value, size_t images)
{
    size_t pixels = value_pixels(value) * value->block;
    if (value->folded)
        return (struct runs){.count = 1, .length = images * pixels, .stride = 0};
    return (struct runs){.count = images, .length = pixels, .stride = value_image_stride(value)};
}

static size_t trained_images(const struct norm *norm)
{
    return norm->share != nullptr ? norm->share->images : norm->x->images;
}

/* Zero a block's values for the images that pad a partial batch. */
static void clear_padding(const struct norm *norm, size_t block, float *values)
{
    const struct value *x = norm->x;
    for (size_t n = trained_images(norm); n < x->images; n++)
        memset(values + value_offset(x, n, block), 0, value_pixels(x) * x->block * sizeof *values);
}

/* Repeat a block's per-channel values to fill LANES floats. */
static void spread(const float *channel, size_t block, float *lane)
{
    for (size_t first = 0; first < LANES; first += block)
        memcpy(lane + first, channel, block * sizeof *lane);
}

/* Combine the LANES partial sums into one total per channel. The first `block` entries receive the totals. */
static void gather(double *lane, size_t block)
{
    for (size_t first = block; first < LANES; first += block) {
        for (size_t k = 0; k < block; k++)
            lane[k] += lane[first + k];
    }
}

/* Set scale and shift of channel c, so that y = scale * x + shift. */
static void set_coefficients(struct norm *norm, const float *parameters, size_t c, double mean, double variance)
{
    double inverse = 1 / sqrt(variance + epsilon), scale = (double)parameters[c] * inverse;
    norm->mean[c] = (float)mean;
    norm->inverse[c] = (float)inverse;
    norm->scale[c] = (float)scale;
    norm->shift[c] = (float)((double)parameters[norm->x->channels + c] - mean * scale);
}

/* The number of values per channel on this worker. */
static double values_of(const struct norm *norm)
{
    return (double)(trained_images(norm) * value_pixels(norm->x));
}

/* Compute the mean and biased variance of each channel in a block, in one pass. The channel's first pixel is subtracted
 * from every value, so that the variance stays accurate even if the mean is large. */
static void block_moments(const struct norm *norm, const float *x, const struct runs *runs, double *mean,
                          double *variance)
{
    size_t block = norm->x->block;
    double count = values_of(norm);
    float center[LANES];
    double sum[LANES] = {}, square[LANES] = {};
    spread(x, block, center);
    norm->kernels->statistics(runs, x, center, sum, square);
    gather(sum, block);
    gather(square, block);
    for (size_t k = 0; k < block; k++) {
        double offset = sum[k] / count;
        mean[k] = (double)center[k] + offset;
        variance[k] = square[k] / count - offset * offset;
        if (variance[k] < 0) /* rounding can make it negative; unlike fmax(), this test preserves a NaN */
            variance[k] = 0;
    }
}

/* Set the scale and shift of channel c, and update the channel's running statistics. */
static void set_channel(struct norm *norm, const float *parameters, float *state, size_t c, double mean,
                        double variance, double count)
{
    set_coefficients(norm, parameters, c, mean, variance);
    double unbiased = count > 1 ? variance * count / (count - 1) : variance;
    float *running_mean = state + c, *running_variance = state + norm->x->channels + c;
    *running_mean = (float)((1 - momentum) * (double)*running_mean + momentum * mean);
    *running_variance = (float)((1 - momentum) * (double)*running_variance + momentum * unbiased);
}

static void block_statistics(struct norm *norm, size_t first, const float *x, const struct runs *runs,
                             const float *parameters, float *state)
{
    double mean[LANES], variance[LANES];
    block_moments(norm, x, runs, mean, variance);
    for (size_t k = 0; k < norm->x->block; k++)
        set_channel(norm, parameters, state, first + k, mean[k], variance[k], values_of(norm));
}

static void block_result(const struct norm *norm, int k, const struct runs *runs, const float *addend, bool relu,
                         float *result)
{
    const size_t first = (size_t)k * norm->x->block, offset = (size_t)k * value_block_stride(norm->x);
    float scale[LANES], shift[LANES];
    spread(norm->scale + first, norm->x->block, scale);
    spread(norm->shift + first, norm->x->block, shift);
    norm->kernels->scale_shift(runs, norm->x->data + offset, addend ? addend + offset : nullptr, scale, shift, relu,
                               result + offset);
}

static void train_block(const struct norm *norm, int k, const struct runs *runs, const float *addend, bool relu,
                        float *result)
{
    if (trained_images(norm) > 0)
        block_result(norm, k, runs, addend, relu, result);
    clear_padding(norm, (size_t)k, result);
}

/* Fill the allreduce buffer with the element count, and each channel's sum and sum of squares. The buffer holds
 * doubles, because computing a variance from these sums loses precision. */
static void sum_channels(const struct norm *norm)
{
    const struct value *x = norm->x;
    const struct runs runs = runs_of_block(x, trained_images(norm));
    const double count = values_of(norm);
    double *sum = norm->exchanged + 1, *square = sum + x->channels;
    int blocks = (int)(x->channels / x->block);
    if (trained_images(norm) == 0) {
        memset(norm->exchanged, 0, norm_exchanged(x->channels) * sizeof *norm->exchanged);
        return;
    }
    norm->exchanged[0] = count;
#pragma omp parallel for schedule(static) num_threads(norm->threads)
    for (int k = 0; k < blocks; k++) {
        double mean[LANES], variance[LANES];
        const size_t first = (size_t)k * x->block;
        block_moments(norm, x->data + (size_t)k * value_block_stride(x), &runs, mean, variance);
        for (size_t c = 0; c < x->block; c++) {
            sum[first + c] = count * mean[c];
            square[first + c] = count * (variance[c] + mean[c] * mean[c]);
        }
    }
}

static enum status train_synchronised(struct norm *norm, const float *parameters, float *state, const float *addend,
                                      bool relu, float *result)
{
    const struct value *x = norm->x;
    const struct runs runs = runs_of_block(x, trained_images(norm));
    const double *sum = norm->exchanged + 1, *square = sum + x->channels;
    int blocks = (int)(x->channels / x->block);
    sum_channels(norm);
    TRY(norm->sums->add(norm->sums->context, norm->exchanged, norm_exchanged(x->channels)));
    norm->values = norm->exchanged[0];
    for (size_t c = 0; c < x->channels; c++) {
        const double mean = sum[c] / norm->values;
        double variance = square[c] / norm->values - mean * mean;
        if (variance < 0)
            variance = 0;
        set_channel(norm, parameters, state, c, mean, variance, norm->values);
    }
#pragma omp parallel for schedule(static) num_threads(norm->threads)
    for (int k = 0; k < blocks; k++)
        train_block(norm, k, &runs, addend, relu, result);
    return STATUS_OK;
}

enum status norm_train(struct norm *norm, const float *parameters, float *state, const float *addend, bool relu,
                       float *result)
{
    const struct value *x = norm->x;
    struct runs runs = runs_of_block(x, trained_images(norm));
    int blocks = (int)(x->channels / x->block);
    if (norm->sums != nullptr)
        return train_synchronised(norm, parameters, state, addend, relu, result);
#pragma omp parallel for schedule(static) num_threads(norm->threads)
    for (int k = 0; k < blocks; k++) {
        size_t first = (size_t)k * x->block, offset = (size_t)k * value_block_stride(x);
        if (trained_images(norm) > 0)
            block_statistics(norm, first, x->data + offset, &runs, parameters, state);
        train_block(norm, k, &runs, addend, relu, result);
    }
    return STATUS_OK;
}

void norm_evaluate(struct norm *norm, const float *parameters, const float *state, const float *addend, bool relu,
                   float *result)
{
    const struct value *x = norm->x;
    struct runs runs = runs_of_block(x, x->images);
    int blocks = (int)(x->channels / x->block);
    for (size_t c = 0; c < x->channels; c++)
        set_coefficients(norm, parameters, c, (double)state[c], (double)state[x->channels + c]);
#pragma omp parallel for schedule(static) num_threads(norm->threads)
    for (int k = 0; k < blocks; k++)
        block_result(norm, k, &runs, addend, relu, result);
}

/* Per-channel coefficients of the input gradient dx = a * g - b * (x - mean) - c, where g is the masked gradient.
 *   - a = gamma / stddev
 *   - b = a * average(g * (x - mean)) / stddev^2
 *   - c = a * average(g) */
struct input_coefficients {
    float a[LANES], b[LANES], c[LANES];
};

/* Compute a, b and c. `sum` is the sum of g, and `product` the sum of g * (x - mean), over `count` values. */
static void solve(const struct norm *norm, const struct norm_backward *in, size_t first, const double *sum,
                  const double *product, double count, struct input_coefficients *out)
{
    size_t block = norm->x->block;
    float a[LANES], b[LANES], c[LANES];
    for (size_t k = 0; k < block; k++) {
        double inverse = (double)norm->inverse[first + k], gain = (double)in->parameters[first + k] * inverse;
        a[k] = (float)gain;
        b[k] = (float)(gain * inverse * inverse * product[k] / count);
        c[k] = (float)(gain * sum[k] / count);
    }
    spread(a, block, out->a);
    spread(b, block, out->b);
    spread(c, block, out->c);
}

/* The state of one channel block in the backward pass. */
struct block {
    size_t first; /* the block's first channel */
    const struct runs *runs;
    float scale[LANES], shift[LANES], mean[LANES];
    struct norm_gradient operands;
    float *masked, *input_gradient;
    double sum[LANES], product[LANES]; /* this worker's sums of the masked gradient g and of g * (x - mean) */
};

static void block_open(const struct norm *norm, const struct norm_backward *in, int k, const struct runs *runs,
                       struct block *block)
{
    const size_t width = norm->x->block, offset = (size_t)k * value_block_stride(norm->x);
    *block = (struct block){.first = (size_t)k * width, .runs = runs};
    spread(norm->scale + block->first, width, block->scale);
    spread(norm->shift + block->first, width, block->shift);
    spread(norm->mean + block->first, width, block->mean);
    enum mask_kind by = in->addend ? MASK_BY_RESULT : MASK_BY_INPUT;
    block->operands = (struct norm_gradient){
        .x = norm->x->data + offset,
        .result = in->addend ? in->result + offset : nullptr,
        .gradient = in->gradient + offset,
        .more = in->more ? in->more + offset : nullptr,
        .scale = block->scale,
        .shift = block->shift,
        .mean = block->mean,
        .next = value_block_stride(norm->x),
        .mask = in->relu ? by : MASK_NONE,
    };
    block->masked = in->addend ? in->gradient + offset : nullptr;
    block->input_gradient = in->input_gradient + offset;
}

/* Compute the block's sums and the gradients of gamma and beta. */
static void block_reduce(const struct norm *norm, const struct norm_backward *in, struct block *block)
{
    const size_t width = norm->x->block, channels = norm->x->channels;
    if (trained_images(norm) > 0)
        norm->kernels->norm_reduce(block->runs, &block->operands, block->masked, block->sum, block->product);
    gather(block->sum, width);
    gather(block->product, width);
    for (size_t k = 0; k < width; k++) {
        const size_t c = block->first + k;
        in->parameter_gradient[c] = (float)(block->product[k] * (double)norm->inverse[c]);
        in->parameter_gradient[channels + c] = (float)block->sum[k];
    }
}

static void block_apply(const struct norm *norm, const struct norm_backward *in, struct block *block, const double *sum,
                        const double *product, double count)
{
    struct input_coefficients coefficients;
    clear_padding(norm, block->first / norm->x->block, in->input_gradient);
    if (trained_images(norm) == 0)
        return;
    solve(norm, in, block->first, sum, product, count, &coefficients);
    if (in->addend) { /* block_reduce() has already summed the output gradients and applied the ReLU mask */
        block->operands.more = nullptr;
        block->operands.mask = MASK_NONE;
    }
    norm->kernels->norm_apply(block->runs, &block->operands, coefficients.a, coefficients.b, coefficients.c,
                              block->input_gradient);
}

/* Backward pass of synchronised batch norm. Incoming gradients are already divided by the local batch size, which can
 * differ between workers. Undo that division for the allreduce, so that all images have equal weight. */
static enum status backward_synchronised(struct norm *norm, const struct norm_backward *in)
{
    const struct value *x = norm->x;
    const struct runs runs = runs_of_block(x, trained_images(norm));
    const double divisor = norm->share != nullptr ? norm->share->divisor : (double)x->images;
    double *sum = norm->exchanged, *product = sum + x->channels;
    int blocks = (int)(x->channels / x->block);
#pragma omp parallel for schedule(static) num_threads(norm->threads)
    for (int k = 0; k < blocks; k++) {
        struct block block;
        block_open(norm, in, k, &runs, &block);
        block_reduce(norm, in, &block);
        for (size_t c = 0; c < x->block; c++) {
            sum[block.first + c] = divisor * block.sum[c];
            product[block.first + c] = divisor * block.product[c];
        }
    }
    TRY(norm->sums->add(norm->sums->context, norm->exchanged, 2 * x->channels));
    for (size_t c = 0; c < 2 * x->channels; c++)
        norm->exchanged[c] /= divisor;
#pragma omp parallel for schedule(static) num_threads(norm->threads)
    for (int k = 0; k < blocks; k++) {
        struct block block;
        block_open(norm, in, k, &runs, &block);
        block_apply(norm, in, &block, sum + block.first, product + block.first, norm->values);
    }
    return STATUS_OK;
}

enum status norm_backward(struct norm *norm, const struct norm_backward *in)
{
    const struct value *x = norm->x;
    const struct runs runs = runs_of_block(x, trained_images(norm));
    int blocks = (int)(x->channels / x->block);
    if (norm->sums != nullptr)
        return backward_synchronised(norm, in);
#pragma omp parallel for schedule(static) num_threads(norm->threads)
    for (int k = 0; k < blocks; k++) {
        struct block block;
        block_open(norm, in, k, &runs, &block);
        block_reduce(norm, in, &block);
        block_apply(norm, in, &block, block.sum, block.product, values_of(norm));
    }
    return STATUS_OK;
}
