/* calibrate_job.h - chorale calibrate under a launcher: measures the job's own network, and fits a platform to it.
 *
 * 1. A repetition times five algorithms on the whole job. It times two on the largest node alone, because a slow
 *    network hides the link within a node. Vectors grow from 8 B until their bytes take 30 ms, which shows the
 *    bandwidth, or to 32 MiB, which exceeds the cache. --largest sets the end instead.
 * 2. There are at least three repetitions, so that each row's median survives one disturbance. More follow until the
 *    fit is stable, which means that a repetition changes the predicted times by at most 5 % on average. A busy
 *    network may never get there, so none starts after the seventh, or after 20 s.
 * 3. From three nodes on, every pair of nodes is timed, to find slow nodes and pairs (calibrate/pairs.c).
 * 4. The schedules within 25 % of the best one are timed in turns, with the buckets of one large vector in flight
 *    together. Over TCP, the simulator can misjudge them by that much (calibrate/race.c). Times below 10 ms are too
 *    short for this, because the workers' unequal starts would decide.
 *
 * Before all this, one connection, one worker and one node are timed alone (calibrate/limits.c). */
#ifndef CHORALE_CLI_CALIBRATE_JOB_H
#define CHORALE_CLI_CALIBRATE_JOB_H

#include "base/option.h"
#include "sim/logs/measurements.h"
#include "sim/platform/platform.h"

/* Measure as one worker of the job, with the given worker_options. Returns the exit code, and has printed any error.
 * Only rank 0 gets rows, and then also the platform and the report of calibrate_platform(). The rows' layout
 * is no longer valid. */
int calibrate_job(const struct option_values *options, struct measurements *list, struct platform *platform,
                  struct text *report);

#endif
