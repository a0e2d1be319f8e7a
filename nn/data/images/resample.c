/* resample.c - filter weights, and the horizontal and vertical passes. */
#include "nn/data/images/resample.h"

#include <math.h>
#include <string.h>

#if defined(__x86_64__)
#include <immintrin.h>
#endif

/* Filter weights are fixed-point numbers with PRECISION fractional bits. */
enum { LANES = 4, COLOURS = 3, PRECISION = 22, HALF = 1 << (PRECISION - 1) };

static double triangle(double x)
{
    x = fabs(x);
    return x < 1 ? 1 - x : 0;
}

/* Compute the filter weights of output pixel o. Positions are relative to axis->first, so that rounding is the same
 * wherever the crop lies in the image. */
static void weigh(const struct resample_axis *axis, struct resample_taps *taps, int o)
{
    const double scale = axis->extent / axis->out, reach = scale > 1 ? scale : 1;
    const double centre = (axis->begin - axis->first) + (axis->from + o + 0.5) * scale;
    const int pixels = axis->end - axis->first;
    int first = (int)(centre - reach + 0.5), end = (int)(centre + reach + 0.5);
    first = first < 0 ? 0 : first > pixels - 1 ? pixels - 1 : first;
    end = end > pixels ? pixels : end <= first ? first + 1 : end;
    double sum = 0;
    for (int k = first; k < end; k++)
        sum += triangle((k - centre + 0.5) * (1.0 / reach));
    taps->first[o] = axis->first + first;
    taps->count[o] = end - first;
    int32_t *weight = taps->weight + (size_t)o * (size_t)taps->most;
    for (int k = first; k < end; k++) {
        double share = sum > 0 ? triangle((k - centre + 0.5) * (1.0 / reach)) / sum : 1.0 / (end - first);
        weight[k - first] = (int32_t)(share * (1 << PRECISION) + 0.5);
    }
}

static enum status make_taps(struct region *memory, const struct resample_axis *axis, struct resample_taps *taps)
{
    const double scale = axis->extent / axis->out, reach = scale > 1 ? scale : 1;
    const size_t size = (size_t)axis->size;
    taps->size = axis->size;
    taps->most = (int)ceil(reach) * 2 + 1;
    TRY(GROW_IN(memory, taps->first, taps->first_capacity, size));
    TRY(GROW_IN(memory, taps->count, taps->count_capacity, size));
    TRY(GROW_IN(memory, taps->weight, taps->weight_capacity, size * (size_t)taps->most));
    for (int o = 0; o < axis->size; o++)
        weigh(axis, taps, o);
    taps->begin = taps->first[0];
    taps->end = taps->first[size - 1] + taps->count[size - 1];
    return STATUS_OK;
}

static inline uint8_t rounded(int32_t sum)
{
    int32_t value = sum >> PRECISION;
    return (uint8_t)(value < 0 ? 0 : value > 255 ? 255 : value);
}

static void along_row_plain(const struct resample_taps *taps, const uint8_t *rgbx, uint8_t *to)
{
    for (int o = 0; o < taps->size; o++, to += LANES) {
        const int32_t *weight = taps->weight + (size_t)o * (size_t)taps->most;
        const uint8_t *from = rgbx + (size_t)taps->first[o] * LANES;
        int32_t sum[LANES] = {HALF, HALF, HALF, HALF};
        for (int k = 0; k < taps->count[o]; k++, from += LANES)
            for (int lane = 0; lane < LANES; lane++)
                sum[lane] += weight[k] * from[lane];
        for (int lane = 0; lane < LANES; lane++)
            to[lane] = rounded(sum[lane]);
    }
}

/* The k-th of the input rows that contribute to output row `o`. */
static const uint8_t *tapped_row(const struct resample *resample, int o, int k)
{
    const int row = (resample->down.first[o] + k) % resample->down.most;
    return resample->ring + (size_t)row * (size_t)resample->across.size * LANES;
}

/* Compute output row o, starting at column `pixel`. */
static void down_columns_plain(const struct resample *resample, int o, int pixel, uint8_t *rgb)
{
    const struct resample_taps *taps = &resample->down;
    const int32_t *weight = taps->weight + (size_t)o * (size_t)taps->most;
    for (; pixel < resample->across.size; pixel++)
        for (int c = 0; c < COLOURS; c++) {
            int32_t sum = HALF;
            for (int k = 0; k < taps->count[o]; k++)
                sum += weight[k] * tapped_row(resample, o, k)[pixel * LANES + c];
            rgb[pixel * COLOURS + c] = rounded(sum);
        }
}

