/* launch.h - helpers for all kernels: launches, storage types, vector loads and stores, block sums.
 *
 * Always use launch() and DYNAMIC_SHARED, which the tests replace to run kernels on the host (tests/nn/cuda/shim).
 * Do not use static shared memory. Block sizes must be multiples of 32, and every thread must reach every barrier.
 */
#ifndef CHORALE_COMM_CUDA_LAUNCH_H
#define CHORALE_COMM_CUDA_LAUNCH_H

#include <cstddef>
#include <cstdint>
#include <math.h>
#include <type_traits>

#include "comm/cuda/element.h"
#include "comm/cuda/kernels.h"

#ifdef CHORALE_CUDA_SHIM
#include "cuda_shim.h"
#else
#include <cuda_bf16.h>
#include <cuda_runtime.h>

template <typename... P, typename... A>
static int launch(void (*kernel)(P...), dim3 grid, dim3 block, size_t shared, cuda_stream stream, A... arguments)
{
    (void)cudaGetLastError(); /* Clear any stale error that a library left. */
    kernel<<<grid, block, shared, stream>>>(arguments...);
    return (int)cudaGetLastError();
}

/* Declare the launch's dynamic shared memory. It is uninitialised. */
#define DYNAMIC_SHARED(type, name)                                                                                     \
    extern __shared__ __align__(16) unsigned char dynamic_shared[];                                                    \
    type *name = reinterpret_cast<type *>(dynamic_shared)
#endif

#define LAUNCHED(expression)                                                                                           \
    do {                                                                                                               \
        int launched = (expression);                                                                                   \
        if (launched != 0)                                                                                             \
            return launched;                                                                                           \
    } while (0)

enum { THREADS = 256, PACK = 8, FULL_WARP = 32 };
constexpr unsigned WHOLE_WARP = 0xffffffffU;

template <typename N> static inline N ceil_div(N a, N b)
{
    return a / b + (a % b != 0);
}

static inline bool aligned_16(const void *p)
{
    return reinterpret_cast<uintptr_t>(p) % 16 == 0; /* true for NULL */
}

/* Return the number of blocks that gives each item a thread, capped at `most`. Because of the cap, kernels must use a
 * grid-stride loop. */
static inline unsigned blocks_for(size_t items, size_t threads, size_t most)
{
    const size_t blocks = ceil_div(items, threads);
    return (unsigned)(blocks < most ? blocks : most);
}

__device__ static inline size_t thread_index()
{
    return (size_t)blockIdx.x * blockDim.x + threadIdx.x;
}

__device__ static inline size_t thread_count()
{
    return (size_t)gridDim.x * blockDim.x;
}

/* ---- storage types ---- */

/* Activations and working copies use the GPU's conversions, which turn every NaN into the same one. */
struct f16 {
    uint16_t bits;
};
struct bf16 {
    uint16_t bits;
};

/* Messages keep the sign and payload of a NaN, as on the host. That takes several times as many instructions. */
struct wire_f16 {
    uint16_t bits;
};
struct wire_bf16 {
    uint16_t bits;
};

__device__ static inline float widen(float v)
{
    return v;
}
__device__ static inline float widen(wire_f16 v)
{
    return element_from_f16(v.bits);
}
__device__ static inline float widen(wire_bf16 v)
{
    return element_from_bf16(v.bits);
}
__device__ static inline float widen(f16 v)
{
#ifdef __CUDA_ARCH__
    return __half2float(__ushort_as_half(v.bits));
#else
    return element_from_f16(v.bits);
#endif
}
__device__ static inline float widen(bf16 v)
{
    return element_from_bf16(v.bits);
}

