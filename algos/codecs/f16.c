/* f16.c - IEEE binary16: half the bytes, 11 bits of precision, nothing beyond 65504. */
#include <math.h>

#include "algos/codec.h"
#include "base/half.h"

static size_t f16_encode_segment(const struct option_values *, uint64_t, const float *values, size_t count,
                                 unsigned char *bytes)
{
    f16_encode((uint16_t *)(void *)bytes, values, count);
    return count * sizeof(uint16_t);
}

static enum status f16_decode_segment(const struct option_values *, const unsigned char *bytes, size_t, float *values,
                                      size_t count)
{
    f16_decode(values, (const uint16_t *)(const void *)bytes, count);
    return STATUS_OK;
}

/* Rounding changes a normal number x by at most 2^-11 * |x|, and a denormal number by at most 2^-25. */
static double f16_error(const struct option_values *, size_t count, double norm, double)
{
    return 0x1p-11 * norm + 0x1p-25 * sqrt((double)count);
}

const struct codec codec_f16 = {
    .name = "f16",
    .summary = "IEEE binary16: half the bytes, 11 bits of precision, values up to 65504",
    .source = "IEEE 754; Micikevicius et al. 2018 (mixed precision)",
    .traits = CODEC_CLOSED_UNDER_SUM | CODEC_IDEMPOTENT,
    .element_bytes = sizeof(uint16_t),
    .encode = f16_encode_segment,
    .decode = f16_decode_segment,
    .error = f16_error,
};
