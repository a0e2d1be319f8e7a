/* sample.h - selects the cells of a test matrix that a run covers. sample.sh does the same for scripts. */
#ifndef CHORALE_TESTS_BASE_SAMPLE_H
#define CHORALE_TESTS_BASE_SAMPLE_H

#include <stdlib.h>

/* Whether this run covers a cell. Without a seed in CHORALE_TEST_SAMPLE it covers all. With one, it covers every
 * `period`-th diagonal, and the seed decides which. Each row and each column still runs if the matrix has at least
 * `period` consecutive rows and columns. */
static inline bool sampled(size_t row, size_t column, size_t period)
{
    const char *seed = getenv("CHORALE_TEST_SAMPLE"); /* NOLINT(concurrency-mt-unsafe): no test changes it */
    return seed == nullptr || (row + column + strtoul(seed, nullptr, 10)) % period == 0;
}

#endif
