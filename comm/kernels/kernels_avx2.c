/* kernels_avx2.c - the AVX2 kernels. Leftover elements go to the plain kernels.
 *
 * These kernels run only if a run-time check finds AVX2. The loops are not unrolled, because they are memory-bound.
 * They avoid streaming stores, so that the results are still in the cache when they are sent. */
#include "base/half_avx2.h"
#include "comm/kernels/kernels_internal.h"

#if defined(__x86_64__)

#include <immintrin.h>
#include <math.h>
#include <stdint.h>

#define INLINE HALF_AVX2 static inline

INLINE __m256i load_integers(const void *from)
{
    return _mm256_loadu_si256(from);
}

INLINE void store_integers(void *to, __m256i value)
{
    _mm256_storeu_si256(to, value);
}

/* Return the same minimum for either operand order, unlike the minps instruction. The OR of both orders makes min(-0,
 * +0) = -0. The blend returns NaN if either input is NaN. */
INLINE __m256 min_ps(__m256 a, __m256 b)
{
    __m256 least = _mm256_or_ps(_mm256_min_ps(a, b), _mm256_min_ps(b, a));
    return _mm256_blendv_ps(least, _mm256_set1_ps(NAN), _mm256_cmp_ps(a, b, _CMP_UNORD_Q));
}

INLINE __m256 max_ps(__m256 a, __m256 b)
{
    __m256 greatest = _mm256_and_ps(_mm256_max_ps(a, b), _mm256_max_ps(b, a));
    return _mm256_blendv_ps(greatest, _mm256_set1_ps(NAN), _mm256_cmp_ps(a, b, _CMP_UNORD_Q));
}

INLINE __m256d min_pd(__m256d a, __m256d b)
{
    __m256d least = _mm256_or_pd(_mm256_min_pd(a, b), _mm256_min_pd(b, a));
    return _mm256_blendv_pd(least, _mm256_set1_pd((double)NAN), _mm256_cmp_pd(a, b, _CMP_UNORD_Q));
}

INLINE __m256d max_pd(__m256d a, __m256d b)
{
    __m256d greatest = _mm256_and_pd(_mm256_max_pd(a, b), _mm256_max_pd(b, a));
    return _mm256_blendv_pd(greatest, _mm256_set1_pd((double)NAN), _mm256_cmp_pd(a, b, _CMP_UNORD_Q));
}

INLINE __m256i min_epi64(__m256i a, __m256i b)
{
    return _mm256_blendv_epi8(a, b, _mm256_cmpgt_epi64(a, b));
}

INLINE __m256i max_epi64(__m256i a, __m256i b)
{
    return _mm256_blendv_epi8(b, a, _mm256_cmpgt_epi64(a, b));
}

/* NOLINTBEGIN(bugprone-macro-parentheses): the arguments are types and members */
#define WIDTH(type) (32 / sizeof(type))

/* In these macros, `type` is the element type in memory, and `wide` is the type used for arithmetic. */
#define COMBINE(op, name, dtype, type, wide, load, store, vector)                                                      \
    HALF_AVX2 static void avx2_##op##_##name(void *out, const void *a, const void *b, size_t count)                    \
    {                                                                                                                  \
        type *to = out;                                                                                                \
        const type *left = a, *right = b;                                                                              \
        size_t i = 0;                                                                                                  \
        for (; count - i >= WIDTH(wide); i += WIDTH(wide))                                                             \
            store(to + i, vector(load(left + i), load(right + i)));                                                    \
        kernel_set_plain.op[dtype](to + i, left + i, right + i, count - i);                                            \
    }

