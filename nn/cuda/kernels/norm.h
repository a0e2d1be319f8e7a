/* norm.h - what the batch norm's forward and backward kernels share: the grid, the loop over rows, and sums over rows.
 *
 * Each direction has two kernels. The first sums over rows, and leaves one partial result per block and channel. Every
 * block of the second adds the partial results of its own channels, and then writes its share of the output. So no block
 * waits for another, and the order of additions is fixed. Sums are f32, because most GPUs are 32 to 64 times slower
 * in f64.
 *
 * blockIdx.x selects a slice of the channels, and threadIdx.x a pack of 8 channels in it. blockIdx.y (the part) and
 * threadIdx.y (the lane) select rows, in a grid-stride loop. The first kernel runs from the last row to the first, and
 * the second runs forwards. Each thus begins with the rows that its predecessor has left in the L2 cache.
 */
#ifndef CHORALE_NN_CUDA_KERNELS_NORM_H
#define CHORALE_NN_CUDA_KERNELS_NORM_H

#include "comm/cuda/launch.h"
#include "nn/cuda/element.h"
#include "nn/cuda/kernels.h"

static_assert(THREADS == PACK * FULL_WARP, "a block has one warp for each channel of a pack");

/* ---- the grid ---- */

/* These are constants and no properties of the GPU, so that all GPUs add in the same order. */
enum {
    RESIDENT_BLOCKS = 2,                 /* per multiprocessor */
    GRID_BLOCKS = 132 * RESIDENT_BLOCKS, /* one wave on an H100 or H200 */
    LEAST_ROWS = 4,                      /* per thread, unless there is only one part */
    MOST_ACROSS = 8
};

struct norm_grid {
    unsigned rows, channels;
    unsigned across, lanes; /* blockDim */
    unsigned slices, parts; /* gridDim */
    unsigned whole, rest;   /* Each thread has `whole` rows, and the first `rest` lanes of the grid have one more. */

    dim3 block() const
    {
        return dim3(across, lanes);
    }
    dim3 blocks(int inputs = 1) const
    {
        return dim3(slices, parts, (unsigned)inputs);
    }
    /* Return the index of the first element of this thread's pack in a row. */
    __device__ size_t element(unsigned row) const
    {
        return (size_t)row * channels + (blockIdx.x * across + threadIdx.x) * PACK;
    }
    /* Return the index of that pack's byte in a ReLU mask. The bytes of a warp are adjacent. */
    __device__ size_t mask_byte(unsigned row) const
    {
        return ((size_t)blockIdx.x * rows + row) * across + threadIdx.x;
    }
};

static inline size_t rows_of(const struct cuda_shape &shape)
{
    return (size_t)shape.images * (size_t)shape.height * (size_t)shape.width;
}

/* Return the grid for `rows` rows, which are those of `shape` or of its pooled form. */
static inline struct norm_grid norm_grid_of(const struct cuda_shape &shape, size_t rows)
{
    struct norm_grid grid;
    const unsigned packs = (unsigned)shape.channels / PACK;
    grid.rows = (unsigned)rows;
    grid.channels = (unsigned)shape.channels;
    grid.across = 1;
    while (grid.across < MOST_ACROSS && packs % (2 * grid.across) == 0)
        grid.across *= 2;
    grid.lanes = THREADS / grid.across;
    grid.slices = packs / grid.across;
    grid.parts = blocks_for(rows, grid.lanes * LEAST_ROWS, grid.slices < GRID_BLOCKS ? GRID_BLOCKS / grid.slices : 1);
    grid.whole = grid.rows / (grid.parts * grid.lanes);
    grid.rest = grid.rows % (grid.parts * grid.lanes);
    return grid;
}

