/* schedules.h - fits a platform's links and reductions to measured times of named algorithms.
 *
 * A simulated time is the sum of the costs along its critical path. Raising each cost in turn shows how often it
 * occurs there, which gives one linear equation per row. The fit solves these equations, and repeats with the new
 * critical paths. It therefore needs no closed form, and `chorale sim allreduce` reproduces its predictions. */
#ifndef CHORALE_SIM_FIT_SCHEDULES_H
#define CHORALE_SIM_FIT_SCHEDULES_H

#include "sim/logs/measurements.h"
#include "sim/platform.h"

/* Fit the links that the rows use, and set platform->measured.schedules. The other link stays if a library's fit has
 * set it. Rows need workers and nodes. Those of nccl and mpi are ignored, and unknown algorithms are named in `report`,
 * as are the errors. Does nothing else if no row remains. Returns STATUS_REFUSED if the sizes are too similar. */
enum status schedules_fit(const struct measurement *rows, size_t count, size_t segment, struct platform *platform,
                          struct text *report) MUST_CHECK;

#endif
