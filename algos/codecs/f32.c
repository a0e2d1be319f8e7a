/* f32.c - no compression. */
#include <string.h>

#include "algos/codec.h"

static size_t f32_encode(const struct option_values *, uint64_t, const float *values, size_t count,
                         unsigned char *bytes)
{
    memcpy(bytes, values, count * sizeof(float));
    return count * sizeof(float);
}

static enum status f32_decode(const struct option_values *, const unsigned char *bytes, size_t length, float *values,
                              size_t)
{
    memcpy(values, bytes, length);
    return STATUS_OK;
}

static double f32_error(const struct option_values *, size_t, double, double)
{
    return 0;
}

const struct codec codec_f32 = {
    .name = "f32",
    .summary = "uncompressed and exact",
    .source = "IEEE 754",
    .traits = CODEC_LOSSLESS | CODEC_CLOSED_UNDER_SUM | CODEC_IDEMPOTENT,
    .element_bytes = sizeof(float),
    .encode = f32_encode,
    .decode = f32_decode,
    .error = f32_error,
};
