/* bench_data.h - input vectors for benchmarks. Small integers sum exactly in any order. Random values reveal
 * differences in summation order. */
#ifndef CHORALE_CLI_BENCH_DATA_H
#define CHORALE_CLI_BENCH_DATA_H

#include <stddef.h>

#include "algos/codec.h"
#include "base/dtype.h"

struct bench_data {
    enum dtype dtype;
    enum reduce_op op;
    int workers, rank;
    enum dtype sums;                /* the narrowest type in use; sums of the inputs must be exact in this type */
    const struct wire_format *wire; /* the format that rounds the results, or NULL */
};

/* Fill `vector` with this worker's small integers. */
void bench_fill(const struct bench_data *data, void *vector, size_t count);
/* Count the elements that differ from the exact reduction of all workers' bench_fill() vectors. */
size_t bench_count_wrong(const struct bench_data *data, const void *vector, size_t count);

/* Write `count` elements of this worker's random sequence, starting at index `first`. The values are small enough that
 * a sum over up to 15 workers fits into f16. */
void bench_fill_random(const struct bench_data *data, void *vector, size_t first, size_t count);
/* Measure the compression error. `vector` must be the f32 allreduce result of bench_fill_random() inputs (first = 0).
 * *distance is the Euclidean norm of the error. *bound is the largest norm that the wire format allows. */
void bench_distance(const struct bench_data *data, const void *vector, size_t count, double *distance, double *bound);

#endif
