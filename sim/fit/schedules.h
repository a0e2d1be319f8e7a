/* schedules.h - fits a platform's links and reductions to measured times of named algorithms.
 *
 * A simulated time is the sum of the costs along its critical path. Raising each cost in turn shows how often it
 * occurs there, which gives one linear equation per row. The fit solves these equations, and repeats with the new
 * critical paths. It therefore needs no closed form, and `chorale sim allreduce` reproduces its predictions.
 * Threads share the rows, and their number does not change the result. */
#ifndef CHORALE_SIM_FIT_SCHEDULES_H
#define CHORALE_SIM_FIT_SCHEDULES_H

#include "sim/logs/measurements.h"
#include "sim/sim.h"

/* Fit the links that the rows use, and set platform->measured.schedules. The other link stays if a library's fit has
 * set it. Rows need workers and nodes. Those of nccl and mpi are ignored, and unknown algorithms are named in `report`,
 * as are the errors. Does nothing else if no row remains. Returns STATUS_REFUSED if the sizes are too similar.
 * The platform's own nodes and pairs stay. Beside own nodes, so does the bandwidth between nodes, if it has one. */
enum status schedules_fit(const struct measurement *rows, size_t count, size_t segment, struct platform *platform,
                          struct text *report);

/* ---- timed.c ---- */

/* Simulate one allreduce of `bytes`. The request needs a layout. */
enum status schedules_predict(const struct sim_request *network, const char *spec, size_t bytes, double *seconds);

/* Schedules are timed as a training runs them, with so many equal buckets in flight. The time of a single allreduce does
 * not show how much of its delay other buckets can fill. */
constexpr int TIMED_BUCKETS = 8;
static inline size_t schedules_bucket_count(size_t bytes)
{
    return bytes / sizeof(float) / TIMED_BUCKETS;
}

/* Find the least time for the buckets of a vector of `bytes`: that of one bucket, or that of the busiest resource for all.
 * The simulator's gaps on a link come and go with the size of the buckets, so they must not explain a measured delay. The
 * request needs a layout. */
enum status schedules_predict_buckets(const struct sim_request *network, const char *spec, size_t bytes,
                                      double *seconds);
/* Set `extra` of each schedule in platform->measured.timed, from the `seconds` that it took for the buckets of `bytes`.
 * The fastest one then also has the least time in schedules_predict_buckets(). `platform` is that of the request. */
enum status schedules_fit_extras(const struct sim_request *network, size_t bytes, const double *seconds,
                                 struct platform *platform, struct text *report);

#endif
