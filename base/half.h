/* half.h - 16-bit floating point from and to f32: IEEE binary16 (f16) and bfloat16 (bf16, the upper half of an f32).
 *
 * Rounding is to nearest, ties to even. Overflow gives infinity; underflow gives a denormal number or a signed zero. A
 * NaN becomes a quiet NaN with the upper bits of its payload. Conversion to f32 is exact. Arrays are converted with
 * F16C and AVX2 if available, with the same results as plain C.
 */
#ifndef CHORALE_BASE_HALF_H
#define CHORALE_BASE_HALF_H

#include <stddef.h>
#include <stdint.h>

uint16_t f16_from_f32(float value);
float f16_to_f32(uint16_t bits);
uint16_t bf16_from_f32(float value);
float bf16_to_f32(uint16_t bits);

/* Convert `count` elements. The arrays must not overlap and need only the alignment of their element type. */
void f16_encode(uint16_t *to, const float *from, size_t count);
void f16_decode(float *to, const uint16_t *from, size_t count);
void bf16_encode(uint16_t *to, const float *from, size_t count);
void bf16_decode(float *to, const uint16_t *from, size_t count);

constexpr float F16_LARGEST = 65504.0F; /* 65520 and above round to infinity */
constexpr uint16_t F16_INFINITY = 0x7c00;
constexpr uint16_t BF16_INFINITY = 0x7f80;

#endif
