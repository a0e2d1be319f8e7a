/* rice_encode.c - measures a page, finds the finest step whose code fits, and writes the code (see rice.h). */
#include <math.h>

#include "algos/codecs/rice_layout.h"

/* GCC would unroll such a short loop completely, and then fail to vectorize it. */
#define VECTOR_LOOP _Pragma("GCC unroll 2")
#define BITS_OF_POWER(exponent) ((127 + (exponent)) << 23)

struct rows {
    rice_floats values[RICE_ROWS]; /* negated at random */
    rice_floats dithers[RICE_ROWS];
    rice_bits symbols[RICE_ROWS];
    rice_bits unary_zeros; /* of each column */
};

struct page {
    struct rows rows[RICE_BLOCKS];
    size_t blocks;
    uint16_t seed;
    int levels[RICE_BLOCKS]; /* of the mean magnitudes; 0 for an empty block */
    int zeros[RICE_BLOCKS];
    float energy;      /* the sum of squares */
    int sum_of_levels; /* of the values' magnitudes */
    double noise;      /* the expected squared error */
    enum rice_growth growth;
    struct rice_plan plan;
    int step, adjusted;
};

RICE_INLINE rice_floats magnitudes_of(rice_floats values)
{
    return (rice_floats)((rice_bits)values & ~RICE_SIGN);
}

/* Returns -1 where the magnitude is below 2^exponent, and otherwise 0. Comparisons would not be split into narrower
 * vectors on processors without AVX2. */
RICE_INLINE rice_ints is_below(rice_floats values, int exponent)
{
    return ((rice_ints)magnitudes_of(values) - BITS_OF_POWER(exponent)) >> 31;
}

#define ADD_LANES(v) ((((v)[0] + (v)[1]) + ((v)[2] + (v)[3])) + (((v)[4] + (v)[5]) + ((v)[6] + (v)[7])))

/* Half a vector, which every processor can shuffle quickly. */
enum { QUAD = RICE_LANES / 2 };
typedef float quad __attribute__((vector_size(4 * QUAD)));

RICE_INLINE quad add_pairs(quad a, quad b)
{
    return __builtin_shufflevector(a, b, 0, 2, 4, 6) + __builtin_shufflevector(a, b, 1, 3, 5, 7);
}

/* Lane i of the result is ADD_LANES(vectors[i]). */
RICE_INLINE quad add_lanes_of_each(const rice_floats vectors[QUAD])
{
    quad halves[QUAD][2], sums[2];
    memcpy(halves, vectors, sizeof halves);
    for (int h = 0; h < 2; h++)
        sums[h] = add_pairs(add_pairs(halves[0][h], halves[1][h]), add_pairs(halves[2][h], halves[3][h]));
    return sums[0] + sums[1];
}

/* ---- measuring ---- */

/* Sets the seed. Returns false if the largest magnitude is out of range. */
RICE_INLINE bool examine(struct page *page, const float *values)
{
    int32_t most = 0;
    uint32_t sum = 0;
    for (size_t i = 0; i < page->blocks * RICE_BLOCK; i++) {
        const int32_t magnitude = (int32_t)(f32_bits(values[i]) & ~RICE_SIGN);
        most = magnitude > most ? magnitude : most;
        sum += f32_bits(values[i]);
    }
    page->seed = (uint16_t)((sum ^ sum >> 15) * 0x9e3779b1U >> 16);
    return most == 0 || (most >= BITS_OF_POWER(RICE_LEAST_EXPONENT) && most < BITS_OF_POWER(RICE_MOST_EXPONENT));
}

