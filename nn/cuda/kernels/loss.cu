/* loss.cu - the linear layer's bias, and softmax cross-entropy with one warp per row. */
#include "comm/cuda/launch.h"
#include "nn/cuda/element.h"
#include "nn/cuda/kernels.h"

namespace
{

/* ---- bias ---- */

__global__ void __launch_bounds__(THREADS)
    bias_gradient_kernel(const float *dy, float *gradient, size_t rows, size_t columns, float scale)
{
    DYNAMIC_SHARED(float, shared); /* shape (blockDim.y, blockDim.x) */
    const unsigned slot = threadIdx.y * blockDim.x + threadIdx.x;
    const size_t column = (size_t)blockIdx.x * blockDim.x + threadIdx.x;
    float sum = 0;
    for (size_t row = threadIdx.y; column < columns && row < rows; row += blockDim.y)
        sum += dy[row * columns + column];
    shared[slot] = sum;
    add_lanes<1>(shared + slot);
    if (threadIdx.y == 0 && column < columns)
        gradient[column] = scale * shared[slot];
}

/* ---- cross-entropy ---- */

constexpr int ROW_WARPS = 4, LOSS_THREADS = ROW_WARPS * FULL_WARP, LOSS_BLOCKS = 4096;
#define BAD_LABEL UINT32_MAX

__device__ float warp_max(float v)
{
    for (int lanes = FULL_WARP / 2; lanes > 0; lanes /= 2) {
        const float other = __shfl_xor_sync(WHOLE_WARP, v, lanes);
        v = other > v || element_is_nan(other) ? other : v;
    }
    return v;
}

template <typename N> __device__ N warp_sum(N v)
{
    for (int lanes = FULL_WARP / 2; lanes > 0; lanes /= 2)
        v += __shfl_xor_sync(WHOLE_WARP, v, lanes);
    return v;
}

/* True if class k ranks above the correct class, or if either logit is NaN. On a tie, the lower index ranks higher. */
__device__ bool ahead(float logit, size_t k, float labels, size_t label)
{
    return !(logit <= labels) || (logit == labels && k < label);
}

template <typename T> __device__ void store_gradient(const struct cuda_cross_entropy &in, size_t e, float value)
{
    in.gradient[e] = value;
    narrow(value, static_cast<T *>(in.stored_gradient) + e);
}

template <typename T> __device__ void row_without_label(const struct cuda_cross_entropy &in, size_t row, unsigned lane)
{
    for (size_t k = lane; in.gradient && k < in.classes; k += FULL_WARP)
        store_gradient<T>(in, row * in.classes + k, 0);
    if (lane == 0)
        in.row_loss[row] = 0, in.row_rank[row] = BAD_LABEL;
}

/* Compute one row's loss and gradient with one warp. The gradient can safely overwrite the products, because every thread
 * reads the label's logit before the warp first synchronises. */
template <typename T> __device__ void row_loss(const struct cuda_cross_entropy &in, size_t row, unsigned lane)
{
    const auto logit = [&](size_t k) { return in.products[row * in.classes + k] + in.bias[k]; };
    const size_t label = (size_t)in.labels[row];
    const float labels = logit(label), classes = (float)in.classes;

    float most = labels, total = 0, sum = 0;
    uint32_t rank = 0;
    for (size_t k = lane; k < in.classes; k += FULL_WARP) {
        const float v = logit(k);
        most = v > most || element_is_nan(v) ? v : most;
        rank += k != label && ahead(v, k, labels, label);
    }
    most = warp_max(most);
    for (size_t k = lane; k < in.classes; k += FULL_WARP) {
        const float v = logit(k) - most;
        total += v;
        sum += expf(v);
    }
    sum = warp_sum(sum);
    total = warp_sum(total);
    rank = warp_sum(rank);
    if (lane == 0) {
        const float smooth = in.smoothing > 0 ? in.smoothing / classes * total : 0; /* avoids 0 * -infinity */
        in.row_loss[row] = logf(sum) - (1 - in.smoothing) * (labels - most) - smooth;
        in.row_rank[row] = rank;
    }
    const float share = 1 / sum, elsewhere = in.smoothing / classes, at_label = 1 - in.smoothing + elsewhere;
    for (size_t k = lane; in.gradient && k < in.classes; k += FULL_WARP) {
        const float probability = expf(logit(k) - most) * share;
        store_gradient<T>(in, row * in.classes + k, (probability - (k == label ? at_label : elsewhere)) * in.scale);
    }
}

__device__ void add_rows(const struct cuda_cross_entropy &in, double *shared)
{
    const volatile float *const row_loss = in.row_loss;
    const volatile uint32_t *const row_rank = in.row_rank;
    double sum = 0;
    uint32_t top1 = 0, top5 = 0, bad = 0;
    for (size_t row = threadIdx.x; row < in.rows; row += blockDim.x) {
        const uint32_t rank = row_rank[row];
        sum += (double)row_loss[row];
        top1 += rank < 1;
        top5 += rank < 5;
        bad += rank == BAD_LABEL;
    }
    sum = block_sum(sum, shared);
    uint32_t *const counts = reinterpret_cast<uint32_t *>(shared);
    top1 = block_sum(top1, counts);
    top5 = block_sum(top5, counts);
    bad = block_sum(bad, counts);
    if (threadIdx.x == 0)
        *in.loss = {sum, top1, top5, bad, 0};
}

template <typename T> __global__ void __launch_bounds__(LOSS_THREADS) loss_kernel(struct cuda_cross_entropy in)
{
    DYNAMIC_SHARED(double, shared);
    const unsigned lane = threadIdx.x % FULL_WARP, warp = threadIdx.x / FULL_WARP;
    for (size_t row = (size_t)blockIdx.x * ROW_WARPS + warp; row < in.rows; row += (size_t)gridDim.x * ROW_WARPS) {
        const int32_t label = in.labels[row];
        if (label < 0 || (size_t)label >= in.classes)
            row_without_label<T>(in, row, lane);
        else
            row_loss<T>(in, row, lane);
    }
    if (is_last_block(&in.loss->arrived, gridDim.x, reinterpret_cast<uint32_t *>(shared + LOSS_THREADS)))
        add_rows(in, shared);
}

} // namespace

int cuda_bias_gradient(cuda_stream stream, const float *dy, float *gradient, size_t rows, size_t columns, float scale)
{
    if (columns == 0)
        return 0;
    const struct columns_shape block = columns_shape(columns, 1);
    const unsigned blocks = (unsigned)ceil_div(columns, (size_t)block.across);
    return launch(bias_gradient_kernel, dim3(blocks), dim3(block.across, block.lanes), THREADS * sizeof(float), stream,
                  dy, gradient, rows, columns, scale);
}

int cuda_cross_entropy(cuda_stream stream, const struct cuda_cross_entropy *in)
{
    if (in->classes == 0 || in->classes > INT32_MAX || (in->gradient && !in->stored_gradient))
        return CUDA_BAD_ARGUMENT;
    const unsigned blocks = in->rows > 0 ? blocks_for(in->rows, ROW_WARPS, LOSS_BLOCKS) : 1;
    return with_storage(in->storage, [=](auto element) {
        return launch(loss_kernel<decltype(element)>, dim3(blocks), dim3(LOSS_THREADS),
                      (LOSS_THREADS + 1) * sizeof(double), stream, *in);
    });
}
