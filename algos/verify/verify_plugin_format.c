/* verify_plugin_format.c - see verify_plugin.h. All inputs are seeded, so every worker gets the same figures. */
#include <math.h>
#include <stdatomic.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "algos/sum_error.h"
#include "algos/verify/verify_plugin.h"
#include "base/hash.h"
#include "base/rng.h"

constexpr size_t LONGEST = 2 * CODEC_PAGE_MOST + 3;
constexpr size_t SAMPLE = 1 << 15;           /* values whose rounding is measured */
constexpr size_t MARGIN_VALUES = 2 * SAMPLE; /* on either side of a buffer, where they absorb an overrun */
constexpr size_t MARGIN = MARGIN_VALUES * sizeof(float);
constexpr size_t WATCHED = 256; /* of those bytes */
constexpr unsigned char FILL = 0xa5;
constexpr int HOPS = 64; /* of the measured sum */
constexpr uint64_t KEY = 1;

struct trial {
    const struct wire_format *format;
    const struct codec *codec;
    const struct option_values *options;
    unsigned char *bytes;
    float *normal, *values, *decoded, *again;
    struct region memory;
};

/* ---- calls that watch their buffers ---- */

static void fence(void *buffer, size_t bytes)
{
    memset((unsigned char *)buffer - WATCHED, FILL, WATCHED + bytes + WATCHED);
}

static bool is_fenced(const void *buffer, size_t bytes)
{
    const unsigned char *before = (const unsigned char *)buffer - WATCHED, *after = before + WATCHED + bytes;
    bool is_intact = true;
    for (size_t i = 0; i < WATCHED; i++)
        is_intact &= before[i] == FILL && after[i] == FILL;
    return is_intact;
}

static enum status encode(const struct trial *trial, uint64_t key, const float *values, size_t count)
{
    const size_t bound = wire_format_bound(trial->format, count);
    if (bound > MARGIN)
        return fail(STATUS_FORMAT, "bound() asks for %zu bytes for %zu values: send fewer bytes", bound, count);
    fence(trial->bytes, bound);
    const size_t length = trial->codec->encode(trial->options, key, values, count, trial->bytes);
    if (!is_fenced(trial->bytes, bound))
        return fail(STATUS_FORMAT, "encode() writes outside the %zu bytes that bound() gives %zu value%s", bound, count,
                    plural(count));
    if (length != bound)
        return fail(STATUS_FORMAT, "encode() returns %zu bytes for %zu value%s, but bound() says %zu", length, count,
                    plural(count), bound);
    return STATUS_OK;
}

static enum status round_trip(const struct trial *trial, uint64_t key, const float *values, size_t count, float *to)
{
    TRY(encode(trial, key, values, count));
    fence(to, count * sizeof *to);
    if (trial->codec->decode(trial->options, trial->bytes, wire_format_bound(trial->format, count), to, count) < 0)
        return fail_context(STATUS_FORMAT, "decode() rejects what encode() wrote for %zu value%s", count,
                            plural(count));
    if (!is_fenced(to, count * sizeof *to))
        return fail(STATUS_FORMAT, "decode() writes outside its %zu value%s", count, plural(count));
    return STATUS_OK;
}

static bool are_equal(const float *a, const float *b, size_t count)
{
    for (size_t i = 0; i < count; i++)
        if (a[i] != b[i])
            return false;
    return true;
}

/* ---- the promises of codec.h, for `count` finite values that have been decoded ---- */

static enum status check_error(const struct trial *trial, size_t count)
{
    double most = 0;
    for (size_t i = 0; i < count; i++) {
        most = fmax(most, fabs((double)trial->values[i]));
        if (!isfinite(trial->decoded[i]))
            return fail(STATUS_FORMAT, "value %zu of %zu is finite, but is decoded as infinity or NaN", i, count);
    }
    const struct codec_squares squares = codec_squares_of(trial->values, trial->decoded, count);
    if ((trial->codec->traits & CODEC_LOSSLESS) != 0 && squares.error > 0)
        return fail(STATUS_FORMAT, "it declares CODEC_LOSSLESS, but changes values");
    const double bound = wire_format_error(trial->format, count, sqrt(squares.norm), most);
    if (trial->codec->error != nullptr && !(sqrt(squares.error) <= bound * (1 + 1e-6)))
        return fail(STATUS_FORMAT, "the error of %zu value%s exceeds the bound that error() returns", count,
                    plural(count));
    return STATUS_OK;
}