RICE_INLINE void load_blocks(struct page *restrict page, const float *restrict values, const float *ahead)
{
    rice_floats sums[RICE_BLOCKS], zeros[RICE_BLOCKS];
    struct rice_noise noise = rice_noise_of(page->seed);
    rice_floats energy = {0};
    rice_bits levels = {0};
    for (size_t b = 0; b < page->blocks; b++) {
        rice_floats sum = {0}, squares = {0};
        rice_ints count = {0};
        rice_prefetch_block(ahead + b * RICE_BLOCK);
        for (int r = 0; r < RICE_ROWS; r++, values += RICE_LANES) {
            const rice_floats row = rice_load_row(values);
            const rice_ints is_zero = is_below(row, RICE_ZERO_EXPONENT);
            const rice_floats kept = (rice_floats)((rice_ints)row & ~is_zero);
            const rice_bits random = rice_next_noise(&noise);
            page->rows[b].values[r] = (rice_floats)((rice_bits)kept ^ (random & RICE_SIGN));
            page->rows[b].dithers[r] = magnitudes_of(rice_to_floats(random)) * -RICE_NOISE_UNIT;
            sum += magnitudes_of(kept);
            levels += (rice_bits)magnitudes_of(kept) >> 16;
            squares += kept * kept;
            count -= is_zero;
        }
        sums[b] = sum;
        zeros[b] = rice_to_floats((rice_bits)count);
        energy += squares;
    }
    for (size_t b = page->blocks; b < RICE_BLOCKS; b++) {
        sums[b] = (rice_floats){0};
        zeros[b] = sums[b] + RICE_ROWS;
    }
    for (size_t b = 0; b < RICE_BLOCKS; b += QUAD) {
        const quad means = add_lanes_of_each(sums + b) / RICE_BLOCK, counts = add_lanes_of_each(zeros + b);
        for (size_t i = 0; i < QUAD; i++) {
            page->levels[b + i] = rice_level(means[i]);
            page->zeros[b + i] = (int)counts[i];
        }
    }
    page->energy = ADD_LANES(energy);
    page->sum_of_levels = (int)ADD_LANES(levels);
}

RICE_INLINE struct rice_report report_of(const struct page *page)
{
    int values = 0, sum = 0;
    for (size_t b = 0; b < RICE_BLOCKS; b++) {
        const int members = RICE_BLOCK - page->zeros[b];
        values += members;
        sum += members * (page->levels[b] + rice_level(RICE_BLOCK) - rice_level((float)members));
    }
    if (values == 0)
        return (struct rice_report){};
    const double unit = 1.0 / (values * RICE_OCTAVE), shortfall = 0.06; /* of a level, on average */
    return (struct rice_report){.scale = (sum - values * RICE_LEVEL_OF_ONE) * unit + shortfall,
                                .spread = (sum - page->sum_of_levels) * unit,
                                .noise = page->noise / page->energy};
}

/* ---- choosing the ranks ---- */

/* A block suits rank r best if its level is r octaves and RANK_ZERO above the step's. It keeps the rank of the block
 * before it up to RANK_REACH from there, because a change of rank costs bits too. */
enum { RANK_ZERO = -86, RANK_REACH = 86, COST_AT_ONE = 342 };

enum { TRIALS = 16 };
/* The steps whose cost is predicted, in levels below the step at which all blocks have the least rank. */
static const int16_t trials[TRIALS] = {0, 32, 64, 96, 128, 160, 208, 256, 320, 400, 512, 640, 832, 1088, 1472, 2048};

/* Predicts the bits per value of each trial, summed over the blocks, in units of 1/128. A value whose level is the
 * step's costs COST_AT_ONE, with its share of the headers. Each octave adds a bit, or half a bit for small values. */
RICE_INLINE void predict_costs(const struct page *page, int coarsest, uint16_t costs[TRIALS])
{
    const int16_t least = (int16_t)(page->plan.least_rank * RICE_OCTAVE + RANK_ZERO);
    const int16_t most = (int16_t)(RICE_MOST_K * RICE_OCTAVE + RANK_ZERO);
    memset(costs, 0, TRIALS * sizeof *costs);
    for (size_t b = 0; b < page->blocks; b++) {
        const int16_t level = (int16_t)(page->levels[b] - coarsest);
        const uint16_t is_full = page->levels[b] > 0 ? UINT16_MAX : 0;
        VECTOR_LOOP
        for (int t = 0; t < TRIALS; t++) {
            int16_t above = (int16_t)(level + trials[t]);
            above = above > least ? above : least;
            above = above < most ? above : most;
            const int16_t low = (int16_t)((above >> 1) - RICE_OCTAVE / 4);
            costs[t] = (uint16_t)(costs[t] + ((COST_AT_ONE + (above > low ? above : low)) & is_full));
        }
    }
}

