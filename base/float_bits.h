/* float_bits.h - the bits of an f32: a sign, 8 bits of exponent with a bias of 127, and 23 bits of mantissa. */
#ifndef CHORALE_BASE_FLOAT_BITS_H
#define CHORALE_BASE_FLOAT_BITS_H

#include <stdint.h>
#include <string.h>

#ifdef __CUDACC__
#define FLOAT_BITS_INLINE __host__ __device__ static inline
#else
#define FLOAT_BITS_INLINE static inline
#endif

FLOAT_BITS_INLINE uint32_t f32_bits(float value)
{
    uint32_t bits;
    memcpy(&bits, &value, sizeof bits);
    return bits;
}

FLOAT_BITS_INLINE float f32_from_bits(uint32_t bits)
{
    float value;
    memcpy(&value, &bits, sizeof value);
    return value;
}

#endif
