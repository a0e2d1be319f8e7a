/* norm.cu - batch norm fused with the residual addition and ReLU: forward, evaluation, backward.
 *
 * Sums over rows have two stages. The first splits channels and rows over about 500 blocks, to fill the GPU for any
 * shape. A thread handles W adjacent channels in a strided subset of the rows. W is 8 if the channel count is a
 * multiple of 8, else 1. The second stage adds the blocks' partial sums. It does so in f32, because most GPUs are 32 to
 * 64 times slower in f64. A value passes through at most 21 additions there, so little accuracy is lost.
 *
 * The kernels that write y and dx treat the tensor as a flat array. With W = 8, each thread stays with the same
 * channels and keeps their coefficients in registers.
 *
 * Against f64, 1 / standard deviation of a channel with 3.2 million values has a relative error of 6e-9 if the mean
 * equals the deviation, 1.4e-6 if it is 17,000 times as large, and 3.5e-3 at 1,700,000 times (kernels run on a CPU).
 */
#include "nn/cuda/kernels/device.h"

namespace
{

constexpr int BLOCKS_AIM = 512, ROWS_A_LANE = 8, UNROLL = 4, APPLY_BLOCKS = 2048, FINISH_LANES = 32;

/* ---- the grid of the first stage ---- */

struct parts {
    size_t per; /* rows that each thread block sums; the last block can have fewer */
    unsigned count;
};

int width_of(size_t channels)
{
    return channels % PACK == 0 ? PACK : 1;
}

unsigned groups_of(size_t channels)
{
    const int width = width_of(channels);
    return (unsigned)ceil_div(channels, columns_shape(channels, width).across * (size_t)width);
}

struct parts parts_of(size_t rows, size_t channels)
{
    const struct columns_shape shape = columns_shape(channels, width_of(channels));
    const size_t groups = groups_of(channels), useful = ceil_div(rows, (size_t)shape.lanes * ROWS_A_LANE);
    size_t count = groups < BLOCKS_AIM ? BLOCKS_AIM / groups : 1;
    if (count > useful)
        count = useful;
    struct parts parts;
    parts.per = ceil_div(rows, count);
    parts.count = (unsigned)ceil_div(rows, parts.per);
    return parts;
}

__device__ size_t part_rows(size_t rows, size_t per, size_t part)
{
    const size_t left = rows - part * per;
    return left < per ? left : per;
}

/* Return the address of one block's partial result. `partial` has the shape (parts, 2, channels). */
__device__ float *partial_at(float *partial, size_t part, int which, size_t channels, size_t channel)
{
    return partial + (part * 2 + (size_t)which) * channels + channel;
}

/* ---- statistics ---- */

template <typename T, int W>
__global__ void __launch_bounds__(THREADS)
    statistics_kernel(const T *x, size_t rows, size_t channels, size_t per, float *partial)
{
    DYNAMIC_SHARED(struct element_moments, shared); /* shape (blockDim.y, blockDim.x, W) */
    const unsigned lane = threadIdx.y, lanes = blockDim.y;
    const size_t channel = ((size_t)blockIdx.x * blockDim.x + threadIdx.x) * W;
    const size_t begin = blockIdx.y * per, end = begin + part_rows(rows, per, blockIdx.y);
    const bool inside = channel < channels;
    float count = 0, mean[W] = {0}, squares[W] = {0};

    size_t row = begin + lane;
    for (; inside && row + (UNROLL - 1) * lanes < end; row += UNROLL * lanes) {
        float v[UNROLL][W]; /* Load several rows before using them, to hide memory latency. */
#pragma unroll
        for (int u = 0; u < UNROLL; u++)
            load_wide<W>(x + (row + (size_t)u * lanes) * channels + channel, v[u]);
#pragma unroll
        for (int u = 0; u < UNROLL; u++) {
            const float share = 1.0F / ++count;
#pragma unroll
            for (int k = 0; k < W; k++)
                element_welford(v[u][k], share, &mean[k], &squares[k]);
        }
    }
    for (; inside && row < end; row += lanes) {
        float v[W];
        load_wide<W>(x + row * channels + channel, v);
        const float share = 1.0F / ++count;
#pragma unroll
        for (int k = 0; k < W; k++)
            element_welford(v[k], share, &mean[k], &squares[k]);
    }

    const unsigned slot = (lane * blockDim.x + threadIdx.x) * W;
#pragma unroll
    for (int k = 0; k < W; k++)
        shared[slot + (unsigned)k] = {count, mean[k], squares[k]};
    __syncthreads();
    for (unsigned half = lanes / 2; half > 0; half /= 2) {
        if (lane < half) {
#pragma unroll
            for (int k = 0; k < W; k++)
                shared[slot + (unsigned)k] =
                    element_merge(shared[slot + (unsigned)k], shared[slot + half * blockDim.x * W + (unsigned)k]);
        }
        __syncthreads();
    }
    if (lane == 0 && inside) {
#pragma unroll
        for (int k = 0; k < W; k++) {
            *partial_at(partial, blockIdx.y, 0, channels, channel + (size_t)k) = shared[slot + (unsigned)k].mean;
            *partial_at(partial, blockIdx.y, 1, channels, channel + (size_t)k) = shared[slot + (unsigned)k].squares;
        }
    }
}

/* Return the sum over threadIdx.y to every thread. `shared` must hold one element per thread of the block. */
__device__ float lanes_sum(float value, float *shared)
{
    const unsigned slot = threadIdx.y * blockDim.x + threadIdx.x;
    shared[slot] = value;
    add_lanes<1>(shared + slot);
    const float sum = shared[threadIdx.x];
    __syncthreads();
    return sum;
}

__device__ float inverse_deviation(float variance, float epsilon)
{
    return 1 / sqrtf(variance + epsilon);
}

/* Update a running statistic. In this form, the rounding of 1 - momentum cannot bias it. */
__device__ void move_towards(float *running, float value, float momentum)
{
    *running = fmaf(momentum, value - *running, *running);
}

struct statistics_finish {
    float *partial;
    size_t channels;
    unsigned parts;
    float row_share, part_share, last_share; /* fractions of all rows: in one row, a full part and the last part */
    float unbias;                            /* turns the batch's variance into the unbiased one */
    float epsilon, momentum;
    float *mean, *inverse, *running_mean, *running_variance;

