/* sum_error.c - see sum_error.h. */
#include "algos/sum_error.h"

#include <math.h>
#include <string.h>

constexpr double LEAST_LENGTH = 0.96; /* The model can be off by a point, and no accepted sum may be 5 % too short. */
constexpr double MOST_ERROR = 1.0;
constexpr double LEAST_COMPOUNDING = 0.01;  /* Below this, predict() would lose its digits. */
constexpr double ALL_PAIRS_ROUNDINGS = 2.0; /* the most that `auto` needs */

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

static struct codec_rounding rounding_of(const struct wire_format *format)
{
    return format->codec->plugin != nullptr ? format->measured : format->codec->rounding(&format->options);
}

struct codec_rounding sum_error_fit(struct sum_error once, struct sum_error ring, int hops)
{
    constexpr int HALVINGS = 40;
    const double roundings = (hops + 1) / 2.0;
    double low = 0, high = 2;
    for (int k = 0; k < HALVINGS; k++)
        *(mean_power((low + high) / 2, roundings) < ring.length ? &low : &high) = (low + high) / 2;
    /* Rounding to nearest drops small terms from a long sum, which a single rounding does not show. */
    const double in_ring = ring.length == 1 ? 1 : high;
    struct codec_rounding fitted = {.length = fabs(in_ring - 1) > fabs(once.length - 1) ? in_ring : once.length};
    fitted.energy = once.error + 2 * fitted.length - 1;
    low = 0;
    high = 1;
    for (int k = 0; k < HALVINGS; k++) {
        fitted.compounding = (low + high) / 2;
        *(predict(fitted, roundings).error < ring.error ? &low : &high) = fitted.compounding;
    }
    fitted.compounding = fmax(fitted.compounding, LEAST_COMPOUNDING);
    return fitted;
}

struct sum_error sum_error_of(const struct wire_format *format, double roundings)
{
    if (!wire_format_has_rounding(format))
        return (struct sum_error){NAN, NAN, NAN};
    return predict(rounding_of(format), roundings);
}

bool sum_error_is_harmless(struct sum_error sum)
{
    return sum.length >= LEAST_LENGTH && sum.length <= 2 - LEAST_LENGTH && sum.error <= MOST_ERROR;
}

double sum_error_most_roundings(const struct wire_format *format)
{
    if (!wire_format_has_rounding(format))
        return INFINITY;
    const struct codec_rounding once = rounding_of(format);
    double harmless = 0.5, harmful = 0x1p20;
    while (harmful - harmless > 0x1p-10) {
        const double middle = (harmless + harmful) / 2;
        if (sum_error_is_harmless(predict(once, middle)))
            harmless = middle;
        else
            harmful = middle;
    }
    return harmless;
}

enum status sum_error_check(const struct wire_format *format, const struct shape *shape)
{
    if (format->is_unchecked || !wire_format_has_rounding(format) || shape->roundings == 0)
        return STATUS_OK;
    const struct sum_error sum = sum_error_of(format, shape->roundings);
    if (sum_error_is_harmless(sum))
        return STATUS_OK;
    struct text name = {}, harm = {};
    wire_format_canonical(format, &name);
    if (fabs(sum.length - 1) > 1 - LEAST_LENGTH)
        text_addf(&harm, "be %.0f %% too %s", 100 * fabs(sum.length - 1), sum.length < 1 ? "short" : "long");
    else
        text_add(&harm, "be mostly noise");
    const bool has_cure = sum_error_is_harmless(sum_error_of(format, ALL_PAIRS_ROUNDINGS));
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
