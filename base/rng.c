/* rng.c - Philox4x32-10 (Salmon, Moraes, Dror, Shaw: Parallel random numbers: as easy as 1, 2, 3; SC'11). */
#include "base/rng.h"

#include <assert.h>
#include <math.h>
#include <string.h>

#include "base/hash.h"

constexpr int PHILOX_ROUNDS = 10;
constexpr int BLOCK = 64;         /* values that rng_fill_normal() computes together */
constexpr int FEISTEL_ROUNDS = 8; /* With only 4 rounds, rng_permute() would shuffle small ranges poorly. */

static const double two_pi = 6.283185307179586;
static const double two_to_minus_53 = 1.0 / 9007199254740992.0;

void rng_philox4x32(const uint32_t counter[4], const uint32_t key[2], uint32_t out[4])
{
    uint32_t c0 = counter[0], c1 = counter[1], c2 = counter[2], c3 = counter[3];
    uint32_t k0 = key[0], k1 = key[1];
    for (int round = 0; round < PHILOX_ROUNDS; round++) {
        uint64_t product0 = UINT64_C(0xD2511F53) * c0;
        uint64_t product1 = UINT64_C(0xCD9E8D57) * c2;
        c0 = (uint32_t)(product1 >> 32) ^ c1 ^ k0;
        c1 = (uint32_t)product1;
        c2 = (uint32_t)(product0 >> 32) ^ c3 ^ k1;
        c3 = (uint32_t)product0;
        k0 += UINT32_C(0x9E3779B9);
        k1 += UINT32_C(0xBB67AE85);
    }
    out[0] = c0;
    out[1] = c1;
    out[2] = c2;
    out[3] = c3;
}

struct pair {
    uint64_t first, second;
};

/* Philox on 64-bit words; (a, b) is the counter. */
static struct pair philox(uint64_t key, uint64_t a, uint64_t b)
{
    const uint32_t counter[4] = {(uint32_t)a, (uint32_t)(a >> 32), (uint32_t)b, (uint32_t)(b >> 32)};
    const uint32_t words[2] = {(uint32_t)key, (uint32_t)(key >> 32)};
    uint32_t out[4];
    rng_philox4x32(counter, words, out);
    return (struct pair){(uint64_t)out[1] << 32 | out[0], (uint64_t)out[3] << 32 | out[2]};
}

uint64_t rng_key(uint64_t seed, const char *purpose, uint64_t a, uint64_t b)
{
    uint64_t purpose_key = philox(0, seed, hash_bytes(HASH_START, purpose, strlen(purpose))).first;
    return philox(purpose_key, a, b).first;
}

uint64_t rng_u64(uint64_t key, uint64_t counter)
{
    return philox(key, counter, 0).first;
}

double rng_uniform(uint64_t key, uint64_t counter)
{
    return (double)(rng_u64(key, counter) >> 11) * two_to_minus_53;
}

double rng_normal(uint64_t key, uint64_t counter)
{
    struct pair bits = philox(key, counter, 0);
    double radius = (double)((bits.first >> 11) + 1) * two_to_minus_53; /* in (0, 1], so that log() is finite */
    double angle = (double)(bits.second >> 11) * two_to_minus_53;
    return sqrt(-2.0 * log(radius)) * cos(two_pi * angle);
}

#if defined(__x86_64__)
#include <immintrin.h>

/* A model needs tens of millions of normal values, and libm's log() and cos() take one at a time. The functions below
 * approximate rng_normal() in loops that the compiler vectorises. */
#define VECTORISED __attribute__((target("avx2"), flatten))
constexpr int SERIES_TERMS = 10;

static const double approximation_error = 1e-12; /* An absolute bound, over 100 times the real error. */

static double from_bits(uint64_t bits)
{
    double value;
    memcpy(&value, &bits, sizeof value);
    return value;
}

/* Return the upper 53 bits of two 32-bit words as a fraction. AVX2 cannot convert 64-bit integers, so each word
 * becomes the low end of a mantissa. */
VECTORISED static __m256d fractions(__m256i high, __m256i low)
{
    const __m256d upper = _mm256_set1_pd(0x1p20);
    const __m256d lower = _mm256_set1_pd(0x1p-1);
    high = (high & 0xFFFFFFFF) | (__m256i)upper;
    low = _mm256_srli_epi64(low & 0xFFFFFFFF, 11) | (__m256i)lower;
    return ((__m256d)high - upper) + ((__m256d)low - lower);
}

/* Draw the uniform values of rng_normal() for four counters. The upper half of each 64-bit lane is ignored. */
VECTORISED static void draw_four(uint64_t key, uint64_t first, double *radius, double *turns)
{
    __m256i c0 = (__m256i){0, 1, 2, 3} + (long long)first;
    __m256i c1 = _mm256_srli_epi64(c0, 32), c2 = {}, c3 = {};
    uint32_t k0 = (uint32_t)key, k1 = (uint32_t)(key >> 32);
    for (int round = 0; round < PHILOX_ROUNDS; round++) {
        const __m256i product0 = _mm256_mul_epu32(c0, _mm256_set1_epi64x(0xD2511F53));
        const __m256i product1 = _mm256_mul_epu32(c2, _mm256_set1_epi64x(0xCD9E8D57));
        c0 = _mm256_srli_epi64(product1, 32) ^ c1 ^ k0;
        c1 = product1;
        c2 = _mm256_srli_epi64(product0, 32) ^ c3 ^ k1;
        c3 = product0;
        k0 += UINT32_C(0x9E3779B9);
        k1 += UINT32_C(0xBB67AE85);
    }
    _mm256_storeu_pd(radius, fractions(c1, c0) + two_to_minus_53);
    _mm256_storeu_pd(turns, fractions(c3, c2));
}

