/* tiers_choice.h - decides whether a page gets tiers, and which (tiers.h). It uses no function of the C library that could
 * round differently elsewhere. */
#ifndef CHORALE_ALGOS_CODECS_TIERS_CHOICE_H
#define CHORALE_ALGOS_CODECS_TIERS_CHOICE_H

#include <math.h>

#include "algos/codecs/tiers.h"
#include "base/float_bits.h"

/* A page is examined only from this spread on, which few pages of ordinary gradients reach. One small value in eight
 * reaches it if the others are 1,000 times as large. */
constexpr double LEAST_SPREAD = 1.5;
/* Tiers must be predicted to save so many bits per value at equal errors, and each further tier so many more. */
constexpr double LEAST_GAIN = 0.25;
/* Tiers may increase a page's error only if the first tier's mean magnitude is so many times that of the others. */
constexpr int FAR_APART = 128;
/* Otherwise they must pay for themselves, which is not worth a try below this gain. */
constexpr double FREE_GAIN = 0.75;

/* Bits per value of a tier: */
constexpr double SCANT_BITS = 1.5; /* The Rice coder needs these. */
constexpr double FEW_BITS = 2.0;   /* The error is about an eighth of the squares, which hardly slows Adam down. */
constexpr double MOST_BITS = 11.0; /* The Rice coder cannot use more. */

constexpr int RICE_HEADER = 7; /* bytes of a tier's page that its values cannot pay for */
constexpr int OCTAVES = RICE_MOST_EXPONENT - RICE_ZERO_EXPONENT + 1;
constexpr int WAYS = LANES == 1 ? 4 : 1; /* On a CPU, neighbours have their own counters, or they would wait. */

/* Entry i is about the octaves below i, without octave 0, which holds the zeros. */
struct histogram {
    int values[OCTAVES + 1];
    double magnitudes[OCTAVES + 1];
};

/* The memory that the lanes share while they code a page. It needs no initial values. */
struct page_room {
    float values[RICE_PAGE + TIERS_MOST * RICE_BLOCK]; /* of the tiers, each filled up to whole blocks with zeros */
    uint32_t maps[TIERS_MOST - 1][TIER_MAP_WORDS];
    struct places remaining, own, spare;
    uint64_t octaves[RICE_PAGE / 8]; /* a byte for each value */
    int counts[OCTAVES][WAYS];
    struct histogram histogram;
    float squares[RICE_BLOCK];
};

struct tier {
    size_t first, members;   /* of its values in the room; zeros are in the last tier */
    size_t map_bytes, bytes; /* of its map, which the last tier lacks, and of its page */
};

/* Their maps and pages fill the whole page. */
struct tiers {
    int count;
    struct tier of[TIERS_MOST];
};

/* ---- choosing the borders ---- */

LANE_CODE int octave_of(float value)
{
    const int octave = (int)(f32_bits(fabsf(value)) >> 23) - (127 + RICE_ZERO_EXPONENT) + 1;
    return octave > 0 ? octave : 0;
}

LANE_CODE void count_octaves(const float *values, size_t count, struct page_room *room)
{
    unsigned char *octaves = (unsigned char *)room->octaves;
    EACH (octave, OCTAVES)
        for (int way = 0; way < WAYS; way++)
            room->counts[octave][way] = 0;
    EACH (i, count)
        octaves[i] = (unsigned char)octave_of(values[i]);
    EACH (i, RICE_PAGE - count)
        octaves[count + i] = 0;
    lanes_sync();
    EACH (i, count)
        lanes_count(&room->counts[octaves[i]][i % WAYS]);
    lanes_sync();
    int below = 0;
    double magnitudes = 0, middle = 1.45 * f32_from_bits((127 + RICE_ZERO_EXPONENT) << 23);
    for (size_t end = 0; end <= OCTAVES; end++) {
        if (lane_owns(end)) {
            room->histogram.values[end] = below;
            room->histogram.magnitudes[end] = magnitudes;
        }
        if (end == 0 || end == OCTAVES)
            continue;
        int members = 0;
        for (int way = 0; way < WAYS; way++)
            members += room->counts[end][way];
        below += members;
        magnitudes += members * middle;
        middle *= 2;
    }
    lanes_sync();
}

/* Within 0.01 of the binary logarithm of a positive, normal number. */
LANE_CODE double rough_log2(double number)
{
    const uint32_t bits = f32_bits((float)number);
    const double fraction = (bits % (1U << 23)) * 0x1p-23;
    return (int)(bits >> 23) - 127 + fraction + 0.346 * fraction * (1 - fraction);
}

