/* int8.c - a scale for each segment and eight bits for each element.
 *
 *   [ e (int16) ] [ q (int8 for each element) ]     x = q * 2^e
 *
 * The scale is the smallest power of two that keeps every |q| <= 127. A power of two costs at most one bit of
 * precision, but a second round trip then adds no error. Non-finite values become q = -128, which decodes as NaN.
 * Source: D. Alistarh et al., NeurIPS 2017 (QSGD). We round to nearest and rely on error feedback.
 */
#include <math.h>
#include <string.h>

#include "algos/codec.h"

#define HEADER sizeof(int16_t)
constexpr int LARGEST = 127;
constexpr int NOT_FINITE = -128;
constexpr int LEAST_EXPONENT = -126;

static size_t int8_bound(const struct option_values *, size_t count)
{
    return HEADER + count;
}

static float largest_finite(const float *values, size_t count)
{
    float most = 0;
    for (size_t i = 0; i < count; i++) {
        const float size = fabsf(values[i]);
        most = size > most && size < INFINITY ? size : most;
    }
    return most;
}

/* Return the smallest exponent e for which `most <= 127 * 2^e`. */
static int exponent_for(float most)
{
    int e = 0;
    if (most == 0)
        return 0;
    (void)frexpf(most, &e); /* `most` is in [2^(e-1), 2^e) */
    e -= 7;
    if (most > ldexpf(LARGEST, e))
        e++;
    return e > LEAST_EXPONENT ? e : LEAST_EXPONENT;
}

static size_t int8_encode(const struct option_values *, uint64_t, const float *values, size_t count,
                          unsigned char *bytes)
{
    const int16_t e = (int16_t)exponent_for(largest_finite(values, count));
    const float factor = ldexpf(1, -e), rounder = 0x1.8p23F; /* adding `rounder` rounds to an integer */
    int8_t *q = (int8_t *)(bytes + HEADER);
    memcpy(bytes, &e, HEADER);
    for (size_t i = 0; i < count; i++) {
        const float scaled = values[i] * factor;
        const float whole = (scaled + rounder) - rounder;
        q[i] = fabsf(whole) <= LARGEST ? (int8_t)whole : NOT_FINITE;
    }
    return HEADER + count;
}

static enum status int8_decode(const struct option_values *, const unsigned char *bytes, size_t length, float *values,
                               size_t count)
{
    int16_t e = 0;
    if (length != HEADER + count)
        return fail(STATUS_FORMAT, "int8: wrong message length for %zu elements (%zu bytes received)", count, length);
    memcpy(&e, bytes, HEADER);
    if (e < LEAST_EXPONENT || e > 127)
        return fail(STATUS_FORMAT, "int8: invalid scale of 2^%d", (int)e);
    const float factor = ldexpf(1, e);
    const int8_t *q = (const int8_t *)(bytes + HEADER);
    for (size_t i = 0; i < count; i++)
        values[i] = q[i] == NOT_FINITE ? NAN : (float)q[i] * factor;
    return STATUS_OK;
}

/* Each element is off by at most half the scale, and the scale is less than `2 * most / 127`. */
static double int8_error(const struct option_values *, size_t count, double, double most)
{
    return sqrt((double)count) * fmax(most / LARGEST, 0x1p-127);
}

static const struct option options[] = {CODEC_DECAY_OPTION, {.key = nullptr}};

const struct codec codec_int8 = {
    .name = "int8",
    .summary = "8 bits per element and a scale per segment, with error feedback",
    .source = "QSGD: Alistarh et al. 2017; Seide et al. 2014 (feedback)",
    .traits = CODEC_IDEMPOTENT,
    .options = options,
    .bound = int8_bound,
    .encode = int8_encode,
    .decode = int8_decode,
    .error = int8_error,
};