/* A vector may be cut between any two pages, or any two values if it is rounded by element. */
static enum status check_parts(const struct trial *trial, size_t count)
{
    const size_t page = trial->codec->page > 0 ? trial->codec->page : 1;
    const size_t first = (count - 1) / page / 2 * page + page;
    if (first >= count)
        return STATUS_OK;
    const struct wire_format *format = trial->format;
    if (wire_format_bound(format, first) + wire_format_bound(format, count - first) != wire_format_bound(format, count))
        return fail(STATUS_FORMAT, "bound() of %zu values is not the sum over their pages", count);
    TRY(round_trip(trial, KEY + 1, trial->values + first, count - first, trial->again));
    if (!are_equal(trial->again, trial->decoded + first, count - first))
        return fail(STATUS_FORMAT, "%s must be encoded alike, whatever the key and the values around it",
                    page > 1 ? "a page" : "with CODEC_CLOSED_UNDER_SUM, a value");
    return STATUS_OK;
}

/* Senders join encoded pages, and receivers cut them apart. */
static enum status check_last_page(const struct trial *trial, size_t count)
{
    const size_t start = (count - 1) / trial->codec->page * trial->codec->page, rest = count - start;
    const size_t offset = start > 0 ? wire_format_bound(trial->format, start) : 0;
    TRY(encode(trial, KEY, trial->values, count));
    TRY(wire_format_decode(trial->format, trial->bytes + offset, wire_format_bound(trial->format, rest), trial->again,
                           rest));
    if (!are_equal(trial->again, trial->decoded + start, rest))
        return fail(STATUS_FORMAT, "its pages must lie one after another, so that each can be decoded by itself");
    return STATUS_OK;
}

static enum status check_decode_add(const struct trial *trial, size_t count)
{
    TRY(encode(trial, KEY, trial->values, count));
    fence(trial->again, count * sizeof(float));
    memcpy(trial->again, trial->normal, count * sizeof(float));
    TRY(wire_format_decode_add(trial->format, trial->bytes, wire_format_bound(trial->format, count), trial->again,
                               trial->again, count));
    bool is_right = is_fenced(trial->again, count * sizeof(float));
    for (size_t i = 0; i < count; i++)
        is_right &= trial->again[i] == trial->normal[i] + trial->decoded[i];
    return is_right ? STATUS_OK : fail(STATUS_FORMAT, "decode_add() differs from decode() and an addition");
}

/* This overwrites the trial's values. */
static enum status check_traits(const struct trial *trial, size_t count)
{
    const unsigned traits = trial->codec->traits;
    TRY(round_trip(trial, KEY, trial->values, count, trial->again));
    if (!are_equal(trial->again, trial->decoded, count))
        return fail(STATUS_FORMAT, "the same values and key give different results: keep no state between calls");
    if ((traits & (CODEC_IDEMPOTENT | CODEC_CLOSED_UNDER_SUM)) != 0) {
        TRY(round_trip(trial, KEY, trial->decoded, count, trial->again));
        if (!are_equal(trial->again, trial->decoded, count))
            return fail(STATUS_FORMAT, "a second round trip changes values, which its traits rule out");
    }
    if ((traits & CODEC_LINEAR) == 0)
        return STATUS_OK;
    TRY(round_trip(trial, KEY, trial->normal, count, trial->again));
    for (size_t i = 0; i < count; i++)
        trial->values[i] = trial->again[i] + trial->decoded[i];
    TRY(round_trip(trial, KEY, trial->values, count, trial->again));
    return are_equal(trial->again, trial->values, count)
               ? STATUS_OK
               : fail(STATUS_FORMAT, "it declares CODEC_LINEAR, but changes a sum of decoded values");
}

static bool sums_encoded_values(const struct trial *trial)
{
    return !wire_format_has_feedback(trial->format);
}

static enum status check_finite(const struct trial *trial, size_t count, float scale)
{
    for (size_t i = 0; i < count; i++)
        trial->values[i] = scale * trial->normal[SAMPLE - count + i];
    TRY(round_trip(trial, KEY, trial->values, count, trial->decoded));
    TRY(check_error(trial, count));
    if (sums_encoded_values(trial))
        TRY(check_parts(trial, count));
    if (trial->codec->page > 0) {
        TRY(check_last_page(trial, count));
        TRY(check_decode_add(trial, count));
    }
    return check_traits(trial, count);
}

static enum status check_not_finite(const struct trial *trial, size_t count, float value)
{
    memcpy(trial->values, trial->normal, count * sizeof(float));
    trial->values[count / 2] = value;
    TRY(round_trip(trial, KEY, trial->values, count, trial->decoded));
    if (sums_encoded_values(trial) && isfinite(trial->decoded[count / 2]))
        return fail(STATUS_FORMAT, "%s is decoded as a finite number, so a loss scaler would miss an overflow",
                    isnan(value) ? "NaN" : "infinity");
    return STATUS_OK;
}

