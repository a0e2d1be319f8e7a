/* costs.h - measured times of schedules, parsed from the JSON or the CSV of `chorale bench`.
 *
 * The columns allreduce, workers, bytes and time_us are required. A row is skipped if it has no time, or if its
 * `refused` column is set. If several rows have the same algorithm, worker count and size, the shortest time is used.
 * The header may repeat, so files can be concatenated.
 */
#ifndef CHORALE_ALGOS_COSTS_H
#define CHORALE_ALGOS_COSTS_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

struct cost_point {
    size_t bytes;
    double seconds;
};

/* The measured times of one algorithm for one worker count, sorted by vector size. A curve is never empty. */
struct cost_curve {
    char *spec; /* algorithm name and options, from the `allreduce` column */
    int workers;
    struct cost_point *point;
    size_t count, capacity;
    size_t row; /* index of its first row in the file */
};

struct costs {
    struct cost_curve *curve; /* in order of first appearance */
    size_t count, capacity;
    struct json_t *rows; /* kept for costs_blame() */
};

/* Parse `text`; `name` is the file name for error messages. Returns STATUS_FORMAT for malformed input or a file
 * without times. Release with costs_release(). */
enum status costs_parse(const char *text, const char *name, struct costs *costs);
void costs_release(struct costs *costs);
/* Prefix the latest error with the file's `name` and the place of the curve's first row. Returns `status`. */
enum status costs_blame(const struct costs *costs, const struct cost_curve *curve, const char *name,
                        enum status status);

/* The measured worker count nearest to `workers` by ratio. The smaller count wins a tie. */
int costs_nearest_workers(const struct costs *costs, int workers);

/* Interpolate the time for `bytes` on a log-log scale. Below the measured range, the time is constant. Above the
 * measured range, the time grows in proportion to `bytes`. */
double cost_curve_seconds(const struct cost_curve *curve, size_t bytes);

#endif
