/* fuzz_pages.c - fuzzes the wire formats with pages, with hostile values and then with corrupt bytes.
 *
 * Every version of `quantized` must give the same bytes, status and values, also in a thread that flushes denormal
 * numbers. Every format must deliver NaN, infinity and zero, and keep its bound on the error. Use --count=10000000 for
 * a longer run. A page depends only on the seed and its number, so --from=N --count=1 repeats one of them. */
#include <float.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#if defined(__x86_64__)
#include <xmmintrin.h>
#endif

#include "algos/codec.h"
#include "algos/codecs/quantized.h"
#include "base/float_bits.h"
#include "base/rng.h"

#define COUNT(array) (sizeof(array) / sizeof(array)[0])
enum { POOL = 1 << 16 };

static const char *const texts[] = {"quantized",          "quantized:bits=2",    "quantized:bits=2.5",
                                    "quantized:bits=3",   "quantized:bits=3.99", "quantized:bits=5",
                                    "quantized:bits=6.3", "quantized:bits=8",    "mxfp4"};
static float normals[POOL + RICE_PAGE];
static uint32_t words[POOL + RICE_PAGE];
static uint64_t page_number, page_key, draws, refused;

static void require(bool holds, const char *what)
{
    if (holds)
        return;
    fprintf(stderr, "fuzz_pages: page %llu: %s\n", (unsigned long long)page_number, what);
    abort();
}

static size_t draw(size_t bound)
{
    return (size_t)rng_below(page_key, draws++, bound);
}

/* Buffers have their exact size, so that AddressSanitizer sees every overrun. */
static void *allocate(size_t bytes)
{
    void *memory = malloc(bytes);
    require(memory != NULL, "out of memory");
    return memory;
}

static void flush_denormals(bool flushes)
{
#if defined(__x86_64__)
    const unsigned flags = 0x8040;
    _mm_setcsr(flushes ? _mm_getcsr() | flags : _mm_getcsr() & ~flags);
#else
    (void)flushes;
#endif
}

/* ---- hostile values ---- */

enum pattern { NORMAL, HEAVY_TAILS, CONSTANT, INTEGERS, SPARSE, ONE_ZERO, SPIKE, COLUMNS, ZEROS, ANY_FINITE, PATTERNS };

static float value_of(enum pattern pattern, size_t i, size_t marked, float normal, uint32_t word)
{
    switch (pattern) {
    case HEAVY_TAILS:
        return normal * normal * normal * normal * normal;
    case CONSTANT:
        return 1;
    case INTEGERS:
        return (float)(word % 5) - 2;
    case SPARSE:
        return word % 16 == 0 ? normal : 0;
    case ONE_ZERO:
        return i % RICE_BLOCK == marked ? 0 : normal;
    case SPIKE:
        return i % RICE_BLOCK == marked ? 1 : normal * 1e-4F;
    case COLUMNS:
        return ldexpf(normal, -9 * (int)(i % (2 + marked) % 4));
    case ZEROS:
        return word % 2 == 0 ? 0.0F : -0.0F;
    case ANY_FINITE:
        return f32_from_bits(word);
    default:
        return normal;
    }
}

/* The page consists of tensors with their own patterns and scales. */
static void fill(float *values, size_t count)
{
    static const int centres[] = {0, -10, -20, 10, -33, -36, -63, 48, -126, -140, 124}, spreads[] = {1, 1, 4, 20, 250};
    static const size_t longest_tensors[] = {4000, 4000, 300, 60};
    const int centre = centres[draw(2) ? draw(4) : draw(COUNT(centres))], spread = spreads[draw(COUNT(spreads))];
    const size_t longest = longest_tensors[draw(COUNT(longest_tensors))], from = draw(POOL);
    for (size_t i = 0; i < count;) {
        const enum pattern pattern = (enum pattern)draw(draw(4) ? ANY_FINITE : PATTERNS);
        const size_t marked = draw(RICE_BLOCK), end = draw(2) ? i + 1 + draw(longest) : (i | (RICE_BLOCK - 1)) + 1;
        const double scale = ldexp(1 + (double)draw(4) / 4, centre + (int)draw((size_t)spread) - spread / 2);
        for (; i < end && i < count; i++) {
            const double value = value_of(pattern, i, marked, normals[from + i], words[from + i]) * scale;
            values[i] = fabs(value) < FLT_MAX ? (float)value : value > 0 ? FLT_MAX : -FLT_MAX;
        }
    }
    static const float specials[] = {NAN, -NAN, INFINITY, -INFINITY};
    for (size_t left = draw(16) > 0 ? 0 : (size_t)1 << draw(8); left > 0; left--)
        values[draw(count)] = specials[draw(COUNT(specials))];
}

