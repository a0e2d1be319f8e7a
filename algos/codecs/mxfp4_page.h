/* mxfp4_page.h - codes one page of the wire format `mxfp4` (mxfp4.c). A CPU core or one lane of a GPU does that alone. */
#ifndef CHORALE_ALGOS_CODECS_MXFP4_PAGE_H
#define CHORALE_ALGOS_CODECS_MXFP4_PAGE_H

#include <float.h>
#include <math.h>

#include "algos/codecs/lanes.h"
#include "base/float_bits.h"

constexpr int MXFP4_PAGE = 32;
constexpr int MXFP4_PAGE_BYTES = 1 + MXFP4_PAGE / 2;

constexpr int BIAS = 127;
constexpr int LEAST_SCALE = 3; /* Between these two, all products are normal numbers. */
constexpr int MOST_SCALE = 252;
constexpr int NOT_FINITE = 255;
constexpr int CODE_NAN = 1;
constexpr int CODE_INFINITY = 7;
constexpr int CODE_SIGN = 8;
constexpr int FRACTION_BITS = 24; /* of fixed-point numbers */
constexpr int ONE = 1 << FRACTION_BITS;

LANE_INLINE size_t mxfp4_bytes(size_t count)
{
    return (count + MXFP4_PAGE - 1) / MXFP4_PAGE + (count + 1) / 2;
}

/* Returns the bits of a page's largest magnitude, and sets *seed to a hash of the page. */
LANE_CODE uint32_t examine_page(const float values[MXFP4_PAGE], uint32_t *seed)
{
    int32_t most = 0;
    uint32_t sum = 0;
    for (int i = 0; i < MXFP4_PAGE; i++) {
        const int32_t magnitude = (int32_t)f32_bits(fabsf(values[i]));
        most = magnitude > most ? magnitude : most;
        sum += f32_bits(values[i]);
    }
    *seed = (sum ^ sum >> 15) * 0x2c1b3c6dU;
    return (uint32_t)most;
}

/* Returns a number below 2^FRACTION_BITS. */
LANE_CODE int noise_of(uint32_t seed, int position)
{
    const uint32_t state = seed + (uint32_t)position * 0x9e3779b9U;
    return (int)((state ^ state >> 16) * 0x7feb352dU >> (32 - FRACTION_BITS));
}

LANE_CODE int least_of(int a, int b)
{
    return a < b ? a : b;
}

LANE_CODE float power_of_two(int exponent)
{
    return f32_from_bits((uint32_t)(exponent + BIAS) << 23);
}

LANE_CODE void round_codes(const float values[MXFP4_PAGE], int scale, uint32_t seed, int codes[MXFP4_PAGE])
{
    const float factor = power_of_two(BIAS - scale);
    for (int i = 0; i < MXFP4_PAGE; i++) {
        const uint32_t magnitude = f32_bits(fabsf(values[i]));
        const float normal = f32_from_bits(magnitude >= f32_bits(FLT_MIN) ? magnitude : 0);
        const int size = (int)(normal * factor * ONE);
        /* The code as a fraction. Elements are 1/2 apart up to 2, then 1 apart up to 4, and then 2 apart up to 6. */
        const int code = least_of(least_of(2 * size, size + 2 * ONE), least_of(size / 2 + 4 * ONE, 7 * ONE));
        codes[i] = ((code + noise_of(seed, i)) >> FRACTION_BITS) + (int)(f32_bits(values[i]) >> 31) * CODE_SIGN;
    }
}

/* Sets the codes of a page, and returns its scale. */
LANE_CODE int choose_codes(const float values[MXFP4_PAGE], int codes[MXFP4_PAGE])
{
    uint32_t seed = 0;
    const uint32_t most = examine_page(values, &seed);
    if (most >= f32_bits(INFINITY)) {
        for (int i = 0; i < MXFP4_PAGE; i++) {
            const uint32_t magnitude = f32_bits(fabsf(values[i]));
            const int infinity = values[i] < 0 ? CODE_SIGN | CODE_INFINITY : CODE_INFINITY;
            codes[i] = magnitude > f32_bits(INFINITY) ? CODE_NAN : magnitude == f32_bits(INFINITY) ? infinity : 0;
        }
        return NOT_FINITE;
    }
    /* The mantissa carries into the exponent if it exceeds that of 6. */
    const int fitting = (int)((most + (1U << 22) - 1) >> 23) - 2;
    const int scale = fitting < LEAST_SCALE ? LEAST_SCALE : least_of(fitting, MOST_SCALE);
    round_codes(values, scale, seed, codes);
    return scale;
}

LANE_CODE void mxfp4_encode_page(const float values[MXFP4_PAGE], unsigned char bytes[MXFP4_PAGE_BYTES])
{
    int codes[MXFP4_PAGE];
    bytes[0] = (unsigned char)choose_codes(values, codes);
    for (int i = 0; i < MXFP4_PAGE / 2; i++)
        bytes[1 + i] = (unsigned char)(codes[2 * i] | codes[2 * i + 1] << 4);
}

/* The codes 0 to 7 stand for 0, 0.5, 1, 1.5, 2, 3, 4 and 6. A vector can look them up in a word, but not in an array. */
LANE_INLINE float finite_element(uint32_t code)
{
    const int halves = (int)(0xc8643210U >> code % CODE_SIGN * 4 & 15);
    return f32_from_bits(f32_bits((float)halves * 0.5F) | code / CODE_SIGN << 31);
}

LANE_INLINE float other_element(uint32_t code)
{
    return code == CODE_NAN                      ? NAN
           : code == CODE_INFINITY               ? INFINITY
           : code == (CODE_SIGN | CODE_INFINITY) ? -INFINITY
                                                 : 0;
}

/* Any bytes are a valid page. */
LANE_INLINE void mxfp4_decode_page(const unsigned char bytes[MXFP4_PAGE_BYTES], float values[MXFP4_PAGE])
{
    const float scale = bytes[0] == 0 ? 0x1p-127F : power_of_two(bytes[0] - BIAS);
    const bool is_finite = bytes[0] != NOT_FINITE;
    for (int first = 0; first < MXFP4_PAGE; first += 8) {
        uint32_t codes;
        memcpy(&codes, bytes + 1 + first / 2, sizeof codes);
        LANE_VECTOR_LOOP
        for (int i = 0; i < 8; i++)
            values[first + i] = finite_element(codes >> 4 * i & 15) * scale;
        for (int i = 0; i < 8 && !is_finite; i++)
            values[first + i] = other_element(codes >> 4 * i & 15);
    }
}

#endif
