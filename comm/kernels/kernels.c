/* kernels.c - the plain C kernels and the dispatch. Compiled without fused multiply-add, so the results match those of
 * the AVX2 kernels bit for bit. */
#include "comm/kernels/kernels.h"

#include <assert.h>
#include <math.h>
#include <stdatomic.h>
#include <stdint.h>

#include "base/half.h"
#include "base/half_avx2.h"
#include "comm/kernels/kernels_internal.h"

#define ADD(a, b) ((a) + (b))
/* Integer sums wrap around. They are computed unsigned, because signed overflow is undefined. */
#define ADD_I32(a, b) ((int32_t)((uint32_t)(a) + (uint32_t)(b)))
#define ADD_I64(a, b) ((int64_t)((uint64_t)(a) + (uint64_t)(b)))
#define SMALLER(a, b) ((a) < (b) ? (a) : (b))
#define LARGER(a, b) ((a) > (b) ? (a) : (b))
#define SAME(a) (a)

/* NOLINTBEGIN(bugprone-macro-parentheses): the arguments are types */
#define REAL_EXTREME(name, type, pick, negative_zero)                                                                  \
    static type name(type a, type b)                                                                                   \
    {                                                                                                                  \
        if (isunordered(a, b))                                                                                         \
            return (type)NAN;                                                                                          \
        if (a == b)                                                                                                    \
            return (signbit(a) != 0) == negative_zero ? a : b;                                                         \
        return pick(a, b);                                                                                             \
    }

/* Elements are stored as `type` and computed as `wide`. load() and store() convert between the two. */
#define COMBINE(name, type, load, store, element)                                                                      \
    static void name(void *out, const void *a, const void *b, size_t count)                                            \
    {                                                                                                                  \
        type *to = out;                                                                                                \
        const type *left = a, *right = b;                                                                              \
        for (size_t i = 0; i < count; i++)                                                                             \
            to[i] = store(element(load(left[i]), load(right[i])));                                                     \
    }

#define REDUCTIONS(name, type, wide, load, store, add, min, max)                                                       \
    COMBINE(plain_sum_##name, type, load, store, add)                                                                  \
    COMBINE(plain_min_##name, type, load, store, min)                                                                  \
    COMBINE(plain_max_##name, type, load, store, max)                                                                  \
    static void plain_average_##name(void *out, const void *a, const void *b, size_t count, double divisor)            \
    {                                                                                                                  \
        type *to = out;                                                                                                \
        const type *left = a, *right = b;                                                                              \
        for (size_t i = 0; i < count; i++)                                                                             \
            to[i] = store(add(load(left[i]), load(right[i])) / (wide)divisor);                                         \
    }

#define AXPY(name, type)                                                                                               \
    static void name(void *out, const void *a, const void *b, double a_weight, double weight, size_t count)            \
    {                                                                                                                  \
        type *to = out;                                                                                                \
        const type *left = a, *right = b;                                                                              \
        for (size_t i = 0; i < count; i++)                                                                             \
            to[i] = (type)a_weight * left[i] + (type)weight * right[i];                                                \
    }

#define SCALE(name, type, wide, load, store)                                                                           \
    static void name(void *out, const void *a, double weight, size_t count)                                            \
    {                                                                                                                  \
        type *to = out;                                                                                                \
        const type *from = a;                                                                                          \
        for (size_t i = 0; i < count; i++)                                                                             \
            to[i] = store((wide)weight * load(from[i]));                                                               \
    }
/* NOLINTEND(bugprone-macro-parentheses) */

REAL_EXTREME(min_f32, float, SMALLER, true)
REAL_EXTREME(max_f32, float, LARGER, false)
REAL_EXTREME(min_f64, double, SMALLER, true)
REAL_EXTREME(max_f64, double, LARGER, false)
REDUCTIONS(f32, float, float, SAME, SAME, ADD, min_f32, max_f32)
REDUCTIONS(f64, double, double, SAME, SAME, ADD, min_f64, max_f64)
REDUCTIONS(i32, int32_t, int32_t, SAME, SAME, ADD_I32, SMALLER, LARGER)
REDUCTIONS(i64, int64_t, int64_t, SAME, SAME, ADD_I64, SMALLER, LARGER)
REDUCTIONS(f16, uint16_t, float, f16_to_f32, f16_from_f32, ADD, min_f32, max_f32)
REDUCTIONS(bf16, uint16_t, float, bf16_to_f32, bf16_from_f32, ADD, min_f32, max_f32)
AXPY(plain_axpy_f32, float)
AXPY(plain_axpy_f64, double)
SCALE(plain_scale_f32, float, float, SAME, SAME)
SCALE(plain_scale_f64, double, double, SAME, SAME)
SCALE(plain_scale_f16, uint16_t, float, f16_to_f32, f16_from_f32)
SCALE(plain_scale_bf16, uint16_t, float, bf16_to_f32, bf16_from_f32)

const struct kernel_set kernel_set_plain = {.name = "C", KERNELS(plain)};

static atomic_int plain_forced;

static const struct kernel_set *kernels(void)
{
    const struct kernel_set *best =
        atomic_load_explicit(&plain_forced, memory_order_relaxed) ? nullptr : AVX2_OR_ZERO(&kernel_set_avx2);
    return best != nullptr ? best : &kernel_set_plain;
}

void kernel_reduce(enum dtype dtype, enum reduce_op op, void *out, const void *a, const void *b, size_t count,
                   double divisor)
{
    const struct kernel_set *set = kernels();
    if (op == REDUCE_MIN)
        set->min[dtype](out, a, b, count);
    else if (op == REDUCE_MAX)
        set->max[dtype](out, a, b, count);
    else if (op == REDUCE_AVG && divisor != 1)
        set->average[dtype](out, a, b, count, divisor);
    else
        set->sum[dtype](out, a, b, count);
}

void kernel_axpy(enum dtype dtype, void *out, const void *a, const void *b, double a_weight, double weight,
                 size_t count)
{
    assert(dtype < REAL_DTYPES);
    kernels()->axpy[dtype](out, a, b, a_weight, weight, count);
}

void kernel_scale(enum dtype dtype, void *out, const void *a, double weight, size_t count)
{
    assert(kernels()->scale[dtype] != nullptr);
    kernels()->scale[dtype](out, a, weight, count);
}

double mean_scale(int workers)
{
    double scale = 1;
    while (scale * workers > 1)
        scale /= 2;
    return scale;
}

double mean_divisor(int workers)
{
    return workers * mean_scale(workers);
}

const char *kernel_name(void)
{
    return kernels()->name;
}

void kernel_force_plain(bool plain)
{
    atomic_store_explicit(&plain_forced, plain, memory_order_relaxed);
}