__device__ static inline void narrow(float from, float *to)
{
    *to = from;
}
__device__ static inline void narrow(float from, wire_f16 *to)
{
    to->bits = element_to_f16(from);
}
__device__ static inline void narrow(float from, wire_bf16 *to)
{
    to->bits = element_to_bf16(from);
}
__device__ static inline void narrow(float from, f16 *to)
{
#ifdef __CUDA_ARCH__
    to->bits = __half_as_ushort(__float2half_rn(from));
#else
    to->bits = element_to_f16(from);
#endif
}
__device__ static inline void narrow(float from, bf16 *to)
{
#ifdef __CUDA_ARCH__
    to->bits = __bfloat16_as_ushort(__float2bfloat16_rn(from));
#else
    to->bits = element_to_bf16(from);
#endif
}

template <typename F16, typename Bf16, typename F> static int with_float(enum dtype type, F f)
{
    switch (type) {
    case DTYPE_F32:
        return f(float());
    case DTYPE_F16:
        return f(F16());
    case DTYPE_BF16:
        return f(Bf16());
    default:
        return CUDA_BAD_ARGUMENT;
    }
}

/* Call f(T()), where T is the C++ type of activations in `storage`. */
template <typename F> static int with_storage(enum dtype storage, F f)
{
    return with_float<f16, bf16>(storage, f);
}

/* Call f(T()), where T is the C++ type of messages in `type`. */
template <typename F> static int with_wire(enum dtype type, F f)
{
    return with_float<wire_f16, wire_bf16>(type, f);
}

/* Call f(T(), W), where T is the C++ type of `storage` and W is the number of channels per thread. W is 8 if `channels`
 * is a multiple of 8, else 1. */
template <typename F> static int with_layout(enum dtype storage, size_t channels, F f)
{
    return with_storage(storage, [=](auto element) {
        return channels % PACK == 0 ? f(element, std::integral_constant<int, PACK>())
                                    : f(element, std::integral_constant<int, 1>());
    });
}

/* ---- packs: 8 elements at a 16-byte aligned address ---- */

/* A pack as it is stored. A kernel can load several of these before it converts the first. */
template <typename T> struct packed {
    uint4 words; /* A word holds two 16-bit elements, the first in its low bits. */
};
template <> struct packed<float> {
    float4 low, high;
};

template <typename T> __device__ static inline struct packed<T> load_packed(const T *from) {
    return {*reinterpret_cast<const uint4 *>(from)};
} __device__ static inline struct packed<float> load_packed(const float *from) {
    return {*reinterpret_cast<const float4 *>(from), *reinterpret_cast<const float4 *>(from + 4)};
}

template <typename T>
__device__ static inline void store_packed(T *to, const struct packed<T> &pack)
{
    *reinterpret_cast<uint4 *>(to) = pack.words;
}
__device__ static inline void store_packed(float *to, const struct packed<float> &pack)
{
    *reinterpret_cast<float4 *>(to) = pack.low;
    *reinterpret_cast<float4 *>(to + 4) = pack.high;
}

template <typename T> __device__ static inline void widen_pair(uint32_t word, float *v)
{
    if constexpr (std::is_same_v<T, bf16>) {
        v[0] = element_float(word << 16);
        v[1] = element_float(word & 0xffff0000);
    } else {
        v[0] = widen(T{(uint16_t)word});
        v[1] = widen(T{(uint16_t)(word >> 16)});
    }
}

/* From compute capability 8.0 on, one instruction rounds two values, and it is faster than that for one value. */
template <typename T> __device__ static inline uint32_t narrow_pair(const float *v)
{
#if defined(__CUDA_ARCH__) && __CUDA_ARCH__ >= 800
    uint32_t word;
    if constexpr (std::is_same_v<T, bf16>) {
        asm("cvt.rn.bf16x2.f32 %0, %1, %2;" : "=r"(word) : "f"(v[1]), "f"(v[0]));
        return word;
    } else if constexpr (std::is_same_v<T, f16>) {
        asm("cvt.rn.f16x2.f32 %0, %1, %2;" : "=r"(word) : "f"(v[1]), "f"(v[0]));
        return word;
    } else
#endif
    {
        T low, high;
        narrow(v[0], &low);
        narrow(v[1], &high);
        return low.bits | (uint32_t)high.bits << 16;
    }
}

