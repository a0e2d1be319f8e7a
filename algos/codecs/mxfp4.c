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
#include <string.h>

#include "algos/codec.h"
#include "algos/codecs/mxfp4_page.h"
#include "base/half_avx2.h"

static size_t mxfp4_bound(const struct option_values *, size_t count)
{
    return mxfp4_bytes(count);
}

static void encode_pages(const float *values, size_t pages, unsigned char *bytes)
{
    for (size_t p = 0; p < pages; p++)
        mxfp4_encode_page(values + p * MXFP4_PAGE, bytes + p * MXFP4_PAGE_BYTES);
}

static inline void add_page(const unsigned char *bytes, const float *addends, float *sums, size_t at, size_t count)
{
    float page[MXFP4_PAGE];
    mxfp4_decode_page(bytes, page);
    for (size_t i = 0; i < count && addends != nullptr; i++)
        page[i] += addends[at + i];
    memcpy(sums + at, page, count * sizeof *page);
}

static void add_pages(const unsigned char *bytes, const float *addends, float *sums, size_t pages)
{
    for (size_t p = 0; p < pages; p++)
        add_page(bytes + p * MXFP4_PAGE_BYTES, addends, sums, p * MXFP4_PAGE, MXFP4_PAGE);
}

#if defined(__x86_64__)
/* The same code, which the compiler vectorizes twice as wide. */
HALF_AVX2 __attribute__((flatten)) static bool encode_pages_avx2(const float *values, size_t pages,
                                                                 unsigned char *bytes)
{
    encode_pages(values, pages, bytes);
    return true;
}

HALF_AVX2 __attribute__((flatten)) static bool add_pages_avx2(const unsigned char *bytes, const float *addends,
                                                              float *sums, size_t pages)
{
    add_pages(bytes, addends, sums, pages);
    return true;
}
#endif

static size_t mxfp4_encode(const struct option_values *, uint64_t, const float *values, size_t count,
                           unsigned char *bytes)
{
    const size_t pages = count / MXFP4_PAGE, rest = count % MXFP4_PAGE;
    if (!AVX2_OR_ZERO(encode_pages_avx2(values, pages, bytes)))
        encode_pages(values, pages, bytes);
    if (rest > 0) {
        float padded[MXFP4_PAGE] = {};
        unsigned char whole[MXFP4_PAGE_BYTES];
        memcpy(padded, values + pages * MXFP4_PAGE, rest * sizeof *values);
        mxfp4_encode_page(padded, whole);
        memcpy(bytes + pages * MXFP4_PAGE_BYTES, whole, mxfp4_bytes(rest));
    }
    return mxfp4_bytes(count);
}

static enum status mxfp4_decode_add(const struct option_values *, const unsigned char *bytes, size_t,
                                    const float *addends, float *sums, size_t count)
{
    const size_t pages = count / MXFP4_PAGE, rest = count % MXFP4_PAGE;
    if (!AVX2_OR_ZERO(add_pages_avx2(bytes, addends, sums, pages)))
        add_pages(bytes, addends, sums, pages);
    if (rest > 0) {
        unsigned char whole[MXFP4_PAGE_BYTES] = {};
        memcpy(whole, bytes + pages * MXFP4_PAGE_BYTES, mxfp4_bytes(rest));
        add_page(whole, addends, sums, pages * MXFP4_PAGE, rest);
    }
    return STATUS_OK;
}

static enum status mxfp4_decode(const struct option_values *o, const unsigned char *bytes, size_t length, float *values,
                                size_t count)
{
    return mxfp4_decode_add(o, bytes, length, nullptr, values, count);
}

/* Neighbouring elements are at most half of a page's largest value apart, or 2^-124. */
static double mxfp4_error(const struct option_values *, size_t count, double, double most)
{
    return sqrt((double)count) * fmax(most / 2, 0x1p-124);
}

/* Measured with normally distributed values, in rings of up to 128 nodes. */
static struct codec_rounding mxfp4_rounding(const struct option_values *)
{
    return (struct codec_rounding){.length = 1, .energy = 1.028, .compounding = 0.5};
}

static const struct option options[] = {CODEC_CHECK_OPTION, {.key = nullptr}};

const struct codec codec_mxfp4 = {
    .name = "mxfp4",
    .summary = "4-bit floats with a scale for every 32 values, between nodes",
    .source = "OCP Microscaling Formats 1.0; Rouhani et al. 2023",
    .traits = CODEC_COARSE,
    .options = options,
    .page = MXFP4_PAGE,
    .rounding = mxfp4_rounding,
    .bound = mxfp4_bound,
    .encode = mxfp4_encode,
    .decode = mxfp4_decode,
    .decode_add = mxfp4_decode_add,
    .error = mxfp4_error,
    .kernel = PAGE_KERNEL_MXFP4,
};