static enum status check_promises(const struct trial *trial)
{
    const size_t page = trial->codec->page > 0 ? trial->codec->page : 8;
    const size_t counts[] = {page, 1, 2, page - 1, page + 1, 2 * page, 2 * page + 3, 1001, LONGEST};
    static const float scales[] = {1, 0, 1e-7F, 1e3F};
    static const float others[] = {INFINITY, -INFINITY, NAN};
    for (size_t c = 0; c < countof(counts); c++) {
        for (size_t s = 0; s < countof(scales); s++)
            TRY(check_finite(trial, counts[c], scales[s]));
        for (size_t k = 0; k < countof(others); k++)
            TRY(check_not_finite(trial, counts[c], others[k]));
    }
    return STATUS_OK;
}

/* ---- the error ---- */

/* Add `hops` independent terms, and round each partial sum, as a ring does. */
static enum status measure_sum(const struct trial *trial, int hops, struct sum_error *sum)
{
    constexpr size_t SHIFT = 509;     /* The terms are windows of one sequence. */
    constexpr double SIGNIFICANT = 3; /* standard errors */
    float *exact = trial->again;
    double along = 0, error = 0, norm = 0;
    memset(exact, 0, SAMPLE * sizeof *exact);
    memset(trial->decoded, 0, SAMPLE * sizeof *exact);
    for (size_t hop = 0; hop < (size_t)hops; hop++) {
        for (size_t i = 0; i < SAMPLE; i++) {
            const float term = trial->normal[(i + hop * SHIFT) % SAMPLE];
            exact[i] += term;
            trial->values[i] = trial->decoded[i] + term;
        }
        TRY(round_trip(trial, KEY, trial->values, SAMPLE, trial->decoded));
    }
    for (size_t i = 0; i < SAMPLE; i++) {
        const double wanted = exact[i], got = trial->decoded[i];
        along += got * wanted;
        error += (got - wanted) * (got - wanted);
        norm += wanted * wanted;
    }
    *sum = (struct sum_error){.length = along / norm, .error = error / norm};
    if (fabs(sum->length - 1) < SIGNIFICANT * sqrt(sum->error / SAMPLE))
        sum->length = 1;
    return STATUS_OK;
}

static enum status measure_rounding(const struct trial *trial, struct codec_rounding *rounding)
{
    struct sum_error once, ring;
    TRY(measure_sum(trial, 1, &once));
    TRY(measure_sum(trial, HOPS, &ring));
    if (!isfinite(once.error + ring.error))
        return fail(STATUS_FORMAT, "a sum of %d ordinary values is decoded as infinity or NaN", HOPS);
    if (wire_format_by_element(trial->format) && !sum_error_is_harmless(ring))
        return fail(STATUS_FORMAT,
                    "its rounding spoils a sum of %d terms: remove CODEC_CLOSED_UNDER_SUM, and give it pages", HOPS);
    *rounding = sum_error_fit(once, ring, HOPS);
    return STATUS_OK;
}

/* ---- a whole trial ---- */

static enum status new_buffer(struct trial *trial, float **buffer)
{
    TRY(NEW_IN(&trial->memory, *buffer, 3 * MARGIN_VALUES));
    *buffer += MARGIN_VALUES;
    return STATUS_OK;
}

static enum status run_trial(const struct wire_format *format, struct codec_rounding *rounding)
{
    struct trial trial = {.format = format, .codec = format->codec, .options = &format->options};
    float *bytes, **buffers[] = {&bytes, &trial.normal, &trial.values, &trial.decoded, &trial.again};
    enum status status;
    for (size_t i = 0; i < countof(buffers); i++)
        TRY_TO(done, new_buffer(&trial, buffers[i]));
    trial.bytes = (unsigned char *)bytes;
    rng_fill_normal(trial.normal, SAMPLE, 1, KEY);
    TRY_TO(done, check_promises(&trial));
    if (sums_encoded_values(&trial))
        status = measure_rounding(&trial, rounding);
done:
    region_release(&trial.memory);
    return status;
}

struct passed {
    uint64_t hash; /* of the format's name and options */
    struct codec_rounding rounding;
    struct passed *next;
};

enum status verify_plugin_format(struct wire_format *format)
{
    static struct passed *_Atomic latest;
    struct text name = {};
    wire_format_canonical(format, &name);
    const uint64_t hash = hash_bytes(HASH_START, text_string(&name), name.length);
    enum status status = text_check(&name);
    text_release(&name);
    TRY(status);
    struct passed *passed = atomic_load(&latest);
    while (passed != nullptr && passed->hash != hash)
        passed = passed->next;
    if (passed != nullptr) {
        format->measured = passed->rounding;
        return STATUS_OK;
    }
    status = run_trial(format, &format->measured);
    if (status < 0)
        return fail_context(status, "the wire format %s is wrong", format->codec->name);
    TRY(NEW(passed, 1));
    *passed = (struct passed){.hash = hash, .rounding = format->measured, .next = atomic_load(&latest)};
    while (!atomic_compare_exchange_weak(&latest, &passed->next, passed)) {
    }
    return STATUS_OK;
}