template <typename T> __device__ static inline void widen_pack(const struct packed<T> &pack, float *v)
{
    if constexpr (std::is_same_v<T, float>) {
        v[0] = pack.low.x, v[1] = pack.low.y, v[2] = pack.low.z, v[3] = pack.low.w;
        v[4] = pack.high.x, v[5] = pack.high.y, v[6] = pack.high.z, v[7] = pack.high.w;
    } else {
        widen_pair<T>(pack.words.x, v);
        widen_pair<T>(pack.words.y, v + 2);
        widen_pair<T>(pack.words.z, v + 4);
        widen_pair<T>(pack.words.w, v + 6);
    }
}

template <typename T> __device__ static inline struct packed<T> narrow_pack(const float *v) {
    if constexpr (std::is_same_v<T, float>)
        return {make_float4(v[0], v[1], v[2], v[3]), make_float4(v[4], v[5], v[6], v[7])};
    else
        return {make_uint4(narrow_pair<T>(v), narrow_pair<T>(v + 2), narrow_pair<T>(v + 4), narrow_pair<T>(v + 6))};
}

template <typename T>
__device__ static inline void load_pack(const T *from, float *v)
{
    widen_pack(load_packed(from), v);
}

template <typename T> __device__ static inline void store_pack(T *to, const float *v)
{
    store_packed(to, narrow_pack<T>(v));
}

/* Load n elements, at most PACK, into v as floats. Set the rest of v to 0. */
template <typename T> __device__ static inline void load(const T *from, int n, float *v)
{
    if (n == PACK) {
        load_pack(from, v);
        return;
    }
#pragma unroll
    for (int k = 0; k < PACK; k++)
        v[k] = k < n ? widen(from[k]) : 0;
}

template <typename T> __device__ static inline void store(T *to, int n, const float *v)
{
    if (n == PACK) {
        store_pack(to, v);
        return;
    }
#pragma unroll
    for (int k = 0; k < PACK; k++) {
        if (k < n)
            narrow(v[k], to + k);
    }
}

/* Load W consecutive elements into v as floats. W must be 8 or 1. */
template <int W, typename T> __device__ static inline void load_wide(const T *from, float *v)
{
    if constexpr (W == PACK)
        load_pack(from, v);
    else
        v[0] = widen(*from);
}

template <int W, typename T> __device__ static inline void store_wide(T *to, const float *v)
{
    if constexpr (W == PACK)
        store_pack(to, v);
    else
        narrow(v[0], to);
}

/* ---- loops over aligned arrays ---- */

/* Split `count` elements into groups of 8 and call f(start, n) for each. Only the last group can have n < 8. */
template <typename F> __global__ void __launch_bounds__(THREADS, 1) each_pack_kernel(F f, size_t count)
{
    for (size_t p = thread_index(); p * PACK < count; p += thread_count()) {
        const size_t left = count - p * PACK;
        f(p * PACK, left < PACK ? (int)left : PACK);
    }
}

constexpr int PASS_BLOCKS = 4096;

template <typename F> static int each_pack(cuda_stream stream, size_t count, F f)
{
    if (count == 0)
        return 0;
    const unsigned blocks = blocks_for(ceil_div(count, (size_t)PACK), THREADS, PASS_BLOCKS);
    return launch(each_pack_kernel<F>, dim3(blocks), dim3(THREADS), 0, stream, f, count);
}

/* ---- loops over unaligned arrays ---- */

struct array_ref {
    const void *address;
    size_t size; /* bytes per element */
};

/* Splits `count` elements into groups of W for vector loads. Group p starts at element p * W - shift, so the first and
 * last groups can be partial. `vectors` is true if the full groups are 16-byte aligned in every array. */
struct span {
    size_t count;
    unsigned shift;
    bool vectors;
};

