/* rice_layout.h - the bytes of a Rice-coded page, and what its encoder and decoder share. Bits are written lowest first.
 *
 *   header      0 (1 bit), the page's step (15 bits), `adjusted` (6 bits, signed), the seed (16 bits), `sparse` (1 bit)
 *   each block  if `sparse`, its kind (1 or 2 bits); unless it is empty, the change of its rank (Elias gamma code)
 *               zeros up to the next byte
 *   each block  the low k bits of its 32 symbols
 *   each value  the rest of its symbol, as that many zeros and a one
 *               zeros up to the page's length
 *
 * A block is 4 rows of 8 values, and its symbols are written column by column. So each lane of a vector handles four
 * consecutive symbols. Empty blocks have no symbols. A page whose step is 0 holds only zeros.
 *
 * A symbol numbers the multiples of the step in the order 0, -1, 1, -2, 2, ... Values are negated at random, so that
 * the dither is always negative and this is the order of their probabilities.
 *
 * A block's rank is about the binary logarithm of its mean magnitude in steps, and is normally its Rice parameter k. A
 * block below the least rank or above RICE_MOST_K is coded at that limit, and its step differs from the page's by a
 * power of two. So a small tensor beside a large one gets a finer step.
 *
 * To fill the page, the step of its first |adjusted| blocks is multiplied by 5/4, or by 7/8 if `adjusted` is negative. */
#ifndef CHORALE_ALGOS_CODECS_RICE_LAYOUT_H
#define CHORALE_ALGOS_CODECS_RICE_LAYOUT_H

#include <stdint.h>
#include <string.h>

#include "algos/codecs/rice.h"
#include "base/float_bits.h"

/* A function that is compiled as a part of each version. It is never called, so it can take vectors by value. */
#define RICE_INLINE static inline __attribute__((always_inline))
#if defined(__x86_64__)
#define RICE_FOR_AVX2 __attribute__((target("avx2,bmi,bmi2,lzcnt,popcnt")))
#define RICE_FOR_AVX512 __attribute__((target("avx512f,avx512vl,avx512bw,avx512dq,bmi,bmi2,lzcnt,popcnt")))
#else
#define RICE_FOR_AVX2
#define RICE_FOR_AVX512
#endif

enum { RICE_LANES = 8, RICE_ROWS = RICE_BLOCK / RICE_LANES, RICE_WORDS = RICE_LANES / 2 };
typedef float rice_floats __attribute__((vector_size(4 * RICE_LANES)));
typedef int32_t rice_ints __attribute__((vector_size(4 * RICE_LANES)));
typedef uint32_t rice_bits __attribute__((vector_size(4 * RICE_LANES)));
typedef uint64_t rice_words __attribute__((vector_size(4 * RICE_LANES))); /* each is two neighbouring lanes */
typedef uint8_t rice_bytes __attribute__((vector_size(4 * RICE_LANES)));
constexpr unsigned RICE_SIGN = 0x80000000U;

enum { RICE_BLOCKS = RICE_PAGE / RICE_BLOCK, RICE_MOST_K = 8 };
enum { RICE_STEP_BITS = 15, RICE_ADJUSTED_BITS = 6, RICE_SEED_BITS = 16 };
enum { RICE_SEED_AT = 1 + RICE_STEP_BITS + RICE_ADJUSTED_BITS, RICE_HEADER_BITS = RICE_SEED_AT + RICE_SEED_BITS + 1 };
constexpr int RICE_SLACK = 64; /* bytes after a buffer's end, so that whole words can be read and written */

enum rice_kind {
    RICE_DENSE = 0,
    RICE_HAS_ZEROS = 1, /* the decoder does not subtract the dither, so that zeros remain zeros */
    RICE_EMPTY = 3      /* all zeros */
};

/* Steps and magnitudes are levels: the upper 16 bits of a positive f32, which are roughly its logarithm. */
enum { RICE_OCTAVE_BITS = 7, RICE_OCTAVE = 1 << RICE_OCTAVE_BITS, RICE_LEVEL_OF_ONE = 127 * RICE_OCTAVE };

enum { RICE_ADJUSTMENT = RICE_OCTAVE / 4 };

RICE_INLINE int rice_level(float value)
{
    return (int)((f32_bits(value) + 0x8000) >> 16);
}

RICE_INLINE float rice_value(int level)
{
    return f32_from_bits((uint32_t)level << 16);
}

