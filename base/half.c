/* half.c - conversions between f32 and 16-bit floats. */
#include "base/half.h"

#include "base/float_bits.h"
#include "base/half_avx2.h"

/* Drop the lowest `shift` bits, rounding to nearest even. A mantissa overflow carries into the exponent, as needed. */
static uint32_t round_off(uint32_t magnitude, unsigned shift)
{
    const uint32_t below_half = (UINT32_C(1) << (shift - 1)) - 1, odd = magnitude >> shift & 1;
    return (magnitude + below_half + odd) >> shift;
}

constexpr uint32_t F32_INFINITY = 0x7f800000;
constexpr uint32_t F32_OF_65536 = 0x47800000;
constexpr uint32_t F32_OF_2_TO_M14 = 0x38800000; /* the smallest normal f16                        */
constexpr uint32_t EXPONENTS_APART = (uint32_t)(127 - 15)
                                     << 10; /* difference between the exponent biases of f32 and f16 */

uint16_t f16_from_f32(float value)
{
    const uint32_t bits = f32_bits(value), sign = bits >> 16 & 0x8000, magnitude = bits & 0x7fffffff;
    if (magnitude > F32_INFINITY)
        return (uint16_t)(sign | 0x7e00 | (magnitude >> 13 & 0x3ff));
    if (magnitude >= F32_OF_65536)
        return (uint16_t)(sign | F16_INFINITY);
    /* A denormal f16 must be rounded to a multiple of 2^-24. Adding 0.5F does this, because f32 values between 0.5 and
     * 1 are exactly 2^-24 apart. */
    if (magnitude < F32_OF_2_TO_M14)
        return (uint16_t)(sign | (f32_bits(f32_from_bits(magnitude) + 0.5F) - f32_bits(0.5F)));
    return (uint16_t)(sign | (round_off(magnitude, 13) - EXPONENTS_APART));
}

float f16_to_f32(uint16_t bits)
{
    const uint32_t sign = (uint32_t)(bits & 0x8000) << 16, magnitude = bits & 0x7fff;
    if (magnitude > F16_INFINITY)
        return f32_from_bits(sign | F32_INFINITY | UINT32_C(0x400000) | magnitude << 13);
    if (magnitude == F16_INFINITY)
        return f32_from_bits(sign | F32_INFINITY);
    if (magnitude < 0x400)
        return f32_from_bits(sign | f32_bits((float)magnitude * 0x1p-24F));
    return f32_from_bits(sign | (magnitude + EXPONENTS_APART) << 13);
}

uint16_t bf16_from_f32(float value)
{
    const uint32_t bits = f32_bits(value);
    if ((bits & 0x7fffffff) > F32_INFINITY)
        return (uint16_t)(bits >> 16 | 0x40);
    return (uint16_t)round_off(bits, 16);
}

float bf16_to_f32(uint16_t bits)
{
    return f32_from_bits((uint32_t)bits << 16);
}

#if defined(__x86_64__)

/* Convert groups of eight elements and return how many elements were converted. */
#define CONVERT_AVX2(name, to_type, from_type, store, load)                                                            \
    HALF_AVX2 static size_t name##_avx2(to_type to[], const from_type from[], size_t count)                            \
    {                                                                                                                  \
        size_t i = 0;                                                                                                  \
        for (; count - i >= 8; i += 8)                                                                                 \
            store(to + i, load(from + i));                                                                             \
        return i;                                                                                                      \
    }

CONVERT_AVX2(f16_encode, uint16_t, float, f16_store, _mm256_loadu_ps)
CONVERT_AVX2(f16_decode, float, uint16_t, _mm256_storeu_ps, f16_load)
CONVERT_AVX2(bf16_encode, uint16_t, float, bf16_store, _mm256_loadu_ps)
CONVERT_AVX2(bf16_decode, float, uint16_t, _mm256_storeu_ps, bf16_load)

#endif

void f16_encode(uint16_t *to, const float *from, size_t count)
{
    for (size_t i = AVX2_OR_ZERO(f16_encode_avx2(to, from, count)); i < count; i++)
        to[i] = f16_from_f32(from[i]);
}

void f16_decode(float *to, const uint16_t *from, size_t count)
{
    for (size_t i = AVX2_OR_ZERO(f16_decode_avx2(to, from, count)); i < count; i++)
        to[i] = f16_to_f32(from[i]);
}

void bf16_encode(uint16_t *to, const float *from, size_t count)
{
    for (size_t i = AVX2_OR_ZERO(bf16_encode_avx2(to, from, count)); i < count; i++)
        to[i] = bf16_from_f32(from[i]);
}

void bf16_decode(float *to, const uint16_t *from, size_t count)
{
    for (size_t i = AVX2_OR_ZERO(bf16_decode_avx2(to, from, count)); i < count; i++)
        to[i] = bf16_to_f32(from[i]);
}
