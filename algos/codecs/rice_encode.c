/* rice_encode.c - the Rice coder's encoder for CPUs (see rice.h). It measures, rounds and writes a row at a time. */
#include "algos/codecs/rice_vectors.h"

struct rows {
    rice_floats values[RICE_ROWS]; /* negated at random */
    rice_floats dithers[RICE_ROWS];
    rice_bits symbols[RICE_ROWS];
    rice_bits unary_zeros; /* of each column */
};

struct rice_symbols {
    struct rows of[RICE_BLOCKS];
    unsigned char *bytes; /* RICE_MOST_BYTES + RICE_SLACK of them */
};

#include "algos/codecs/rice_search.h"

/* Half a vector, which every processor can shuffle quickly. */
constexpr int QUAD = RICE_COLUMNS / 2;
typedef float quad __attribute__((vector_size(4 * QUAD)));

LANE_INLINE quad add_pairs(quad a, quad b)
{
    return __builtin_shufflevector(a, b, 0, 2, 4, 6) + __builtin_shufflevector(a, b, 1, 3, 5, 7);
}

/* Lane i of the result is RICE_ADD_COLUMNS(vectors[i]). */
LANE_INLINE quad add_lanes_of_each(const rice_floats vectors[QUAD])
{
    quad halves[QUAD][2], sums[2];
    memcpy(halves, vectors, sizeof halves);
    for (int h = 0; h < 2; h++)
        sums[h] = add_pairs(add_pairs(halves[0][h], halves[1][h]), add_pairs(halves[2][h], halves[3][h]));
    return sums[0] + sums[1];
}

/* ---- measuring ---- */

/* Sets the seed. Returns false if the largest magnitude is out of range. */
LANE_INLINE bool examine(struct rice_page *page, const float *values)
{
    int32_t most = 0;
    uint32_t sum = 0;
    for (size_t i = 0; i < page->blocks * RICE_BLOCK; i++) {
        const int32_t magnitude = (int32_t)(f32_bits(values[i]) & ~RICE_SIGN);
        most = magnitude > most ? magnitude : most;
        sum += f32_bits(values[i]);
    }
    page->seed = rice_seed_of(sum);
    return rice_is_in_range(most);
}

LANE_INLINE void load_blocks(struct rice_page *restrict page, const float *restrict values, const float *ahead)
{
    rice_floats magnitudes[RICE_BLOCKS], zeros[RICE_BLOCKS];
    struct rice_noise noise = rice_noise_of_rows(page->seed);
    rice_floats energy = {};
    rice_bits levels = {};
    for (size_t b = 0; b < page->blocks; b++) {
        struct rice_sums sums = {.levels = levels};
        rice_prefetch_block(ahead + b * RICE_BLOCK);
        for (int r = 0; r < RICE_ROWS; r++, values += RICE_COLUMNS) {
            const rice_bits random = rice_next_noise(&noise);
            page->symbols.of[b].values[r] = rice_take_row(rice_load_row(values), random, &sums);
            page->symbols.of[b].dithers[r] = rice_dither(random);
        }
        magnitudes[b] = sums.magnitudes;
        zeros[b] = rice_to_floats(sums.zeros);
        energy += sums.squares;
        levels = sums.levels;
    }
    for (size_t b = page->blocks; b < RICE_BLOCKS; b++) {
        magnitudes[b] = (rice_floats){};
        zeros[b] = magnitudes[b] + RICE_ROWS;
    }
    for (size_t b = 0; b < RICE_BLOCKS; b += QUAD) {
        const quad means = add_lanes_of_each(magnitudes + b) / RICE_BLOCK, counts = add_lanes_of_each(zeros + b);
        for (size_t i = 0; i < QUAD; i++) {
            page->levels[b + i] = rice_level(means[i]);
            page->zeros[b + i] = (int)counts[i];
        }
    }
    page->energy = RICE_ADD_COLUMNS(energy);
    page->sum_of_levels = (int)RICE_ADD_COLUMNS(levels);
}

LANE_INLINE double rice_add_blocks(const double own[RICE_OWN])
{
    double sums[RICE_COLUMNS];
    for (size_t b = 0; b < RICE_COLUMNS; b++)
        sums[b] = own[b] + (own[b + RICE_COLUMNS] + own[b + 2 * RICE_COLUMNS] + own[b + 3 * RICE_COLUMNS]);
    return RICE_ADD_COLUMNS(sums);
}

/* ---- rounding ---- */

/* The caller passes `has_zeros` as a constant, so that each case gets its own loop. */
LANE_INLINE void round_rows(struct rows *rows, float factor, int k, bool has_zeros)
{
    rice_bits sum = {};
    for (int r = 0; r < RICE_ROWS; r++) {
        rows->symbols[r] = rice_symbols_of(rows->values[r], rows->dithers[r], factor, has_zeros);
        sum += rows->symbols[r] >> k;
    }
    rows->unary_zeros = sum;
}

/* Sets a block's symbols, and returns the zeros of their unary parts in each column. */
LANE_INLINE rice_bits round_block(struct rice_page *page, size_t b)
{
    struct rows *rows = &page->symbols.of[b];
    const float factor = 1 / rice_block_step(page->step, page->plan.offsets[b]);
    if (page->plan.kinds[b] == RICE_DENSE)
        round_rows(rows, factor, page->plan.ks[b], false);
    else if (page->plan.kinds[b] == RICE_HAS_ZEROS)
        round_rows(rows, factor, page->plan.ks[b], true);
    else
        rows->unary_zeros = (rice_bits){};
    return rows->unary_zeros;
}