/* Returns the finest step that is predicted to fit into `length` bytes, interpolated between two trials. */
RICE_INLINE int predict_step(const struct page *page, int coarsest, size_t length)
{
    const int budget = (8 * (int)length - RICE_HEADER_BITS) * (RICE_OCTAVE / RICE_BLOCK);
    uint16_t costs[TRIALS];
    predict_costs(page, coarsest, costs);
    int fitting = 0;
    for (int t = 0; t < TRIALS; t++)
        fitting += costs[t] <= budget;
    if (fitting == 0 || fitting == TRIALS)
        return coarsest - (fitting == 0 ? 0 : trials[TRIALS - 1]);
    const int t = fitting - 1;
    return coarsest - trials[t] - (trials[t + 1] - trials[t]) * (budget - costs[t]) / (costs[t + 1] - costs[t]);
}

RICE_INLINE void make_plan(struct page *page, int step)
{
    struct rice_plan *plan = &page->plan;
    for (size_t b = 0; b < RICE_BLOCKS; b++)
        plan->kinds[b] = page->zeros[b] == RICE_BLOCK ? RICE_EMPTY : page->zeros[b] > 0 ? RICE_HAS_ZEROS : RICE_DENSE;
    int rank_level = rice_first_rank(plan) * RICE_OCTAVE;
    for (size_t b = 0; b < RICE_BLOCKS; b++) {
        const int above = page->levels[b] - step - RANK_ZERO;
        const int nearest = (above + RICE_OCTAVE / 2) & -RICE_OCTAVE;
        const unsigned range = page->levels[b] == 0 ? UINT32_MAX : 2U * (unsigned)RANK_REACH;
        rank_level = (unsigned)(above + RANK_REACH - rank_level) <= range ? rank_level : nearest;
        plan->ranks[b] = rank_level >> RICE_OCTAVE_BITS;
    }
    rice_complete_plan(plan);
}

/* ---- rounding ---- */

/* The caller passes `has_zeros` as a constant, so that each case gets its own loop. */
RICE_INLINE void round_rows(struct rows *rows, float factor, int k, bool has_zeros)
{
    const float rounder = 0x1.8p23F; /* adding it leaves the nearest integer in the low bits */
    rice_bits sum = {0};
    for (int r = 0; r < RICE_ROWS; r++) {
        const rice_floats steps = rows->values[r] * factor;
        rice_floats dither = rows->dithers[r];
        /* A dither that is not subtracted doubles the error. So it goes only to values that would round to zero. */
        if (has_zeros)
            dither = (rice_floats)((rice_ints)dither & is_below(steps, -1));
        const rice_ints multiples = (rice_ints)(steps + dither + rounder) - (int32_t)f32_bits(rounder);
        rows->symbols[r] = (rice_bits)RICE_FOLD(multiples);
        sum += rows->symbols[r] >> k;
    }
    rows->unary_zeros = sum;
}

/* Sets a block's symbols, and returns the zeros of their unary parts in each column. */
RICE_INLINE rice_bits round_block(struct page *page, size_t b)
{
    const float factor = 1 / rice_block_step(&page->plan, b, page->step);
    if (page->plan.kinds[b] == RICE_DENSE)
        round_rows(&page->rows[b], factor, page->plan.ks[b], false);
    else if (page->plan.kinds[b] == RICE_HAS_ZEROS)
        round_rows(&page->rows[b], factor, page->plan.ks[b], true);
    else
        page->rows[b].unary_zeros = (rice_bits){0};
    return page->rows[b].unary_zeros;
}

RICE_INLINE int round_page(struct page *page)
{
    rice_bits sum = {0};
    for (size_t b = 0; b < page->blocks; b++)
        sum += round_block(page, b);
    return (int)ADD_LANES(sum);
}

/* The header can count 31 adjusted blocks. */
RICE_INLINE bool can_adjust(const struct page *page, size_t b)
{
    return b < page->blocks && b + 1 < RICE_BLOCKS;
}

/* Changes one block's step, and returns the bits that this saves. */
RICE_INLINE int adjust_block(struct page *page, size_t b, int change)
{
    const rice_bits before = page->rows[b].unary_zeros;
    page->plan.offsets[b] += change;
    const rice_bits saved = before - round_block(page, b);
    return (int)ADD_LANES(saved);
}

