/* rice_decode.c - decodes a Rice-coded page, and adds it to a vector (see rice.h). The bytes are not trusted. */
#include <stdlib.h>

#include "algos/codecs/rice_layout.h"

/* Steps between these levels give only normal numbers. The encoder's steps stay between them. */
enum { LEAST_STEP = RICE_LEVEL_OF_ONE - 94 * RICE_OCTAVE, MOST_STEP = RICE_LEVEL_OF_ONE + 94 * RICE_OCTAVE };
enum { MOST_OFFSET = 125 * RICE_OCTAVE };
constexpr int MOST_DIGITS = 8; /* of a change of rank, after the leading one */
enum { LONGEST_HEADERS = (RICE_HEADER_BITS + RICE_BLOCKS * (2 + 2 * MOST_DIGITS + 1)) / 8 + RICE_SLACK };

struct page {
    size_t blocks;
    int step;
    uint16_t seed;
    struct rice_plan plan;
    size_t low_bits, unary; /* where these parts begin, in bytes */
    /* ends[i + 1] is the position of the one that ends the unary part of symbol i, modulo 256. */
    unsigned char ends[1 + RICE_PAGE + RICE_SLACK];
};

/* Returns at least 56 bits, from bit `at` on. */
RICE_INLINE uint64_t peek(const unsigned char *bytes, size_t at)
{
    return rice_load(bytes + at / 8) >> at % 8;
}

RICE_INLINE void adjust_offsets(struct rice_plan *plan, const unsigned char *bytes)
{
    const int field = (int)(peek(bytes, 1 + RICE_STEP_BITS) % (1U << RICE_ADJUSTED_BITS));
    const int adjusted = field < RICE_BLOCKS ? field : field - (1 << RICE_ADJUSTED_BITS);
    const int change = adjusted < 0 ? -RICE_ADJUSTMENT : RICE_ADJUSTMENT;
    for (int b = 0; b < RICE_BLOCKS; b++)
        plan->offsets[b] += b < abs(adjusted) ? change : 0;
}

/* Reads at most LONGEST_HEADERS bytes, whatever the length is. Meanwhile it prefetches the floats at `ahead`. */
RICE_INLINE bool read_headers(struct page *restrict page, const unsigned char *restrict bytes, size_t length,
                              const float *ahead)
{
    struct rice_plan *plan = &page->plan;
    const bool sparse = peek(bytes, RICE_HEADER_BITS - 1) & 1;
    page->seed = (uint16_t)peek(bytes, RICE_SEED_AT);
    plan->least_rank = rice_least_rank(page->blocks, length);
    int rank = rice_first_rank(plan);
    size_t at = RICE_HEADER_BITS;
    for (size_t b = 0; b < page->blocks; b++) {
        rice_prefetch_block(ahead + b * RICE_BLOCK);
        uint64_t bits = peek(bytes, at);
        plan->kinds[b] = RICE_DENSE;
        if (sparse) {
            const unsigned is_long = bits & 1;
            plan->kinds[b] = (enum rice_kind)(bits & 3 * is_long);
            bits >>= 1 + is_long;
            at += 1 + is_long;
        }
        if (plan->kinds[b] != RICE_EMPTY) {
            if (bits % (2U << MOST_DIGITS) == 0)
                return false;
            const unsigned digits = (unsigned)__builtin_ctzll(bits), leading = 1U << digits;
            const int folded = (int)(leading + (bits >> (digits + 1) & (leading - 1)) - 1);
            rank += (folded >> 1) ^ -(folded & 1);
            at += 2 * digits + 1;
        }
        plan->ranks[b] = rank;
    }
    for (size_t b = page->blocks; b < RICE_BLOCKS; b++) {
        plan->kinds[b] = RICE_EMPTY;
        plan->ranks[b] = rank;
    }
    rice_complete_plan(plan);
    adjust_offsets(plan, bytes);
    page->low_bits = (at + 7) / 8;
    page->unary = page->low_bits + (size_t)plan->low_bytes;
    return page->unary <= length;
}

RICE_INLINE bool has_valid_steps(const struct page *page)
{
    int invalid = 0;
    for (size_t b = 0; b < RICE_BLOCKS; b++) {
        const int step = page->step + page->plan.offsets[b];
        invalid += (step < LEAST_STEP) | (step > MOST_STEP) | (abs(page->plan.offsets[b]) > MOST_OFFSET);
    }
    return invalid == 0;
}

/* Entry i lists the positions of the ones in the byte i, one in each byte, lowest first. */
#define ONES_1(higher) (higher), (higher) << 8
#define ONES_2(higher) ONES_1(higher), ONES_1((higher) << 8 | 1)
#define ONES_3(higher) ONES_2(higher), ONES_2((higher) << 8 | 2)
#define ONES_4(higher) ONES_3(higher), ONES_3((higher) << 8 | 3)
#define ONES_5(higher) ONES_4(higher), ONES_4((higher) << 8 | 4)
#define ONES_6(higher) ONES_5(higher), ONES_5((higher) << 8 | 5)
#define ONES_7(higher) ONES_6(higher), ONES_6((higher) << 8 | 6)
static const uint64_t ones[256] = {ONES_7(UINT64_C(0)), ONES_7(UINT64_C(7))};

RICE_INLINE bool read_unary(struct page *restrict page, const unsigned char *restrict bytes, size_t length)
{
    const size_t wanted = (size_t)page->plan.full_blocks * RICE_BLOCK;
    size_t found = 0;
    uint64_t position = 0; /* of the byte's first bit, modulo 256, in each of eight bytes */
    page->ends[0] = 255;
    for (size_t at = page->unary; at < length && found <= wanted; at += 8) {
        for (size_t i = 0; i < 8; i++) {
            const unsigned byte = bytes[at + i];
            rice_store(page->ends + 1 + found, ones[byte] + position + 0x0808080808080808U * i);
            found += (size_t)__builtin_popcount(byte);
        }
        position = (position + 0x4040404040404040U) & 0xc0c0c0c0c0c0c0c0U; /* the mask drops the carries */
    }
    return found == wanted;
}