/* AVX2 has no integer division, so the mean uses the plain kernel. */
#define INTEGER_KERNELS(name, dtype, type, add, smaller, larger)                                                       \
    COMBINE(sum, name, dtype, type, type, load_integers, store_integers, add)                                          \
    COMBINE(min, name, dtype, type, type, load_integers, store_integers, smaller)                                      \
    COMBINE(max, name, dtype, type, type, load_integers, store_integers, larger)                                       \
    static void avx2_average_##name(void *out, const void *a, const void *b, size_t count, double divisor)             \
    {                                                                                                                  \
        kernel_set_plain.average[dtype](out, a, b, count, divisor);                                                    \
    }

#define REAL_KERNELS(name, dtype, type, wide, load, store, suffix)                                                     \
    COMBINE(sum, name, dtype, type, wide, load, store, _mm256_add_##suffix)                                            \
    COMBINE(min, name, dtype, type, wide, load, store, min_##suffix)                                                   \
    COMBINE(max, name, dtype, type, wide, load, store, max_##suffix)                                                   \
    HALF_AVX2 static void avx2_average_##name(void *out, const void *a, const void *b, size_t count, double divisor)   \
    {                                                                                                                  \
        type *to = out;                                                                                                \
        const type *left = a, *right = b;                                                                              \
        size_t i = 0;                                                                                                  \
        for (; count - i >= WIDTH(wide); i += WIDTH(wide))                                                             \
            store(to + i, (load(left + i) + load(right + i)) / _mm256_set1_##suffix((wide)divisor));                   \
        kernel_set_plain.average[dtype](to + i, left + i, right + i, count - i, divisor);                              \
    }                                                                                                                  \
    HALF_AVX2 static void avx2_scale_##name(void *out, const void *a, double weight, size_t count)                     \
    {                                                                                                                  \
        type *to = out;                                                                                                \
        const type *from = a;                                                                                          \
        size_t i = 0;                                                                                                  \
        for (; count - i >= WIDTH(wide); i += WIDTH(wide))                                                             \
            store(to + i, _mm256_set1_##suffix((wide)weight) * load(from + i));                                        \
        kernel_set_plain.scale[dtype](to + i, from + i, weight, count - i);                                            \
    }

#define AXPY(name, dtype, type, load, store, suffix)                                                                   \
    HALF_AVX2 static void avx2_axpy_##name(void *out, const void *a, const void *b, double a_weight, double weight,    \
                                           size_t count)                                                               \
    {                                                                                                                  \
        type *to = out;                                                                                                \
        const type *left = a, *right = b;                                                                              \
        size_t i = 0;                                                                                                  \
        for (; count - i >= WIDTH(type); i += WIDTH(type))                                                             \
            store(to + i, _mm256_set1_##suffix((type)a_weight) * load(left + i) +                                      \
                              _mm256_set1_##suffix((type)weight) * load(right + i));                                   \
        kernel_set_plain.axpy[dtype](to + i, left + i, right + i, a_weight, weight, count - i);                        \
    }
/* NOLINTEND(bugprone-macro-parentheses) */

REAL_KERNELS(f32, DTYPE_F32, float, float, _mm256_loadu_ps, _mm256_storeu_ps, ps)
REAL_KERNELS(f64, DTYPE_F64, double, double, _mm256_loadu_pd, _mm256_storeu_pd, pd)
REAL_KERNELS(f16, DTYPE_F16, uint16_t, float, f16_load, f16_store, ps)
REAL_KERNELS(bf16, DTYPE_BF16, uint16_t, float, bf16_load, bf16_store, ps)
INTEGER_KERNELS(i32, DTYPE_I32, int32_t, _mm256_add_epi32, _mm256_min_epi32, _mm256_max_epi32)
INTEGER_KERNELS(i64, DTYPE_I64, int64_t, _mm256_add_epi64, min_epi64, max_epi64)
AXPY(f32, DTYPE_F32, float, _mm256_loadu_ps, _mm256_storeu_ps, ps)
AXPY(f64, DTYPE_F64, double, _mm256_loadu_pd, _mm256_storeu_pd, pd)

const struct kernel_set kernel_set_avx2 = {.name = "AVX2", KERNELS(avx2)};

#endif
