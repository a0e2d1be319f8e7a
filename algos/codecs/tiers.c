/* tiers.c - see tiers.h. The choice uses no function of the C library that could round differently elsewhere. */
#include "algos/codecs/tiers.h"

#include <math.h>
#include <stdcountof.h>
#include <string.h>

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
constexpr double FEW_BITS =
    2.0; /* The error is about an eighth of the values' squares, which hardly slows Adam down. */
constexpr double MOST_BITS = 11.0; /* The Rice coder cannot use more. */

enum { HEADER = 4, PAGE_BYTES_BITS = 11, MEMBERS_BITS = 10 };
constexpr int RICE_HEADER = 7; /* bytes of a tier's page that its values cannot pay for */
enum { OCTAVES = RICE_MOST_EXPONENT - RICE_ZERO_EXPONENT + 1 };

/* ---- sets of places ---- */

/* Loops visit the bits of a set. A test of each value would be a branch that the processor cannot predict. */
#define EACH_PLACE(place, set)                                                                                         \
    for (size_t word_ = 0; word_ < countof((set)->words); word_++)                                                     \
        for (uint64_t bits_ = (set)->words[word_], place;                                                              \
             bits_ != 0 && ((place) = 64 * word_ + (unsigned)__builtin_ctzll(bits_), true); bits_ &= bits_ - 1)

static struct places complement(struct places set, size_t count)
{
    for (size_t word = 0; 64 * word < count; word++)
        set.words[word] ^= count - 64 * word < 64 ? (UINT64_C(1) << count % 64) - 1 : UINT64_MAX;
    return set;
}

/* Returns the number of values. `picked` may be `values`. */
static size_t pick(const float *values, const struct places *set, float *picked)
{
    size_t count = 0;
    EACH_PLACE (place, set)
        picked[count++] = values[place];
    return count;
}

void tiers_spread(const float *picked, const struct places *set, float *values)
{
    EACH_PLACE (place, set)
        values[place] = *picked++;
}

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

/* Leaves the header for later. Returns the bytes of the header and the list. */
static size_t list_places(const struct places *set, unsigned k, uint64_t map[TIERS_MAP_WORDS])
{
    size_t at = 8 * HEADER, next = 0;
    memset(map, 0, TIERS_MAP_WORDS * sizeof *map);
    EACH_PLACE (place, set) {
        const uint64_t gap = place - next, bits = (2 * gap + 1) % (2U << k);
        at += gap >> k;
        map[at / 64] |= bits << at % 64;
        if (at % 64 + k >= 64)
            map[at / 64 + 1] = bits >> (64 - at % 64);
        at += k + 1;
        next = place + 1;
    }
    return (at + 7) / 8;
}

static void put_header(struct tier *tier)
{
    tier->map[0] |= TIERS_MARK | tier->bytes << 8 | tier->members << (8 + PAGE_BYTES_BITS);
}

struct bit_reader {
    const unsigned char *bytes;
    size_t at, length; /* in bits and in bytes */
};

constexpr int WINDOW = 56;

/* Returns at least the next WINDOW bits. Those after the end are ones. */
static inline uint64_t peek(const struct bit_reader *reader)
{
    const size_t byte = reader->at / 8;
    uint64_t word = UINT64_MAX;
    if (byte + sizeof word <= reader->length)
        memcpy(&word, reader->bytes + byte, sizeof word);
    else if (byte < reader->length)
        memcpy(&word, reader->bytes + byte, reader->length - byte);
    return word >> reader->at % 8;
}

static size_t take(struct bit_reader *reader, unsigned bits)
{
    const size_t number = peek(reader) % (1U << bits);
    reader->at += bits;
    return number;
}

static size_t take_gap(struct bit_reader *reader, unsigned k)
{
    constexpr int MOST_ZEROS = WINDOW - MEMBERS_BITS - 1; /* The window then holds the low bits too. */
    const size_t start = reader->at;
    uint64_t word;
    while ((word = peek(reader)) % (UINT64_C(1) << MOST_ZEROS) == 0)
        reader->at += MOST_ZEROS;
    const unsigned zeros = (unsigned)__builtin_ctzll(word);
    const size_t high = reader->at + zeros - start;
    reader->at += zeros + 1 + k;
    return high << k | (word >> (zeros + 1)) % (1U << k);
}