    __device__ float share(unsigned part) const
    {
        return part + 1 < parts ? part_share : last_share;
    }
};

/* The parts' means are taken relative to the first one. Rounding errors are then proportional to the standard deviation,
 * however large the mean is. All terms of the variance are positive, so none cancels another. */
__global__ void __launch_bounds__(FULL_WARP *FINISH_LANES) statistics_finish_kernel(struct statistics_finish in)
{
    DYNAMIC_SHARED(float, shared);
    const size_t channel = (size_t)blockIdx.x * blockDim.x + threadIdx.x;
    const bool inside = channel < in.channels;
    const float origin = inside ? *partial_at(in.partial, 0, 0, in.channels, channel) : 0;

    float offset = 0;
    for (unsigned part = threadIdx.y; inside && part < in.parts; part += blockDim.y)
        offset = fmaf(in.share(part), *partial_at(in.partial, part, 0, in.channels, channel) - origin, offset);
    offset = lanes_sum(offset, shared);

    float variance = 0;
    for (unsigned part = threadIdx.y; inside && part < in.parts; part += blockDim.y) {
        const float apart = *partial_at(in.partial, part, 0, in.channels, channel) - origin - offset;
        const float within = in.row_share * *partial_at(in.partial, part, 1, in.channels, channel);
        variance += fmaf(in.share(part) * apart, apart, within);
    }
    variance = lanes_sum(variance, shared);

    if (!inside || threadIdx.y != 0)
        return;
    const float mean = origin + offset;
    in.mean[channel] = mean;
    in.inverse[channel] = inverse_deviation(variance, in.epsilon);
    if (in.running_mean) {
        move_towards(in.running_mean + channel, mean, in.momentum);
        move_towards(in.running_variance + channel, variance * in.unbias, in.momentum);
    }
}

float fraction(size_t some, size_t all)
{
    return (float)((double)some / (double)all);
}

int finish_statistics(cuda_stream stream, const struct cuda_norm *norm, const struct cuda_norm_forward *forward,
                      const struct parts &parts)
{
    const size_t rows = norm->rows;
    struct statistics_finish finish;
    finish.partial = static_cast<float *>(norm->workspace);
    finish.channels = norm->channels;
    finish.parts = parts.count;
    finish.row_share = fraction(1, rows);
    finish.part_share = fraction(parts.per, rows);
    finish.last_share = fraction(rows - (parts.count - 1) * parts.per, rows);
    finish.unbias = rows > 1 ? fraction(rows, rows - 1) : 1;
    finish.epsilon = (float)norm->epsilon;
    finish.momentum = (float)forward->momentum;
    finish.mean = norm->mean;
    finish.inverse = norm->inverse;
    finish.running_mean = forward->running_mean;
    finish.running_variance = forward->running_variance;
    return launch(statistics_finish_kernel, dim3((unsigned)ceil_div(norm->channels, (size_t)FULL_WARP)),
                  dim3(FULL_WARP, FINISH_LANES), FULL_WARP * FINISH_LANES * sizeof(float), stream, finish);
}

/* ---- result ---- */

/* Return a ReLU mask with one bit for each of the first n outputs; n is at most 8. */
__device__ uint8_t mask_of(const float *y, int n)
{
    unsigned open = 0;
#pragma unroll
    for (int k = 0; k < PACK; k++)
        open |= (unsigned)(k < n && element_open(y[k])) << k;
    return (uint8_t)open;
}

/* Coefficients of a channel: y = (x - mean) * scale + beta. */
struct coefficients {
    /* Training passes `inverse` (1 / standard deviation). Evaluation passes `variance` instead. */
    const float *mean, *inverse, *variance, *gamma, *beta;
    float epsilon;

