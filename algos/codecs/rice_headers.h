/* rice_headers.h - reads and checks the headers of a Rice-coded page (rice_layout.h), on a CPU or a GPU (lanes.h). The
 * bytes are not trusted. The including file defines struct rice_reader first, and the two functions below afterwards. */
#ifndef CHORALE_ALGOS_CODECS_RICE_HEADERS_H
#define CHORALE_ALGOS_CODECS_RICE_HEADERS_H

#include "algos/codecs/rice_layout.h"

/* Return at least 32 bits of the page, from bit `at` on. RICE_LONGEST_HEADERS bytes of zeros follow the page. */
LANE_INLINE uint64_t rice_peek(const struct rice_reader *reader, unsigned at);
/* Called once for each block, while its header is read. */
LANE_INLINE void rice_foresee(const struct rice_reader *reader, size_t block);

struct rice_headers {
    int step;
    uint32_t seed;
    struct rice_plan plan;
    unsigned low_bits, unary; /* where these parts begin, in bytes */
};

/* The page holds only zeros if this is 0. */
LANE_INLINE int rice_read_step(const struct rice_reader *reader)
{
    return (int)(rice_peek(reader, 1) % (1U << RICE_STEP_BITS));
}

LANE_INLINE void rice_adjust_offsets(struct rice_plan *plan, const struct rice_reader *reader)
{
    const int field = (int)(rice_peek(reader, 1 + RICE_STEP_BITS) % (1U << RICE_ADJUSTED_BITS));
    const int blocks = field < RICE_BLOCKS ? field : (1 << RICE_ADJUSTED_BITS) - field;
    const int change = field < RICE_BLOCKS ? RICE_ADJUSTMENT : -RICE_ADJUSTMENT;
    for (int i = 0; i < RICE_OWN; i++)
        plan->offsets[i] += i * LANES + (int)lane_number() < blocks ? change : 0;
}

/* Steps between these levels give only normal numbers. The encoder's steps stay between them. */
LANE_INLINE bool rice_has_valid_steps(const struct rice_headers *headers)
{
    constexpr int LEAST_STEP = RICE_LEVEL_OF_ONE - 94 * RICE_OCTAVE;
    constexpr int MOST_STEP = RICE_LEVEL_OF_ONE + 94 * RICE_OCTAVE;
    constexpr int MOST_OFFSET = 125 * RICE_OCTAVE;
    int invalid = 0;
    for (size_t i = 0; i < RICE_OWN; i++) {
        const int offset = headers->plan.offsets[i], step = headers->step + offset;
        invalid += (step < LEAST_STEP) | (step > MOST_STEP) | (offset < -MOST_OFFSET) | (offset > MOST_OFFSET);
    }
    return lanes_sum(invalid) == 0;
}

LANE_INLINE void rice_note_block(struct rice_plan *plan, size_t block, enum rice_kind kind, int rank)
{
    if (!lane_owns(block))
        return;
    plan->kinds[rice_own(block)] = kind;
    plan->ranks[rice_own(block)] = rank;
}

/* Returns false if the headers are not valid. */
LANE_INLINE bool rice_read_headers(const struct rice_reader *reader, size_t blocks, size_t length,
                                   struct rice_headers *headers)
{
    struct rice_plan *plan = &headers->plan;
    const bool sparse = rice_peek(reader, RICE_HEADER_BITS - 1) & 1;
    headers->step = rice_read_step(reader);
    headers->seed = (uint16_t)rice_peek(reader, RICE_SEED_AT);
    plan->least_rank = rice_least_rank(blocks, length);
    int rank = rice_first_rank(plan);
    unsigned at = RICE_HEADER_BITS;
    for (unsigned b = 0; b < blocks; b++) {
        rice_foresee(reader, b);
        uint32_t bits = (uint32_t)rice_peek(reader, at);
        enum rice_kind kind = RICE_DENSE;
        if (sparse) {
            const unsigned is_long = bits & 1;
            kind = (enum rice_kind)(bits & 3 * is_long);
            bits >>= 1 + is_long;
            at += 1 + is_long;
        }
        if (kind != RICE_EMPTY) {
            if (bits % (2U << RICE_MOST_DIGITS) == 0)
                return false;
            const unsigned digits = lowest_one(bits), leading = 1U << digits;
            const int folded = (int)(leading + (bits >> (digits + 1) & (leading - 1)) - 1);
            rank += (folded >> 1) ^ -(folded & 1);
            at += 2 * digits + 1;
        }
        rice_note_block(plan, b, kind, rank);
    }
    for (size_t b = blocks; b < RICE_BLOCKS; b++)
        rice_note_block(plan, b, RICE_EMPTY, rank);
    rice_complete_plan(plan);
    rice_adjust_offsets(plan, reader);
    headers->low_bits = (at + 7) / 8;
    headers->unary = headers->low_bits + (unsigned)plan->low_bytes;
    return headers->unary <= length && rice_has_valid_steps(headers);
}

#endif