LANE_CODE double mean_of(const struct histogram *histogram, int first, int end)
{
    const double members = histogram->values[end] - histogram->values[first];
    return (histogram->magnitudes[end] - histogram->magnitudes[first]) / members;
}

/* The bits of a tier with the octaves [first, end), with its share of the maps, up to a constant for each value. */
LANE_CODE double cost_of(const struct histogram *histogram, int first, int end)
{
    const double members = histogram->values[end] - histogram->values[first];
    return members * rough_log2(mean_of(histogram, first, end) * histogram->values[OCTAVES] / members);
}

/* Tier t has the octaves from first[t] to below first[t - 1]. */
struct borders {
    int count;
    int first[TIERS_MOST];
    double cost;
};

/* Returns the cheapest borders that have one more tier. Their cost is infinite if no tier has two octaves. */
LANE_CODE struct borders add_border(const struct histogram *histogram, const struct borders *old)
{
    struct borders best = {.count = 0, .first = {}, .cost = INFINITY};
    for (int tier = 0; tier < old->count; tier++) {
        const int first = old->first[tier], end = tier > 0 ? old->first[tier - 1] : OCTAVES;
        const double others = old->cost - cost_of(histogram, first, end);
        for (int border = first + 1; histogram->values[border] < histogram->values[end]; border++) {
            if (histogram->values[border] == histogram->values[border - 1])
                continue;
            const double cost = others + cost_of(histogram, first, border) + cost_of(histogram, border, end);
            if (cost >= best.cost)
                continue;
            best.count = old->count + 1;
            best.cost = cost;
            for (int t = 0; t < best.count; t++)
                best.first[t] = t == tier ? border : old->first[t - (t > tier)];
        }
    }
    return best;
}

/* A small value in the tier above gets that tier's noise, whereas a large value in the tier below costs only a few bits.
 * So each border moves up by an octave, unless that would leave a tier empty. */
LANE_CODE void raise_borders(const struct histogram *histogram, struct borders *borders)
{
    for (int tier = 0; tier + 1 < borders->count; tier++) {
        const int end = tier > 0 ? borders->first[tier - 1] : OCTAVES;
        borders->first[tier] += histogram->values[borders->first[tier] + 1] < histogram->values[end];
    }
}

/* ---- sharing the bytes ---- */

struct demand {
    double paying[TIERS_MOST]; /* values in blocks that are not all zeros; the other blocks are almost free */
    double energy[TIERS_MOST]; /* sums of squares */
    double noise;              /* of the page without tiers (struct rice_report) */
    bool may_grow;             /* The page may have the error that normal values have with one bit less. */
};

/* Set the room's `own` to its remaining places from `octave` on, and return their number. */
LANE_CODE size_t select_from(int octave, struct page_room *room)
{
    constexpr uint64_t EACH_BYTE = 0x0101010101010101U;
    EACH (w, PLACE_WORDS) {
        uint32_t word = 0;
        for (size_t part = 0; part < 4; part++) {
            const uint64_t flags =
                (room->octaves[4 * w + part] + (unsigned)(128 - octave) * EACH_BYTE) >> 7 & EACH_BYTE;
            word |= (uint32_t)(flags * 0x0102040810204080U >> 56) << 8 * part; /* gathers the lowest bit of each byte */
        }
        room->own.words[w] = word & room->remaining.words[w];
    }
    return places_count(&room->own);
}

/* The order of the additions is fixed. */
LANE_CODE void measure_tier(const float *values, size_t count, struct page_room *room, double *paying, double *energy)
{
    float squares[RICE_BLOCK / LANES] = {};
    for (const float *block = values; block < values + count; block += RICE_BLOCK) {
        uint32_t any = 0;
        EACH (i, RICE_BLOCK) {
            const uint32_t kept = f32_bits(block[i]) & -(uint32_t)(octave_of(block[i]) > 0);
            squares[i / LANES] += f32_from_bits(kept) * f32_from_bits(kept);
            any |= kept;
        }
        *paying += lanes_most(any != 0) * RICE_BLOCK;
    }
    EACH (i, RICE_BLOCK)
        room->squares[i] = squares[i / LANES];
    lanes_sync();
    for (int i = 0; i < RICE_BLOCK; i++)
        *energy += room->squares[i];
    lanes_sync();
}

