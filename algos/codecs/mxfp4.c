/* mxfp4.c - 4-bit floats with a shared scale for each page of 32 values, 4.25 bits per value in all.
 *
 *   [ s (E8M0, one byte) ] [ e (E2M1, four bits for each value, low half of a byte first) ]     x = e * 2^(s - 127)
 *
 * The standard's example of a conversion puts a page's largest value into [4, 8), and so clips it if it exceeds 6. We
 * also try twice that scale, and keep the one with the smaller squared error. Values are rounded to nearest, ties to
 * even, and denormal numbers become zero.
 *
 * E2M1 has no NaN or infinity, and the standard marks a whole page as NaN by s = 255. We use the elements of such a
 * page to tell which values are NaN or infinite. Its finite values become zero.
 * Source: OCP Microscaling Formats (MX) Specification 1.0, 2023; B. D. Rouhani et al. 2023 (arXiv 2310.10537). */
#include <math.h>
#include <string.h>

#include "algos/codec.h"
#include "base/float_bits.h"
#include "base/half_avx2.h"

enum { PAGE = 32, PAGE_BYTES = 1 + PAGE / 2 };
enum { BIAS = 127, LEAST_SCALE = 3, MOST_SCALE = 252, NOT_FINITE = 255 }; /* scales whose products are normal f32 */
enum { CODE_NAN = 1, CODE_INFINITY = 7, CODE_SIGN = 8 };

static const float elements[16] = {0, 0.5F, 1, 1.5F, 2, 3, 4, 6, -0.0F, -0.5F, -1, -1.5F, -2, -3, -4, -6};
static const float not_finite_elements[16] = {
    [CODE_NAN] = NAN, [CODE_INFINITY] = INFINITY, [CODE_SIGN | CODE_INFINITY] = -INFINITY};

static size_t mxfp4_bound(const struct option_values *, size_t count)
{
    return (count + PAGE - 1) / PAGE + (count + 1) / 2;
}

/* Returns the largest biased exponent in a page, which is NOT_FINITE for NaN and infinity. */
static int largest_exponent(const float values[PAGE])
{
    int most = 0;
    for (int i = 0; i < PAGE; i++) {
        const int exponent = (int)(f32_bits(values[i]) >> 23 & 0xff);
        most = exponent > most ? exponent : most;
    }
    return most;
}

static float power_of_two(int exponent)
{
    return f32_from_bits((uint32_t)(exponent + BIAS) << 23);
}

/* Rounds a page with one scale, and returns the squared error in units of 2^-20 of the squared scale. The error is an
 * integer, so that the order of the additions cannot change it. */
static int round_page(const float values[PAGE], int scale, int codes[PAGE])
{
    const float factor = power_of_two(BIAS - scale);
    int error = 0;
    for (int i = 0; i < PAGE; i++) {
        const float size = fabsf(values[i]) * factor;
        const int code = (size > 0.25F) + (size >= 0.75F) + (size > 1.25F) + (size >= 1.75F) + (size > 2.5F) +
                         (size >= 3.5F) + (size > 5);
        const int halves = code + (code > 4) + (code > 5) + 3 * (code > 6); /* 2 * elements[code], but vectorizable */
        const float miss = size - 0.5F * (float)halves;
        error += (int)(miss * miss * 0x1p20F);
        codes[i] = code + (int)(f32_bits(values[i]) >> 31) * CODE_SIGN;
    }
    return error;
}

/* Sets the codes of a page, and returns its scale. */
static int choose_codes(const float values[PAGE], int codes[PAGE])
{
    const int exponent = largest_exponent(values);
    if (exponent == NOT_FINITE) {
        for (int i = 0; i < PAGE; i++) {
            const int infinity = values[i] < 0 ? CODE_SIGN | CODE_INFINITY : CODE_INFINITY;
            codes[i] = isnan(values[i]) ? CODE_NAN : isinf(values[i]) ? infinity : 0;
        }
        return NOT_FINITE;
    }
    const int scale = exponent - 2 > LEAST_SCALE ? exponent - 2 : LEAST_SCALE;
    const int error = round_page(values, scale, codes);
    int coarser[PAGE];
    if (scale == MOST_SCALE || error <= 4 * round_page(values, scale + 1, coarser))
        return scale;
    memcpy(codes, coarser, sizeof coarser);
    return scale + 1;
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

static size_t mxfp4_encode(const struct option_values *o, uint64_t, const float *values, size_t count,
                           unsigned char *bytes)
{
    const size_t pages = count / PAGE, rest = count % PAGE;
    if (!AVX2_OR_ZERO(encode_pages_avx2(values, pages, bytes)))
        encode_pages(values, pages, bytes);
    if (rest > 0) {
        float padded[PAGE] = {};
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
        sums[i] = addends != nullptr ? addends[i] + page[i] * scale : page[i] * scale;
}

static enum status mxfp4_decode_add(const struct option_values *, const unsigned char *bytes, size_t,
                                    const float *addends, float *sums, size_t count)
{
    for (size_t at = 0; at < count; at += PAGE, bytes += PAGE_BYTES)
        decode_page(bytes, addends != nullptr ? addends + at : nullptr, sums + at,
                    count - at < PAGE ? count - at : PAGE);
    return STATUS_OK;
}

static enum status mxfp4_decode(const struct option_values *o, const unsigned char *bytes, size_t length, float *values,
                                size_t count)
{
    return mxfp4_decode_add(o, bytes, length, nullptr, values, count);
}

/* With the standard's scale, a value is off by at most a quarter of its page's largest value, or by 2^-124. The other
 * scale is used only if it is better. */
static double mxfp4_error(const struct option_values *, size_t count, double norm, double most)
{
    return fmin(norm, sqrt((double)count) * fmax(most / 4, 0x1p-124));
}

const struct codec codec_mxfp4 = {
    .name = "mxfp4",
    .summary = "4-bit floats with a scale for every 32 values, between nodes",
    .source = "OCP Microscaling Formats 1.0; Rouhani et al. 2023",
    .traits = CODEC_COARSE,
    .page = PAGE,
    .bound = mxfp4_bound,
    .encode = mxfp4_encode,
    .decode = mxfp4_decode,
    .decode_add = mxfp4_decode_add,
    .error = mxfp4_error,
    /* These are the speeds of `quantized`, so that a comparison does not depend on which coder is better tuned. */
};
