/* tiers.c - see tiers.h. The choice uses no function of the C library that could round differently elsewhere. */
#include "algos/codecs/tiers.h"

#include <math.h>
#include <string.h>

#include "base/float_bits.h"

/* A page is examined only from this spread on, which few pages of ordinary gradients reach. One small value in eight
 * reaches it if the others are 1,000 times as large. */
#define LEAST_SPREAD 1.5
/* Tiers must be predicted to save so many bits per value at equal errors, and each further tier so many more. */
#define LEAST_GAIN 0.25
/* Tiers may increase a page's error only if the first tier's mean magnitude is so many times that of the others. */
#define FAR_APART 128
/* Otherwise they must pay for themselves, which is not worth a try below this gain. */
#define FREE_GAIN 0.75

/* Bits per value of a tier: */
#define SCANT_BITS 1.5 /* The Rice coder needs these. */
#define FEW_BITS 2.0   /* The error is about an eighth of the values' squares, which hardly slows Adam down. */
#define MOST_BITS 11.0 /* The Rice coder cannot use more. */

enum { HEADER = 4, PAGE_BYTES_BITS = 11, MEMBERS_BITS = 10 };
enum { RICE_HEADER = 7 }; /* bytes of a tier's page that its values cannot pay for */
enum { OCTAVES = RICE_MOST_EXPONENT - RICE_ZERO_EXPONENT + 1 };

/* ---- maps ---- */

/* How a map lists a tier's members. */
struct listing {
    bool lists_members; /* otherwise, it lists the other values */
    size_t count;
    unsigned k; /* the number of low bits of each gap */
};

/* `members` is from 1 to `remaining` - 1. */
static struct listing listing_of(size_t members, size_t remaining)
{
    struct listing listing = {.lists_members = 2 * members <= remaining};
    listing.count = listing.lists_members ? members : remaining - members;
    while (listing.count << (listing.k + 1) <= remaining - listing.count)
        listing.k++;
    return listing;
}

/* The bytes are zero, or NULL to count only. */
struct bit_writer {
    unsigned char *bytes;
    size_t at;
};

static void put(struct bit_writer *writer, size_t number, unsigned bits)
{
    for (unsigned i = 0; i < bits && writer->bytes != nullptr; i++)
        writer->bytes[(writer->at + i) / 8] |= (unsigned char)((number >> i & 1) << (writer->at + i) % 8);
    writer->at += bits;
}

size_t tiers_write_map(const struct tiers *tiers, int tier, size_t count, unsigned char *bytes)
{
    size_t remaining = 0, gap = 0;
    for (int t = tier; t < tiers->count; t++)
        remaining += tiers->members[t];
    const struct listing listing = listing_of(tiers->members[tier], remaining);
    struct bit_writer writer = {.bytes = bytes};
    put(&writer, TIERS_MARK, 8);
    put(&writer, tiers->bytes[tier], PAGE_BYTES_BITS);
    put(&writer, tiers->members[tier], MEMBERS_BITS);
    writer.at = 8 * HEADER;
    for (size_t i = 0; i < count; i++) {
        if (tiers->tier_of[i] < tier)
            continue;
        if ((tiers->tier_of[i] == tier) != listing.lists_members) {
            gap++;
            continue;
        }
        writer.at += gap >> listing.k;
        put(&writer, 2 * gap + 1, listing.k + 1);
        gap = 0;
    }
    return (writer.at + 7) / 8;
}

struct bit_reader {
    const unsigned char *bytes;
    size_t at, end;
};

/* The bits after the end are ones. */
static size_t take(struct bit_reader *reader, unsigned bits)
{
    size_t number = 0;
    for (unsigned i = 0; i < bits; i++, reader->at++)
        number |= (size_t)(reader->at >= reader->end || (reader->bytes[reader->at / 8] >> reader->at % 8 & 1)) << i;
    return number;
}

bool tiers_read_map(const unsigned char *bytes, size_t length, size_t remaining, struct tier_map *map)
{
    struct bit_reader reader = {.bytes = bytes, .at = 8, .end = 8 * length};
    map->page_bytes = take(&reader, PAGE_BYTES_BITS);
    map->members = take(&reader, MEMBERS_BITS);
    if (map->members == 0 || map->members >= remaining || map->page_bytes == 0)
        return false;
    const struct listing listing = listing_of(map->members, remaining);
    memset(map->is_member, !listing.lists_members, remaining);
    reader.at = 8 * HEADER;
    for (size_t listed = 0, next = 0; listed < listing.count; listed++) {
        while (take(&reader, 1) == 0)
            next += (size_t)1 << listing.k;
        next += take(&reader, listing.k);
        if (next >= remaining)
            return false;
        map->is_member[next++] = listing.lists_members;
    }
    map->bytes = (reader.at + 7) / 8;
    return map->bytes + map->page_bytes < length;
}

/* ---- choosing the borders ---- */

/* Entry i is about the octaves below i, without octave 0, which holds the zeros. */
struct histogram {
    int values[OCTAVES + 1];
    double magnitudes[OCTAVES + 1];
};

static int octave_of(float value)
{
    const int octave = (int)(f32_bits(fabsf(value)) >> 23) - (127 + RICE_ZERO_EXPONENT) + 1;
    return octave > 0 ? octave : 0;
}