LANE_INLINE int rice_round_page(struct rice_page *page)
{
    rice_bits sum = {};
    for (size_t b = 0; b < page->blocks; b++)
        sum += round_block(page, b);
    return (int)RICE_ADD_COLUMNS(sum);
}

LANE_INLINE int rice_adjust_block(struct rice_page *page, size_t block, int change)
{
    const rice_bits before = page->symbols.of[block].unary_zeros;
    page->plan.offsets[block] += change;
    const rice_bits saved = before - round_block(page, block);
    return (int)RICE_ADD_COLUMNS(saved);
}

LANE_INLINE void rice_restore_block(struct rice_page *page, size_t block, int change)
{
    rice_adjust_block(page, block, -change);
}

/* ---- writing ---- */

struct writer {
    unsigned char *next;
    uint64_t pending; /* the bits of *next */
    unsigned used;    /* how many they are, at most 7 */
};

constexpr int MOST_PUT = 56;

/* Appends at most MOST_PUT bits, and overwrites up to 8 bytes after them with zeros. */
LANE_INLINE void put(struct writer *writer, uint64_t bits, unsigned count)
{
    const unsigned used = writer->used + count;
    writer->pending |= bits << writer->used;
    rice_store(writer->next, writer->pending);
    writer->next += used / 8;
    writer->pending >>= used & ~7U;
    writer->used = used % 8;
}

/* Writes the blocks' headers, and zeros for the page's. */
LANE_INLINE size_t rice_plan_headers(struct rice_page *page)
{
    struct writer writer = {.next = page->symbols.bytes};
    int rank = rice_first_rank(&page->plan);
    put(&writer, 0, RICE_HEADER_BITS);
    for (size_t b = 0; b < page->blocks; b++) {
        const struct rice_code code = rice_block_header(page->sparse, page->plan.kinds[b], page->plan.ranks[b] - rank);
        put(&writer, code.bits, code.length);
        rank = page->plan.ranks[b];
    }
    return (size_t)(writer.next - page->symbols.bytes) + (writer.used > 0);
}

/* Returns the end of what it wrote. */
LANE_INLINE unsigned char *write_low_bits(const rice_bits symbols[RICE_ROWS], int k, unsigned char *bytes)
{
    rice_bits columns = {};
    for (int r = RICE_ROWS - 1; r >= 0; r--)
        columns = columns << k | (symbols[r] & ((1U << k) - 1));
    const rice_words pairs = (rice_words)columns;
    const rice_words words = (pairs & UINT32_MAX) | pairs >> 32 << RICE_ROWS * k;
    for (int w = 0; w < RICE_WORDS; w++, bytes += k)
        rice_store(bytes, words[w]);
    return bytes;
}

LANE_INLINE void write_long_column(const rice_bits symbols[RICE_ROWS], int column, int k, struct writer *writer)
{
    for (int r = 0; r < RICE_ROWS; r++) {
        unsigned zeros = symbols[r][column] >> k;
        for (; zeros >= MOST_PUT; zeros -= MOST_PUT)
            put(writer, 0, MOST_PUT);
        put(writer, UINT64_C(1) << zeros, zeros + 1);
    }
}

/* Builds the code of each column in its lane, and then usually writes two columns at a time. */
LANE_INLINE void write_unary(const rice_bits symbols[RICE_ROWS], int k, struct writer *writer)
{
    constexpr int LANE_BITS = 32; /* The code of a longer column is wrong, and is not used. */
    rice_bits lengths = {}, codes = {};
    for (int r = RICE_ROWS - 1; r >= 0; r--) {
        const rice_bits zeros = symbols[r] >> k;
        codes = (codes + codes + 1) << (zeros % LANE_BITS);
        lengths += zeros;
    }
    lengths += RICE_ROWS;
    const rice_words too_long = (rice_words)((MOST_PUT / 2 - lengths) & RICE_SIGN);
    if (__builtin_expect((too_long[0] | too_long[1] | too_long[2] | too_long[3]) != 0, 0)) {
        for (int column = 0; column < RICE_COLUMNS; column++) {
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
LANE_INLINE void write_symbols(const struct rice_page *restrict page, unsigned char *restrict bytes, size_t length)
{
    unsigned char unary[RICE_MOST_BYTES + RICE_SLACK], *const end = bytes + length;
    struct writer writer = {.next = unary};
    memset(unary, 0, length);
    for (size_t b = 0; b < page->blocks; b++) {
        if (page->plan.kinds[b] == RICE_EMPTY)
            continue;
        bytes = write_low_bits(page->symbols.of[b].symbols, page->plan.ks[b], bytes);
        write_unary(page->symbols.of[b].symbols, page->plan.ks[b], &writer);
    }
    memcpy(bytes, unary, (size_t)(end - bytes));
}

LANE_INLINE bool encode(const float *values, const float *ahead, size_t blocks, enum rice_growth growth,
                        unsigned char *bytes, size_t length, struct rice_report *report)
{
    struct rice_page page;
    unsigned char buffer[RICE_MOST_BYTES + RICE_SLACK];
    page.symbols.bytes = buffer;
    page.blocks = blocks;
    if (!examine(&page, values))
        return false;
    load_blocks(&page, values, ahead);
    if (rice_search(&page, length)) {
        write_symbols(&page, buffer + page.header_bytes, length - page.header_bytes);
        rice_store(buffer, rice_load(buffer) | rice_header_of(&page, growth));
        memcpy(bytes, buffer, length);
    } else {
        memset(bytes, 0, length);
    }
    *report = rice_report_of(&page);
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
