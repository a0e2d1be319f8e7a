/* calibrate_job.h - chorale calibrate under a launcher: measures the job's own network, and fits a platform to it. */
#ifndef CHORALE_CLI_CALIBRATE_JOB_H
#define CHORALE_CLI_CALIBRATE_JOB_H

#include "base/option.h"
#include "sim/logs/measurements.h"
#include "sim/platform.h"

/* Measure as one worker of the job, with the given worker_options. Returns the exit code, and has printed any error.
 * Only rank 0 gets rows, and then also the platform and the report of calibrate_platform(). The rows' layout
 * is no longer valid. */
int calibrate_job(const struct option_values *options, struct measurements *list, struct platform *platform,
                  struct text *report);

#endif