RICE_INLINE int rice_clamp(int value, int least, int most)
{
    const int raised = value < least ? least : value;
    return raised > most ? most : raised;
}

/* With this rank, a block costs about one bit per value less than the page has, up to 5 bits. */
RICE_INLINE int rice_least_rank(size_t blocks, size_t length)
{
    const int bits_per_value = (int)(8 * length / (blocks * RICE_BLOCK));
    return rice_clamp(bits_per_value - 3, -1, 3);
}

/* How the blocks of a page are coded. The blocks that a short page lacks are empty. */
struct rice_plan {
    int least_rank;
    enum rice_kind kinds[RICE_BLOCKS];
    int ranks[RICE_BLOCKS]; /* an empty block repeats the rank before it */
    /* These follow from the ranks: */
    int ks[RICE_BLOCKS];      /* the number of low bits of each symbol */
    int offsets[RICE_BLOCKS]; /* the block's step is the page's times the value of RICE_LEVEL_OF_ONE + this */
    int full_blocks;          /* those that are not empty */
    int low_bytes;
};

/* The rank from which the first block's change is counted. */
RICE_INLINE int rice_first_rank(const struct rice_plan *plan)
{
    return plan->least_rank + 1;
}

RICE_INLINE void rice_complete_plan(struct rice_plan *plan)
{
    int full_blocks = 0, sum = 0;
    for (size_t b = 0; b < RICE_BLOCKS; b++) {
        const int is_full = -(plan->kinds[b] != RICE_EMPTY); /* a mask */
        const int coded_rank = rice_clamp(plan->ranks[b], plan->least_rank, RICE_MOST_K);
        plan->ks[b] = (coded_rank > 0 ? coded_rank : 0) & is_full;
        plan->offsets[b] = (plan->ranks[b] - coded_rank) * RICE_OCTAVE & is_full;
        full_blocks -= is_full;
        sum += plan->ks[b];
    }
    plan->full_blocks = full_blocks;
    plan->low_bytes = sum * (RICE_BLOCK / 8);
}

RICE_INLINE float rice_block_step(const struct rice_plan *plan, size_t block, int page_step)
{
    return rice_value(page_step) * rice_value(RICE_LEVEL_OF_ONE + plan->offsets[block]);
}

/* 0, -1, 1, -2, 2, ... become 0, 1, 2, 3, 4, ... For numbers and for vectors. */
#define RICE_FOLD(number) (((number) + (number)) ^ ((number) >> 31))

/* The upper 16 bits of value i's noise are `seed * (2 * i + 1)` plus a constant of that position. This is a one-to-one
 * function of the seed, so they are uniform. The constants grow at another rate in each column, so that no seed gives
 * all values similar noise. The noise's sign says whether the value is negated, and its magnitude gives the dither. */
struct rice_noise {
    rice_bits row;  /* the noise of the next row */
    rice_bits next; /* what each row adds */
};
constexpr float RICE_NOISE_UNIT = 0x1p-32F; /* in steps */

RICE_INLINE struct rice_noise rice_noise_of(uint32_t seed)
{
    const uint32_t golden = 0x9e3779b9U;
    const rice_bits odd = {1, 3, 5, 7, 9, 11, 13, 15};
    return (struct rice_noise){.row = odd * (seed << 16) + odd * odd * golden,
                               .next = 2 * RICE_LANES * (seed << 16) + odd * golden};
}

RICE_INLINE rice_bits rice_next_noise(struct rice_noise *noise)
{
    const rice_bits row = noise->row;
    noise->row += noise->next;
    return row;
}

RICE_INLINE rice_floats rice_to_floats(rice_bits signed_numbers)
{
    return __builtin_convertvector((rice_ints)signed_numbers, rice_floats);
}

RICE_INLINE rice_floats rice_load_row(const float *values)
{
    rice_floats row;
    memcpy(&row, values, sizeof row);
    return row;
}

RICE_INLINE void rice_prefetch_block(const float *values)
{
    __builtin_prefetch(values);
    __builtin_prefetch(values + RICE_BLOCK / 2);
}

RICE_INLINE uint64_t rice_load(const unsigned char *bytes)
{
    uint64_t word;
    memcpy(&word, bytes, sizeof word);
    return word;
}

RICE_INLINE void rice_store(unsigned char *bytes, uint64_t word)
{
    memcpy(bytes, &word, sizeof word);
}

#endif
