/* pool.cu - global average pooling. A thread handles W = 8 or 1 channels. */
#include "comm/cuda/launch.h"
#include "nn/cuda/element.h"
#include "nn/cuda/kernels.h"

namespace
{

enum { POOL_THREADS = 128, GRID_SIDE = 65535 };

bool bad_shape(const struct cuda_shape *shape, const void *x, const void *y)
{
    return shape->images < 0 || shape->height < 1 || shape->width < 1 || shape->channels < 1 || !aligned_16(x) ||
           !aligned_16(y);
}

/* Without the second bound, ptxas spills registers on sm_100 to fit more blocks. */
template <int W, typename F>
__global__ void __launch_bounds__(POOL_THREADS, 1) each_group_kernel(struct cuda_shape shape, F f)
{
    const unsigned groups = (unsigned)(shape.channels / W);
    const size_t row = (size_t)shape.width * groups;
    for (int n = (int)blockIdx.z; n < shape.images; n += (int)gridDim.z) {
        for (int y = (int)blockIdx.y; y < shape.height; y += (int)gridDim.y) {
            for (size_t i = thread_index(); i < row; i += thread_count())
                f(n, y, (int)(i / groups), (int)(i % groups) * W);
        }
    }
}

/* Launch a kernel that calls f(image, row, column, first channel) for each pixel and each group of W channels. */
template <int W, typename F> int each_group(cuda_stream stream, const struct cuda_shape &shape, F f)
{
    if (shape.images == 0)
        return 0;
    const dim3 grid(blocks_for((size_t)shape.width * (size_t)(shape.channels / W), POOL_THREADS, PASS_BLOCKS),
                    blocks_for((size_t)shape.height, 1, GRID_SIDE), blocks_for((size_t)shape.images, 1, GRID_SIDE));
    return launch(each_group_kernel<W, F>, grid, dim3(POOL_THREADS), 0, stream, shape, f);
}

__device__ size_t at(int n, int y, int x, int c, const struct cuda_shape &shape)
{
    const size_t pixel = ((size_t)n * (size_t)shape.height + (size_t)y) * (size_t)shape.width + (size_t)x;
    return pixel * (size_t)shape.channels + (size_t)c;
}

/* A block handles some channels of one image and splits the pixels over threadIdx.y. */
template <typename T, int W>
__global__ void __launch_bounds__(THREADS) average_kernel(const T *x, T *y, int images, size_t pixels, size_t channels)
{
    DYNAMIC_SHARED(float, shared); /* shape (blockDim.y, blockDim.x, W) */
    const unsigned lane = threadIdx.y, lanes = blockDim.y, slot = (lane * blockDim.x + threadIdx.x) * W;
    const size_t channel = ((size_t)blockIdx.x * blockDim.x + threadIdx.x) * W;
    const bool inside = channel < channels;
    for (int n = (int)blockIdx.y; n < images; n += (int)gridDim.y) {
        float sum[W] = {};
        for (size_t pixel = lane; inside && pixel < pixels; pixel += lanes) {
            float v[W];
            load_wide<W>(x + ((size_t)n * pixels + pixel) * channels + channel, v);
#pragma unroll
            for (int k = 0; k < W; k++)
                sum[k] += v[k];
        }
#pragma unroll
        for (int k = 0; k < W; k++)
            shared[slot + (unsigned)k] = sum[k];
        add_lanes<W>(shared + slot);
        if (lane == 0 && inside) {
#pragma unroll
            for (int k = 0; k < W; k++)
                sum[k] = shared[slot + (unsigned)k] / (float)pixels;
            store_wide<W>(y + (size_t)n * channels + channel, sum);
        }
        __syncthreads();
    }
}

template <typename T, int W> struct average_gradient {
    const T *dy;
    T *dx;
    struct cuda_shape shape;
    float share;

    __device__ void operator()(int n, int y, int x, int c) const
    {
        float g[W];
        load_wide<W>(dy + (size_t)n * (size_t)shape.channels + (size_t)c, g);
#pragma unroll
        for (int k = 0; k < W; k++)
            g[k] *= share;
        store_wide<W>(dx + at(n, y, x, c, shape), g);
    }
};

template <typename T, int W> int launch_average(cuda_stream stream, const struct cuda_shape &in, const void *x, void *y)
{
    const size_t channels = (size_t)in.channels;
    const struct columns_shape block = columns_shape(channels, W);
    const dim3 grid((unsigned)ceil_div(channels, block.across * (size_t)W),
                    blocks_for((size_t)in.images, 1, GRID_SIDE));
    return launch(average_kernel<T, W>, grid, dim3(block.across, block.lanes), THREADS * W * sizeof(float), stream,
                  static_cast<const T *>(x), static_cast<T *>(y), in.images, (size_t)in.height * (size_t)in.width,
                  channels);
}

} // namespace

int cuda_average_pool_forward(cuda_stream stream, enum dtype storage, const struct cuda_shape *shape, const void *x,
                              void *y)
{
    if (bad_shape(shape, x, y))
        return CUDA_BAD_ARGUMENT;
    if (shape->images == 0)
        return 0;
    return with_layout(storage, (size_t)shape->channels, [=](auto element, auto width) {
        return launch_average<decltype(element), decltype(width)::value>(stream, *shape, x, y);
    });
}

int cuda_average_pool_backward(cuda_stream stream, enum dtype storage, const struct cuda_shape *shape, const void *dy,
                               void *dx)
{
    if (bad_shape(shape, dy, dx))
        return CUDA_BAD_ARGUMENT;
    const float share = 1.0F / (float)((size_t)shape->height * (size_t)shape->width);
    return with_layout(storage, (size_t)shape->channels, [=](auto element, auto width) {
        typedef decltype(element) T;
        constexpr int W = decltype(width)::value;
        return each_group<W>(stream, *shape,
                             average_gradient<T, W>{static_cast<const T *>(dy), static_cast<T *>(dx), *shape, share});
    });
}
