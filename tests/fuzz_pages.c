/* fuzz_pages.c - fuzzes the wire formats with pages, with hostile values and then with corrupt bytes.
 *
 * Every version of `quantized` must give the same bytes, status and values, also in a thread that flushes denormal
 * numbers. Every format must deliver NaN, infinity and zero, and keep its bound on the error. Use --count=10000000 for
 * a longer run. A page depends only on the seed and its number, so --from=N --count=1 repeats one of them. */
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#if defined(__x86_64__)
#include <xmmintrin.h>
#endif

#include "algos/codec.h"
#include "algos/codecs/quantized.h"
#include "tests/algos/hostile_pages.h"

static uint64_t page_number, refused;

static void require(bool holds, const char *what)
{
    if (holds)
        return;
    fprintf(stderr, "fuzz_pages: page %llu: %s\n", (unsigned long long)page_number, what);
    abort();
}

/* Buffers have their exact size, so that AddressSanitizer sees every overrun. */
static void *allocate(size_t bytes)
{
    void *memory = malloc(bytes);
    require(memory != nullptr, "out of memory");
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
        if (values != nullptr) {
            memset(encoded, version + 1, length);
            require(quantized_encode_as(version, bits, values, count, encoded) == length, "the length is wrong");
            require(memcmp(encoded, bytes, length) == 0, "the versions wrote different bytes");
        }
        const enum status status = quantized_decode_as(version, bits, bytes, nullptr, decoded, count);
        flush_denormals(false);
        require(status == (expected != nullptr ? STATUS_OK : STATUS_FORMAT), "the versions disagree on the status");
        require(expected == nullptr || memcmp(decoded, (const void *)expected, count * sizeof *decoded) == 0,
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
        check_versions(bits, nullptr, bytes, length, status == STATUS_OK ? decoded : nullptr, count);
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
                                            {.key = nullptr}};
    struct option_values values;
    struct wire_format formats[countof(texts)];
    require(option_values_init(&values, options) >= 0 && option_parse(&values, argc, argv, nullptr) >= 0, "usage");
    const uint64_t seed = (uint64_t)option_int(&values, "seed"), from = (uint64_t)option_int(&values, "from");
    const uint64_t count = (uint64_t)option_int(&values, "count");
    option_values_release(&values);
    hostile_begin(seed);
    for (size_t f = 0; f < countof(texts); f++)
        require(wire_format_parse(texts[f], &formats[f]) == STATUS_OK, texts[f]);
    for (page_number = from; page_number < from + count; page_number++) {
        hostile_select(seed, page_number);
        try_page(&formats[page_number % countof(texts)]);
    }
    for (size_t f = 0; f < countof(texts); f++)
        wire_format_release(&formats[f]);
    printf("fuzz_pages: %llu pages in %d versions; %llu were refused once they were corrupt\n",
           (unsigned long long)count, rice_best_version() + 1, (unsigned long long)refused);
    return 0;
}