static inline bool bad_norm(const struct cuda_norm *norm)
{
    const struct cuda_shape &shape = norm->shape;
    if (shape.images < 0 || shape.height < 1 || shape.width < 1 || shape.channels < 1 || shape.channels % PACK != 0)
        return true;
    if (rows_of(shape) > INT32_MAX || norm->inputs < 1 || norm->inputs > 2)
        return true;
    if (norm->pool && (!norm->relu || norm->inputs > 1))
        return true;
    return !aligned_16(norm->input[0].x) || !aligned_16(norm->input[norm->inputs - 1].x) || !aligned_16(norm->saved);
}

/* Call f(T(), N), where T is the C++ type of the activations and N the number of inputs. */
template <typename F> static int with_inputs(const struct cuda_norm *norm, F f)
{
    return with_storage(norm->storage, [=](auto element) {
        return norm->inputs == 1 ? f(element, std::integral_constant<int, 1>())
                                 : f(element, std::integral_constant<int, 2>());
    });
}

/* ---- the loop over rows ---- */

enum row_order { FORWARDS, BACKWARDS };

/* Call use(row, load(row)) for each row of this thread. Up to BYTES of loads are in flight together, which hides the
 * latency of memory. Every thread calls prepare() once, behind its first loads. */
template <enum row_order ORDER, size_t BYTES, typename Load, typename Prepare, typename Use>
__device__ static inline void each_row(const struct norm_grid &grid, Load load, Prepare prepare, Use use)
{
    typedef decltype(load(0U)) loaded;
    constexpr unsigned BATCH = BYTES > sizeof(loaded) ? BYTES / sizeof(loaded) : 1;
    const unsigned lane = blockIdx.y * grid.lanes + threadIdx.y, stride = grid.parts * grid.lanes;
    const unsigned count = grid.whole + (lane < grid.rest);
    const auto row = [=](unsigned i) { return lane + (ORDER == FORWARDS ? i : count - 1 - i) * stride; };
    loaded batch[BATCH] = {};
    const auto load_batch = [&](unsigned first) {
#pragma unroll
        for (unsigned k = 0; k < BATCH; k++) {
            if (first + k < count)
                batch[k] = load(row(first + k));
        }
    };
    load_batch(0);
    prepare();
#pragma unroll 1
    for (unsigned first = 0; first < count; first += BATCH) {
#pragma unroll
        for (unsigned k = 0; k < BATCH; k++) {
            if (first + k < count)
                use(row(first + k), batch[k]);
        }
        load_batch(first + BATCH);
    }
}

/* ---- sums over lanes and parts ----
 *
 * Here the threads have another role. Warp k handles channel k of each pack, which is the "own channel" of its threads.
 * The terms are pairs of floats from several sources, which are the lanes of a block or the parts of the grid. They are
 * stored with the shape (8, sources, blockDim.x), so that a warp reads adjacent pairs. */

__device__ static inline unsigned thread_in_block()
{
    return threadIdx.y * blockDim.x + threadIdx.x;
}

__device__ static inline unsigned own_warp()
{
    return thread_in_block() / FULL_WARP;
}

__device__ static inline unsigned own_channel()
{
    return (blockIdx.x * blockDim.x + threadIdx.x) * PACK + own_warp();
}

/* Several threads have the same own channel. Return true in one of them. */
__device__ static inline bool writes_own_channel()
{
    return thread_in_block() % FULL_WARP < blockDim.x;
}

/* The terms of the own channel. */
struct terms {
    float2 *pairs;
    unsigned sources;

    __device__ float2 &operator[](unsigned source) const
    {
        return pairs[(own_warp() * sources + source) * blockDim.x + threadIdx.x];
    }