#if defined(__x86_64__)
/* The horizontal pass with AVX2. One vector holds a pixel's four channels as 32-bit integers. */
__attribute__((target("avx2"))) static void along_row_avx2(const struct resample_taps *taps, const uint8_t *rgbx,
                                                           uint8_t *to)
{
    for (int o = 0; o < taps->size; o++, to += LANES) {
        const int32_t *weight = taps->weight + (size_t)o * (size_t)taps->most;
        const uint8_t *from = rgbx + (size_t)taps->first[o] * LANES;
        __m128i sum = _mm_set1_epi32(HALF);
        for (int k = 0; k < taps->count[o]; k++) {
            int32_t word;
            memcpy(&word, from + (size_t)k * LANES, sizeof word);
            __m128i pixel = _mm_cvtepu8_epi32(_mm_cvtsi32_si128(word));
            sum = _mm_add_epi32(sum, _mm_mullo_epi32(pixel, _mm_set1_epi32(weight[k])));
        }
        __m128i narrow = _mm_packs_epi32(_mm_srai_epi32(sum, PRECISION), _mm_setzero_si128());
        int32_t word = _mm_cvtsi128_si32(_mm_packus_epi16(narrow, narrow)); /* saturates: 0 .. 255 */
        memcpy(to, &word, sizeof word);
    }
}

/* The vertical pass with AVX2. Each iteration computes four pixels. */
__attribute__((target("avx2"))) static void down_columns_avx2(const struct resample *resample, int o, int pixel,
                                                              uint8_t *rgb)
{
    const __m128i colours = _mm_setr_epi8(0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, -1, -1, -1, -1);
    const struct resample_taps *taps = &resample->down;
    const int32_t *weight = taps->weight + (size_t)o * (size_t)taps->most;
    for (; pixel + 4 <= resample->across.size; pixel += 4) {
        __m256i low = _mm256_set1_epi32(HALF), high = low; /* two pixels each */
        for (int k = 0; k < taps->count[o]; k++) {
            const uint8_t *row = tapped_row(resample, o, k) + (size_t)pixel * LANES;
            const __m256i share = _mm256_set1_epi32(weight[k]);
            const __m128i bytes = _mm_loadu_si128((const __m128i *)(const void *)row);
            low = _mm256_add_epi32(low, _mm256_mullo_epi32(_mm256_cvtepu8_epi32(bytes), share));
            high = _mm256_add_epi32(high,
                                    _mm256_mullo_epi32(_mm256_cvtepu8_epi32(_mm_unpackhi_epi64(bytes, bytes)), share));
        }
        low = _mm256_srai_epi32(low, PRECISION);
        high = _mm256_srai_epi32(high, PRECISION);
        const __m256i words = _mm256_permute4x64_epi64(_mm256_packs_epi32(low, high), 0xd8);
        const __m128i four = _mm_packus_epi16(_mm256_castsi256_si128(words), _mm256_extracti128_si256(words, 1));
        uint8_t packed[16];
        _mm_storeu_si128((__m128i *)(void *)packed, _mm_shuffle_epi8(four, colours));
        memcpy(rgb + (size_t)pixel * COLOURS, packed, (size_t)4 * COLOURS);
    }
    down_columns_plain(resample, o, pixel, rgb);
}
#define HAS_AVX2 __builtin_cpu_supports("avx2")
#else
#define HAS_AVX2 false
#define along_row_avx2 along_row_plain
#define down_columns_avx2 down_columns_plain
#endif

static bool plain_only;

void resample_force_plain(int plain)
{
    plain_only = plain != 0;
}

enum status resample_begin(struct resample *resample, const struct resample_axis *across,
                           const struct resample_axis *down)
{
    TRY(make_taps(&resample->memory, across, &resample->across));
    TRY(make_taps(&resample->memory, down, &resample->down));
    const size_t row = (size_t)across->size * LANES;
    TRY(GROW_IN(&resample->memory, resample->ring, resample->ring_capacity, row * (size_t)resample->down.most));
    for (int o = 0; o < across->size; o++)
        resample->across.first[o] -= resample->across.begin; /* input rows start at column `begin`, not 0 */
    resample->next_in = resample->down.begin;
    resample->next_out = 0;
    return STATUS_OK;
}

void resample_row(struct resample *resample, const uint8_t *rgbx, uint8_t *rgb)
{
    const struct resample_taps *down = &resample->down;
    const size_t row = (size_t)resample->across.size * LANES;
    const bool fast = !plain_only && HAS_AVX2;
    const int in = resample->next_in++;
    (fast ? along_row_avx2 : along_row_plain)(&resample->across, rgbx,
                                              resample->ring + (size_t)(in % down->most) * row);
    while (resample->next_out < down->size &&
           down->first[resample->next_out] + down->count[resample->next_out] <= in + 1) {
        uint8_t *to = rgb + (size_t)resample->next_out * (size_t)resample->across.size * COLOURS;
        (fast ? down_columns_avx2 : down_columns_plain)(resample, resample->next_out, 0, to);
        resample->next_out++;
    }
}