/* Write x as m * 2^exponent with m in [sqrt(1/2), sqrt(2)), and sum the series of log(m) = 2 atanh(s). */
static double series_log(double x)
{
    const uint64_t root_of_half = UINT64_C(0x3FE6A09E667F3BCD);
    uint64_t bits;
    memcpy(&bits, &x, sizeof bits);
    const uint64_t shift = (bits - root_of_half) >> 52 << 52;
    const int32_t exponent = (int32_t)(shift >> 32) / (1 << 20);
    const double m = from_bits(bits - shift);
    const double s = (m - 1) / (m + 1);
    double sum = 0;
    for (int k = SERIES_TERMS - 1; k >= 0; k--)
        sum = sum * (s * s) + 1.0 / (2 * k + 1);
    return exponent * log(2.0) + 2 * s * sum;
}

/* Return cos(2 pi turns) for turns in [0, 1), as the sine of an angle in [-pi/2, pi/2]. */
static double series_cos(double turns)
{
    const double x = two_pi * (fabs(turns - 0.5) - 0.25);
    double sum = 1;
    for (int k = SERIES_TERMS - 1; k >= 1; k--)
        sum = 1 - sum * (x * x * (1.0 / (2 * k * (2 * k + 1))));
    return x * sum;
}

VECTORISED static void approximate_normals(uint64_t key, uint64_t first, double normal[BLOCK])
{
    double radius[BLOCK], turns[BLOCK];
    for (size_t i = 0; i < BLOCK; i += 4)
        draw_four(key, first + i, radius + i, turns + i);
    for (int i = 0; i < BLOCK; i++)
        normal[i] = sqrt(-2.0 * series_log(radius[i]));
    for (int i = 0; i < BLOCK; i++)
        normal[i] *= series_cos(turns[i]);
}

/* Return false if the approximation's error could have changed how a value is rounded. */
VECTORISED static bool fill_block(float *values, double deviation, uint64_t key, uint64_t first)
{
    double normal[BLOCK];
    int uncertain = 0;
    approximate_normals(key, first, normal);
    for (int i = 0; i < BLOCK; i++) {
        values[i] = (float)(deviation * (normal[i] - approximation_error));
        uncertain += values[i] != (float)(deviation * (normal[i] + approximation_error));
    }
    return uncertain == 0;
}

static bool fill_quickly(float *values, size_t count, double deviation, uint64_t key, uint64_t first)
{
    return count == BLOCK && __builtin_cpu_supports("avx2") && fill_block(values, deviation, key, first);
}

#else
#define fill_quickly(...) false
#endif

void rng_fill_normal(float *values, size_t count, double deviation, uint64_t key)
{
    for (size_t first = 0; first < count; first += BLOCK) {
        const size_t end = count - first < BLOCK ? count : first + BLOCK;
        if (fill_quickly(values + first, end - first, deviation, key, first))
            continue;
        for (size_t i = first; i < end; i++)
            values[i] = (float)(deviation * rng_normal(key, i));
    }
}

uint64_t rng_below(uint64_t key, uint64_t counter, uint64_t bound)
{
    assert(bound > 0);
    return (uint64_t)((__uint128_t)rng_u64(key, counter) * bound >> 64);
}

/* SplitMix64's finaliser: a cheap bijective mixer for the Feistel rounds. */
static uint64_t mix(uint64_t x)
{
    x = (x ^ (x >> 30)) * UINT64_C(0xBF58476D1CE4E5B9);
    x = (x ^ (x >> 27)) * UINT64_C(0x94D049BB133111EB);
    return x ^ (x >> 31);
}

static uint64_t feistel(uint64_t key, unsigned half_bits, uint64_t value, bool inverse)
{
    uint64_t mask = (UINT64_C(1) << half_bits) - 1;
    uint64_t half[2] = {value >> half_bits, value & mask};
    for (unsigned i = 0; i < FEISTEL_ROUNDS; i++) {
        unsigned round = inverse ? FEISTEL_ROUNDS - i : i + 1;
        uint64_t round_key = mix(key + round * UINT64_C(0x9E3779B97F4A7C15));
        half[1 - round % 2] ^= mix(round_key ^ half[round % 2]) >> 7 & mask;
    }
    return half[0] << half_bits | half[1];
}

static uint64_t permute(uint64_t key, uint64_t n, uint64_t index, bool inverse)
{
    assert(index < n);
    if (n <= 1)
        return 0;
    unsigned half_bits = 1;
    while (half_bits < 32 && (n - 1) >> (2 * half_bits) != 0)
        half_bits++;
    /* feistel() permutes [0, 4^half_bits). Repeating it until the value is below n gives a permutation of [0, n).
     * This takes fewer than four steps on average. */
    do
        index = feistel(key, half_bits, index, inverse);
    while (index >= n);
    return index;
}

uint64_t rng_permute(uint64_t key, uint64_t n, uint64_t index)
{
    return permute(key, n, index, false);
}

uint64_t rng_unpermute(uint64_t key, uint64_t n, uint64_t value)
{
    return permute(key, n, value, true);
}
