/* quantized_page.h - codes one page of the wire format `quantized` (quantized.c), on a CPU or a GPU (lanes.h).
 *
 * A page whose values the Rice coder cannot take begins with a prefix, whose first byte is odd, but not TIERS_MARK:
 *
 *   [ 1 + 2 * shift (int8) ] [ groups (8 bits) ] [ a map for each of these groups ] [ a Rice-coded page ]
 *
 * The page's finite values were divided by 2^(4 * shift) to bring them into the coder's range. `groups` says which
 * eighths of the page have NaN or infinity. Such a group's map has two bits for each value, from enum special. The
 * finite values get the bytes that remain, and become zero if the maps leave too few.
 *
 * A page that begins with TIERS_MARK has tiers (tiers.h). */
#ifndef CHORALE_ALGOS_CODECS_QUANTIZED_PAGE_H
#define CHORALE_ALGOS_CODECS_QUANTIZED_PAGE_H

#include <float.h>

#include "algos/codecs/tiers_choice.h"

constexpr int PREFIX = 2;
constexpr int GROUP = RICE_PAGE / 8;
constexpr int MAP_BITS = 2;
constexpr int SHIFT_UNIT = 4;
enum special { FINITE, NOT_A_NUMBER, PLUS_INFINITY, MINUS_INFINITY };

LANE_INLINE size_t smaller(size_t a, size_t b)
{
    return a < b ? a : b;
}

LANE_INLINE size_t blocks_of(size_t count)
{
    return (count + RICE_BLOCK - 1) / RICE_BLOCK;
}

/* The bytes of a whole page. They always have room for the prefix and all maps. */
LANE_INLINE size_t quantized_whole_bytes(double bits)
{
    const size_t least = PREFIX + RICE_PAGE * MAP_BITS / 8, nominal = (size_t)(bits * RICE_PAGE / 8);
    return nominal > least ? nominal : least;
}

/* The bytes of a page of at most RICE_PAGE values. */
LANE_INLINE size_t quantized_page_bytes(size_t whole, size_t count)
{
    constexpr int SHORT_PAGE_EXTRA = 7; /* for the header, which a few values cannot pay for */
    return count == 0 ? 0 : smaller(whole, whole * blocks_of(count) * RICE_BLOCK / RICE_PAGE + SHORT_PAGE_EXTRA);
}

/* ---- pages with a prefix ---- */

/* Like a cast of a finite value. Casts of denormal numbers give zero in threads that flush them. */
LANE_CODE double to_double(float value)
{
    const uint32_t magnitude = f32_bits(fabsf(value));
    if (magnitude >= f32_bits(FLT_MIN))
        return value;
    return magnitude == 0 ? 0 : (f32_bits(value) != magnitude ? -0x1p-149 : 0x1p-149) * magnitude;
}

/* The inverse of to_double(). A value that rounding made too large becomes the largest finite one. */
LANE_CODE float to_float(double value)
{
    const double size = fabs(value);
    if (size >= FLT_MIN)
        return (float)(size < FLT_MAX ? value : value < 0 ? -FLT_MAX : FLT_MAX);
    const uint32_t magnitude = (uint32_t)(size * 0x1p149 + 0.5);
    return value < 0 ? -f32_from_bits(magnitude) : f32_from_bits(magnitude);
}

LANE_CODE enum special special_of(float value)
{
    const uint32_t magnitude = f32_bits(fabsf(value));
    if (magnitude < f32_bits(INFINITY))
        return FINITE;
    return magnitude > f32_bits(INFINITY) ? NOT_A_NUMBER : value > 0 ? PLUS_INFINITY : MINUS_INFINITY;
}

LANE_INLINE double two_to_the(int exponent)
{
    const uint64_t bits = (uint64_t)(1023 + exponent) << 52;
    double power;
    memcpy(&power, &bits, sizeof power);
    return power;
}

