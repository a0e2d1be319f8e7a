/* tiers.h - sorts the values of a page of `quantized` into tiers by magnitude, so that each tier can have its own step.
 *
 * The Rice coder has one step for a block of 32 values. If a block mixes very different scales, as the gradient of a
 * table's raw columns does, the small values drown in the rounding noise of the large ones. They are right on average,
 * but Adam divides by that noise, and they stop learning. Such a page is written tier by tier, largest values first:
 *
 *   each tier but the last   [ TIERS_MARK ] [ header (3 bytes) ] [ map ] [ a page with the tier's values ]
 *   the last tier            [ a page with the remaining values ]
 *
 * The header has the bytes of the tier's page (11 bits) and the number of its values (10 bits). The map says which of the
 * remaining values they are: it lists the gaps between the members, or between the others if those are fewer, in a Rice
 * code. Bits are written lowest first.
 *
 * This file has the maps, and tiers_choice.h chooses the tiers. Both run on a CPU or a GPU (lanes.h). */
#ifndef CHORALE_ALGOS_CODECS_TIERS_H
#define CHORALE_ALGOS_CODECS_TIERS_H

#include <string.h>

#include "algos/codecs/rice.h"

constexpr int TIERS_MOST = 4;
constexpr int TIERS_MARK = 127;
constexpr int TIER_HEADER = 4; /* bytes, with the mark */
constexpr int TIER_BYTES_BITS = 11;
constexpr int TIER_MEMBERS_BITS = 10;
constexpr int TIER_MAP_WORDS = 2 * RICE_PAGE / 32; /* A map has at most 1.5 bits for each value. */

/* ---- sets of places ---- */

constexpr int PLACE_WORDS = RICE_PAGE / 32;

/* The lanes share a set. Each function that writes one ends with lanes_sync(). */
struct places {
    uint32_t words[PLACE_WORDS + 1];  /* a bit for each value, and a word of zeros */
    uint16_t before[PLACE_WORDS + 1]; /* the places in the earlier words */
};

/* Loops visit the bits of a word. A test of each value would be a branch that the processor cannot predict. */
#define EACH_ONE(bits, word) for (uint32_t bits = (word); (bits) != 0; (bits) &= (bits)-1)

/* Set `before` after the words have been written. Returns the number of places. */
LANE_CODE size_t places_count(struct places *set)
{
    unsigned count = 0;
    lanes_sync();
    for (size_t w = 0; w < PLACE_WORDS; w++) {
        if (lane_owns(w))
            set->before[w] = (uint16_t)count;
        count += ones_in(set->words[w]);
    }
    lanes_sync();
    return count;
}

LANE_CODE void places_fill(struct places *set, size_t count)
{
    EACH (w, PLACE_WORDS + 1) {
        const size_t before = 32 * w < count ? 32 * w : count;
        set->words[w] = count - before < 32 ? (1U << (count - before)) - 1 : UINT32_MAX;
        set->before[w] = (uint16_t)before;
    }
    lanes_sync();
}

LANE_CODE void places_remove(struct places *set, const struct places *part)
{
    EACH (w, PLACE_WORDS)
        set->words[w] &= ~part->words[w];
    places_count(set);
}

/* Copy the values at the places of the set, so that they follow each other. */
LANE_CODE void places_pick(const struct places *set, const float *values, float *picked)
{
    EACH (w, PLACE_WORDS) {
        float *next = picked + set->before[w];
        EACH_ONE (bits, set->words[w])
            *next++ = values[32 * w + lowest_one(bits)];
    }
    lanes_sync();
}

/* The inverse of places_pick(). It also adds `addends`, unless that is NULL. */
LANE_CODE void places_spread(const struct places *set, const float *picked, const float *addends, float *sums)
{
    EACH (w, PLACE_WORDS) {
        const float *next = picked + set->before[w];
        EACH_ONE (bits, set->words[w]) {
            const size_t place = 32 * w + lowest_one(bits);
            sums[place] = addends != nullptr ? addends[place] + *next : *next;
            next++;
        }
    }
    lanes_sync();
}

/* ---- writing a map ---- */

/* How a map lists a tier's members. */
struct listing {
    bool lists_members; /* otherwise, it lists the other values */
    size_t count;
    unsigned k; /* the number of low bits of each gap */
};

/* `members` is from 1 to `remaining` - 1. */
LANE_CODE struct listing listing_of(size_t members, size_t remaining)
{
    struct listing listing = {.lists_members = 2 * members <= remaining, .count = 0, .k = 0};
    listing.count = listing.lists_members ? members : remaining - members;
    while (listing.count << (listing.k + 1) <= remaining - listing.count)
        listing.k++;
    return listing;
}