    __device__ float scale(size_t c) const
    {
        const float inverse_of = variance ? inverse_deviation(variance[c], epsilon) : inverse[c];
        return inverse_of * gamma[c];
    }
};

template <typename T> struct result_pass {
    struct coefficients in;
    const T *x, *addend;
    T *y;
    uint8_t *mask;
    size_t count, channels;
    bool relu;

    __device__ void operator()(size_t e, int n, const float *mean, const float *scale, const float *beta) const
    {
        float v[PACK], z[PACK];
        load(x + e, n, v);
#pragma unroll
        for (int k = 0; k < PACK; k++)
            v[k] = element_norm(v[k], mean[k], scale[k], beta[k]);
        if (addend) {
            load(addend + e, n, z);
#pragma unroll
            for (int k = 0; k < PACK; k++)
                v[k] += z[k];
        }
#pragma unroll
        for (int k = 0; k < PACK; k++)
            v[k] = rounded<T>(relu ? element_relu(v[k]) : v[k]);
        store(y + e, n, v);
        if (mask)
            mask[e / PACK] = mask_of(v, n);
    }
};

/* Return the loop stride: the grid's thread count, rounded down to a multiple of the number of channel groups. With
 * this stride, a thread handles the same channels in every iteration. */
__device__ size_t steady_threads(size_t groups)
{
    return thread_count() / groups * groups;
}

template <typename T> __global__ void __launch_bounds__(THREADS) result_kernel(struct result_pass<T> pass)
{
    float mean[PACK], scale[PACK], beta[PACK];
    if (pass.channels % PACK == 0) {
        const size_t groups = pass.channels / PACK, threads = steady_threads(groups), first = thread_index();
        if (first >= threads)
            return;
#pragma unroll
        for (int k = 0; k < PACK; k++) {
            const size_t c = first % groups * PACK + (size_t)k;
            mean[k] = pass.in.mean[c], scale[k] = pass.in.scale(c), beta[k] = pass.in.beta[c];
        }
        for (size_t p = first; p * PACK < pass.count; p += threads)
            pass(p * PACK, PACK, mean, scale, beta);
        return;
    }
    for (size_t p = thread_index(); p * PACK < pass.count; p += thread_count()) {
        const size_t left = pass.count - p * PACK;
        for (int k = 0; k < PACK; k++) {
            const size_t c = (p * PACK + (size_t)k) % pass.channels;
            mean[k] = pass.in.mean[c], scale[k] = pass.in.scale(c), beta[k] = pass.in.beta[c];
        }
        pass(p * PACK, left < PACK ? (int)left : PACK, mean, scale, beta);
    }
}

unsigned pass_blocks(size_t count)
{
    return blocks_for(ceil_div(count, (size_t)PACK), THREADS, APPLY_BLOCKS);
}

/* True if the largest allowed grid has too few threads. The kernels need one thread per group of adjacent channels. */
bool too_many_channels(size_t channels)
{
    return channels / (size_t)width_of(channels) > (size_t)APPLY_BLOCKS * THREADS;
}

template <typename T>
int result(cuda_stream stream, const struct cuda_norm *norm, const struct cuda_norm_forward *forward,
           const struct coefficients &in)
{
    const struct result_pass<T> pass = {
        in, static_cast<const T *>(norm->x), static_cast<const T *>(forward->addend), static_cast<T *>(forward->y),
            norm->relu ? forward->mask : NULL, norm->rows * norm->channels, norm->channels, norm->relu
    };
    return launch(result_kernel<T>, dim3(pass_blocks(pass.count)), dim3(THREADS), 0, stream, pass);
}

template <typename T, int W>
int forward_stages(cuda_stream stream, const struct cuda_norm *norm, const struct cuda_norm_forward *forward)
{
    const struct columns_shape shape = columns_shape(norm->channels, W);
    const struct parts parts = parts_of(norm->rows, norm->channels);
    float *const partial = static_cast<float *>(norm->workspace);
    LAUNCHED(launch(statistics_kernel<T, W>, dim3(groups_of(norm->channels), parts.count),
                    dim3(shape.across, shape.lanes), THREADS * W * sizeof(struct element_moments), stream,
                    static_cast<const T *>(norm->x), norm->rows, norm->channels, parts.per, partial));
    LAUNCHED(finish_statistics(stream, norm, forward, parts));
    const struct coefficients in = {norm->mean, norm->inverse, NULL, norm->gamma, norm->beta, 0};
    return result<T>(stream, norm, forward, in);
}

/* ---- backward ---- */

/* How the backward pass gets the ReLU mask: all ones (no ReLU), read from memory, or recomputed from x. */
enum open_by { OPEN_ALL, OPEN_MASK, OPEN_INPUT };

template <typename T> struct gradient_source {
    const T *x, *dy, *more;
    const uint8_t *mask;
    enum open_by by;
};

/* Return the ReLU mask bits of the W elements that start at index e. `v` holds the values of x at these elements. */
template <int W, typename T>
__device__ unsigned open_bits(const struct gradient_source<T> &in, size_t e, const float *v, const float *mean,
                              const float *scale, const float *beta)
{
    if (in.by == OPEN_ALL)
        return ~0U;
    if (in.by == OPEN_MASK)
        return (unsigned)in.mask[e / PACK] >> e % PACK; /* All W mask bits are in this one byte. */
    unsigned open = 0;
#pragma unroll
    for (int k = 0; k < W; k++)
        open |= (unsigned)element_open(rounded<T>(element_norm(v[k], mean[k], scale[k], beta[k]))) << k;
    return open;
}

/* Load the output gradient of W elements into g, and apply the ReLU mask. */
template <int W, typename T>
__device__ void gradient_of(const struct gradient_source<T> &in, size_t e, const float *v, const float *mean,
                            const float *scale, const float *beta, float *g)
{
    load_wide<W>(in.dy + e, g);
    if (in.more) {
        float more[W];
        load_wide<W>(in.more + e, more);
#pragma unroll
        for (int k = 0; k < W; k++)
            g[k] += more[k];
    }
    const unsigned open = open_bits<W>(in, e, v, mean, scale, beta);
#pragma unroll
    for (int k = 0; k < W; k++)
        g[k] = open >> k & 1 ? g[k] : 0;
}

/* The first backward stage sums g and g * (x - mean), where g is the output gradient after the ReLU mask. If `dz` is
 * not NULL, g is first rounded to T and stored in `dz`. */
template <typename T> struct sums_pass {
    struct gradient_source<T> in;
    const float *mean, *inverse, *gamma, *beta;
    T *dz;
    size_t rows, channels, per;
    float *partial;
};

template <int W, typename T>
__device__ void sums_row(const struct sums_pass<T> &pass, size_t e, const float *mean, const float *scale,
                         const float *beta, float *sum, float *product)
{
    float v[W], g[W];
    load_wide<W>(pass.in.x + e, v);
    gradient_of<W>(pass.in, e, v, mean, scale, beta, g);
    if (pass.dz) {
#pragma unroll
        for (int k = 0; k < W; k++)
            g[k] = rounded<T>(g[k]);
        store_wide<W>(pass.dz + e, g);
    }
#pragma unroll
    for (int k = 0; k < W; k++) {
        sum[k] += g[k];
        product[k] = fmaf(g[k], v[k] - mean[k], product[k]);
    }
}

template <typename T, int W> __global__ void __launch_bounds__(THREADS) sums_kernel(struct sums_pass<T> pass)
{
    DYNAMIC_SHARED(float, shared); /* shape (blockDim.y, blockDim.x, W, 2) */
    const unsigned lane = threadIdx.y, lanes = blockDim.y;
    const size_t channels = pass.channels;
    const size_t channel = ((size_t)blockIdx.x * blockDim.x + threadIdx.x) * W;
    const size_t begin = blockIdx.y * pass.per, end = begin + part_rows(pass.rows, pass.per, blockIdx.y);
    const bool inside = channel < channels;
    float sum[W] = {0}, product[W] = {0}, mean[W] = {0}, scale[W] = {0}, beta[W] = {0};
#pragma unroll
    for (int k = 0; k < W; k++) {
        const size_t c = channel + (size_t)k;
        if (inside)
            mean[k] = pass.mean[c], scale[k] = pass.inverse[c] * pass.gamma[c], beta[k] = pass.beta[c];
    }
#pragma unroll 2
    for (size_t row = begin + lane; inside && row < end; row += lanes)
        sums_row<W>(pass, row * channels + channel, mean, scale, beta, sum, product);

    const unsigned slot = (lane * blockDim.x + threadIdx.x) * W * 2;
#pragma unroll
    for (unsigned k = 0; k < W; k++)
        shared[slot + 2 * k] = sum[k], shared[slot + 2 * k + 1] = product[k];
    add_lanes<2 * W>(shared + slot);
    if (lane == 0 && inside) {
#pragma unroll
        for (unsigned k = 0; k < W; k++) {
            *partial_at(pass.partial, blockIdx.y, 0, channels, channel + k) = shared[slot + 2 * k];
            *partial_at(pass.partial, blockIdx.y, 1, channels, channel + k) = shared[slot + 2 * k + 1];
        }
    }
}

/* The second stage computes the coefficients b and c of each channel. Here avg() is the mean over all rows:
 *     dx = gamma * inverse * (g - avg(g) - (x - mean) * inverse^2 * avg(g * (x - mean)))
 *        = a * g - b * (x - mean) - c */
struct sums_finish {
    float *partial;
    float row_share; /* 1 / rows */
    size_t channels;
    unsigned parts;
    const float *inverse, *gamma;
    float *b, *c, *dgamma, *dbeta;
    float scale;
};

__global__ void __launch_bounds__(FULL_WARP *FINISH_LANES) sums_finish_kernel(struct sums_finish in)
{
    DYNAMIC_SHARED(float, shared);
    const size_t channel = (size_t)blockIdx.x * blockDim.x + threadIdx.x;
    const bool inside = channel < in.channels;
    float sum = 0, product = 0;
    for (unsigned part = threadIdx.y; inside && part < in.parts; part += blockDim.y) {
        sum += *partial_at(in.partial, part, 0, in.channels, channel);
        product += *partial_at(in.partial, part, 1, in.channels, channel);
    }
    sum = lanes_sum(sum, shared);
    product = lanes_sum(product, shared);

    if (!inside || threadIdx.y != 0)
        return;
    const float inverse = in.inverse[channel], gain = in.gamma[channel] * inverse;
    const float normalised = product * inverse; /* This comes first, because inverse^3 could underflow. */
    in.b[channel] = gain * inverse * (normalised * in.row_share);
    in.c[channel] = gain * (sum * in.row_share);
    in.dgamma[channel] = in.scale * normalised;
    in.dbeta[channel] = in.scale * sum;
}

/* The third stage writes dx. */
template <typename T> struct input_pass {
    struct gradient_source<T> in;
    const float *mean, *inverse, *gamma, *beta, *b, *c;
    T *dx;
    size_t count, channels;
};

template <int W> struct input_coefficients {
    float mean[W], a[W], beta[W], b[W], c[W];
};

template <int W, typename T>
__device__ void input_gradient(const struct input_pass<T> &pass, size_t e, const struct input_coefficients<W> &by)
{
    float v[W], g[W];
    load_wide<W>(pass.in.x + e, v);
    gradient_of<W>(pass.in, e, v, by.mean, by.a, by.beta, g);
#pragma unroll
    for (int k = 0; k < W; k++)
        g[k] = element_norm_gradient(g[k], v[k], by.mean[k], by.a[k], by.b[k], by.c[k]);
    store_wide<W>(pass.dx + e, g);
}

template <typename T, int W> __global__ void __launch_bounds__(THREADS) input_kernel(struct input_pass<T> pass)
{
    const size_t groups = pass.channels / W, threads = steady_threads(groups), first = thread_index();
    if (first >= threads)
        return;
    struct input_coefficients<W> by;
#pragma unroll
    for (int k = 0; k < W; k++) {
        const size_t c = first % groups * W + (size_t)k;
        by.mean[k] = pass.mean[c], by.a[k] = pass.inverse[c] * pass.gamma[c], by.beta[k] = pass.beta[c];
        by.b[k] = pass.b[c], by.c[k] = pass.c[c];
    }
    for (size_t p = first; p * W < pass.count; p += threads)
        input_gradient<W>(pass, p * W, by);
}

template <typename T, int W>
int backward_stages(cuda_stream stream, const struct cuda_norm *norm, const struct cuda_norm_backward *backward)
{
    const size_t channels = norm->channels, count = norm->rows * channels;
    const struct columns_shape shape = columns_shape(channels, W);
    const struct parts parts = parts_of(norm->rows, channels);
    float *const partial = static_cast<float *>(norm->workspace);
    float *const b = partial + (size_t)parts.count * 2 * channels, *const c = b + channels;
    enum open_by by = OPEN_ALL;
    if (norm->relu)
        by = backward->mask ? OPEN_MASK : OPEN_INPUT;

    struct gradient_source<T> in = {
        static_cast<const T *>(norm->x), static_cast<const T *>(backward->dy),
            static_cast<const T *>(backward->more), backward->mask, by
    };
    T *const dz = static_cast<T *>(backward->dz);
    const struct sums_pass<T> sums = {
        in, norm->mean, norm->inverse, norm->gamma, norm->beta, dz, norm->rows, channels, parts.per, partial
    };
    LAUNCHED(launch(sums_kernel<T, W>, dim3(groups_of(channels), parts.count), dim3(shape.across, shape.lanes),
                    THREADS * W * 2 * sizeof(float), stream, sums));
    const struct sums_finish finish = {
        partial, fraction(1, norm->rows), channels,        parts.count,    norm->inverse, norm->gamma, b,
        c,       backward->dgamma,        backward->dbeta, backward->scale};
    LAUNCHED(launch(sums_finish_kernel, dim3((unsigned)ceil_div(channels, (size_t)FULL_WARP)),
                    dim3(FULL_WARP, FINISH_LANES), FULL_WARP * FINISH_LANES * sizeof(float), stream, finish));
    if (dz) { /* sums_kernel has already stored the masked output gradient in `dz`. */
        in.dy = dz;
        in.more = NULL;
        in.by = OPEN_ALL;
    }
    const struct input_pass<T> pass = {
        in, norm->mean, norm->inverse, norm->gamma, norm->beta, b, c, static_cast<T *>(backward->dx), count, channels
    };
    return launch(input_kernel<T, W>, dim3(blocks_for(count / W, THREADS, APPLY_BLOCKS)), dim3(THREADS), 0, stream,
                  pass);
}

bool bad_norm(const struct cuda_norm *norm)
{
    return norm->channels == 0 || too_many_channels(norm->channels) || !aligned_16(norm->x);
}

} // namespace

