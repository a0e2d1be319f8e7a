/* mxfp4.c - 4-bit floats with a shared scale for each page of 32 values, 4.25 bits per value in all.
 *
 *   [ s (E8M0, one byte) ] [ e (E2M1, four bits for each value, low half of a byte first) ]     x = e * 2^(s - 127)
 *
 * A page gets the finest scale that clips no value. Values are rounded stochastically, because rounding to nearest would
 * drop a small addend from a large partial sum, and so lose most of a long ring's sum. This doubles the error of one
 * rounding. The seed is a hash of the page, so equal pages have equal bytes. Denormal numbers become zero.
 *
 * E2M1 has no NaN or infinity, and the standard marks a whole page as NaN by s = 255. We use the elements of such a
 * page to tell which values are NaN or infinite. Its finite values become zero.
 * Source: OCP Microscaling Formats (MX) Specification 1.0, 2023; B. D. Rouhani et al. 2023 (arXiv 2310.10537). */
#include <float.h>
#include <math.h>
#include <stdint.h>
#include <string.h>

#include "algos/codec.h"
#include "base/float_bits.h"
#include "base/half_avx2.h"

enum { PAGE = 32, PAGE_BYTES = 1 + PAGE / 2 };
enum { BIAS = 127, LEAST_SCALE = 3, MOST_SCALE = 252, NOT_FINITE = 255 }; /* scales whose products are normal f32 */
enum { CODE_NAN = 1, CODE_INFINITY = 7, CODE_SIGN = 8 };
enum { FRACTION_BITS = 24, ONE = 1 << FRACTION_BITS }; /* of fixed-point numbers */

static const float elements[16] = {0, 0.5F, 1, 1.5F, 2, 3, 4, 6, -0.0F, -0.5F, -1, -1.5F, -2, -3, -4, -6};
static const float not_finite_elements[16] = {
    [CODE_NAN] = NAN, [CODE_INFINITY] = INFINITY, [CODE_SIGN | CODE_INFINITY] = -INFINITY};

static size_t mxfp4_bound(const struct option_values *o, size_t count)
{
    (void)o;
    return (count + PAGE - 1) / PAGE + (count + 1) / 2;
}

/* Returns the bits of a page's largest magnitude, and sets *seed to a hash of the page. */
static uint32_t examine(const float values[PAGE], uint32_t *seed)
{
    int32_t most = 0;
    uint32_t sum = 0;
    for (int i = 0; i < PAGE; i++) {
        const int32_t magnitude = (int32_t)f32_bits(fabsf(values[i]));
        most = magnitude > most ? magnitude : most;
        sum += f32_bits(values[i]);
    }
    *seed = (sum ^ sum >> 15) * 0x2c1b3c6dU;
    return (uint32_t)most;
}

/* Returns a number below 2^FRACTION_BITS. */
static int noise_of(uint32_t seed, int position)
{
    const uint32_t state = seed + (uint32_t)position * 0x9e3779b9U;
    return (int)((state ^ state >> 16) * 0x7feb352dU >> (32 - FRACTION_BITS));
}

static int least_of(int a, int b)
{
    return a < b ? a : b;
}

static float power_of_two(int exponent)
{
    return f32_from_bits((uint32_t)(exponent + BIAS) << 23);
}

static void round_page(const float values[PAGE], int scale, uint32_t seed, int codes[PAGE])
{
    const float factor = power_of_two(BIAS - scale);
    for (int i = 0; i < PAGE; i++) {
        const uint32_t magnitude = f32_bits(fabsf(values[i]));
        const float normal = f32_from_bits(magnitude >= f32_bits(FLT_MIN) ? magnitude : 0);
        const int size = (int)(normal * factor * ONE);
        /* The code as a fraction. Elements are 1/2 apart up to 2, then 1 apart up to 4, and then 2 apart up to 6. */
        const int code = least_of(least_of(2 * size, size + 2 * ONE), least_of(size / 2 + 4 * ONE, 7 * ONE));
        codes[i] = ((code + noise_of(seed, i)) >> FRACTION_BITS) + (int)(f32_bits(values[i]) >> 31) * CODE_SIGN;
    }
}

/* Sets the codes of a page, and returns its scale. */
static int choose_codes(const float values[PAGE], int codes[PAGE])
{
    uint32_t seed = 0;
    const uint32_t most = examine(values, &seed);
    if (most >= f32_bits(INFINITY)) {
        for (int i = 0; i < PAGE; i++) {
            const int infinity = values[i] < 0 ? CODE_SIGN | CODE_INFINITY : CODE_INFINITY;
            codes[i] = isnan(values[i]) ? CODE_NAN : isinf(values[i]) ? infinity : 0;
        }
        return NOT_FINITE;
    }
    /* The mantissa carries into the exponent if it exceeds that of 6. */
    const int fitting = (int)((most + (1U << 22) - 1) >> 23) - 2;
    const int scale = fitting < LEAST_SCALE ? LEAST_SCALE : least_of(fitting, MOST_SCALE);
    round_page(values, scale, seed, codes);
    return scale;
}

