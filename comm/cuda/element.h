/* element.h - conversions of single elements, for device and host; compiles as C23, C++ and CUDA. */
#ifndef CHORALE_COMM_CUDA_ELEMENT_H
#define CHORALE_COMM_CUDA_ELEMENT_H

#include <stdint.h>
#include <string.h>

#ifdef __CUDACC__
#include <cuda_fp16.h>
#define ELEMENT __host__ __device__ static inline
#else
#define ELEMENT static inline
#endif

ELEMENT uint32_t element_bits(float value)
{
    uint32_t bits;
    memcpy(&bits, &value, sizeof bits);
    return bits;
}

ELEMENT float element_float(uint32_t bits)
{
    float value;
    memcpy(&value, &bits, sizeof value);
    return value;
}

/* ---- f16 and bf16 conversions, bit-identical to base/half.h ---- */

constexpr unsigned ELEMENT_INFINITY = 0x7f800000U;

ELEMENT uint16_t element_to_bf16(float value)
{
    const uint32_t bits = element_bits(value);
    if ((bits & 0x7fffffff) > ELEMENT_INFINITY)
        return (uint16_t)(bits >> 16 | 0x40);
    return (uint16_t)((bits + 0x7fff + (bits >> 16 & 1)) >> 16);
}

ELEMENT float element_from_bf16(uint16_t half)
{
    return element_float((uint32_t)half << 16);
}

ELEMENT uint16_t element_to_f16(float value)
{
    const uint32_t bits = element_bits(value), sign = bits >> 16 & 0x8000, magnitude = bits & 0x7fffffff;
    if (magnitude > ELEMENT_INFINITY) /* Convert NaNs by hand, because the GPU's conversion drops their payload. */
        return (uint16_t)(sign | 0x7e00 | (magnitude >> 13 & 0x3ff));
#ifdef __CUDACC__
    return __half_as_ushort(__float2half_rn(value));
#else
    const _Float16 half = (_Float16)value;
    uint16_t result;
    memcpy(&result, &half, sizeof result);
    return result;
#endif
}

ELEMENT float element_from_f16(uint16_t half)
{
    const uint32_t sign = (uint32_t)(half & 0x8000) << 16, magnitude = half & 0x7fff;
    if (magnitude > 0x7c00)
        return element_float(sign | ELEMENT_INFINITY | 0x400000U | magnitude << 13);
#ifdef __CUDACC__
    return __half2float(__ushort_as_half(half));
#else
    _Float16 value;
    memcpy(&value, &half, sizeof value);
    return value;
#endif
}

#endif