size_t cuda_norm_workspace(size_t rows, size_t channels)
{
    if (rows == 0 || channels == 0)
        return 0;
    return ((size_t)parts_of(rows, channels).count + 1) * 2 * channels * sizeof(float);
}

int cuda_norm_forward(cuda_stream stream, const struct cuda_norm *norm, const struct cuda_norm_forward *forward)
{
    if (bad_norm(norm) || !aligned_16(forward->addend) || !aligned_16(forward->y))
        return CUDA_BAD_ARGUMENT;
    if (norm->rows == 0)
        return 0;
    return with_layout(norm->storage, norm->channels, [=](auto element, auto width) {
        return forward_stages<decltype(element), decltype(width)::value>(stream, norm, forward);
    });
}

int cuda_norm_infer(cuda_stream stream, const struct cuda_norm *norm, const struct cuda_norm_forward *forward)
{
    if (bad_norm(norm) || !aligned_16(forward->addend) || !aligned_16(forward->y) || !forward->running_mean)
        return CUDA_BAD_ARGUMENT;
    if (norm->rows == 0)
        return 0;
    const struct coefficients in = {forward->running_mean, NULL,       forward->running_variance,
                                    norm->gamma,           norm->beta, (float)norm->epsilon};
    return with_storage(norm->storage,
                        [=](auto element) { return result<decltype(element)>(stream, norm, forward, in); });
}

int cuda_norm_backward(cuda_stream stream, const struct cuda_norm *norm, const struct cuda_norm_backward *backward)
{
    if (bad_norm(norm) || !aligned_16(backward->dy) || !aligned_16(backward->more) || !aligned_16(backward->dz) ||
        !aligned_16(backward->dx) || (backward->dz && backward->dz == backward->dx))
        return CUDA_BAD_ARGUMENT;
    if (norm->rows == 0)
        return 0;
    return with_layout(norm->storage, norm->channels, [=](auto element, auto width) {
        return backward_stages<decltype(element), decltype(width)::value>(stream, norm, backward);
    });
}
