/* coder_speed.c - bench_coder_speed: how fast one core encodes stored gradients in a wire format with pages.
 *
 *   bench_coder_speed FILE FORMAT
 *
 * FILE has f32 values. The program encodes them in segments of the default size, and then decodes each segment and
 * adds it to a sum, as a reduction does. It prints JSON with both speeds, in GB of f32 values per second. */
#include <stdio.h>
#include <stdlib.h>

#include "algos/plan/traffic.h"
#include "base/clock.h"
#include "base/file.h"
#include "base/memory.h"

enum { PASSES = 16 };
constexpr size_t MOST_BYTES = (size_t)1 << 30;

struct work {
    struct wire_format format;
    float *values, *sums;
    unsigned char *bytes;
    size_t segments, count, length; /* `count` values and `length` bytes in each segment */
};

static double encode_all(const struct work *work)
{
    const double start = clock_seconds();
    for (size_t s = 0; s < work->segments; s++)
        (void)wire_format_encode(&work->format, 0, work->values + s * work->count, work->count,
                                 work->bytes + s * work->length);
    return clock_seconds() - start;
}

static enum status decode_all(const struct work *work, double *seconds)
{
    const double start = clock_seconds();
    for (size_t s = 0; s < work->segments; s++) {
        float *sums = work->sums + s * work->count;
        TRY(wire_format_decode_add(&work->format, work->bytes + s * work->length, work->length, sums, sums,
                                   work->count));
    }
    *seconds += clock_seconds() - start;
    return STATUS_OK;
}

static enum status prepare(struct work *work, const char *path, const char *format)
{
    char *data;
    size_t file_bytes;
    TRY(wire_format_parse(format, &work->format));
    if (!wire_format_has_pages(&work->format))
        return fail(STATUS_USAGE, "%s has no pages: use quantized or mxfp4", format);
    TRY(file_read(path, MOST_BYTES, &data, &file_bytes));
    work->values = (float *)(void *)data;
    work->count = wire_format_segment(&work->format, DEFAULT_SEGMENT);
    work->length = wire_format_bound(&work->format, work->count);
    work->segments = file_bytes / sizeof(float) / work->count;
    if (work->segments == 0)
        return fail(STATUS_USAGE, "%s is too short: it needs at least %zu values", path, work->count);
    TRY(NEW(work->sums, work->segments * work->count));
    return NEW(work->bytes, work->segments * work->length);
}

static enum status measure(const struct work *work)
{
    double encode_s = 0, decode_s = 0;
    (void)encode_all(work); /* The first pass faults the memory in. */
    TRY(decode_all(work, &(double){0}));
    for (int pass = 0; pass < PASSES; pass++) {
        encode_s += encode_all(work);
        TRY(decode_all(work, &decode_s));
    }
    const double gigabytes = 1e-9 * (double)(PASSES * work->segments * work->count * sizeof(float));
    printf("{\"encode\": %.3f, \"decode\": %.3f}\n", gigabytes / encode_s, gigabytes / decode_s);
    return STATUS_OK;
}

int main(int argc, char **argv)
{
    if (argc != 3) {
        (void)fputs("usage: bench_coder_speed FILE FORMAT\n", stderr);
        return 2;
    }
    struct work work = {};
    enum status status = prepare(&work, argv[1], argv[2]);
    if (status >= 0)
        status = measure(&work);
    if (status < 0)
        (void)fprintf(stderr, "bench_coder_speed: %s\n", status_message());
    free(work.values);
    free(work.sums);
    free(work.bytes);
    wire_format_release(&work.format);
    return status < 0;
}