/* Split the arrays into groups for vector loads, aligned for arrays[0]. Pass the narrowest element type first. */
template <int W, int N> static struct span make_span(size_t count, const struct array_ref (&arrays)[N])
{
    const uintptr_t first = reinterpret_cast<uintptr_t>(arrays[0].address) / arrays[0].size;
    struct span span = {count, (unsigned)(first % W), true};
    for (const struct array_ref &array : arrays) {
        const uintptr_t address = reinterpret_cast<uintptr_t>(array.address);
        span.vectors = span.vectors && (address - span.shift * array.size) % 16 == 0;
    }
    return span;
}

/* Call f.vector() for each aligned group of W elements, and f.element() for all other elements. */
template <int W, typename F> __device__ static inline void walk_span(const F &f, const struct span &span)
{
    for (size_t p = thread_index(); p * W < span.count + span.shift; p += thread_count()) {
        const size_t begin = p * W < span.shift ? 0 : p * W - span.shift, end = p * W + W - span.shift;
        if (span.vectors && end - begin == W && end <= span.count) {
            f.vector(begin);
        } else {
            for (size_t i = begin; i < end && i < span.count; i++)
                f.element(i);
        }
    }
}

template <int W, typename F> __global__ void __launch_bounds__(THREADS, 1) each_in_span_kernel(F f, struct span span)
{
    walk_span<W>(f, span);
}

template <int W, typename F> static int each_in_span(cuda_stream stream, struct span span, F f)
{
    if (span.count == 0)
        return 0;
    const unsigned blocks = blocks_for(ceil_div(span.count + span.shift, (size_t)W), THREADS, PASS_BLOCKS);
    return launch(each_in_span_kernel<W, F>, dim3(blocks), dim3(THREADS), 0, stream, f, span);
}

/* ---- sums over a block ---- */

/* Sum `value` over the thread block in a fixed order, and return the sum to every thread. `shared` must hold blockDim.x
 * elements, and blockDim.x must be a power of two. */
template <typename N> __device__ static inline N block_sum(N value, N *shared)
{
    shared[threadIdx.x] = value;
    __syncthreads();
    for (unsigned half = blockDim.x / 2; half > 0; half /= 2) {
        if (threadIdx.x < half)
            shared[threadIdx.x] += shared[threadIdx.x + half];
        __syncthreads();
    }
    const N sum = shared[0];
    __syncthreads();
    return sum;
}

/* Return true in the last of `blocks` blocks to call this. That block may then read through volatile pointers what the
 * others wrote before their calls. No block waits. *arrived must be 0 at first, and is 0 again at the end. */
__device__ static inline bool is_last_block(uint32_t *arrived, unsigned blocks, uint32_t *shared)
{
    __threadfence();
    __syncthreads();
    if (threadIdx.x == 0) {
        *shared = atomicInc(arrived, blocks - 1);
        __threadfence();
    }
    __syncthreads();
    const bool is_last = *shared == blocks - 1;
    __syncthreads();
    return is_last;
}

/* ---- column sums: threadIdx.x selects W adjacent columns; rows are split over threadIdx.y, the lane ---- */

struct columns_shape {
    unsigned across, lanes; /* block dimensions: threads along the columns and along the rows */
};

static inline struct columns_shape columns_shape(size_t columns, int width)
{
    struct columns_shape shape = {1, 0};
    while (shape.across < FULL_WARP && shape.across * (size_t)width < columns)
        shape.across *= 2;
    shape.lanes = THREADS / shape.across;
    return shape;
}

/* Sum K values per thread across threadIdx.y, in a fixed order. `own` points to this thread's values in a shared array
 * of shape (blockDim.y, blockDim.x, K). Threads with threadIdx.y == 0 receive the sums in `own`. */
template <unsigned K, typename N> __device__ static inline void add_lanes(N *own)
{
    __syncthreads();
    for (unsigned half = blockDim.y / 2; half > 0; half /= 2) {
        if (threadIdx.y < half) {
#pragma unroll
            for (unsigned k = 0; k < K; k++)
                own[k] += own[half * blockDim.x * K + k];
        }
        __syncthreads();
    }
}

#endif
