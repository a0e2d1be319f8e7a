/* rice_layout.h - the bytes of a Rice-coded page, and the rules for its blocks (lanes.h). Bits are written lowest first.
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

#include "algos/codecs/lanes.h"
#include "algos/codecs/rice.h"
#include "base/float_bits.h"

constexpr int RICE_COLUMNS = 8;
constexpr int RICE_ROWS = RICE_BLOCK / RICE_COLUMNS;
constexpr int RICE_BLOCKS = RICE_PAGE / RICE_BLOCK;
constexpr int RICE_OWN = RICE_BLOCKS / LANES; /* blocks of each lane; its block i is block i * LANES + lane_number() */
constexpr int RICE_MOST_K = 8;

constexpr int RICE_STEP_BITS = 15;
constexpr int RICE_ADJUSTED_BITS = 6;
constexpr int RICE_SEED_BITS = 16;
constexpr int RICE_SEED_AT = 1 + RICE_STEP_BITS + RICE_ADJUSTED_BITS;
constexpr int RICE_HEADER_BITS = RICE_SEED_AT + RICE_SEED_BITS + 1;
constexpr int RICE_MOST_DIGITS = 8; /* of a change of rank, after the leading one */
constexpr int RICE_SLACK = 64;      /* bytes after a buffer's end, so that whole words can be read and written */
constexpr int RICE_LONGEST_HEADERS = (RICE_HEADER_BITS + RICE_BLOCKS * (2 + 2 * RICE_MOST_DIGITS + 1)) / 8 + RICE_SLACK;

enum rice_kind {
    RICE_DENSE = 0,
    RICE_HAS_ZEROS = 1, /* the decoder does not subtract the dither, so that zeros remain zeros */
    RICE_EMPTY = 3      /* all zeros */
};

/* Steps and magnitudes are levels: the upper 16 bits of a positive f32, which are roughly its logarithm. */
constexpr int RICE_OCTAVE_BITS = 7;
constexpr int RICE_OCTAVE = 1 << RICE_OCTAVE_BITS;
constexpr int RICE_LEVEL_OF_ONE = 127 * RICE_OCTAVE;
constexpr int RICE_ADJUSTMENT = RICE_OCTAVE / 4;

LANE_INLINE int rice_level(float value)
{
    return (int)((f32_bits(value) + 0x8000) >> 16);
}

LANE_INLINE float rice_value(int level)
{
    return f32_from_bits((uint32_t)level << 16);
}

LANE_INLINE int rice_clamp(int value, int least, int most)
{
    const int raised = value < least ? least : value;
    return raised > most ? most : raised;
}

/* With this rank, a block costs about one bit per value less than the page has, up to 5 bits. */
LANE_INLINE int rice_least_rank(size_t blocks, size_t length)
{
    const int bits_per_value = (int)(8 * (unsigned)length / ((unsigned)blocks * RICE_BLOCK));
    return rice_clamp(bits_per_value - 3, -1, 3);
}

/* How the blocks of a page are coded. The arrays hold this lane's blocks. Those that a short page lacks are empty. */
struct rice_plan {
    int least_rank;
    enum rice_kind kinds[RICE_OWN];
    int ranks[RICE_OWN]; /* an empty block repeats the rank before it */
    /* These follow from the ranks: */
    int ks[RICE_OWN];      /* the number of low bits of each symbol */
    int offsets[RICE_OWN]; /* the block's step is the page's times the value of RICE_LEVEL_OF_ONE + this */
    int full_blocks;       /* those of the page that are not empty */
    int low_bytes;
};

/* Return the index of a block in the arrays of the lane that owns it. */
LANE_INLINE size_t rice_own(size_t block)
{
    return RICE_OWN > 1 ? block / LANES : 0; /* A constant keeps a GPU's arrays in registers. */
}

/* The rank from which the first block's change is counted. */
LANE_INLINE int rice_first_rank(const struct rice_plan *plan)
{
    return plan->least_rank + 1;
}

LANE_INLINE void rice_complete_plan(struct rice_plan *plan)
{
    int full_blocks = 0, sum = 0;
    for (size_t i = 0; i < RICE_OWN; i++) {
        const int is_full = -(plan->kinds[i] != RICE_EMPTY); /* a mask */
        const int coded_rank = rice_clamp(plan->ranks[i], plan->least_rank, RICE_MOST_K);
        plan->ks[i] = (coded_rank > 0 ? coded_rank : 0) & is_full;
        plan->offsets[i] = (plan->ranks[i] - coded_rank) * RICE_OCTAVE & is_full;
        full_blocks -= is_full;
        sum += plan->ks[i];
    }
    plan->full_blocks = lanes_sum(full_blocks);
    plan->low_bytes = lanes_sum(sum) * (RICE_BLOCK / 8);
}

LANE_INLINE float rice_block_step(int page_step, int offset)
{
    return rice_value(page_step) * rice_value(RICE_LEVEL_OF_ONE + offset);
}

/* 0, -1, 1, -2, 2, ... become 0, 1, 2, 3, 4, ... For numbers and for vectors. */
#define RICE_FOLD(number) (((number) + (number)) ^ ((number) >> 31))

/* ---- writing the headers ---- */

struct rice_code {
    uint64_t bits;
    unsigned length;
};

LANE_INLINE uint64_t rice_page_header(int step, int adjusted, uint32_t seed, bool sparse)
{
    const uint64_t field = (unsigned)adjusted % (1U << RICE_ADJUSTED_BITS);
    return (uint64_t)step << 1 | field << (1 + RICE_STEP_BITS) | (uint64_t)seed << RICE_SEED_AT |
           (uint64_t)sparse << (RICE_HEADER_BITS - 1);
}

LANE_INLINE struct rice_code rice_block_header(bool sparse, enum rice_kind kind, int change_of_rank)
{
    const unsigned number = (unsigned)RICE_FOLD(change_of_rank) + 1, digits = highest_one(number);
    struct rice_code code = {.bits = (2 * (number - (1U << digits)) + 1) << digits, .length = 2 * digits + 1};
    if (!sparse)
        return code;
    const unsigned kind_bits = kind == RICE_DENSE ? 1 : 2;
    code.bits = (kind == RICE_EMPTY ? 0 : code.bits << kind_bits) | (unsigned)kind;
    code.length = (kind == RICE_EMPTY ? 0 : code.length) + kind_bits;
    return code;
}

#endif
