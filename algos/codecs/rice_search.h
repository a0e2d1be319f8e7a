/* rice_search.h - finds the finest step at which a page's code fits (rice_layout.h), on a CPU or a GPU (lanes.h).
 *
 * The including file defines struct rice_symbols first, and the five functions below afterwards. */
#ifndef CHORALE_ALGOS_CODECS_RICE_SEARCH_H
#define CHORALE_ALGOS_CODECS_RICE_SEARCH_H

#include <math.h>

#include "algos/codecs/rice_rows.h"

/* The including file sets the fields up to `sum_of_levels`. The arrays hold this lane's blocks. */
struct rice_page {
    struct rice_symbols symbols;
    size_t blocks;
    uint32_t seed;
    int levels[RICE_OWN]; /* of the mean magnitudes; 0 for an empty block */
    int zeros[RICE_OWN];
    float energy;      /* the sum of squares */
    int sum_of_levels; /* of the values' magnitudes */

    bool sparse;
    size_t header_bytes;
    struct rice_plan plan;
    int step, adjusted;
    double noise; /* the expected squared error */
};

/* Return the bytes of the page's header and of the blocks' headers. */
LANE_INLINE size_t rice_plan_headers(struct rice_page *page);
/* Round all blocks, and return the zeros of their symbols' unary parts. */
LANE_INLINE int rice_round_page(struct rice_page *page);
/* Add `change` to one block's offset, and return the bits that this saves. Blocks are adjusted in order from 0. */
LANE_INLINE int rice_adjust_block(struct rice_page *page, size_t block, int change);
LANE_INLINE void rice_restore_block(struct rice_page *page, size_t block, int change);
/* Return RICE_ADD_COLUMNS() of x[b] + (x[b + 8] + x[b + 16] + x[b + 24]), where x has a number for each block. */
LANE_INLINE double rice_add_blocks(const double own[RICE_OWN]);

/* ---- measuring ---- */

/* `sum` is that of the bits of all values. */
LANE_INLINE uint32_t rice_seed_of(uint32_t sum)
{
    return (sum ^ sum >> 15) * 0x9e3779b1U >> 16;
}

/* `most` are the bits of the largest magnitude. */
LANE_INLINE bool rice_is_in_range(int32_t most)
{
    return most == 0 ||
           (most >= RICE_BITS_OF_POWER(RICE_LEAST_EXPONENT) && most < RICE_BITS_OF_POWER(RICE_MOST_EXPONENT));
}

LANE_INLINE struct rice_report rice_report_of(const struct rice_page *page)
{
    struct rice_report report = {};
    int values = 0, sum = 0;
    for (size_t i = 0; i < RICE_OWN; i++) {
        const int members = RICE_BLOCK - page->zeros[i];
        values += members;
        sum += members * (page->levels[i] + rice_level(RICE_BLOCK) - rice_level((float)members));
    }
    values = lanes_sum(values);
    sum = lanes_sum(sum);
    if (values == 0)
        return report;
    const double unit = 1.0 / (values * RICE_OCTAVE), shortfall = 0.06; /* of a level, on average */
    report.scale = (sum - values * RICE_LEVEL_OF_ONE) * unit + shortfall;
    report.spread = (sum - page->sum_of_levels) * unit;
    report.noise = page->noise / page->energy;
    return report;
}

/* ---- choosing the ranks ---- */

/* A block suits rank r best if its level is r octaves and RICE_RANK_ZERO above the step's. It keeps the rank of the block
 * before it up to RICE_RANK_REACH from there, because a change of rank costs bits too. */
constexpr int RICE_RANK_ZERO = -86;
constexpr int RICE_RANK_REACH = 86;
constexpr int RICE_TRIALS = 16;

/* Predicts the bits per value of each trial, summed over the blocks, in units of 1/128. A value whose level is the
 * step's costs COST_AT_ONE, with its share of the headers. Each octave adds a bit, or half a bit for small values. */