/* Makes the steps of the first blocks finer while `unused` bits remain. */
RICE_INLINE void use_up(struct page *page, int unused)
{
    enum { USUAL_COST = 7 };
    size_t b = 0;
    for (; can_adjust(page, b) && unused >= USUAL_COST; b++) {
        unused += adjust_block(page, b, -RICE_ADJUSTMENT);
        if (unused < 0) {
            adjust_block(page, b, RICE_ADJUSTMENT);
            break;
        }
    }
    page->adjusted = -(int)b;
}

/* Makes the steps of the first blocks coarser until they have saved the `missing` bits. Returns false, and restores
 * the steps, if they cannot. */
RICE_INLINE bool save_bits(struct page *page, int missing)
{
    size_t b = 0;
    for (; can_adjust(page, b) && missing > 0; b++)
        missing -= adjust_block(page, b, RICE_ADJUSTMENT);
    page->adjusted = (int)b;
    while (missing > 0 && b > 0)
        page->plan.offsets[--b] -= RICE_ADJUSTMENT;
    return missing <= 0;
}

/* Rounds the page so that its unary parts have just under `room` zeros. Usually the predicted step is close, and it is
 * enough to round a few blocks again. Returns false if no step fits. */
RICE_INLINE bool fit_step(struct page *page, int room)
{
    const int finest = page->step - RICE_OCTAVE / 2, coarsest = page->step + 4 * RICE_OCTAVE;
    const int bits_per_octave = page->plan.full_blocks * (page->plan.least_rank < 0 ? 24 : RICE_BLOCK);
    const int close = bits_per_octave / 5;
    for (int attempt = 0;; attempt++) {
        const int unused = room - round_page(page);
        if (unused >= 0 && (unused <= close || attempt > 0)) {
            use_up(page, unused);
            return true;
        }
        if (unused < 0 && -unused <= close && save_bits(page, -unused))
            return true;
        if (page->step == coarsest)
            return false;
        const int change = -unused * RICE_OCTAVE / bits_per_octave + (unused < 0 ? 1 + attempt * attempt : 0);
        page->step = rice_clamp(page->step + change, finest, coarsest);
    }
}

/* The expected squared error of the page. */
RICE_INLINE double noise_of(const struct page *page)
{
    const int step = page->step;
    double errors[RICE_BLOCKS]; /* 12 times their expected value */
    for (size_t b = 0; b < RICE_BLOCKS; b++) {
        const double size = rice_block_step(&page->plan, b, step);
        errors[b] = size * size * (RICE_BLOCK - page->zeros[b]);
    }
    for (size_t b = 0; b < RICE_LANES; b++)
        errors[b] += errors[b + RICE_LANES] + errors[b + 2 * RICE_LANES] + errors[b + 3 * RICE_LANES];
    return ADD_LANES(errors) / 12;
}

/* Each rounding adds its error to the energy of a partial sum, which would grow exponentially along a ring. Returns
 * the decoder's step, which shrinks the page if its energy would grow by more than 1/64. That is rare from 4 bits on. */
RICE_INLINE int limit_growth(const struct page *page)
{
    const double energy = page->energy, gain = sqrt(energy * (1 + RICE_MOST_GROWTH) / (energy + page->noise));
    return gain < 1 ? rice_level((float)(gain * rice_value(page->step))) : page->step;
}

/* ---- writing ---- */

struct writer {
    unsigned char *next;
    uint64_t pending; /* the bits of *next */
    unsigned used;    /* how many they are, at most 7 */
};

enum { MOST_PUT = 56 };

/* Appends at most MOST_PUT bits, and overwrites up to 8 bytes after them with zeros. */
RICE_INLINE void put(struct writer *writer, uint64_t bits, unsigned count)
{
    const unsigned used = writer->used + count;
    writer->pending |= bits << writer->used;
    rice_store(writer->next, writer->pending);
    writer->next += used / 8;
    writer->pending >>= used & ~7U;
    writer->used = used % 8;
}

