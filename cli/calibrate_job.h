/* calibrate_job.h - chorale calibrate under a launcher: measures the job's own network. */
#ifndef CHORALE_CLI_CALIBRATE_JOB_H
#define CHORALE_CLI_CALIBRATE_JOB_H

#include "base/option.h"
#include "sim/logs/measurements.h"

/* Run chorale bench as this worker, with the given worker_options. Only rank 0 gets rows. If the benchmark fails, it has
 * printed why, and *exit_code is not 0. */
enum status calibrate_measure(const struct option_values *options, struct measurements *list,
                              int *exit_code) MUST_CHECK;

#endif
