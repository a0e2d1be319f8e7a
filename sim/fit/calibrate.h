/* calibrate.h - fits message and reduction costs to measured allreduce times.
 *
 * The parameters are latency (alpha), transfer time per byte (beta) and reduction time per byte (gamma). Iteratively
 * reweighted least squares finds the nonnegative values that minimise the sum of |log(fit / time)|. */
#ifndef CHORALE_SIM_CALIBRATE_H
#define CHORALE_SIM_CALIBRATE_H

#include <stddef.h>

#include "algos/schedule.h"
#include "base/status.h"
#include "sim/platform/measured.h"

/* One measured time. */
struct calibration_row {
    const char *allreduce; /* algorithm spec, such as "ring" */
    int workers;
    size_t bytes;
    double time_s;
};

/* Fit *out to the rows. *record gets the range of the rows and their errors, |fit - time| / time. Each worker counts as
 * a node, and no row is left out.
 *
 * A row is skipped if it has one worker, or if its algorithm has no linear cost formula. If two parameters explain the
 * times equally well, the fit prefers alpha, then beta. Returns STATUS_USAGE for an invalid row. Returns STATUS_REFUSED
 * if all rows are skipped, or if the sizes are too similar to fit both latency and bandwidth. */
enum status calibrate_record(const struct calibration_row *rows, size_t count, struct cost_model *out,
                             struct fit_record *record);

#endif
