/* codec_examine.c - measures the accuracy lost by compression. The plain C and AVX2 versions count the same overflows,
 * NaNs and underflows. Their L2 errors can differ by rounding. */
#include <math.h>
#include <string.h>

#include "algos/codec.h"
#include "base/half_avx2.h"

constexpr uint32_t INFINITE = 0x7f800000;

struct findings {
    uint64_t infinite, nan, flushed;
    double error, norm; /* sums of squares */
};

static uint32_t magnitude(float value)
{
    uint32_t bits;
    memcpy(&bits, &value, sizeof bits);
    return bits & 0x7fffffff;
}

static void examine_plain(const float *values, const float *decoded, size_t count, struct findings *found)
{
    for (size_t i = 0; i < count; i++) {
        const uint32_t before = magnitude(values[i]), after = magnitude(decoded[i]);
        found->infinite += after == INFINITE && before < INFINITE;
        found->nan += after > INFINITE;
        found->flushed += after == 0 && before != 0;
        if (before >= INFINITE || after >= INFINITE)
            continue;
        const double error = (double)values[i] - (double)decoded[i];
        found->error += error * error;
        found->norm += (double)values[i] * (double)values[i];
    }
}

#if defined(__x86_64__)

HALF_AVX2 static inline __m256d add_squares(__m256d sum, __m256 values)
{
    const __m256d low = _mm256_cvtps_pd(_mm256_castps256_ps128(values));
    const __m256d high = _mm256_cvtps_pd(_mm256_extractf128_ps(values, 1));
    return _mm256_add_pd(sum, _mm256_add_pd(_mm256_mul_pd(low, low), _mm256_mul_pd(high, high)));
}

HALF_AVX2 static double sum_of(__m256d values)
{
    double lane[4];
    _mm256_storeu_pd(lane, values);
    return lane[0] + lane[1] + (lane[2] + lane[3]);
}

/* Returns the total number of matches in eight counters. The counters count downwards, because AVX2 comparisons yield
 * -1 for true. They cannot overflow for inputs below 64 GiB. */
HALF_AVX2 static uint64_t hits_of(__m256i counters)
{
    int32_t lane[8];
    uint64_t hits = 0;
    _mm256_storeu_si256((__m256i *)lane, counters);
    for (int i = 0; i < 8; i++)
        hits += (uint32_t)-lane[i];
    return hits;
}

/* Returns the number of values processed. */
HALF_AVX2 static size_t examine_avx2(const float *values, const float *decoded, size_t count, struct findings *found)
{
    const __m256i mask = _mm256_set1_epi32(0x7fffffff), infinity = _mm256_set1_epi32((int)INFINITE);
    const __m256i zero = _mm256_setzero_si256();
    __m256i infinite = zero, nan = zero, flushed = zero;
    __m256d error = _mm256_setzero_pd(), norm = _mm256_setzero_pd();
    size_t i = 0;
    for (; count - i >= 8; i += 8) {
        const __m256 value = _mm256_loadu_ps(values + i), back = _mm256_loadu_ps(decoded + i);
        const __m256i before = _mm256_and_si256(_mm256_castps_si256(value), mask);
        const __m256i after = _mm256_and_si256(_mm256_castps_si256(back), mask);
        const __m256i was_finite = _mm256_cmpgt_epi32(infinity, before);
        const __m256i is_zero = _mm256_cmpeq_epi32(after, zero);
        infinite = _mm256_add_epi32(infinite, _mm256_and_si256(was_finite, _mm256_cmpeq_epi32(after, infinity)));
        nan = _mm256_add_epi32(nan, _mm256_cmpgt_epi32(after, infinity));
        flushed = _mm256_add_epi32(flushed, _mm256_andnot_si256(_mm256_cmpeq_epi32(before, zero), is_zero));
        const __m256 finite = _mm256_castsi256_ps(_mm256_and_si256(was_finite, _mm256_cmpgt_epi32(infinity, after)));
        error = add_squares(error, _mm256_and_ps(_mm256_sub_ps(value, back), finite));
        norm = add_squares(norm, _mm256_and_ps(value, finite));
    }
    found->infinite += hits_of(infinite);
    found->nan += hits_of(nan);
    found->flushed += hits_of(flushed);
    found->error += sum_of(error);
    found->norm += sum_of(norm);
    return i;
}

#endif

static struct findings examine(const float *values, const float *decoded, size_t count)
{
    struct findings found = {};
    const size_t done = AVX2_OR_ZERO(examine_avx2(values, decoded, count, &found));
    examine_plain(values + done, decoded + done, count - done, &found);
    return found;
}

struct codec_squares codec_squares_of(const float *values, const float *decoded, size_t count)
{
    const struct findings found = examine(values, decoded, count);
    return (struct codec_squares){.error = found.error, .norm = found.norm};
}

void codec_examine(const float *values, const float *decoded, size_t count, struct codec_statistics *statistics)
{
    const struct findings found = examine(values, decoded, count);
    statistics->infinite += found.infinite;
    statistics->nan += found.nan;
    statistics->flushed += found.flushed;
    if (found.norm > 0)
        statistics->worst = fmax(statistics->worst, sqrt(found.error / found.norm));
}

void codec_statistics_add(struct codec_statistics *sum, const struct codec_statistics *more)
{
    sum->infinite += more->infinite;
    sum->nan += more->nan;
    sum->flushed += more->flushed;
    sum->worst = fmax(sum->worst, more->worst);
    sum->sum.error += more->sum.error;
    sum->sum.norm += more->sum.norm;
}

/* The workers measure every rounding in a changing sample of 1/16 of the vector (comm/engine/wire_pages.c). */
double codec_sum_error(const struct codec_statistics *statistics)
{
    return statistics->sum.norm > 0 ? statistics->sum.error / statistics->sum.norm : (double)NAN;
}