    /* Call use(source, pair) for this thread's share of the sources. `source` is a float, which saves a conversion. */
    template <typename Use> __device__ void each(Use use) const
    {
        constexpr int BATCH = 8;
        const unsigned stride = blockDim.y / PACK, first = threadIdx.y & (stride - 1);
        const float2 *from = &(*this)[0] + first * blockDim.x;
        int left = (int)(sources * blockDim.x - thread_in_block() % FULL_WARP); /* pairs from `from` on */
        float source = (float)first;
#pragma unroll 1
        for (; left > 0; left -= BATCH * FULL_WARP, from += BATCH * FULL_WARP) {
            float2 pair[BATCH];
#pragma unroll
            for (int k = 0; k < BATCH; k++)
                pair[k] = k * FULL_WARP < left ? from[k * FULL_WARP] : make_float2(0, 0);
#pragma unroll
            for (int k = 0; k < BATCH; k++, source += (float)stride) {
                if (k * FULL_WARP < left)
                    use(source, pair[k]);
            }
        }
    }
};

/* Return the sum of `value` over the threads with the same own channel. */
__device__ static inline float channel_sum(float value)
{
    for (unsigned apart = blockDim.x; apart < FULL_WARP; apart *= 2)
        value += __shfl_xor_sync(WHOLE_WARP, value, (int)apart);
    return value;
}

enum { LANE_PAIRS = PACK * THREADS };

/* Make a pair for each channel of this thread's pack a term. `shared` must hold LANE_PAIRS. */
__device__ static inline struct terms terms_of_lanes(const float *first, const float *second, float2 *shared)
{
#pragma unroll
    for (unsigned k = 0; k < PACK; k++)
        shared[k * THREADS + thread_in_block()] = make_float2(first[k], second[k]);
    __syncthreads();
    return {shared, blockDim.y};
}

/* Return the partial results of an input in the workspace. `grid` is that of the kernel which writes them. */
__device__ static inline struct terms terms_of_parts(const struct norm_grid &grid, void *workspace, unsigned input)
{
    const size_t slice = input * grid.slices + blockIdx.x;
    return {static_cast<float2 *>(workspace) + slice * PACK * grid.parts * grid.across, grid.parts};
}

/* Hand the coefficients of the own channel to the threads whose packs have that channel, and receive those of this
 * thread's pack. `shared` must hold THREADS elements. */
template <typename C> __device__ static inline void share_coefficients(const C &own, C *of_pack, C *shared)
{
    shared[thread_in_block()] = own;
    __syncthreads();
#pragma unroll
    for (unsigned k = 0; k < PACK; k++)
        of_pack[k] = shared[k * FULL_WARP + threadIdx.x];
}

/* The batch norm of one channel. */
struct affine {
    float mean, scale, beta;

    __device__ float operator()(float x) const
    {
        return element_norm(x, mean, scale, beta);
    }
};

/* ---- max pooling ---- */

enum { WINDOW = 3, TAPS = WINDOW * WINDOW };

struct pixel {
    unsigned image, y, x;
};

/* The window of the output pixel (y, x) has the input pixel (2 y, 2 x) in its centre. Its taps count row by row. */
struct pooling {
    unsigned height, width, out_height, out_width;
    void *chosen;   /* for each output, the x that gave its maximum */
    uint8_t *which; /* and the tap of that x */

    __device__ struct pixel output_pixel(unsigned row) const
    {
        return {row / out_width / out_height, row / out_width % out_height, row % out_width};
    }
    __device__ unsigned input_row(unsigned image, unsigned y, unsigned x) const
    {
        return (image * height + y) * width + x;
    }
};

static inline struct cuda_shape pooled(const struct cuda_shape &shape)
{
    return {shape.images, (shape.height + 1) / 2, (shape.width + 1) / 2, shape.channels};
}

template <typename T> static struct pooling pooling_of(const struct cuda_norm *norm)
{
    const struct cuda_shape out = pooled(norm->shape);
    struct pooling pool;
    pool.height = (unsigned)norm->shape.height;
    pool.width = (unsigned)norm->shape.width;
    pool.out_height = (unsigned)out.height;
    pool.out_width = (unsigned)out.width;
    const size_t chosen_bytes = rows_of(out) * (size_t)out.channels * sizeof(T);
    pool.chosen = norm->saved;
    pool.which = norm->saved ? static_cast<uint8_t *>(norm->saved) + chosen_bytes : nullptr;
    return pool;
}

#endif