/* Write the tiers' values and maps into the room. */
LANE_CODE void assign(const float *values, size_t count, const struct borders *borders, struct page_room *room,
                      struct tiers *tiers, struct demand *demand)
{
    size_t first = 0;
    tiers->count = borders->count;
    places_fill(&room->remaining, count);
    for (int t = 0; t < tiers->count; t++) {
        struct tier *tier = &tiers->of[t];
        const bool is_last = t + 1 == tiers->count;
        tier->first = first;
        tier->members = select_from(is_last ? 0 : borders->first[t], room);
        tier->map_bytes =
            is_last ? 0 : tier_write_map(&room->own, &room->remaining, listing_of(tier->members, count), room->maps[t]);
        const size_t padding = -tier->members % RICE_BLOCK;
        EACH (i, padding)
            room->values[first + tier->members + i] = 0;
        places_pick(&room->own, values, room->values + first);
        places_remove(&room->remaining, &room->own);
        measure_tier(room->values + first, tier->members, room, &demand->paying[t], &demand->energy[t]);
        first += tier->members + padding;
        count -= tier->members;
    }
}

/* The first tier has almost all of the page's energy. It gets the bits that keep the page's error as it is, and more if
 * the others then have only one bit less than the page. Returns false if the bytes are too few. */
LANE_CODE bool share_bytes(struct tiers *tiers, size_t count, size_t length, const struct demand *demand)
{
    double others = 0, their_energy = 0;
    size_t maps = 0;
    for (int t = 1; t < tiers->count; t++) {
        maps += tiers->of[t - 1].map_bytes;
        others += demand->paying[t];
        their_energy += demand->energy[t];
    }
    const double budget = 8 * ((double)length - (double)maps - RICE_HEADER * tiers->count);
    const double page_bits = 8 * (double)length / (double)count;
    const double equal_bits = rough_log2(RICE_NOISE_FACTOR / demand->noise) / 2;
    const double least = fmax(demand->may_grow ? page_bits - 1 : equal_bits, FEW_BITS);
    const double ample = (budget - fmax(page_bits - 1, FEW_BITS) * others) / demand->paying[0];
    const double affordable = (budget - fmax(page_bits / 2, FEW_BITS) * others) / demand->paying[0];
    const double first_bits = fmin(fmax(fmin(fmax(equal_bits, ample), affordable), least), MOST_BITS);
    const double other_bits = (budget - first_bits * demand->paying[0]) / others;
    /* With these, the other tiers add half of the error that is allowed. */
    const double needed = least + rough_log2(fmax(2 * their_energy / demand->energy[0], 0x1p-32)) / 2;
    if (first_bits < least || other_bits < fmax(needed, SCANT_BITS))
        return false;
    tiers->of[0].bytes = length - maps;
    for (int t = 1; t < tiers->count; t++) {
        tiers->of[t].bytes = RICE_HEADER + (size_t)(other_bits * demand->paying[t] / 8);
        tiers->of[0].bytes -= tiers->of[t].bytes;
    }
    return true;
}

/* Returns false if the page is better off without tiers, or if `length` bytes are too few for them. rice_encode() must
 * have accepted the values, and set `report`. The values must lie outside the room. */
LANE_CODE bool tiers_choose(const float *values, size_t count, size_t length, struct rice_report report,
                            struct page_room *room, struct tiers *tiers)
{
    if (report.spread < LEAST_SPREAD || report.noise == 0)
        return false;
    const struct histogram *histogram = &room->histogram;
    count_octaves(values, count, room);
    const double nonzero = histogram->values[OCTAVES], least_gain = LEAST_GAIN * nonzero;
    struct borders borders[TIERS_MOST] = {{.count = 1, .first = {1}, .cost = cost_of(histogram, 1, OCTAVES)}};
    int last = 0;
    for (; last + 1 < TIERS_MOST; last++) {
        borders[last + 1] = add_border(histogram, &borders[last]);
        if (borders[last + 1].cost > borders[last].cost - least_gain)
            break;
    }
    for (; last > 0 && borders[last].cost <= report.scale * nonzero - least_gain; last--) {
        const int border = borders[last].first[0];
        const double ratio = mean_of(histogram, border, OCTAVES) / mean_of(histogram, 1, border);
        struct demand demand = {.paying = {}, .energy = {}, .noise = report.noise, .may_grow = ratio >= FAR_APART};
        if (!demand.may_grow && borders[last].cost > (report.scale - FREE_GAIN) * nonzero)
            continue;
        raise_borders(histogram, &borders[last]);
        assign(values, count, &borders[last], room, tiers, &demand);
        if (share_bytes(tiers, count, length, &demand))
            return true;
    }
    return false;
}

#endif
