/* top_k.c - the largest elements of a segment.
 *
 *   [ k (uint32) ] [ k indices, ascending (uint16 up to 65536 elements, else uint32) ] [ k values (f32) ]
 *
 * k = ceil(ratio * count), or the number of nonzero elements if that is smaller. NaN counts as the largest magnitude.
 * Ties go to the lower index. Shorter messages are padded, so that the length does not depend on the data.
 *
 * With bits=2, the values are [ low, high (f32) ] [ k codes of 2 bits ]. A code selects a sign and a magnitude. `high`
 * is the mean of the magnitudes above their mean, and `low` is the mean of the others.
 * Source: S. U. Stich, J.-B. Cordonnier, M. Jaggi, NeurIPS 2018; Y. Lin et al., ICLR 2018;
 * A. Sarfi et al., arXiv 2508.15706 (SparseLoCo).
 */
#include <math.h>
#include <string.h>

#include "algos/codec.h"

#define HEADER sizeof(uint32_t)
#define LEVELS (2 * sizeof(float))

static size_t index_bytes(size_t count)
{
    return count <= 65536 ? sizeof(uint16_t) : sizeof(uint32_t);
}

static bool has_codes(const struct option_values *o)
{
    return strcmp(option_text(o, "bits"), "2") == 0;
}

static size_t top_k_bound(const struct option_values *o, size_t count)
{
    const size_t k = codec_ratio_count(o, count);
    return HEADER + k * index_bytes(count) + (has_codes(o) ? LEVELS + (k + 3) / 4 : k * sizeof(float));
}

static uint32_t magnitude(float value)
{
    uint32_t bits;
    memcpy(&bits, &value, sizeof bits);
    return bits & 0x7fffffff;
}

constexpr int DIGIT_BITS = 11;
#define DIGITS (1U << DIGIT_BITS)

/* Find the k-th largest magnitude by radix selection. *equal is how many of the top k have exactly that magnitude. */
static uint32_t edge_of(const float *values, size_t count, size_t k, size_t *equal)
{
    uint32_t edge = 0, known = 0;
    for (int shift = 31 - DIGIT_BITS; known != 0x7fffffff; shift = shift > DIGIT_BITS ? shift - DIGIT_BITS : 0) {
        uint32_t larger[DIGITS] = {};
        const uint32_t mask = (DIGITS - 1) << shift & ~known;
        for (size_t i = 0; i < count; i++) {
            const uint32_t m = magnitude(values[i]);
            if ((m & known) == edge)
                larger[(m & mask) >> shift]++;
        }
        uint32_t digit = DIGITS - 1;
        while (larger[digit] < k)
            k -= larger[digit--];
        edge |= digit << shift;
        known |= mask;
    }
    *equal = k;
    return edge;
}

static void put_index(unsigned char *bytes, size_t width, size_t at, size_t index)
{
    const uint16_t narrow = (uint16_t)index;
    const uint32_t wide = (uint32_t)index;
    memcpy(bytes + at * width, width == sizeof narrow ? (const void *)&narrow : &wide, width);
}

static size_t get_index(const unsigned char *bytes, size_t width, size_t at)
{
    uint16_t narrow = 0;
    uint32_t wide = 0;
    memcpy(width == sizeof narrow ? (void *)&narrow : &wide, bytes + at * width, width);
    return width == sizeof narrow ? narrow : wide;
}

static size_t count_nonzero(const float *values, size_t count)
{
    size_t n = 0;
    for (size_t i = 0; i < count; i++)
        n += magnitude(values[i]) != 0;
    return n;
}

