/* quantized.c - 2 to 8 bits per value: each page of 1,024 values is Rice-coded in a fixed number of bytes (rice.h).
 *
 * A page whose values the Rice coder cannot take begins with a prefix, whose first byte is odd, but not TIERS_MARK:
 *
 *   [ 1 + 2 * shift (int8) ] [ groups (8 bits) ] [ a map for each of these groups ] [ a Rice-coded page ]
 *
 * The page's finite values were divided by 2^(4 * shift) to bring them into the coder's range. `groups` says which
 * eighths of the page have NaN or infinity. Such a group's map has two bits for each value, from enum special. The
 * finite values get the bytes that remain, and become zero if the maps leave too few.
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
#include <float.h>
#include <math.h>
#include <string.h>

#include "algos/codec.h"
#include "algos/codecs/quantized.h"
#include "algos/codecs/tiers.h"
#include "base/float_bits.h"

enum { PREFIX = 2, GROUP = RICE_PAGE / 8, MAP_BITS = 2, SHIFT_UNIT = 4 };
constexpr int SHORT_PAGE_EXTRA = 7; /* bytes for the header, which a few values cannot pay for */
enum special { FINITE, NOT_A_NUMBER, PLUS_INFINITY, MINUS_INFINITY };

static size_t smaller(size_t a, size_t b)
{
    return a < b ? a : b;
}

static size_t blocks_of(size_t count)
{
    return (count + RICE_BLOCK - 1) / RICE_BLOCK;
}

/* The bytes of a page of at most RICE_PAGE values. They always have room for the prefix and all maps. */
static size_t page_bytes(double bits, size_t count)
{
    const size_t least = PREFIX + RICE_PAGE * MAP_BITS / 8, nominal = (size_t)(bits * RICE_PAGE / 8);
    const size_t whole = nominal > least ? nominal : least;
    return count == 0 ? 0 : smaller(whole, whole * blocks_of(count) * RICE_BLOCK / RICE_PAGE + SHORT_PAGE_EXTRA);
}

static size_t quantized_bound(const struct option_values *o, size_t count)
{
    const double bits = option_real(o, "bits");
    return count / RICE_PAGE * page_bytes(bits, RICE_PAGE) + page_bytes(bits, count % RICE_PAGE);
}

/* ---- pages with a prefix ---- */

/* Like a cast of a finite value. Casts of denormal numbers give zero in threads that flush them. */
static double to_double(float value)
{
    const uint32_t magnitude = f32_bits(fabsf(value));
    if (magnitude >= f32_bits(FLT_MIN))
        return value;
    return magnitude == 0 ? 0 : (signbit(value) ? -0x1p-149 : 0x1p-149) * magnitude;
}

/* The inverse of to_double(). A value that rounding made too large becomes the largest finite one. */
static float to_float(double value)
{
    const double size = fabs(value);
    if (size >= FLT_MIN)
        return (float)copysign(size < FLT_MAX ? size : FLT_MAX, value);
    const uint32_t magnitude = (uint32_t)(size * 0x1p149 + 0.5);
    return value < 0 ? -f32_from_bits(magnitude) : f32_from_bits(magnitude);
}

static enum special special_of(float value)
{
    if (isfinite(value))
        return FINITE;
    return isnan(value) ? NOT_A_NUMBER : value > 0 ? PLUS_INFINITY : MINUS_INFINITY;
}

/* Writes `groups` and the maps, and replaces NaN and infinity by zero. Returns the bytes up to the maps' end. */
static size_t write_maps(float *values, size_t count, unsigned char *bytes)
{
    size_t used = PREFIX;
    bytes[1] = 0;
    for (size_t first = 0; first < count; first += GROUP) {
        const size_t members = smaller(GROUP, count - first), map_bytes = members * MAP_BITS / 8;
        bool is_needed = false;
        unsigned char map[GROUP * MAP_BITS / 8] = {};
        for (size_t i = 0; i < members; i++) {
            const enum special special = special_of(values[first + i]);
            if (special == FINITE)
                continue;
            map[i * MAP_BITS / 8] |= (unsigned char)(special << i * MAP_BITS % 8);
            values[first + i] = 0;
            is_needed = true;
        }
        if (!is_needed) /* A tier has no such values, and no room for maps. */
            continue;
        bytes[1] |= (unsigned char)(1 << first / GROUP);
        memcpy(bytes + used, map, map_bytes);
        used += map_bytes;
    }
    return used;
}