static void encode_page(const float values[PAGE], unsigned char bytes[PAGE_BYTES])
{
    int codes[PAGE];
    bytes[0] = (unsigned char)choose_codes(values, codes);
    for (int i = 0; i < PAGE / 2; i++)
        bytes[1 + i] = (unsigned char)(codes[2 * i] | codes[2 * i + 1] << 4);
}

static void encode_pages(const float *values, size_t pages, unsigned char *bytes)
{
    for (size_t p = 0; p < pages; p++)
        encode_page(values + p * PAGE, bytes + p * PAGE_BYTES);
}

#if defined(__x86_64__)
/* The same code, which the compiler vectorizes twice as wide. */
HALF_AVX2 __attribute__((flatten)) static bool encode_pages_avx2(const float *values, size_t pages,
                                                                 unsigned char *bytes)
{
    encode_pages(values, pages, bytes);
    return true;
}
#endif

static size_t mxfp4_encode(const struct option_values *o, uint64_t key, const float *values, size_t count,
                           unsigned char *bytes)
{
    (void)key;
    const size_t pages = count / PAGE, rest = count % PAGE;
    if (!AVX2_OR_ZERO(encode_pages_avx2(values, pages, bytes)))
        encode_pages(values, pages, bytes);
    if (rest > 0) {
        float padded[PAGE] = {0};
        unsigned char whole[PAGE_BYTES];
        memcpy(padded, values + pages * PAGE, rest * sizeof *values);
        encode_page(padded, whole);
        memcpy(bytes + pages * PAGE_BYTES, whole, mxfp4_bound(o, rest));
    }
    return mxfp4_bound(o, count);
}

/* Decodes a page of `count` values, and adds `addends` unless it is NULL. Any bytes are a valid page. */
static inline void decode_page(const unsigned char *bytes, const float *addends, float *sums, size_t count)
{
    const bool is_finite = bytes[0] != NOT_FINITE;
    const float *table = is_finite ? elements : not_finite_elements;
    const float scale = !is_finite ? 1 : bytes[0] == 0 ? 0x1p-127F : power_of_two(bytes[0] - BIAS);
    float page[PAGE];
    for (size_t i = 0; i < count; i += 2) {
        page[i] = table[bytes[1 + i / 2] & 15];
        page[i + 1] = table[bytes[1 + i / 2] >> 4];
    }
    for (size_t i = 0; i < count; i++)
        sums[i] = addends != NULL ? addends[i] + page[i] * scale : page[i] * scale;
}

static enum status mxfp4_decode_add(const struct option_values *o, const unsigned char *bytes, size_t length,
                                    const float *addends, float *sums, size_t count)
{
    (void)o, (void)length;
    for (size_t at = 0; at < count; at += PAGE, bytes += PAGE_BYTES)
        decode_page(bytes, addends != NULL ? addends + at : NULL, sums + at, count - at < PAGE ? count - at : PAGE);
    return STATUS_OK;
}

static enum status mxfp4_decode(const struct option_values *o, const unsigned char *bytes, size_t length, float *values,
                                size_t count)
{
    return mxfp4_decode_add(o, bytes, length, NULL, values, count);
}

/* Neighbouring elements are at most half of a page's largest value apart, or 2^-124. */
static double mxfp4_error(const struct option_values *o, size_t count, double norm, double most)
{
    (void)o, (void)norm;
    return sqrt((double)count) * fmax(most / 2, 0x1p-124);
}

/* Measured with normally distributed values, in rings of up to 128 nodes. */
static struct codec_rounding mxfp4_rounding(const struct option_values *o)
{
    (void)o;
    return (struct codec_rounding){.length = 1, .energy = 1.028, .compounding = 0.5};
}

static const struct option options[] = {CODEC_CHECK_OPTION, {.key = NULL}};

const struct codec codec_mxfp4 = {
    .name = "mxfp4",
    .summary = "4-bit floats with a scale for every 32 values, between nodes",
    .source = "OCP Microscaling Formats 1.0; Rouhani et al. 2023",
    .traits = CODEC_COARSE,
    .options = options,
    .page = PAGE,
    .rounding = mxfp4_rounding,
    .bound = mxfp4_bound,
    .encode = mxfp4_encode,
    .decode = mxfp4_decode,
    .decode_add = mxfp4_decode_add,
    .error = mxfp4_error,
    /* These are the speeds of `quantized`, so that a comparison does not depend on which coder is better tuned. */
    .encode_bytes_per_s = 3.3e9,
    .decode_bytes_per_s = 7e9,
};
