/* calibrate.h - the measurements of chorale calibrate under a launcher (cli/calibrate/calibrate_job.h).
 *
 * Functions that take a stopwatch are collective. They time allreduce calls on the job's own comm, so the transport's
 * options, --nodes and --inject apply. After a failure the worker can only be closed. */
#ifndef CHORALE_CLI_CALIBRATE_H
#define CHORALE_CLI_CALIBRATE_H

#include "cli/doctor/doctor.h"
#include "cli/doctor/links.h"
#include "cli/worker/worker.h"
#include "sim/sim.h"

/* ---- stopwatch.c ---- */

struct stopwatch {
    struct worker worker;
    float *vector;                  /* zeros, as long as the largest call */
    const struct wire_format *wire; /* of the calls; NULL for f32 */
};

/* The workers that make a call. Disjoint groups can be timed at once. */
struct group {
    int *ranks; /* NULL for all workers; else the schedule treats them as one node */
    int count;  /* of `ranks`; 0 if this worker only waits */
};

/* Seconds per call. */
struct lap {
    double mean_s, least_s;
};

constexpr int SAMPLES_MOST = 7;

struct samples {
    double seconds[SAMPLES_MOST]; /* rising */
    int count;
};

/* Return the request that simulates the job's calls on `platform`. */
struct sim_request stopwatch_network(const struct stopwatch *watch, const struct platform *platform);
/* After a barrier, call `spec` for about `seconds`, and at least twice. The first third warms up connections and uses up
 * a rate limiter's burst. */
enum status stopwatch_time(const struct stopwatch *watch, struct group group, const char *spec, size_t bytes,
                           double seconds, struct lap *lap);
/* The same for one group. All workers add the time of its slowest worker to the samples. */
enum status stopwatch_sample(const struct stopwatch *watch, struct group group, const char *spec, size_t bytes,
                             double seconds, struct samples *samples);
/* After a barrier, start all buckets of a vector of `bytes` at once (sim/fit/schedules.h), and add the slowest time. */
enum status stopwatch_sample_buckets(const struct stopwatch *watch, const char *spec, size_t bytes,
                                     struct samples *samples);
/* Of two middle values the smaller counts, because disturbances only add time. */
double samples_median(const struct samples *samples);

/* ---- limits.c ---- */

/* Bytes per second from one node to another. They are 0 on one node, and with --inject. */
struct flow_rates {
    double connection, worker, node;
    bool over_tcp;
    unsigned connections; /* per peer, in the job's own transport */
};

enum status limits_measure(const struct stopwatch *watch, const struct option_values *options,
                           struct flow_rates *rates);
/* Enter the limits that the rates show into the platform. With a limit, also enter the rate of the whole link. */
void limits_enter(const struct flow_rates *rates, struct platform *platform);
void limits_report(const struct flow_rates *rates, struct text *report);

/* ---- formats.c ---- */

/* Time every lossy wire format on this core, with a vector of at least DEFAULT_SEGMENT `bytes`, and add its costs. */
enum status formats_measure(size_t bytes, struct codings *codings);

/* Time a ring with f16 on vectors of `bytes`. On rank 0, whose platform must be complete, store the share of the
 * processor that the network takes, if that shows. */
enum status formats_measure_network(struct stopwatch *watch, size_t bytes, struct platform *platform);

/* ---- pairs.c ---- */

/* Time all pairs of nodes with vectors of `bytes`, in rounds of disjoint pairs. Rank 0 then calls slow_describe(). */
enum status pairs_measure(const struct stopwatch *watch, size_t bytes, struct platform *platform, struct text *report);

/* ---- slow.c: no clock and no network ---- */

/* Seconds that a ring of two workers takes. */
struct pair_times {
    double round_trip_s; /* with a tiny vector */
    double vector_s;
};

/* Add a measurement with a vector of `bytes`, which must be the same each time. Disturbances only add time, so the
 * link's speed comes from its shortest round trip and its shortest time for the vector. */
void slow_add_times(struct host_link *link, size_t bytes, struct pair_times times);
/* Name the slow nodes and pairs of judged links in `report`. Enter them into platform->unequal. Beside a node
 * of less bandwidth, enter the others' into platform->inter. `names` has one host for each node. */
enum status slow_describe(const struct links *links, host_name *names, struct platform *platform, struct text *report);

/* ---- race.c ---- */

/* Time the schedules that come close to the best on rank 0's platform, with vectors of `bytes`. On rank 0, store in the
 * platform how much slower each one is than simulated. */
enum status race_run(const struct stopwatch *watch, size_t bytes, struct platform *platform, struct text *report);

#endif