/* Returns the bytes up to the maps' end. Also sets the values that the maps name, unless `values` is NULL. */
static size_t read_maps(const unsigned char *bytes, float *values, size_t count)
{
    static const float specials[] = {[NOT_A_NUMBER] = NAN, [PLUS_INFINITY] = INFINITY, [MINUS_INFINITY] = -INFINITY};
    size_t used = PREFIX;
    for (size_t first = 0; first < count; first += GROUP) {
        const size_t members = bytes[1] >> first / GROUP & 1 ? smaller(GROUP, count - first) : 0;
        for (size_t i = 0; i < members && values != nullptr; i++) {
            const unsigned special = bytes[used + i * MAP_BITS / 8] >> i * MAP_BITS % 8 & 3;
            values[first + i] = special == FINITE ? values[first + i] : specials[special];
        }
        used += members * MAP_BITS / 8;
    }
    return used;
}

/* Scales finite values so that the largest is near the top of the Rice coder's range. Returns the shift. */
static int shift_into_range(float *values, size_t count)
{
    double most = 0;
    for (size_t i = 0; i < count; i++) {
        const double size = fabs(to_double(values[i]));
        most = size > most ? size : most;
    }
    const int shift = most > 0 ? (int)floor((double)(ilogb(most) - RICE_MOST_EXPONENT) / SHIFT_UNIT) + 1 : 0;
    const double factor = ldexp(1, -SHIFT_UNIT * shift);
    for (size_t i = 0; i < count; i++)
        values[i] = to_float(to_double(values[i]) * factor);
    return shift;
}

static void encode_with_prefix(enum rice_version version, const float *values, size_t blocks, enum rice_growth growth,
                               unsigned char *bytes, size_t length)
{
    const size_t count = blocks * RICE_BLOCK;
    float finite[RICE_PAGE];
    memcpy(finite, values, count * sizeof *values);
    const size_t used = write_maps(finite, count, bytes);
    bytes[0] = (unsigned char)(1 + 2 * shift_into_range(finite, count));
    (void)rice_encode(version, finite, finite, blocks, growth, bytes + used, length - used, &(struct rice_report){});
}

static bool decode_with_prefix(enum rice_version version, const unsigned char *bytes, size_t length, float *values,
                               size_t blocks)
{
    if (length < PREFIX)
        return false;
    const size_t count = blocks * RICE_BLOCK, used = read_maps(bytes, nullptr, count);
    if (used > length || !rice_decode(version, bytes + used, length - used, nullptr, values, blocks))
        return false;
    const double factor = ldexp(1, SHIFT_UNIT * ((int8_t)bytes[0] >> 1));
    for (size_t i = 0; i < count; i++)
        values[i] = to_float(values[i] * factor);
    read_maps(bytes, values, count);
    return true;
}

/* ---- pages without tiers ---- */

/* `ahead` has at least `count` values, which are prefetched. Returns zeros for a page with a prefix. */
static struct rice_report encode_whole(enum rice_version version, const float *values, const float *ahead, size_t count,
                                       enum rice_growth growth, unsigned char *bytes, size_t length)
{
    const size_t blocks = blocks_of(count);
    float padded[RICE_PAGE];
    if (count % RICE_BLOCK != 0) {
        memcpy(padded, values, count * sizeof *values);
        memset(padded + count, 0, (blocks * RICE_BLOCK - count) * sizeof *values);
        values = ahead = padded;
    }
    struct rice_report report = {};
    if (!rice_encode(version, values, ahead, blocks, growth, bytes, length, &report))
        encode_with_prefix(version, values, blocks, growth, bytes, length);
    return report;
}