bool tiers_read_map(const unsigned char *bytes, size_t length, size_t remaining, struct tier_map *map)
{
    struct bit_reader reader = {.bytes = bytes, .at = 8, .length = length};
    map->page_bytes = take(&reader, PAGE_BYTES_BITS);
    map->members = take(&reader, MEMBERS_BITS);
    if (map->members == 0 || map->members >= remaining || map->page_bytes == 0)
        return false;
    const struct listing listing = listing_of(map->members, remaining);
    struct places set = {};
    reader.at = 8 * HEADER;
    for (size_t listed = 0, next = 0; listed < listing.count; listed++) {
        next += take_gap(&reader, listing.k);
        if (next >= remaining)
            return false;
        set.words[next / 64] |= UINT64_C(1) << next % 64;
        next++;
    }
    map->own = listing.lists_members ? set : complement(set, remaining);
    map->rest = complement(map->own, remaining);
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
    constexpr int WAYS = 4; /* Neighbours have their own counters, so that they do not wait for each other. */
    uint16_t counts[OCTAVES][WAYS] = {};
    unsigned char octaves[RICE_PAGE];
    for (size_t i = 0; i < count; i++)
        octaves[i] = (unsigned char)octave_of(values[i]);
    for (size_t i = 0; i < count; i++)
        counts[octaves[i]][i % WAYS]++;
    *histogram = (struct histogram){};
    double middle = ldexp(1.45, RICE_ZERO_EXPONENT);
    for (int octave = 1; octave < OCTAVES; octave++) {
        const int members = counts[octave][0] + counts[octave][1] + counts[octave][2] + counts[octave][3];
        histogram->values[octave + 1] = histogram->values[octave] + members;
        histogram->magnitudes[octave + 1] = histogram->magnitudes[octave] + members * middle;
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

static struct places places_from(int octave, const float *values, size_t count)
{
    uint64_t flags[RICE_PAGE / 8] = {}; /* a byte for each value */
    unsigned char bits[RICE_PAGE / 8];
    struct places set;
    for (size_t i = 0; i < count; i++)
        ((unsigned char *)flags)[i] = octave_of(values[i]) >= octave;
    for (size_t i = 0; i < countof(bits); i++)
        bits[i] = (unsigned char)(flags[i] * 0x0102040810204080U >> 56); /* gathers the lowest bit of each byte */
    memcpy(set.words, bits, sizeof bits);
    return set;
}

/* Gives `tier` the values from `octave` on, and `rest` the others. `values` may be those of `rest`. */
static void split_off(const float *values, size_t count, int octave, struct tier *tier, struct tier *rest)
{
    const struct places own = places_from(octave, values, count), others = complement(own, count);
    tier->members = pick(values, &own, tier->values);
    rest->members = pick(values, &others, rest->values);
    const struct listing listing = listing_of(tier->members, count);
    tier->map_bytes = list_places(listing.lists_members ? &own : &others, listing.k, tier->map);
}

/* Fills the tier's last block with zeros. The order of the additions is fixed. */
static void measure(struct tier *tier, double *paying, double *energy)
{
    float squares[RICE_BLOCK] = {};
    memset(tier->values + tier->members, 0, -tier->members % RICE_BLOCK * sizeof(float));
    for (const float *block = tier->values; block < tier->values + tier->members; block += RICE_BLOCK) {
        uint32_t any = 0;
        for (int i = 0; i < RICE_BLOCK; i++) {
            const uint32_t kept = f32_bits(block[i]) & -(uint32_t)(octave_of(block[i]) > 0);
            squares[i] += f32_from_bits(kept) * f32_from_bits(kept);
            any |= kept;
        }
        *paying += any != 0 ? RICE_BLOCK : 0;
    }
    for (int i = 0; i < RICE_BLOCK; i++)
        *energy += squares[i];
}

static void assign(const float *values, size_t count, const struct borders *borders, struct tiers *tiers,
                   struct demand *demand)
{
    struct tier *last = &tiers->of[borders->count - 1];
    tiers->count = borders->count;
    last->map_bytes = 0;
    split_off(values, count, borders->first[0], tiers->of, last);
    for (int t = 1; t + 1 < tiers->count; t++)
        split_off(last->values, last->members, borders->first[t], &tiers->of[t], last);
    for (int t = 0; t < tiers->count; t++)
        measure(&tiers->of[t], &demand->paying[t], &demand->energy[t]);
}

/* The first tier has almost all of the page's energy. It gets the bits that keep the page's error as it is, and more if
 * the others then have only one bit less than the page. Returns false if the bytes are too few. */
static bool share_bytes(struct tiers *tiers, size_t count, size_t length, const struct demand *demand)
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
    for (int t = 0; t + 1 < tiers->count; t++)
        put_header(&tiers->of[t]);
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
