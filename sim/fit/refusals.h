/* refusals.h - finds the rows of NCCL or MPI that are probably misread or mixed, for nccl_mpi.c.
 *
 * A misread unit, or a mix of different runs, would give a wrong platform without any sign. refusals.c has the
 * thresholds. Each function takes rows of one library and layout, in the order of measurement_compare(). Results point
 * into these rows. The functions keep no state. */
#ifndef CHORALE_SIM_FIT_REFUSALS_H
#define CHORALE_SIM_FIT_REFUSALS_H

#include "sim/logs/measurements.h"

constexpr double TIMES_APART = 1.5; /* Two times that differ by more than this factor disagree. */
constexpr int SIZES_APART = 3;      /* Fewer sizes that disagree can be spikes. */

/* How the rows of equal sizes differ. */
struct repeats {
    int sizes;     /* those that have several rows */
    double widest; /* the largest ratio of a slow time to the fastest of its size */
    bool disagree; /* The times disagree at SIZES_APART such sizes in a row, or at all of them. */
    const struct measurement *fast, *slow; /* an example, if they disagree */
};

struct repeats repeats_compare(const struct measurement *row, size_t count);
/* Return STATUS_REFUSED, with a message that names the example. */
enum status repeats_refuse(const struct repeats *repeats);
/* Return STATUS_REFUSED if a row is impossibly fast, or if the times fall too often as the sizes rise. */
enum status refuse_misread_times(const struct measurement *row, size_t count);

#endif