/* List the tier `own` among the places `remaining`, after a word for the header. Returns the bytes of both. */
LANE_CODE size_t tier_write_map(const struct places *own, const struct places *remaining, struct listing listing,
                                uint32_t map[TIER_MAP_WORDS])
{
    unsigned at = 8 * TIER_HEADER, next = 0;
    EACH (w, TIER_MAP_WORDS)
        map[w] = 0;
    lanes_sync();
    for (size_t w = 0; w < PLACE_WORDS; w++) {
        const uint32_t among = remaining->words[w];
        EACH_ONE (bits, listing.lists_members ? own->words[w] : among & ~own->words[w]) {
            const unsigned earlier = among == UINT32_MAX ? lowest_one(bits) : ones_in(among & ~bits & (bits - 1));
            const unsigned place = remaining->before[w] + earlier, gap = place - next;
            at += gap >> listing.k;
            const uint64_t code = (uint64_t)((2 * gap + 1) % (2U << listing.k)) << at % 32;
            if (lane_leads()) {
                map[at / 32] |= (uint32_t)code;
                map[at / 32 + 1] = (uint32_t)(code >> 32);
            }
            at += listing.k + 1;
            next = place + 1;
        }
    }
    lanes_sync();
    return (at + 7) / 8;
}

LANE_INLINE uint32_t tier_header(size_t page_bytes, size_t members)
{
    return (uint32_t)(TIERS_MARK | page_bytes << 8 | members << (8 + TIER_BYTES_BITS));
}

/* ---- reading a map ---- */

struct map_reader {
    const unsigned char *bytes;
    unsigned at, length; /* in bits and in bytes */
};

/* Returns at least the next 25 bits. Those after the end are ones. */
LANE_INLINE uint32_t map_peek(const struct map_reader *reader)
{
    const unsigned byte = reader->at / 8;
    uint32_t word = UINT32_MAX;
    if (byte + sizeof word <= reader->length) {
        memcpy(&word, reader->bytes + byte, sizeof word);
    } else {
        for (unsigned last = reader->length; last > byte; last--)
            word = word << 8 | reader->bytes[last - 1];
    }
    return word >> reader->at % 8;
}

LANE_INLINE unsigned map_take(struct map_reader *reader, unsigned bits)
{
    const unsigned number = map_peek(reader) % (1U << bits);
    reader->at += bits;
    return number;
}

LANE_INLINE unsigned map_take_gap(struct map_reader *reader, unsigned k)
{
    constexpr int MOST_ZEROS = 25 - TIER_MEMBERS_BITS - 1; /* The same word then holds the low bits too. */
    const unsigned start = reader->at;
    uint32_t word;
    while ((word = map_peek(reader)) % (1U << MOST_ZEROS) == 0)
        reader->at += MOST_ZEROS;
    const unsigned zeros = lowest_one(word), high = reader->at + zeros - start;
    reader->at += zeros + 1 + k;
    return high << k | (word >> (zeros + 1)) % (1U << k);
}

/* Returns false if the list names more than `remaining` places. Sets only the words of `listed`. */
LANE_CODE bool map_take_list(struct map_reader *reader, struct listing listing, size_t remaining, struct places *listed)
{
    places_fill(listed, 0);
    for (unsigned count = 0, next = 0; count < listing.count; count++, next++) {
        next += map_take_gap(reader, listing.k);
        if (next >= remaining)
            return false;
        if (lane_leads())
            listed->words[next / 32] |= 1U << next % 32;
    }
    lanes_sync();
    return true;
}

/* The lowest bits of `bits` move to the ones of `mask`. */
LANE_INLINE uint32_t deposit(uint32_t bits, uint32_t mask)
{
    uint32_t result = 0;
    if (mask == UINT32_MAX)
        return bits;
    EACH_ONE (ones, mask) {
        result |= ones & -ones & -(bits & 1);
        bits >>= 1;
    }
    return result;
}

struct tier_map {
    size_t bytes, page_bytes; /* of the mark, the header and the map, and of the page that follows them */
    size_t members;
};

/* Read the map of a tier among the `count` places of `remaining`, from bytes that begin with TIERS_MARK, and set `own`.
 * Returns false unless the map is valid, and `length` leaves at least one byte after the tier's page. */
LANE_CODE bool tier_read_map(const unsigned char *bytes, size_t length, const struct places *remaining, size_t count,
                             struct places *spare, struct places *own, struct tier_map *map)
{
    struct map_reader reader = {.bytes = bytes, .at = 8, .length = (unsigned)length};
    map->page_bytes = map_take(&reader, TIER_BYTES_BITS);
    map->members = map_take(&reader, TIER_MEMBERS_BITS);
    if (map->members == 0 || map->members >= count || map->page_bytes == 0)
        return false;
    const struct listing listing = listing_of(map->members, count);
    reader.at = 8 * TIER_HEADER;
    if (!map_take_list(&reader, listing, count, spare))
        return false;
    EACH (w, PLACE_WORDS) {
        const unsigned first = remaining->before[w];
        const uint64_t next = first % 32 != 0 ? spare->words[first / 32 + 1] : 0;
        const uint32_t listed = (uint32_t)((next << 32 | spare->words[first / 32]) >> first % 32);
        own->words[w] = deposit(listing.lists_members ? listed : ~listed, remaining->words[w]);
    }
    places_count(own);
    map->bytes = (reader.at + 7) / 8;
    return map->bytes + map->page_bytes < length;
}

#endif
