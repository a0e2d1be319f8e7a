/* curves.h - turns the rows of a library's benchmark into the curves of sim/platform/nccl_mpi.h. Only files in sim/fit/ use it.
 *
 * A curve holds the times of one library on one layout, which is a number of nodes and of workers. Sizes are in bytes,
 * and times in seconds. The functions keep no state. */
#ifndef CHORALE_SIM_FIT_CURVES_H
#define CHORALE_SIM_FIT_CURVES_H

#include "sim/logs/measurements.h"
#include "sim/platform/measured.h"

/* Sort by library, nodes, workers, size and time. The other functions need their rows in this order. */
void curves_sort_rows(struct measurement *rows, size_t count);
/* Return the index after the last row that belongs to the curve of rows[first]. */
size_t curves_end(const struct measurement *rows, size_t count, size_t first);
/* Replace the curves of `measured`. Of several rows of one size, the fastest counts. Returns STATUS_REFUSED for more
 * than CURVES_MOST curves. */
enum status curves_make(const struct measurement *rows, size_t count, struct measured *measured);

#endif
