/* images.cu - converts input images to padded NHWC in the storage type. */
#include "comm/cuda/launch.h"
#include "nn/cuda/element.h"
#include "nn/cuda/kernels.h"

namespace
{

constexpr int IMAGE_BLOCKS = 65535; /* CUDA's limit for gridDim.y */

/* Store value(c) for each channel c of a pixel, 8 channels at a time. */
template <typename T, typename F> __device__ void store_pixel(T *to, int padded, F value)
{
    for (int c = 0; c < padded; c += PACK) {
        float v[PACK];
        for (int k = 0; k < PACK; k++)
            v[k] = c + k < padded ? value(c + k) : 0;
        if (padded % PACK == 0) {
            store_pack(to + c, v);
        } else {
            for (int k = 0; k < PACK && c + k < padded; k++)
                narrow(v[k], to + c + k);
        }
    }
}

struct plane_pixel {
    const float *from; /* address of this pixel's first channel in the NCHW input */
    size_t plane;
    int channels;

    __device__ float operator()(int c) const
    {
        return c < channels ? from[(size_t)c * plane] : 0;
    }
};

template <typename T>
__global__ void __launch_bounds__(THREADS)
    planes_kernel(T *to, const float *from, int images, int channels, size_t plane, int padded)
{
    for (int n = (int)blockIdx.y; n < images; n += (int)gridDim.y) {
        const float *image = from + (size_t)n * (size_t)channels * plane;
        for (size_t p = thread_index(); p < plane; p += thread_count())
            store_pixel(to + ((size_t)n * plane + p) * (size_t)padded, padded, plane_pixel{image + p, plane, channels});
    }
}

struct three_channels {
    float v[3];

    __device__ float operator()(int c) const
    {
        return c == 0 ? v[0] : c == 1 ? v[1] : c == 2 ? v[2] : 0;
    }
};

enum { LEVELS = 256, RESIZED_ROWS = 8 };
static_assert(THREADS == (int)LEVELS, "each thread normalises one level");

/* Interpolate the normalised channels within row y of image n. */
__device__ struct three_channels within_row(const struct cuda_resize &in, const float *normalised, int n, int y,
                                            const struct element_tap &across)
{
    const size_t stride = (size_t)in.channels;
    const uint8_t *const row = in.from + ((size_t)n * (size_t)in.height + (size_t)y) * (size_t)in.width * stride;
    const uint8_t *const left = row + (size_t)across.low * stride, *const right = row + (size_t)across.high * stride;
    struct three_channels pixel;
#pragma unroll
    for (int c = 0; c < 3; c++) {
        const int from = stride == 1 ? 0 : c;
        const float *const level = normalised + c * LEVELS;
        pixel.v[c] = element_between(level[left[from]], level[right[from]], across.weight);
    }
    return pixel;
}

__device__ struct three_channels interpolate(const struct cuda_resize &in, const float *normalised, int n,
                                             const struct element_tap &down, const struct element_tap &across)
{
    const struct three_channels upper = within_row(in, normalised, n, down.low, across);
    const struct three_channels lower = within_row(in, normalised, n, down.high, across);
    struct three_channels pixel;
#pragma unroll
    for (int c = 0; c < 3; c++)
        pixel.v[c] = element_between(upper.v[c], lower.v[c], down.weight);
    return pixel;
}

/* A block resizes RESIZED_ROWS rows, and a thread one column of them. Normalising the four source pixels of an output
 * would take 24 divisions, so the block first tabulates the result for each channel and level. */
template <typename T> __global__ void __launch_bounds__(THREADS) resize_kernel(struct cuda_resize in)
{
    DYNAMIC_SHARED(float, normalised); /* shape (3, LEVELS) */
#pragma unroll
    for (int c = 0; c < 3; c++)
        normalised[c * LEVELS + (int)threadIdx.x] = ((float)threadIdx.x / 255.0F - in.mean[c]) / in.deviation[c];
    __syncthreads();
    const int first_row = (int)blockIdx.x * RESIZED_ROWS;
    const int end_row = in.out_height - first_row < RESIZED_ROWS ? in.out_height : first_row + RESIZED_ROWS;
    for (int n = (int)blockIdx.y; n < in.images; n += (int)gridDim.y) {
        struct cuda_crop crop = {0, 0, (float)in.height, (float)in.width, 0};
        if (in.crops)
            crop = in.crops[n];
        for (int x = (int)threadIdx.x; x < in.out_width; x += THREADS) {
            const int column = crop.flip ? in.out_width - 1 - x : x;
            const struct element_tap across = element_tap(column, in.out_width, crop.left, crop.width, in.width);
            for (int y = first_row; y < end_row; y++) {
                const struct element_tap down = element_tap(y, in.out_height, crop.top, crop.height, in.height);
                const size_t pixel = ((size_t)n * (size_t)in.out_height + (size_t)y) * (size_t)in.out_width + (size_t)x;
                store_pixel(static_cast<T *>(in.to) + pixel * (size_t)in.padded, in.padded,
                            interpolate(in, normalised, n, down, across));
            }
        }
    }
}

dim3 pixel_grid(size_t plane, int images)
{
    return dim3(blocks_for(plane, THREADS, PASS_BLOCKS), blocks_for((size_t)images, 1, IMAGE_BLOCKS));
}

} // namespace

int cuda_images_from_planes(cuda_stream stream, enum dtype storage, void *to, const float *from, int images,
                            int channels, int height, int width, int padded)
{
    const size_t plane = (size_t)height * (size_t)width;
    if (images < 0 || channels < 1 || height < 1 || width < 1 || padded < channels || !aligned_16(to))
        return CUDA_BAD_ARGUMENT;
    if (images == 0)
        return 0;
    return with_storage(storage, [=](auto element) {
        typedef decltype(element) T;
        return launch(planes_kernel<T>, pixel_grid(plane, images), dim3(THREADS), 0, stream, static_cast<T *>(to), from,
                      images, channels, plane, padded);
    });
}

int cuda_images_resize(cuda_stream stream, enum dtype storage, const struct cuda_resize *resize)
{
    if (resize->images < 0 || resize->height < 1 || resize->width < 1 ||
        (resize->channels != 1 && resize->channels != 3) || resize->out_height < 1 || resize->out_width < 1 ||
        resize->padded < 3 || !aligned_16(resize->to))
        return CUDA_BAD_ARGUMENT;
    if (resize->images == 0)
        return 0;
    const dim3 grid((unsigned)ceil_div(resize->out_height, (int)RESIZED_ROWS),
                    blocks_for((size_t)resize->images, 1, IMAGE_BLOCKS));
    return with_storage(storage, [=](auto element) {
        return launch(resize_kernel<decltype(element)>, grid, dim3(THREADS), 3 * LEVELS * sizeof(float), stream,
                      *resize);
    });
}
