/* cuda_shim.h - the part of CUDA that nn/cuda/kernels uses, for a host compiler; see shim.h. */
#ifndef CHORALE_TESTS_NN_CUDA_CUDA_SHIM_H
#define CHORALE_TESTS_NN_CUDA_CUDA_SHIM_H

#include <cmath>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <tuple>

#include "shim.h"

#define __global__
#define __device__
#define __host__
#define __launch_bounds__(...)
#define __grid_constant__
#define __forceinline__ inline
#define __noinline__

struct dim3 {
    unsigned x, y, z;
    dim3(unsigned x_ = 1, unsigned y_ = 1, unsigned z_ = 1) : x(x_), y(y_), z(z_)
    {
    }
};

/* Vector types may alias arrays of any type. */
#define SHIM_VECTOR(name, type, bytes, ...)                                                                            \
    struct __attribute__((may_alias, aligned(bytes))) name {                                                           \
        type __VA_ARGS__;                                                                                              \
    }
SHIM_VECTOR(uint2, unsigned, 8, x, y);
SHIM_VECTOR(uint4, unsigned, 16, x, y, z, w);
SHIM_VECTOR(float2, float, 8, x, y);
SHIM_VECTOR(float4, float, 16, x, y, z, w);

static inline uint2 make_uint2(unsigned x, unsigned y)
{
    return {x, y};
}
static inline uint4 make_uint4(unsigned x, unsigned y, unsigned z, unsigned w)
{
    return {x, y, z, w};
}
static inline float2 make_float2(float x, float y)
{
    return {x, y};
}
static inline float4 make_float4(float x, float y, float z, float w)
{
    return {x, y, z, w};
}

static inline float __saturatef(float x)
{
    return x > 0 ? fminf(x, 1) : 0;
}

static inline int __popc(unsigned word)
{
    return __builtin_popcount(word);
}
static inline int __ffs(int word)
{
    return __builtin_ffs(word);
}
static inline int __clz(int word)
{
    return __builtin_clzg((unsigned)word, 32);
}

/* ---- thread indices ---- */

struct shim_position {
    struct dim3 thread, block, block_dim, grid_dim;
    void *shared;
};
const struct shim_position *shim_here();

#define threadIdx (shim_here()->thread)
#define blockIdx (shim_here()->block)
#define blockDim (shim_here()->block_dim)
#define gridDim (shim_here()->grid_dim)
#define DYNAMIC_SHARED(type, name) type *name = static_cast<type *>(shim_here()->shared)

/* ---- barriers and warps ---- */

void shim_barrier(const char *file, int line);
/* Publish a value, wait for the warp and return all 32 values. They stay valid through the next exchange. */
const uint64_t *shim_exchange(unsigned mask, uint64_t value, const char *file, int line);

#define __syncthreads() shim_barrier(__FILE__, __LINE__)
#define __shfl_xor_sync(mask, value, lanes) shim_shuffle(mask, value, shim_lane() ^ (lanes), __FILE__, __LINE__)
#define __shfl_sync(mask, value, lane) shim_shuffle(mask, value, (lane) % 32, __FILE__, __LINE__)
#define __reduce_add_sync(mask, value) shim_reduce(mask, value, false, __FILE__, __LINE__)
#define __reduce_max_sync(mask, value) shim_reduce(mask, value, true, __FILE__, __LINE__)

static inline unsigned shim_lane()
{
    const struct shim_position *here = shim_here();
    return (here->thread.x + here->block_dim.x * (here->thread.y + here->block_dim.y * here->thread.z)) % 32;
}

template <typename N> static inline N shim_shuffle(unsigned mask, N value, unsigned lane, const char *file, int line)
{
    uint64_t bits = 0;
    memcpy(&bits, &value, sizeof value);
    const uint64_t *all = shim_exchange(mask, bits, file, line);
    memcpy(&value, &all[lane], sizeof value);
    return value;
}

static inline int shim_reduce(unsigned mask, int value, bool is_max, const char *file, int line)
{
    const uint64_t *all = shim_exchange(mask, (uint64_t)value, file, line);
    uint64_t sum = 0;
    for (int lane = 0; lane < 32; lane++) {
        sum += all[lane];
        value = (int)all[lane] > value ? (int)all[lane] : value;
    }
    return is_max ? value : (int)sum;
}

/* No real atomics are needed, since one fiber runs at a time. */
static inline unsigned atomicOr(unsigned *at, unsigned bits)
{
    const unsigned was = *at;
    *at |= bits;
    return was;
}

static inline int atomicAdd(int *at, int more)
{
    const int was = *at;
    *at += more;
    return was;
}

static inline unsigned atomicInc(unsigned *at, unsigned most)
{
    const unsigned was = *at;
    *at = was >= most ? 0 : was + 1;
    return was;
}

static inline void __threadfence()
{
}

/* ---- launches ---- */

struct shim_kernel {
    struct dim3 grid, block;
    size_t shared;
    unsigned order; /* the launching thread's shim_set_order() value */
    void (*thread)(struct shim_kernel *kernel);
    void (*release)(struct shim_kernel *kernel);
};
int shim_start(void *stream, struct shim_kernel *kernel); /* takes ownership of the kernel */

template <typename... P> struct shim_call : shim_kernel {
    void (*function)(P...);
    std::tuple<P...> arguments;

    static void run_thread(struct shim_kernel *kernel)
    {
        struct shim_call *call = static_cast<struct shim_call *>(kernel);
        std::apply(call->function, call->arguments);
    }
    static void free_it(struct shim_kernel *kernel)
    {
        delete static_cast<struct shim_call *>(kernel);
    }
    shim_call(void (*function_)(P...), dim3 grid_, dim3 block_, size_t shared_, std::tuple<P...> arguments_)
        : shim_kernel{grid_, block_, shared_, 0, run_thread, free_it}, function(function_), arguments(arguments_)
    {
    }
};

template <typename... P, typename... A>
static int launch(void (*kernel)(P...), dim3 grid, dim3 block, size_t shared, struct CUstream_st *stream,
                  A... arguments)
{
    return shim_start(stream, new shim_call<P...>(kernel, grid, block, shared, std::tuple<P...>(arguments...)));
}

#endif
