/* quantized.c - 2 to 8 bits per value: each page of 1,024 values is Rice-coded in a fixed number of bytes (rice.h).
 * quantized_page.h has the pages.
 *
 * The format keeps no state. Zeros remain zeros, and NaN and infinity arrive at their positions. For independent normal
 * values, one encoding at 4 bits has a squared error of 0.7 % of the sum of squares.
 *
 * A page can span several tensors. A block of 32 small values gets a finer step, and keeps about one bit per value less
 * than the page's average, but at most about 5 bits. If the blocks themselves mix scales, the page is cut into tiers
 * (tiers.h). The dither keeps all other values right on average. The limits are:
 *
 *  - Small values that get no tier learn more slowly under Adam, whose second moment includes the noise.
 *  - Subtracting the dither would change a zero. In a block with a zero, values below half a step are therefore rounded
 *    stochastically, and the others to nearest.
 *  - Errors would grow exponentially along a long ring, so a page whose error exceeds 1/64 of its sum of squares is
 *    scaled down. This shortens the sums below 3.5 bits, which algos/sum_error.h predicts and limits.
 *  - A page has no checksum. Corrupt bytes cannot crash the decoder, but may decode as wrong values. */
#include <math.h>

#include "algos/codec.h"
#include "algos/codecs/quantized.h"
#include "algos/codecs/quantized_page.h"

static size_t quantized_bound(const struct option_values *o, size_t count)
{
    const size_t whole = quantized_whole_bytes(option_real(o, "bits"));
    return count / RICE_PAGE * whole + quantized_page_bytes(whole, count % RICE_PAGE);
}

size_t quantized_encode_as(enum rice_version version, double bits, const float *values, size_t count,
                           unsigned char *bytes)
{
    const size_t whole = quantized_whole_bytes(bits);
    struct page_room room;
    size_t used = 0;
    for (size_t at = 0; at < count; at += RICE_PAGE) {
        const size_t members = smaller(RICE_PAGE, count - at), length = quantized_page_bytes(whole, members);
        const size_t next = smaller(at + RICE_PAGE, count - members);
        quantized_encode_page(version, values + at, values + next, members, bytes + used, length, &room);
        used += length;
    }
    return used;
}

enum status quantized_decode_as(enum rice_version version, double bits, const unsigned char *bytes,
                                const float *addends, float *sums, size_t count)
{
    const size_t whole = quantized_whole_bytes(bits);
    struct page_room room;
    for (size_t at = 0; at < count; at += RICE_PAGE) {
        const size_t members = smaller(RICE_PAGE, count - at), length = quantized_page_bytes(whole, members);
        const float *added = addends != nullptr ? addends + at : nullptr;
        if (!quantized_decode_page(version, bytes, length, added, sums + at, members, &room))
            return fail(STATUS_FORMAT, "quantized: page %zu of a message is corrupt", at / RICE_PAGE);
        bytes += length;
    }
    return STATUS_OK;
}

static size_t quantized_encode(const struct option_values *o, uint64_t, const float *values, size_t count,
                               unsigned char *bytes)
{
    return quantized_encode_as(rice_best_version(), option_real(o, "bits"), values, count, bytes);
}

static enum status quantized_decode_add(const struct option_values *o, const unsigned char *bytes, size_t,
                                        const float *addends, float *sums, size_t count)
{
    return quantized_decode_as(rice_best_version(), option_real(o, "bits"), bytes, addends, sums, count);
}

static enum status quantized_decode(const struct option_values *o, const unsigned char *bytes, size_t length,
                                    float *values, size_t count)
{
    return quantized_decode_add(o, bytes, length, nullptr, values, count);
}

/* Found by experiment and not proved: tests/fuzz_pages.c checks it on hostile pages. The error of normally distributed
 * values is 1.4 * 2^-bits of their norm. */
static double quantized_error(const struct option_values *o, size_t count, double norm, double)
{
    return 8 * exp2(-option_real(o, "bits")) * norm + 0x1p-149 * sqrt((double)count);
}

static struct codec_rounding quantized_rounding(const struct option_values *o)
{
    const double bits = option_real(o, "bits"), noise = RICE_NOISE_FACTOR * exp2(-2 * bits);
    const double energy = 1 + fmin(noise, RICE_MOST_GROWTH);
    return (struct codec_rounding){.length = sqrt(energy / (1 + noise)), .energy = energy, .compounding = 1};
}

static const struct option options[] = {{.key = "bits",
                                         .type = OPTION_REAL,
                                         .default_text = "4",
                                         .min = 2,
                                         .max = 8,
                                         .help = "bits per value, which may be a fraction such as 3.5"},
                                        CODEC_CHECK_OPTION,
                                        {.key = nullptr}};

const struct codec codec_quantized = {
    .name = "quantized",
    .summary = "2 to 8 bits per value, dithered and entropy-coded, between nodes",
    .source = "Roberts 1962 (dither); Golomb 1966 and Rice 1979 (code)",
    .traits = CODEC_COARSE,
    .options = options,
    .page = RICE_PAGE,
    .rounding = quantized_rounding,
    .bound = quantized_bound,
    .encode = quantized_encode,
    .decode = quantized_decode,
    .decode_add = quantized_decode_add,
    .error = quantized_error,
    .kernel = PAGE_KERNEL_QUANTIZED,
};
