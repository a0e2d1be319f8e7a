/* bf16.c - bfloat16: half the bytes, f32's range with 8 bits of precision. */
#include <math.h>

#include "algos/codec.h"
#include "base/half.h"

static size_t bf16_encode_segment(const struct option_values *, uint64_t, const float *values, size_t count,
                                  unsigned char *bytes)
{
    bf16_encode((uint16_t *)(void *)bytes, values, count);
    return count * sizeof(uint16_t);
}

static enum status bf16_decode_segment(const struct option_values *, const unsigned char *bytes, size_t, float *values,
                                       size_t count)
{
    bf16_decode(values, (const uint16_t *)(const void *)bytes, count);
    return STATUS_OK;
}

/* Rounding changes a normal number x by at most 2^-8 * |x|, and a denormal number by at most 2^-134. */
static double bf16_error(const struct option_values *, size_t count, double norm, double)
{
    return 0x1p-8 * norm + 0x1p-134 * sqrt((double)count);
}

const struct codec codec_bf16 = {
    .name = "bf16",
    .summary = "bfloat16: half the bytes, f32's range with 8 bits of precision",
    .source = "Google TPU; Kalamkar et al. 2019",
    .traits = CODEC_CLOSED_UNDER_SUM | CODEC_IDEMPOTENT,
    .element_bytes = sizeof(uint16_t),
    .encode = bf16_encode_segment,
    .decode = bf16_decode_segment,
    .error = bf16_error,
};