static void corrupt(unsigned char *bytes, size_t length)
{
    const size_t at = draw(2) ? draw(length) : draw(length < 24 ? length : 24), way = draw(6);
    if (way == 0)
        memcpy(bytes + at, words + draw(POOL), length - at);
    else if (way == 1)
        memset(bytes + at, draw(2) ? 0 : 0xff, 1 + draw(length - at));
    else if (way == 2)
        bytes[at] = (unsigned char)draw(256);
    else
        bytes[at] ^= (unsigned char)(1 << draw(8));
}

/* ---- checks ---- */

/* `quantized` pads a part of a block with zeros, so it may round all its values stochastically, and by chance to zero.
 * Unlike a page that the encoder gave up, such a page has a step in its first bytes. */
static bool may_be_zero_by_chance(const struct wire_format *format, const unsigned char *bytes, size_t count)
{
    const bool has_prefix = bytes[0] % 2 == 1;
    const unsigned char *step = bytes + (has_prefix ? 2 : 0);
    return strcmp(format->codec->name, "quantized") == 0 && count < RICE_BLOCK && (step[0] | step[1]) != 0;
}

static void check_values(const struct wire_format *format, const float *values, const unsigned char *bytes,
                         const float *decoded, size_t count)
{
    double error = 0, energy = 0, decoded_energy = 0, most = 0;
    bool is_finite = true;
    for (size_t i = 0; i < count; i++) {
        const double value = values[i], result = decoded[i];
        if (!isfinite(value)) {
            require(isnan(value) ? isnan(result) : result == value, "NaN or infinity was lost");
            is_finite = false;
            continue;
        }
        require(isfinite(result), "a finite value did not stay finite");
        require((value != 0) | (result == 0), "a zero did not stay zero");
        error += (value - result) * (value - result);
        energy += value * value;
        decoded_energy += result * result;
        most = fabs(value) > most ? fabs(value) : most;
    }
    if (!is_finite)
        return;
    require(sqrt(error) <= wire_format_error(format, count, sqrt(energy), most), "the error exceeds its bound");
    require(most < 0x1p-120 || decoded_energy > 0 || may_be_zero_by_chance(format, bytes, count),
            "the page became zero");
}

/* `expected` holds the values from the codec's own decode(), or is NULL if it refused the bytes. */
static void check_versions(double bits, const float *values, const unsigned char *bytes, size_t length,
                           const float *expected, size_t count)
{
    unsigned char *encoded = allocate(length);
    float *decoded = allocate(count * sizeof *decoded);
    const int best = rice_best_version(), flushing = (int)draw((size_t)best + 1);
    for (int version = RICE_PLAIN; version <= best; version++) {
        flush_denormals(version == flushing);
        if (values != NULL) {
            memset(encoded, version + 1, length);
            require(quantized_encode_as(version, bits, values, count, encoded) == length, "the length is wrong");
            require(memcmp(encoded, bytes, length) == 0, "the versions wrote different bytes");
        }
        const enum status status = quantized_decode_as(version, bits, bytes, NULL, decoded, count);
        flush_denormals(false);
        require(status == (expected != NULL ? STATUS_OK : STATUS_FORMAT), "the versions disagree on the status");
        require(expected == NULL || memcmp(decoded, (const void *)expected, count * sizeof *decoded) == 0,
                "the versions decoded different values");
    }
    free(encoded);
    free(decoded);
}

