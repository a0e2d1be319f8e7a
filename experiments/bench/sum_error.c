/* sum_error.c - bench_sum_error: the error that a wire format leaves in an allreduce of stored gradients.
 *
 *   bench_sum_error FILE ROWS NODES SPEC FORMAT
 *
 * FILE has ROWS gradients of f32 values, and worker i takes row i. The allreduce runs in one thread, with the bits of
 * a real run. The program prints JSON with two squared errors, as shares of the squared exact mean: `whole` for the
 * vector, and `pages` as the mean over its pieces of 1,024 values. `noise_whole` and `noise_pages` give the sampling
 * variance of the exact mean in the same way. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "algos/plan/spec_shape.h"
#include "comm/in_process/joint.h"

enum { PIECE = 1024 };

static void check(enum status status)
{
    if (status >= 0)
        return;
    (void)fprintf(stderr, "bench_sum_error: %s\n", status_message());
    exit(1); /* NOLINT(concurrency-mt-unsafe): there is one thread */
}

static void *allocate(size_t count, size_t size)
{
    void *memory = calloc(count, size);
    if (memory == NULL)
        check(fail(STATUS_NO_MEMORY, "out of memory"));
    return memory;
}

/* Returns the first `wanted` of the file's `rows`, and sets the values in each. */
static float *read_rows(const char *path, size_t rows, size_t wanted, size_t *count)
{
    struct stat facts = {0};
    FILE *file = fopen(path, "rb");
    if (file == NULL || stat(path, &facts) != 0)
        check(fail(STATUS_IO, "cannot read %s: %s", path, strerror(errno)));
    *count = (size_t)facts.st_size / sizeof(float) / rows;
    float *values = allocate(wanted * *count + 1, sizeof(float));
    if (fread(values, sizeof(float), wanted * *count, file) != wanted * *count)
        check(fail(STATUS_IO, "cannot read %s to its end", path));
    (void)fclose(file);
    return values;
}

/* Replaces each worker's row by the mean. */
static void allreduce(float *rows, size_t count, const struct layout *layout, const char *method, const char *format)
{
    struct wire_format wire;
    struct spec spec;
    struct shape *shape;
    check(wire_format_parse(format, &wire));
    wire.is_unchecked = true; /* The harmful settings are measured too. */
    check(spec_parse(method, &spec));
    check(spec_shape_paged(&spec, &(struct shape_request){.layout = layout, .count = count}, page_rules_of(&wire),
                           &shape));
    struct joint_member *members = allocate((size_t)layout->workers, sizeof *members);
    for (size_t w = 0; w < (size_t)layout->workers; w++)
        members[w].vector = rows + w * count;
    check(
        joint_run(&(struct joint_request){.shape = shape, .member = members, .count = count, .encoding.wire = &wire}));
    free(members);
    shape_destroy(shape);
    spec_release(&spec);
    wire_format_release(&wire);
}

struct squares {
    double mean, error, noise;
};

static struct squares squares_of_piece(const float *rows, size_t count, size_t workers, const float *result)
{
    double sums[PIECE] = {0}, energy = 0;
    struct squares squares = {0};
    for (size_t w = 0; w < workers; w++)
        for (size_t i = 0; i < PIECE; i++) {
            const double value = rows[w * count + i];
            sums[i] += value;
            energy += value * value;
        }
    for (size_t i = 0; i < PIECE; i++) {
        const double mean = sums[i] / (double)workers;
        squares.mean += mean * mean;
        squares.error += (result[i] - mean) * (result[i] - mean);
    }
    squares.noise = (energy / (double)workers - squares.mean) / (double)(workers - 1);
    return squares;
}

static void print_errors(const float *rows, size_t count, size_t workers, const float *result)
{
    struct squares whole = {0};
    double errors = 0, noises = 0, pieces = 0;
    for (size_t at = 0; at + PIECE <= count; at += PIECE) {
        const struct squares piece = squares_of_piece(rows + at, count, workers, result + at);
        whole = (struct squares){whole.mean + piece.mean, whole.error + piece.error, whole.noise + piece.noise};
        if (piece.mean > 0) {
            errors += piece.error / piece.mean;
            noises += piece.noise / piece.mean;
            pieces++;
        }
    }
    if (pieces == 0)
        check(fail(STATUS_USAGE, "the gradients have no piece of %d values that is not zero", PIECE));
    printf("{\"whole\": %.4g, \"pages\": %.4g, \"noise_whole\": %.4g, \"noise_pages\": %.4g}\n",
           whole.error / whole.mean, errors / pieces, whole.noise / whole.mean, noises / pieces);
}

int main(int argc, char **argv)
{
    if (argc != 6) {
        (void)fputs("usage: bench_sum_error FILE ROWS NODES SPEC FORMAT\n", stderr);
        return 2;
    }
    struct layout layout;
    check(layout_parse(argv[3], 0, &layout));
    const size_t rows = strtoul(argv[2], NULL, 10), workers = (size_t)layout.workers;
    if (workers < 2 || workers > rows)
        check(fail(STATUS_USAGE, "NODES has %zu workers: use from 2 to ROWS", workers));
    size_t count = 0;
    float *exact = read_rows(argv[1], rows, workers, &count), *rounded = read_rows(argv[1], rows, workers, &count);
    allreduce(rounded, count, &layout, argv[4], argv[5]);
    print_errors(exact, count, workers, rounded);
    free(exact);
    free(rounded);
    layout_release(&layout);
    return 0;
}