LANE_INLINE void rice_predict_costs(const struct rice_page *page, int coarsest, const int16_t trials[RICE_TRIALS],
                                    uint16_t costs[RICE_TRIALS])
{
    constexpr int COST_AT_ONE = 342;
    const int16_t least = (int16_t)(page->plan.least_rank * RICE_OCTAVE + RICE_RANK_ZERO);
    const int16_t most = (int16_t)(RICE_MOST_K * RICE_OCTAVE + RICE_RANK_ZERO);
    for (size_t i = 0; i < RICE_OWN; i++) {
        const int16_t level = (int16_t)(page->levels[i] - coarsest);
        const uint16_t is_full = page->levels[i] > 0 ? UINT16_MAX : 0;
        LANE_VECTOR_LOOP
        for (int t = 0; t < RICE_TRIALS; t++) {
            int16_t above = (int16_t)(level + trials[t]);
            above = above > least ? above : least;
            above = above < most ? above : most;
            const int16_t low = (int16_t)((above >> 1) - RICE_OCTAVE / 4);
            costs[t] = (uint16_t)(costs[t] + ((COST_AT_ONE + (above > low ? above : low)) & is_full));
        }
    }
    for (int t = 0; t < RICE_TRIALS; t++)
        costs[t] = (uint16_t)lanes_sum(costs[t]);
}

/* Returns the finest step that is predicted to fit into `length` bytes, interpolated between two trials. These are in
 * levels below `coarsest`, the step at which all blocks have the least rank. */
LANE_INLINE int rice_predict_step(const struct rice_page *page, int coarsest, size_t length)
{
    const int16_t trials[RICE_TRIALS] = {0, 32, 64, 96, 128, 160, 208, 256, 320, 400, 512, 640, 832, 1088, 1472, 2048};
    const int budget = (8 * (int)length - RICE_HEADER_BITS) * (RICE_OCTAVE / RICE_BLOCK);
    uint16_t costs[RICE_TRIALS] = {};
    rice_predict_costs(page, coarsest, trials, costs);
    int fitting = 0;
    for (int t = 0; t < RICE_TRIALS; t++)
        fitting += costs[t] <= budget;
    if (fitting == 0 || fitting == RICE_TRIALS)
        return coarsest - (fitting == 0 ? 0 : trials[RICE_TRIALS - 1]);
    const int t = fitting - 1;
    return coarsest - trials[t] - (trials[t + 1] - trials[t]) * (budget - costs[t]) / (costs[t + 1] - costs[t]);
}

LANE_INLINE void rice_make_plan(struct rice_page *page)
{
    struct rice_plan *plan = &page->plan;
    for (size_t i = 0; i < RICE_OWN; i++)
        plan->kinds[i] = page->zeros[i] == RICE_BLOCK ? RICE_EMPTY : page->zeros[i] > 0 ? RICE_HAS_ZEROS : RICE_DENSE;
    int rank_level = rice_first_rank(plan) * RICE_OCTAVE;
    for (size_t b = 0; b < RICE_BLOCKS; b++) {
        const int level = lanes_read(page->levels, b), above = level - page->step - RICE_RANK_ZERO;
        const int nearest = (above + RICE_OCTAVE / 2) & -RICE_OCTAVE;
        const unsigned range = level == 0 ? UINT32_MAX : 2U * (unsigned)RICE_RANK_REACH;
        rank_level = (unsigned)(above + RICE_RANK_REACH - rank_level) <= range ? rank_level : nearest;
        if (lane_owns(b))
            plan->ranks[rice_own(b)] = rank_level >> RICE_OCTAVE_BITS;
    }
    rice_complete_plan(plan);
}

/* Returns the room for the zeros of the unary parts. The prediction assumes short headers, so the ranks are lowered if
 * long ones leave too little room. */
LANE_INLINE int rice_choose_ranks(struct rice_page *page, int top_level, size_t length)
{
    constexpr int LEAST_ROOM = 12; /* bits for each block */
    const struct rice_plan *plan = &page->plan;
    const int coarsest = top_level - plan->least_rank * RICE_OCTAVE - RICE_RANK_ZERO;
    for (page->step = rice_predict_step(page, coarsest, length);; page->step += RICE_OCTAVE / 2) {
        rice_make_plan(page);
        page->header_bytes = rice_plan_headers(page);
        const int room = 8 * ((int)length - (int)page->header_bytes - plan->low_bytes) - RICE_BLOCK * plan->full_blocks;
        if (room >= LEAST_ROOM * plan->full_blocks || page->step >= coarsest)
            return room;
    }
}

/* ---- fitting the step ---- */

/* The header can count 31 adjusted blocks. */
LANE_INLINE bool rice_can_adjust(const struct rice_page *page, size_t b)
{
    return b < page->blocks && b + 1 < RICE_BLOCKS;
}