/* Writes the maps, and replaces NaN and infinity by zero. Sets `groups`, and returns the bytes up to the maps' end. */
LANE_CODE size_t write_maps(float *values, size_t count, unsigned char *bytes, unsigned *groups)
{
    size_t used = PREFIX;
    for (size_t first = 0; first < count; first += GROUP) {
        const size_t members = smaller(GROUP, count - first), map_bytes = members * MAP_BITS / 8;
        int is_needed = 0;
        EACH (i, members)
            is_needed |= special_of(values[first + i]) != FINITE;
        if (!lanes_most(is_needed)) /* A tier has no such values, and no room for maps. */
            continue;
        lanes_sync();
        EACH (byte, map_bytes) {
            unsigned map = 0;
            for (unsigned at = 0; at < 8; at += MAP_BITS) {
                float *value = values + first + (8 * byte + at) / MAP_BITS;
                map |= (unsigned)special_of(*value) << at;
                *value = special_of(*value) == FINITE ? *value : 0;
            }
            bytes[used + byte] = (unsigned char)map;
        }
        *groups |= 1U << first / GROUP;
        used += map_bytes;
    }
    lanes_sync();
    return used;
}

/* Returns the bytes up to the maps' end. Also sets the values that the maps name, unless `values` is NULL. */
LANE_CODE size_t read_maps(const unsigned char *bytes, float *values, size_t count)
{
    size_t used = PREFIX;
    for (size_t first = 0; first < count; first += GROUP) {
        const size_t members = bytes[1] >> first / GROUP & 1 ? smaller(GROUP, count - first) : 0;
        EACH (i, values != nullptr ? members : 0) {
            const unsigned special = bytes[used + i * MAP_BITS / 8] >> i * MAP_BITS % 8 & 3;
            if (special != FINITE)
                values[first + i] = special == NOT_A_NUMBER ? NAN : special == PLUS_INFINITY ? INFINITY : -INFINITY;
        }
        used += members * MAP_BITS / 8;
    }
    lanes_sync();
    return used;
}

LANE_CODE void shift_values(float *values, size_t count, int shift)
{
    const double factor = two_to_the(SHIFT_UNIT * shift);
    EACH (i, count)
        values[i] = to_float(to_double(values[i]) * factor);
    lanes_sync();
}

/* Returns the shift that brings the largest of these finite values near the top of the Rice coder's range. */
LANE_CODE int shift_of(const float *values, size_t count)
{
    int most = 0;
    EACH (i, count) {
        const int magnitude = (int)f32_bits(fabsf(values[i]));
        most = magnitude > most ? magnitude : most;
    }
    most = lanes_most(most);
    if (most == 0)
        return 0;
    const int exponent = most >= (int)f32_bits(FLT_MIN) ? (most >> 23) - 127 : (int)highest_one((uint32_t)most) - 149;
    static_assert(SHIFT_UNIT == 1 << 2);
    return ((exponent - RICE_MOST_EXPONENT) >> 2) + 1;
}

/* ---- pages without tiers ---- */

/* Encode whole blocks. `spare` has room for as many values, and may be `values`. `ahead` has as many too, which are
 * prefetched. Returns zeros for a page with a prefix. */
LANE_CODE struct rice_report encode_blocks(enum rice_version version, const float *values, const float *ahead,
                                           float *spare, size_t blocks, enum rice_growth growth, unsigned char *bytes,
                                           size_t length)
{
    const size_t count = blocks * RICE_BLOCK;
    struct rice_report report = {}, unused;
    unsigned groups = 0;
    if (rice_encode(version, values, ahead, blocks, growth, bytes, length, &report))
        return report;
    EACH (i, count)
        spare[i] = values[i];
    const size_t used = write_maps(spare, count, bytes, &groups);
    const int shift = shift_of(spare, count);
    shift_values(spare, count, -shift);
    if (lane_leads()) {
        bytes[0] = (unsigned char)(1 + 2 * shift);
        bytes[1] = (unsigned char)groups;
    }
    (void)rice_encode(version, spare, spare, blocks, growth, bytes + used, length - used, &unused);
    return report;
}