/* Writes the header, from its seed on, and the blocks' kinds and ranks. Returns their bytes. */
RICE_INLINE size_t write_headers(const struct page *page, unsigned char *bytes)
{
    struct writer writer = {.next = bytes};
    int zeros = 0, rank = rice_first_rank(&page->plan);
    for (size_t b = 0; b < page->blocks; b++)
        zeros += page->zeros[b];
    const bool sparse = zeros > 0;
    put(&writer, 0, RICE_SEED_AT);
    put(&writer, page->seed, RICE_SEED_BITS);
    put(&writer, sparse, 1);
    for (size_t b = 0; b < page->blocks; b++) {
        const enum rice_kind kind = page->plan.kinds[b];
        if (sparse)
            put(&writer, kind, kind == RICE_DENSE ? 1 : 2);
        if (kind == RICE_EMPTY)
            continue;
        const unsigned number = (unsigned)RICE_FOLD(page->plan.ranks[b] - rank) + 1;
        const unsigned digits = 31 - (unsigned)__builtin_clz(number); /* after the leading one */
        put(&writer, (2 * (number - (1U << digits)) + 1) << digits, 2 * digits + 1);
        rank = page->plan.ranks[b];
    }
    return (size_t)(writer.next - bytes) + (writer.used > 0);
}

/* Returns the end of what it wrote. */
RICE_INLINE unsigned char *write_low_bits(const rice_bits symbols[RICE_ROWS], int k, unsigned char *bytes)
{
    rice_bits columns = {0};
    for (int r = RICE_ROWS - 1; r >= 0; r--)
        columns = columns << k | (symbols[r] & ((1U << k) - 1));
    const rice_words pairs = (rice_words)columns;
    const rice_words words = (pairs & UINT32_MAX) | pairs >> 32 << RICE_ROWS * k;
    for (int w = 0; w < RICE_WORDS; w++, bytes += k)
        rice_store(bytes, words[w]);
    return bytes;
}

RICE_INLINE void write_long_column(const rice_bits symbols[RICE_ROWS], int column, int k, struct writer *writer)
{
    for (int r = 0; r < RICE_ROWS; r++) {
        unsigned zeros = symbols[r][column] >> k;
        for (; zeros >= MOST_PUT; zeros -= MOST_PUT)
            put(writer, 0, MOST_PUT);
        put(writer, UINT64_C(1) << zeros, zeros + 1);
    }
}

/* Builds the code of each column in its lane, and then usually writes two columns at a time. */
RICE_INLINE void write_unary(const rice_bits symbols[RICE_ROWS], int k, struct writer *writer)
{
    enum { LANE_BITS = 32 }; /* The code of a longer column is wrong, and is not used. */
    rice_bits lengths = {0}, codes = {0};
    for (int r = RICE_ROWS - 1; r >= 0; r--) {
        const rice_bits zeros = symbols[r] >> k;
        codes = (codes + codes + 1) << (zeros % LANE_BITS);
        lengths += zeros;
    }
    lengths += RICE_ROWS;
    const rice_words too_long = (rice_words)((MOST_PUT / 2 - lengths) & RICE_SIGN);
    if (__builtin_expect((too_long[0] | too_long[1] | too_long[2] | too_long[3]) != 0, 0)) {
        for (int column = 0; column < RICE_LANES; column++) {
            if (lengths[column] <= LANE_BITS)
                put(writer, codes[column], lengths[column]);
            else
                write_long_column(symbols, column, k, writer);
        }
        return;
    }
    const rice_words first_lengths = (rice_words)lengths & UINT32_MAX;
    const rice_words words = ((rice_words)codes & UINT32_MAX) | (rice_words)codes >> 32 << first_lengths;
    const rice_words word_lengths = first_lengths + ((rice_words)lengths >> 32);
    for (int w = 0; w < RICE_WORDS; w++)
        put(writer, words[w], (unsigned)word_lengths[w]);
}

/* Writes the symbols into `length` bytes, which must be enough. */
RICE_INLINE void write_symbols(const struct page *restrict page, unsigned char *restrict bytes, size_t length)
{
    unsigned char unary[RICE_MOST_BYTES + RICE_SLACK], *const end = bytes + length;
    struct writer writer = {.next = unary};
    memset(unary, 0, length);
    for (size_t b = 0; b < page->blocks; b++) {
        if (page->plan.kinds[b] == RICE_EMPTY)
            continue;
        bytes = write_low_bits(page->rows[b].symbols, page->plan.ks[b], bytes);
        write_unary(page->rows[b].symbols, page->plan.ks[b], &writer);
    }
    memcpy(bytes, unary, (size_t)(end - bytes));
}

