/* rice_decode.c - the Rice coder's decoder for CPUs, which also adds a page to a vector (see rice.h). The bytes are not
 * trusted. */
#include "algos/codecs/rice_vectors.h"

struct rice_reader {
    const unsigned char *bytes;
    const float *ahead; /* is prefetched */
};

#include "algos/codecs/rice_headers.h"

struct page {
    size_t blocks;
    struct rice_headers headers;
    /* ends[i + 1] is the position of the one that ends the unary part of symbol i, modulo 256. */
    unsigned char ends[1 + RICE_PAGE + RICE_SLACK];
};

LANE_INLINE uint64_t rice_peek(const struct rice_reader *reader, unsigned at)
{
    return rice_load(reader->bytes + at / 8) >> at % 8;
}

LANE_INLINE void rice_foresee(const struct rice_reader *reader, size_t block)
{
    rice_prefetch_block(reader->ahead + block * RICE_BLOCK);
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

LANE_INLINE bool read_unary(struct page *restrict page, const unsigned char *restrict bytes, size_t length)
{
    const size_t wanted = (size_t)page->headers.plan.full_blocks * RICE_BLOCK;
    size_t found = 0;
    uint64_t position = 0; /* of the byte's first bit, modulo 256, in each of eight bytes */
    page->ends[0] = 255;
    for (size_t at = page->headers.unary; at < length && found <= wanted; at += 8) {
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
LANE_INLINE rice_bits read_low_bits(const unsigned char *bytes, int k)
{
    const rice_words words = {rice_load(bytes), rice_load(bytes + k), rice_load(bytes + 2 * k),
                              rice_load(bytes + 3 * k)};
    return (rice_bits)((words & UINT32_MAX) | words >> RICE_ROWS * k << 32);
}

/* Returns the unary parts of each column's symbols in its lane, one in each byte. */
LANE_INLINE rice_bits read_high_bits(const unsigned char *ends)
{
    rice_bytes before, after;
    memcpy(&before, ends, sizeof before);
    memcpy(&after, ends + 1, sizeof after);
    return (rice_bits)(after - before - 1);
}

/* The caller passes `adds` as a constant, so that each case gets its own loop. */
LANE_INLINE void write_row(rice_floats row, bool adds, const float *addends, float *sums, size_t at)
{
    if (adds)
        row += rice_load_row(addends + at);
    memcpy(sums + at, &row, sizeof row);
}

LANE_INLINE void write_values(const struct page *restrict page, const unsigned char *restrict bytes, bool adds,
                              const float *addends, float *sums)
{
    const struct rice_plan *plan = &page->headers.plan;
    const unsigned char *low_bits = bytes + page->headers.low_bits, *ends = page->ends;
    struct rice_noise noise = rice_noise_of_rows(page->headers.seed);
    for (size_t b = 0, at = 0; b < page->blocks; b++) {
        const int k = plan->ks[b];
        if (plan->kinds[b] == RICE_EMPTY) {
            for (int r = 0; r < RICE_ROWS; r++, at += RICE_COLUMNS)
                write_row((rice_floats){}, adds, addends, sums, at);
            rice_skip_blocks(&noise, 1);
            continue;
        }
        const float step = rice_block_step(page->headers.step, plan->offsets[b]);
        const float noise_unit = rice_noise_unit(plan->kinds[b]);
        rice_bits low = read_low_bits(low_bits, k), high = read_high_bits(ends);
        for (int r = 0; r < RICE_ROWS; r++, at += RICE_COLUMNS, low >>= k, high >>= 8) {
            const rice_floats row = rice_values_of(rice_join(high, low, k), rice_next_noise(&noise), noise_unit, step);
            write_row(row, adds, addends, sums, at);
        }
        low_bits += k * RICE_BLOCK / 8;
        ends += RICE_BLOCK;
    }
}

LANE_INLINE bool decode(const unsigned char *bytes, size_t length, const float *addends, float *sums, size_t blocks)
{
    unsigned char buffer[RICE_MOST_BYTES + RICE_LONGEST_HEADERS];
    const struct rice_reader reader = {.bytes = buffer, .ahead = addends != nullptr ? addends : sums};
    struct page page;
    memcpy(buffer, bytes, length);
    memset(buffer + length, 0, RICE_LONGEST_HEADERS);
    page.blocks = blocks;
    if (rice_read_step(&reader) == 0) {
        for (size_t at = 0; at < blocks * RICE_BLOCK; at += RICE_COLUMNS)
            write_row((rice_floats){}, addends != nullptr, addends, sums, at);
        return true;
    }
    if (!rice_read_headers(&reader, blocks, length, &page.headers) || !read_unary(&page, buffer, length))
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