LANE_CODE bool decode_blocks(enum rice_version version, const unsigned char *bytes, size_t length, float *values,
                             size_t blocks)
{
    const bool has_prefix = bytes[0] % 2 == 1;
    if (has_prefix && length < PREFIX)
        return false;
    const size_t count = blocks * RICE_BLOCK, used = has_prefix ? read_maps(bytes, nullptr, count) : 0;
    if (used > length || !rice_decode(version, bytes + used, length - used, nullptr, values, blocks))
        return false;
    if (has_prefix) {
        shift_values(values, count, (int8_t)bytes[0] >> 1);
        read_maps(bytes, values, count);
    }
    return true;
}

/* ---- pages ---- */

/* A tier can have fewer bits than the page. Scaling it down would then shorten a sum more than predicted. */
LANE_CODE void encode_tiers(enum rice_version version, const struct tiers *tiers, struct page_room *room,
                            unsigned char *bytes)
{
    for (int t = 0; t < tiers->count; t++) {
        const struct tier *tier = &tiers->of[t];
        float *values = room->values + tier->first;
        EACH (i, tier->map_bytes) {
            const uint32_t word = i < TIER_HEADER ? tier_header(tier->bytes, tier->members) : room->maps[t][i / 4];
            bytes[i] = (unsigned char)(word >> i % 4 * 8);
        }
        bytes += tier->map_bytes;
        encode_blocks(version, values, values, values, blocks_of(tier->members), RICE_STAYS_UNBIASED, bytes,
                      tier->bytes);
        bytes += tier->bytes;
    }
}

/* Encode 1 to RICE_PAGE values into `length` bytes. `ahead` has as many values, which are prefetched. */
LANE_CODE void quantized_encode_page(enum rice_version version, const float *values, const float *ahead, size_t count,
                                     unsigned char *bytes, size_t length, struct page_room *room)
{
    const size_t blocks = blocks_of(count);
    const bool is_padded = count % RICE_BLOCK != 0;
    struct tiers tiers;
    if (is_padded) {
        EACH (i, blocks * RICE_BLOCK)
            room->values[i] = i < count ? values[i] : 0;
        lanes_sync();
    }
    const struct rice_report report =
        encode_blocks(version, is_padded ? room->values : values, is_padded ? room->values : ahead, room->values,
                      blocks, RICE_LIMITS_GROWTH, bytes, length);
    if (tiers_choose(values, count, length, report, room, &tiers))
        encode_tiers(version, &tiers, room, bytes);
}

/* sums = addends + the decoded values. `addends` may be `sums`, or NULL to add nothing. Returns false if the bytes are
 * not a valid page, and may then have written some sums. */
LANE_CODE bool quantized_decode_page(enum rice_version version, const unsigned char *bytes, size_t length,
                                     const float *addends, float *sums, size_t count, struct page_room *room)
{
    if (bytes[0] % 2 == 0 && count % RICE_BLOCK == 0)
        return rice_decode(version, bytes, length, addends, sums, count / RICE_BLOCK);
    places_fill(&room->remaining, count);
    for (int tiers = 1; bytes[0] == TIERS_MARK; tiers++) {
        struct tier_map map;
        if (tiers == TIERS_MOST ||
            !tier_read_map(bytes, length, &room->remaining, count, &room->spare, &room->own, &map) ||
            !decode_blocks(version, bytes + map.bytes, map.page_bytes, room->values, blocks_of(map.members)))
            return false;
        places_spread(&room->own, room->values, addends, sums);
        places_remove(&room->remaining, &room->own);
        bytes += map.bytes + map.page_bytes;
        length -= map.bytes + map.page_bytes;
        count -= map.members;
    }
    if (!decode_blocks(version, bytes, length, room->values, blocks_of(count)))
        return false;
    places_spread(&room->remaining, room->values, addends, sums);
    return true;
}

#endif