/* Makes the steps of the first blocks finer while `unused` bits remain. */
LANE_INLINE void rice_use_up(struct rice_page *page, int unused)
{
    constexpr int USUAL_COST = 7;
    size_t b = 0;
    for (; rice_can_adjust(page, b) && unused >= USUAL_COST; b++) {
        unused += rice_adjust_block(page, b, -RICE_ADJUSTMENT);
        if (unused < 0) {
            rice_restore_block(page, b, -RICE_ADJUSTMENT);
            break;
        }
    }
    page->adjusted = -(int)b;
}

/* Makes the steps of the first blocks coarser until they have saved the `missing` bits. Returns false, and restores
 * the steps, if they cannot. */
LANE_INLINE bool rice_save_bits(struct rice_page *page, int missing)
{
    size_t b = 0;
    for (; rice_can_adjust(page, b) && missing > 0; b++)
        missing -= rice_adjust_block(page, b, RICE_ADJUSTMENT);
    page->adjusted = (int)b;
    while (missing > 0 && b > 0)
        rice_restore_block(page, --b, RICE_ADJUSTMENT);
    return missing <= 0;
}

/* Rounds the page so that its unary parts have just under `room` zeros. Usually the predicted step is close, and it is
 * enough to round a few blocks again. Returns false if no step fits. */
LANE_INLINE bool rice_fit_step(struct rice_page *page, int room)
{
    const int finest = page->step - RICE_OCTAVE / 2, coarsest = page->step + 4 * RICE_OCTAVE;
    const int bits_per_octave = page->plan.full_blocks * (page->plan.least_rank < 0 ? 24 : RICE_BLOCK);
    const int close = bits_per_octave / 5;
    for (int attempt = 0;; attempt++) {
        const int unused = room - rice_round_page(page);
        if (unused >= 0 && (unused <= close || attempt > 0)) {
            rice_use_up(page, unused);
            return true;
        }
        if (unused < 0 && -unused <= close && rice_save_bits(page, -unused))
            return true;
        if (page->step == coarsest)
            return false;
        const int change = -unused * RICE_OCTAVE / bits_per_octave + (unused < 0 ? 1 + attempt * attempt : 0);
        page->step = rice_clamp(page->step + change, finest, coarsest);
    }
}

LANE_INLINE double rice_expected_noise(const struct rice_page *page)
{
    double errors[RICE_OWN]; /* 12 times their expected value */
    for (size_t i = 0; i < RICE_OWN; i++) {
        const double size = rice_block_step(page->step, page->plan.offsets[i]);
        errors[i] = size * size * (RICE_BLOCK - page->zeros[i]);
    }
    return rice_add_blocks(errors) / 12;
}

/* Choose the plan and the step for `length` bytes. Returns false if the page must be all zeros. */
LANE_INLINE bool rice_search(struct rice_page *page, size_t length)
{
    int top_level = 0, zeros = 0;
    for (size_t i = 0; i < RICE_OWN; i++) {
        top_level = page->levels[i] > top_level ? page->levels[i] : top_level;
        zeros += page->zeros[i];
    }
    top_level = lanes_most(top_level);
    page->sparse = lanes_sum(zeros) > RICE_PAGE - (int)page->blocks * RICE_BLOCK;
    page->plan.least_rank = rice_least_rank(page->blocks, length);
    page->noise = 0;
    if (top_level == 0 || !rice_fit_step(page, rice_choose_ranks(page, top_level, length)))
        return false;
    page->noise = rice_expected_noise(page);
    return true;
}

/* Each rounding adds its error to the energy of a partial sum, which would grow exponentially along a ring. So the
 * decoder's step shrinks the page if its energy would grow by more than 1/64. That is rare from 4 bits on. */
LANE_INLINE uint64_t rice_header_of(const struct rice_page *page, enum rice_growth growth)
{
    const double energy = page->energy, gain = sqrt(energy * (1 + RICE_MOST_GROWTH) / (energy + page->noise));
    const bool shrinks = growth == RICE_LIMITS_GROWTH && gain < 1;
    const int step = shrinks ? rice_level((float)(gain * rice_value(page->step))) : page->step;
    return rice_page_header(step, page->adjusted, page->seed, page->sparse);
}

#endif