/* Returns the low bits of each column's symbols in its lane. */
RICE_INLINE rice_bits read_low_bits(const unsigned char *bytes, int k)
{
    const rice_words words = {rice_load(bytes), rice_load(bytes + k), rice_load(bytes + 2 * k),
                              rice_load(bytes + 3 * k)};
    return (rice_bits)((words & UINT32_MAX) | words >> RICE_ROWS * k << 32);
}

/* Returns the unary parts of each column's symbols in its lane, one in each byte. */
RICE_INLINE rice_bits read_high_bits(const unsigned char *ends)
{
    rice_bytes before, after;
    memcpy(&before, ends, sizeof before);
    memcpy(&after, ends + 1, sizeof after);
    return (rice_bits)(after - before - 1);
}

/* The caller passes `adds` as a constant, so that each case gets its own loop. */
RICE_INLINE void write_row(rice_floats row, bool adds, const float *addends, float *sums, size_t at)
{
    if (adds)
        row += rice_load_row(addends + at);
    memcpy(sums + at, &row, sizeof row);
}

RICE_INLINE void write_values(const struct page *restrict page, const unsigned char *restrict bytes, bool adds,
                              const float *addends, float *sums)
{
    const unsigned char *low_bits = bytes + page->low_bits, *ends = page->ends;
    struct rice_noise noise = rice_noise_of(page->seed);
    for (size_t b = 0, at = 0; b < page->blocks; b++) {
        const int k = page->plan.ks[b];
        if (page->plan.kinds[b] == RICE_EMPTY) {
            for (int r = 0; r < RICE_ROWS; r++, at += RICE_LANES)
                write_row((rice_floats){0}, adds, addends, sums, at);
            noise.row += RICE_ROWS * noise.next;
            continue;
        }
        const float step = rice_block_step(&page->plan, b, page->step);
        const float noise_unit = page->plan.kinds[b] == RICE_DENSE ? RICE_NOISE_UNIT : 0;
        rice_bits low = read_low_bits(low_bits, k), high = read_high_bits(ends);
        for (int r = 0; r < RICE_ROWS; r++, at += RICE_LANES, low >>= k, high >>= 8) {
            const rice_bits symbols = (high & 0xff) << k | (low & ((1U << k) - 1));
            const rice_bits random = rice_next_noise(&noise);
            const rice_bits is_negative = (rice_bits)((rice_ints)(symbols << 31 ^ random) >> 31);
            const rice_bits multiples = ((symbols + 1) >> 1 ^ is_negative) - is_negative;
            const rice_floats steps = rice_to_floats(multiples) + rice_to_floats(random) * noise_unit;
            write_row(steps * step, adds, addends, sums, at);
        }
        low_bits += k * RICE_BLOCK / 8;
        ends += RICE_BLOCK;
    }
}

RICE_INLINE bool decode(const unsigned char *bytes, size_t length, const float *addends, float *sums, size_t blocks)
{
    unsigned char buffer[RICE_MOST_BYTES + LONGEST_HEADERS];
    struct page page;
    memcpy(buffer, bytes, length);
    memset(buffer + length, 0, LONGEST_HEADERS);
    page.blocks = blocks;
    page.step = (int)(peek(buffer, 1) % (1U << RICE_STEP_BITS));
    if (page.step == 0) {
        for (size_t at = 0; at < blocks * RICE_BLOCK; at += RICE_LANES)
            write_row((rice_floats){0}, addends != nullptr, addends, sums, at);
        return true;
    }
    if (!read_headers(&page, buffer, length, addends != nullptr ? addends : sums) || !has_valid_steps(&page) ||
        !read_unary(&page, buffer, length))
        return false;
    if (addends != nullptr)
        write_values(&page, buffer, true, addends, sums);
    else
        write_values(&page, buffer, false, nullptr, sums);
    return true;
}

static bool decode_plain(const unsigned char *bytes, size_t length, const float *addends, float *sums, size_t blocks)
{
    return decode(bytes, length, addends, sums, blocks);
}

RICE_FOR_AVX2 static bool decode_avx2(const unsigned char *bytes, size_t length, const float *addends, float *sums,
                                      size_t blocks)
{
    return decode(bytes, length, addends, sums, blocks);
}

RICE_FOR_AVX512 static bool decode_avx512(const unsigned char *bytes, size_t length, const float *addends, float *sums,
                                          size_t blocks)
{
    return decode(bytes, length, addends, sums, blocks);
}

bool rice_decode(enum rice_version version, const unsigned char *bytes, size_t length, const float *addends,
                 float *sums, size_t blocks)
{
    if (version == RICE_AVX512)
        return decode_avx512(bytes, length, addends, sums, blocks);
    if (version == RICE_AVX2)
        return decode_avx2(bytes, length, addends, sums, blocks);
    return decode_plain(bytes, length, addends, sums, blocks);
}

enum rice_version rice_best_version(void)
{
#if defined(__x86_64__)
    if (!__builtin_cpu_supports("avx2") || !__builtin_cpu_supports("bmi2"))
        return RICE_PLAIN;
    const bool has_avx512 = __builtin_cpu_supports("avx512f") && __builtin_cpu_supports("avx512vl") &&
                            __builtin_cpu_supports("avx512bw") && __builtin_cpu_supports("avx512dq");
    return has_avx512 ? RICE_AVX512 : RICE_AVX2;
#else
    return RICE_PLAIN;
#endif
}
