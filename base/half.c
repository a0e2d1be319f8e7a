/* half.c - conversions between f32 and 16-bit floats. */
#include "base/half.h"

#include "base/float_bits.h"
#include "base/half_avx2.h"

constexpr uint32_t F32_INFINITY = 0x7f800000;

union f16 {
    _Float16 value;
    uint16_t bits;
};

uint16_t f16_from_f32(float value)
{
    return (union f16){.value = (_Float16)value}.bits;
}

float f16_to_f32(uint16_t bits)
{
    return (union f16){.bits = bits}.value;
}

/* A cast to __bf16 would call the compiler's library, which takes many times as long. */
uint16_t bf16_from_f32(float value)
{
    const uint32_t bits = f32_bits(value);
    if ((bits & 0x7fffffff) > F32_INFINITY)
        return (uint16_t)(bits >> 16 | 0x40);
    return (uint16_t)((bits + 0x7fff + (bits >> 16 & 1)) >> 16);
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