static void check_sum(const struct wire_format *format, const unsigned char *bytes, size_t length, const float *decoded,
                      size_t count)
{
    const float *addends = normals + draw(POOL);
    float *sums = allocate(count * sizeof *sums);
    memcpy(sums, addends, count * sizeof *sums);
    require(wire_format_decode_add(format, bytes, length, draw(2) ? sums : addends, sums, count) == STATUS_OK,
            "only decode_add() refused the page");
    for (size_t i = 0; i < count; i++)
        require(isnan(decoded[i]) ? isnan(sums[i]) : f32_bits(sums[i]) == f32_bits(addends[i] + decoded[i]),
                "the fused sum differs");
    free(sums);
}

static void try_page(const struct wire_format *format)
{
    const size_t count = draw(4) > 0 ? RICE_PAGE : 1 + draw(draw(2) ? RICE_PAGE : 70);
    const size_t length = wire_format_bound(format, count);
    const bool has_versions = strcmp(format->codec->name, "quantized") == 0;
    const double bits = has_versions ? option_real(&format->options, "bits") : 0;
    float *values = allocate(count * sizeof *values), *decoded = allocate(count * sizeof *decoded);
    unsigned char *bytes = allocate(length);
    fill(values, count);
    require(wire_format_encode(format, 0, values, count, bytes) == length, "the length is wrong");
    require(wire_format_decode(format, bytes, length, decoded, count) == STATUS_OK, "a valid page was refused");
    check_values(format, values, bytes, decoded, count);
    check_sum(format, bytes, length, decoded, count);
    if (has_versions)
        check_versions(bits, values, bytes, length, decoded, count);

    corrupt(bytes, length);
    const enum status status = wire_format_decode(format, bytes, length, decoded, count);
    require(status == STATUS_OK || (status == STATUS_FORMAT && status_message()[0] != '\0'), "no message");
    refused += status != STATUS_OK;
    if (has_versions)
        check_versions(bits, NULL, bytes, length, status == STATUS_OK ? decoded : NULL, count);
    status_clear();
    free(values);
    free(decoded);
    free(bytes);
}

int main(int argc, char **argv)
{
    static const struct option options[] = {{.key = "seed", .type = OPTION_INT, .default_text = "1"},
                                            {.key = "from", .type = OPTION_INT},
                                            {.key = "count", .type = OPTION_INT, .default_text = "10000"},
                                            {.key = NULL}};
    struct option_values values;
    struct wire_format formats[COUNT(texts)];
    require(option_values_init(&values, options) >= 0 && option_parse(&values, argc, argv, NULL) >= 0, "usage");
    const uint64_t seed = (uint64_t)option_int(&values, "seed"), from = (uint64_t)option_int(&values, "from");
    const uint64_t count = (uint64_t)option_int(&values, "count");
    option_values_release(&values);
    rng_fill_normal(normals, COUNT(normals), 1, seed);
    for (size_t i = 0; i < COUNT(words); i++)
        words[i] = (uint32_t)rng_u64(seed + 1, i);
    for (size_t f = 0; f < COUNT(texts); f++)
        require(wire_format_parse(texts[f], &formats[f]) == STATUS_OK, texts[f]);
    for (page_number = from; page_number < from + count; page_number++) {
        page_key = rng_key(seed, "page", page_number, 0);
        draws = 0;
        try_page(&formats[page_number % COUNT(texts)]);
    }
    for (size_t f = 0; f < COUNT(texts); f++)
        wire_format_release(&formats[f]);
    printf("fuzz_pages: %llu pages in %d versions; %llu were refused once they were corrupt\n",
           (unsigned long long)count, rice_best_version() + 1, (unsigned long long)refused);
    return 0;
}