static void count_octaves(const float *values, size_t count, struct histogram *histogram)
{
    int counts[OCTAVES] = {};
    for (size_t i = 0; i < count; i++)
        counts[octave_of(values[i])]++;
    *histogram = (struct histogram){};
    double middle = ldexp(1.45, RICE_ZERO_EXPONENT);
    for (int octave = 1; octave < OCTAVES; octave++) {
        histogram->values[octave + 1] = histogram->values[octave] + counts[octave];
        histogram->magnitudes[octave + 1] = histogram->magnitudes[octave] + counts[octave] * middle;
        middle *= 2;
    }
}

/* Within 0.01 of the binary logarithm of a positive, normal number. */
static double rough_log2(double number)
{
    const uint32_t bits = f32_bits((float)number);
    const double fraction = (bits % (1U << 23)) * 0x1p-23;
    return (int)(bits >> 23) - 127 + fraction + 0.346 * fraction * (1 - fraction);
}

static double mean_of(const struct histogram *histogram, int first, int end)
{
    const double members = histogram->values[end] - histogram->values[first];
    return (histogram->magnitudes[end] - histogram->magnitudes[first]) / members;
}

/* The bits of a tier with the octaves [first, end), with its share of the maps, up to a constant for each value. */
static double cost_of(const struct histogram *histogram, int first, int end)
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
static struct borders add_border(const struct histogram *histogram, const struct borders *old)
{
    struct borders best = {.cost = INFINITY};
    for (int tier = 0; tier < old->count; tier++) {
        const int first = old->first[tier], end = tier > 0 ? old->first[tier - 1] : OCTAVES;
        const double others = old->cost - cost_of(histogram, first, end);
        for (int border = first + 1; histogram->values[border] < histogram->values[end]; border++) {
            if (histogram->values[border] == histogram->values[border - 1])
                continue;
            const double cost = others + cost_of(histogram, first, border) + cost_of(histogram, border, end);
            if (cost >= best.cost)
                continue;
            best = (struct borders){.count = old->count + 1, .cost = cost};
            for (int t = 0; t < best.count; t++)
                best.first[t] = t == tier ? border : old->first[t - (t > tier)];
        }
    }
    return best;
}

/* A small value in the tier above gets that tier's noise, whereas a large value in the tier below costs only a few bits.
 * So each border moves up by an octave, unless that would leave a tier empty. */
static void raise_borders(const struct histogram *histogram, struct borders *borders)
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

static void assign(const float *values, size_t count, const struct borders *borders, struct tiers *tiers,
                   struct demand *demand)
{
    size_t paid_until[TIERS_MOST] = {};
    *tiers = (struct tiers){.count = borders->count};
    for (size_t i = 0; i < count; i++) {
        const int octave = octave_of(values[i]);
        int tier = 0;
        for (int t = 0; t + 1 < borders->count; t++)
            tier += octave < borders->first[t];
        tiers->tier_of[i] = (unsigned char)tier;
        const size_t place = tiers->members[tier]++;
        if (octave == 0)
            continue;
        demand->energy[tier] += (double)values[i] * values[i];
        if (place >= paid_until[tier]) {
            demand->paying[tier] += RICE_BLOCK;
            paid_until[tier] = (place | (RICE_BLOCK - 1)) + 1;
        }
    }
}

/* The first tier has almost all of the page's energy. It gets the bits that keep the page's error as it is, and more if
 * the others then have only one bit less than the page. Returns false if the bytes are too few. */
static bool share_bytes(struct tiers *tiers, size_t count, size_t length, const struct demand *demand)
{
    double others = 0, their_energy = 0;
    size_t maps = 0;
    for (int t = 1; t < tiers->count; t++) {
        maps += tiers_write_map(tiers, t - 1, count, nullptr);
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
    tiers->bytes[0] = length - maps;
    for (int t = 1; t < tiers->count; t++) {
        tiers->bytes[t] = RICE_HEADER + (size_t)(other_bits * demand->paying[t] / 8);
        tiers->bytes[0] -= tiers->bytes[t];
    }
    return true;
}

bool tiers_choose(const float *values, size_t count, size_t length, struct rice_report report, struct tiers *tiers)
{
    if (report.spread < LEAST_SPREAD || report.noise == 0)
        return false;
    struct histogram histogram;
    count_octaves(values, count, &histogram);
    const double nonzero = histogram.values[OCTAVES], least_gain = LEAST_GAIN * nonzero;
    struct borders borders[TIERS_MOST] = {{.count = 1, .first = {1}, .cost = cost_of(&histogram, 1, OCTAVES)}};
    int last = 0;
    for (; last + 1 < TIERS_MOST; last++) {
        borders[last + 1] = add_border(&histogram, &borders[last]);
        if (borders[last + 1].cost > borders[last].cost - least_gain)
            break;
    }
    for (; last > 0 && borders[last].cost <= report.scale * nonzero - least_gain; last--) {
        const int border = borders[last].first[0];
        const double ratio = mean_of(&histogram, border, OCTAVES) / mean_of(&histogram, 1, border);
        struct demand demand = {.noise = report.noise, .may_grow = ratio >= FAR_APART};
        if (!demand.may_grow && borders[last].cost > (report.scale - FREE_GAIN) * nonzero)
            continue;
        raise_borders(&histogram, &borders[last]);
        assign(values, count, &borders[last], tiers, &demand);
        if (share_bytes(tiers, count, length, &demand))
            return true;
    }
    return false;
}