/* Write the 2-bit form of the k selected values to the zeroed bytes `to`. */
static void put_codes(unsigned char *to, const float *values, const unsigned char *indices, size_t width, size_t k)
{
    double total = 0, sum[2] = {}, members[2] = {};
    for (size_t n = 0; n < k; n++)
        total += (double)fabsf(values[get_index(indices, width, n)]);
    for (size_t n = 0; n < k; n++) {
        const float value = values[get_index(indices, width, n)];
        const unsigned high = (double)fabsf(value) * (double)k > total, code = high | (value < 0 ? 2U : 0U);
        sum[high] += (double)fabsf(value);
        members[high]++;
        to[LEVELS + n / 4] |= (unsigned char)(code << n % 4 * 2);
    }
    const float level[2] = {(float)(sum[0] / fmax(members[0], 1)), (float)(sum[1] / fmax(members[1], 1))};
    memcpy(to, level, LEVELS);
}

static float get_value(const unsigned char *from, bool coded, size_t n)
{
    const unsigned code = coded ? (unsigned)from[LEVELS + n / 4] >> n % 4 * 2 : 0;
    float value;
    memcpy(&value, from + (coded ? code & 1 : n) * sizeof value, sizeof value);
    return code & 2 ? -value : value;
}

static size_t top_k_encode(const struct option_values *o, uint64_t, const float *values, size_t count,
                           unsigned char *bytes)
{
    const size_t nonzero = count_nonzero(values, count), most = codec_ratio_count(o, count), width = index_bytes(count);
    const uint32_t k = (uint32_t)(nonzero < most ? nonzero : most);
    unsigned char *indices = bytes + HEADER, *taken = indices + k * width;
    size_t equal = k;
    uint32_t edge = 0; /* A threshold of 0 selects all nonzero elements. */
    if (nonzero > most)
        edge = edge_of(values, count, k, &equal);
    memset(bytes, 0, top_k_bound(o, count));
    memcpy(bytes, &k, HEADER);
    for (size_t i = 0, n = 0; n < k; i++) {
        const uint32_t m = magnitude(values[i]);
        if (m < edge || m == 0 || (m == edge && equal == 0))
            continue;
        equal -= m == edge;
        put_index(indices, width, n++, i);
    }
    if (has_codes(o))
        put_codes(taken, values, indices, width, k);
    else
        for (size_t n = 0; n < k; n++)
            memcpy(taken + n * sizeof(float), &values[get_index(indices, width, n)], sizeof(float));
    return top_k_bound(o, count);
}

static enum status top_k_decode(const struct option_values *o, const unsigned char *bytes, size_t length, float *values,
                                size_t count)
{
    const size_t width = index_bytes(count);
    const bool coded = has_codes(o);
    uint32_t k = 0;
    if (length >= HEADER)
        memcpy(&k, bytes, HEADER);
    if (k > codec_ratio_count(o, count) || length != top_k_bound(o, count))
        return fail(STATUS_FORMAT, "top-k: wrong message length for %zu elements (%zu bytes received)", count, length);
    const unsigned char *indices = bytes + HEADER, *taken = indices + k * width;
    memset(values, 0, count * sizeof(float));
    for (size_t n = 0, from = 0; n < k; n++) {
        const size_t index = get_index(indices, width, n);
        if (index < from || index >= count)
            return fail(STATUS_FORMAT,
                        "top-k: index %zu is out of range for %zu elements, or the indices are not ascending", index,
                        count);
        values[index] = get_value(taken, coded, n);
        from = index + 1;
    }
    return STATUS_OK;
}

static double top_k_error(const struct option_values *o, size_t, double norm, double)
{
    return has_codes(o) ? norm : sqrt(1 - option_real(o, "ratio")) * norm;
}

static const struct option options[] = {
    CODEC_RATIO_OPTION,
    CODEC_DECAY_OPTION,
    {.key = "bits", .type = OPTION_CHOICE, .default_text = "32", .choices = "32|2", .help = "bits per value"},
    {.key = nullptr},
};

const struct codec codec_top_k = {
    .name = "top-k",
    .summary = "the largest elements of each segment, with error feedback",
    .source = "Stich, Cordonnier, Jaggi 2018; Lin et al. 2018 (deep gradient compression)",
    .traits = CODEC_IDEMPOTENT | CODEC_COARSE,
    .options = options,
    .bound = top_k_bound,
    .encode = top_k_encode,
    .decode = top_k_decode,
    .error = top_k_error,
};
