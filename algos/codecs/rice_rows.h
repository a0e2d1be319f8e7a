/* rice_rows.h - the Rice coder's rules for single values (rice_layout.h).
 *
 * On a CPU, the types here are vectors that hold a row of a block. On a GPU they are numbers, and a lane goes through
 * the columns of its block one by one. */
#ifndef CHORALE_ALGOS_CODECS_RICE_ROWS_H
#define CHORALE_ALGOS_CODECS_RICE_ROWS_H

#include "algos/codecs/rice_layout.h"

/* rice_bits_of() and rice_floats_of() keep the bits. rice_to_floats() converts signed numbers. */
#if LANES == 1
typedef float rice_floats __attribute__((vector_size(4 * RICE_COLUMNS)));
typedef int32_t rice_ints __attribute__((vector_size(4 * RICE_COLUMNS)));
typedef uint32_t rice_bits __attribute__((vector_size(4 * RICE_COLUMNS)));
#define rice_bits_of(floats) ((rice_bits)(floats))
#define rice_floats_of(bits) ((rice_floats)(bits))
#define rice_to_floats(bits) __builtin_convertvector((rice_ints)(bits), rice_floats)
#else
typedef float rice_floats;
typedef int32_t rice_ints;
typedef uint32_t rice_bits;
#define rice_bits_of(floats) f32_bits(floats)
#define rice_floats_of(bits) f32_from_bits(bits)
#define rice_to_floats(bits) ((float)(int32_t)(bits))
#endif

constexpr unsigned RICE_SIGN = 0x80000000U;
#define RICE_BITS_OF_POWER(exponent) ((127 + (exponent)) << 23)

/* Every sum over the columns has this order. */
#define RICE_ADD_COLUMNS(v) ((((v)[0] + (v)[1]) + ((v)[2] + (v)[3])) + (((v)[4] + (v)[5]) + ((v)[6] + (v)[7])))

LANE_INLINE rice_floats rice_magnitudes(rice_floats values)
{
    return rice_floats_of(rice_bits_of(values) & ~RICE_SIGN);
}

/* Returns all ones where the magnitude is below 2^exponent, and otherwise 0. Comparisons would not be split into narrower
 * vectors on processors without AVX2. */
LANE_INLINE rice_bits rice_is_below(rice_floats values, int exponent)
{
    return (rice_bits)(((rice_ints)(rice_bits_of(values) & ~RICE_SIGN) - RICE_BITS_OF_POWER(exponent)) >> 31);
}

/* ---- noise ---- */

/* The upper 16 bits of value i's noise are `seed * (2 * i + 1)` plus a constant of that position. This is a one-to-one
 * function of the seed, so they are uniform. The constants grow at another rate in each column, so that no seed gives
 * all values similar noise. The noise's sign says whether the value is negated, and its magnitude gives the dither. */
struct rice_noise {
    rice_bits row;  /* the noise of the next row */
    rice_bits next; /* what each row adds */
};
constexpr float RICE_NOISE_UNIT = 0x1p-32F; /* in steps */

LANE_INLINE struct rice_noise rice_noise_of(uint32_t seed, rice_bits columns)
{
    const uint32_t golden = 0x9e3779b9U;
    const rice_bits odd = 2 * columns + 1;
    const struct rice_noise noise = {.row = odd * (seed << 16) + odd * odd * golden,
                                     .next = 2 * RICE_COLUMNS * (seed << 16) + odd * golden};
    return noise;
}

LANE_INLINE void rice_skip_blocks(struct rice_noise *noise, uint32_t blocks)
{
    noise->row += blocks * RICE_ROWS * noise->next;
}

LANE_INLINE rice_bits rice_next_noise(struct rice_noise *noise)
{
    const rice_bits row = noise->row;
    noise->row += noise->next;
    return row;
}

/* ---- encoding ---- */

/* Sums over the rows of a block. */
struct rice_sums {
    rice_floats magnitudes, squares;
    rice_bits levels, zeros;
};

/* Add a row to the sums. Returns its values as they are rounded: negated at random, and zero if they are tiny. */
LANE_INLINE rice_floats rice_take_row(rice_floats row, rice_bits random, struct rice_sums *sums)
{
    const rice_bits is_zero = rice_is_below(row, RICE_ZERO_EXPONENT);
    const rice_floats kept = rice_floats_of(rice_bits_of(row) & ~is_zero);
    sums->magnitudes += rice_magnitudes(kept);
    sums->levels += rice_bits_of(rice_magnitudes(kept)) >> 16;
    sums->squares += kept * kept;
    sums->zeros -= is_zero;
    return rice_floats_of(rice_bits_of(kept) ^ (random & RICE_SIGN));
}

LANE_INLINE rice_floats rice_dither(rice_bits random)
{
    return rice_magnitudes(rice_to_floats(random)) * -RICE_NOISE_UNIT;
}

/* `factor` is the inverse of the block's step. */
LANE_INLINE rice_bits rice_symbols_of(rice_floats values, rice_floats dither, float factor, bool has_zeros)
{
    const float rounder = 0x1.8p23F; /* adding it leaves the nearest integer in the low bits */
    const rice_floats steps = values * factor;
    /* A dither that is not subtracted doubles the error. So it goes only to values that would round to zero. */
    if (has_zeros)
        dither = rice_floats_of(rice_bits_of(dither) & rice_is_below(steps, -1));
    const rice_ints multiples = (rice_ints)rice_bits_of(steps + dither + rounder) - (int32_t)f32_bits(rounder);
    return (rice_bits)RICE_FOLD(multiples);
}

/* ---- decoding ---- */

LANE_INLINE float rice_noise_unit(enum rice_kind kind)
{
    return kind == RICE_DENSE ? RICE_NOISE_UNIT : 0;
}

/* A symbol's unary part counts modulo 256. */
LANE_INLINE rice_bits rice_join(rice_bits unary, rice_bits low, int k)
{
    return (unary & 0xff) << k | (low & ((1U << k) - 1));
}

LANE_INLINE rice_floats rice_values_of(rice_bits symbols, rice_bits random, float noise_unit, float step)
{
    const rice_bits is_negative = (rice_bits)((rice_ints)(symbols << 31 ^ random) >> 31);
    const rice_bits multiples = ((symbols + 1) >> 1 ^ is_negative) - is_negative;
    return (rice_to_floats(multiples) + rice_to_floats(random) * noise_unit) * step;
}

#endif
