/* sum_error.c - see sum_error.h. */
#include "algos/sum_error.h"

#include <math.h>
#include <string.h>

#define LEAST_LENGTH 0.96 /* The model can be off by a point, and no accepted sum may be 5 % too short. */
#define MOST_ERROR 1.0
#define ALL_PAIRS_ROUNDINGS 2.0 /* the most that `auto` needs */

/* The mean of factor^k over k = 1, 2, ..., 2 * roundings - 1. */
static double mean_power(double factor, double roundings)
{
    const double most = 2 * roundings - 1;
    return factor == 1 ? 1 : factor * expm1(most * log(factor)) / (most * (factor - 1));
}

static struct sum_error predict(struct codec_rounding once, double roundings)
{
    const double length = mean_power(once.length, roundings), growth = once.compounding * (once.energy - 1);
    /* the energies that all roundings start from, as a multiple of the exact sum's */
    const double rounded = growth > 0 ? (mean_power(1 + growth, roundings) - 1) / growth : roundings;
    const double energy = 1 + (once.energy - 1) * rounded;
    return (struct sum_error){
        .length = length, .error = energy - 2 * length + 1, .hops = (once.energy - 2 * once.length + 1) * rounded};
}

static bool has_model(const struct wire_format *format)
{
    return wire_format_has_pages(format) && format->codec->rounding != nullptr;
}

struct sum_error sum_error_of(const struct wire_format *format, double roundings)
{
    if (!has_model(format))
        return (struct sum_error){NAN, NAN, NAN};
    return predict(format->codec->rounding(&format->options), roundings);
}

static bool is_harmless(struct sum_error sum)
{
    return sum.length >= LEAST_LENGTH && sum.error <= MOST_ERROR;
}

double sum_error_most_roundings(const struct wire_format *format)
{
    if (!has_model(format))
        return INFINITY;
    const struct codec_rounding once = format->codec->rounding(&format->options);
    double harmless = 0.5, harmful = 0x1p20;
    while (harmful - harmless > 0x1p-10) {
        const double middle = (harmless + harmful) / 2;
        if (is_harmless(predict(once, middle)))
            harmless = middle;
        else
            harmful = middle;
    }
    return harmless;
}

enum status sum_error_check(const struct wire_format *format, const struct shape *shape)
{
    if (format->is_unchecked || !has_model(format) || shape->roundings == 0)
        return STATUS_OK;
    const struct sum_error sum = sum_error_of(format, shape->roundings);
    if (is_harmless(sum))
        return STATUS_OK;
    struct text name = {}, harm = {};
    wire_format_canonical(format, &name);
    if (sum.length < LEAST_LENGTH)
        text_addf(&harm, "be %.0f %% too short", 100 * (1 - sum.length));
    else
        text_add(&harm, "be mostly noise");
    const bool has_cure = is_harmless(sum_error_of(format, ALL_PAIRS_ROUNDINGS));
    (void)fail(
        STATUS_REFUSED,
        "%s on %d workers rounds a gradient %.3g times on average, so with the wire format %s its sums would %s: "
        "use %s, or insist with --wire=%s%c" CODEC_UNCHECKED_OPTION,
        shape->algorithm->name, shape->workers, shape->roundings, text_string(&name), text_string(&harm),
        has_cure ? "the allreduce auto, which rounds less often" : "the allreduce auto with at least 3 bits",
        text_string(&name), strchr(text_string(&name), ':') != nullptr ? ',' : ':');
    text_release(&harm);
    text_release(&name);
    return STATUS_REFUSED;
}