/* Chooses the ranks and writes the headers. Sets their bytes, and returns the room for the zeros of the unary parts.
 * The prediction assumes short headers, so the ranks are lowered if long ones leave too little room. */
RICE_INLINE int begin_page(struct page *page, int top_level, unsigned char *bytes, size_t length, size_t *headers)
{
    enum { LEAST_ROOM = 12 }; /* bits for each block */
    const struct rice_plan *plan = &page->plan;
    const int coarsest = top_level - plan->least_rank * RICE_OCTAVE - RANK_ZERO;
    for (page->step = predict_step(page, coarsest, length);; page->step += RICE_OCTAVE / 2) {
        make_plan(page, page->step);
        *headers = write_headers(page, bytes);
        const int room = 8 * ((int)length - (int)*headers - plan->low_bytes) - RICE_BLOCK * plan->full_blocks;
        if (room >= LEAST_ROOM * plan->full_blocks || page->step >= coarsest)
            return room;
    }
}

/* Writes the page into a buffer of RICE_MOST_BYTES + RICE_SLACK bytes. Returns false if it must be all zeros. */
RICE_INLINE bool write_page(struct page *page, unsigned char *bytes, size_t length)
{
    int top_level = 0;
    for (size_t b = 0; b < RICE_BLOCKS; b++)
        top_level = page->levels[b] > top_level ? page->levels[b] : top_level;
    if (top_level == 0)
        return false;
    page->plan.least_rank = rice_least_rank(page->blocks, length);
    size_t headers = 0;
    if (!fit_step(page, begin_page(page, top_level, bytes, length, &headers)))
        return false;
    write_symbols(page, bytes + headers, length - headers);
    const uint64_t adjusted = (unsigned)page->adjusted % (1U << RICE_ADJUSTED_BITS);
    page->noise = noise_of(page);
    const int step = page->growth == RICE_LIMITS_GROWTH ? limit_growth(page) : page->step;
    rice_store(bytes, rice_load(bytes) | (uint64_t)step << 1 | adjusted << (1 + RICE_STEP_BITS));
    return true;
}

RICE_INLINE bool encode(const float *values, const float *ahead, size_t blocks, enum rice_growth growth,
                        unsigned char *bytes, size_t length, struct rice_report *report)
{
    struct page page;
    unsigned char buffer[RICE_MOST_BYTES + RICE_SLACK];
    page.blocks = blocks;
    page.growth = growth;
    page.noise = 0;
    if (!examine(&page, values))
        return false;
    load_blocks(&page, values, ahead);
    if (write_page(&page, buffer, length))
        memcpy(bytes, buffer, length);
    else
        memset(bytes, 0, length);
    *report = report_of(&page);
    return true;
}

static bool encode_plain(const float *values, const float *ahead, size_t blocks, enum rice_growth growth,
                         unsigned char *bytes, size_t length, struct rice_report *report)
{
    return encode(values, ahead, blocks, growth, bytes, length, report);
}

RICE_FOR_AVX2 static bool encode_avx2(const float *values, const float *ahead, size_t blocks, enum rice_growth growth,
                                      unsigned char *bytes, size_t length, struct rice_report *report)
{
    return encode(values, ahead, blocks, growth, bytes, length, report);
}

RICE_FOR_AVX512 static bool encode_avx512(const float *values, const float *ahead, size_t blocks,
                                          enum rice_growth growth, unsigned char *bytes, size_t length,
                                          struct rice_report *report)
{
    return encode(values, ahead, blocks, growth, bytes, length, report);
}

bool rice_encode(enum rice_version version, const float *values, const float *ahead, size_t blocks,
                 enum rice_growth growth, unsigned char *bytes, size_t length, struct rice_report *report)
{
    if (version == RICE_AVX512)
        return encode_avx512(values, ahead, blocks, growth, bytes, length, report);
    if (version == RICE_AVX2)
        return encode_avx2(values, ahead, blocks, growth, bytes, length, report);
    return encode_plain(values, ahead, blocks, growth, bytes, length, report);
}