static bool decode_whole(enum rice_version version, const unsigned char *bytes, size_t length, const float *addends,
                         float *sums, size_t count)
{
    const size_t blocks = blocks_of(count);
    const bool has_prefix = bytes[0] % 2 == 1;
    if (!has_prefix && count % RICE_BLOCK == 0)
        return rice_decode(version, bytes, length, addends, sums, blocks);
    float padded[RICE_PAGE];
    const bool is_valid = has_prefix ? decode_with_prefix(version, bytes, length, padded, blocks)
                                     : rice_decode(version, bytes, length, nullptr, padded, blocks);
    for (size_t i = 0; i < count && is_valid; i++)
        sums[i] = addends != nullptr ? addends[i] + padded[i] : padded[i];
    return is_valid;
}

/* ---- pages with tiers ---- */

/* A tier can have fewer bits than the page. Scaling it down would then shorten a sum more than predicted. */
static void encode_tiers(enum rice_version version, const struct tiers *tiers, unsigned char *bytes)
{
    for (const struct tier *tier = tiers->of; tier < tiers->of + tiers->count; tier++) {
        memcpy(bytes, tier->map, tier->map_bytes);
        bytes += tier->map_bytes;
        encode_whole(version, tier->values, tier->values, tier->members, RICE_STAYS_UNBIASED, bytes, tier->bytes);
        bytes += tier->bytes;
    }
}

/* Decodes the first of at most `tiers` tiers, and then the rest. */
static bool decode_tiers(enum rice_version version, const unsigned char *bytes, size_t length, int tiers, float *values,
                         size_t count)
{
    if (bytes[0] != TIERS_MARK)
        return decode_whole(version, bytes, length, nullptr, values, count);
    float picked[RICE_PAGE];
    struct tier_map map;
    if (tiers == 1 || !tiers_read_map(bytes, length, count, &map) ||
        !decode_whole(version, bytes + map.bytes, map.page_bytes, nullptr, picked, map.members))
        return false;
    tiers_spread(picked, &map.own, values);
    const size_t used = map.bytes + map.page_bytes;
    if (!decode_tiers(version, bytes + used, length - used, tiers - 1, picked, count - map.members))
        return false;
    tiers_spread(picked, &map.rest, values);
    return true;
}

/* ---- pages ---- */

static void encode_page(enum rice_version version, const float *values, const float *ahead, size_t count,
                        unsigned char *bytes, size_t length)
{
    const struct rice_report report = encode_whole(version, values, ahead, count, RICE_LIMITS_GROWTH, bytes, length);
    struct tiers tiers;
    if (tiers_choose(values, count, length, report, &tiers))
        encode_tiers(version, &tiers, bytes);
}

static bool decode_page(enum rice_version version, const unsigned char *bytes, size_t length, const float *addends,
                        float *sums, size_t count)
{
    if (bytes[0] != TIERS_MARK)
        return decode_whole(version, bytes, length, addends, sums, count);
    float values[RICE_PAGE];
    if (!decode_tiers(version, bytes, length, TIERS_MOST, values, count))
        return false;
    for (size_t i = 0; i < count; i++)
        sums[i] = addends != nullptr ? addends[i] + values[i] : values[i];
    return true;
}

size_t quantized_encode_as(enum rice_version version, double bits, const float *values, size_t count,
                           unsigned char *bytes)
{
    size_t used = 0;
    for (size_t at = 0; at < count; at += RICE_PAGE) {
        const size_t members = smaller(RICE_PAGE, count - at), length = page_bytes(bits, members);
        const size_t next = smaller(at + RICE_PAGE, count - members);
        encode_page(version, values + at, values + next, members, bytes + used, length);
        used += length;
    }
    return used;
}

enum status quantized_decode_as(enum rice_version version, double bits, const unsigned char *bytes,
                                const float *addends, float *sums, size_t count)
{
    for (size_t at = 0; at < count; at += RICE_PAGE) {
        const size_t members = smaller(RICE_PAGE, count - at), length = page_bytes(bits, members);
        if (!decode_page(version, bytes, length, addends != nullptr ? addends + at : nullptr, sums + at, members))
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
};
