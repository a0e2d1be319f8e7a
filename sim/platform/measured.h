/* measured.h - the part of a platform that comes from measurements: the times of NCCL or MPI, and how well the
 * fits held. The struct owns no memory. platform.c describes its lines in a platform file. */
#ifndef CHORALE_SIM_MEASURED_H
#define CHORALE_SIM_MEASURED_H

#include <stdint.h>

#include "base/lines.h"
#include "base/text.h"
#include "sim/logs/measurements.h"

enum { CURVE_POINTS = 48, CURVES_MOST = 16 };

constexpr int SLOW_NAMES_BYTES = 256;
constexpr double SLOW_SHARE_LEAST = 1e-6; /* A platform holds no lower share. */

/* The hosts whose runs of one layout were much slower than the fastest run. */
struct slow_hosts {
    int count;                    /* 0 if there are none */
    char names[SLOW_NAMES_BYTES]; /* as many as fit, with commas between them */
    double share;                 /* of the fastest run's bandwidth, in the slowest run */
    bool only_together;           /* Each was fast with other hosts, so the path between them is slow. */
};

/* A library's allreduce on one number of nodes. Sizes rise, but times can fall. */
struct library_curve {
    char library[24]; /* one of measured_libraries */
    int nodes, workers, points;
    double bytes[CURVE_POINTS], seconds[CURVE_POINTS];
    struct channels channels; /* of the run behind the largest size; a file has them only if some lack GPUDirect RDMA */
    struct slow_hosts slow;   /* The times are not theirs. */
};

/* The range of the rows behind a fit, and its relative errors on rows that were left out. */
struct fit_record {
    int nodes, workers;       /* the most; 0 if there was no such fit */
    double smallest, largest; /* bytes */
    double median, p95;
    double own_median, own_p95; /* of the final fit of schedules on its own rows; a file does not store them */
};

/* A schedule that was timed on one layout. There, its bytes between nodes cost `extra` times the inter link's time per
 * byte more. This replaces the platform's fanout cost. */
struct timed_schedule {
    char spec[64]; /* only for the reader */
    uint32_t hash; /* the low bits of sim_work_hash() */
    double extra;
};
constexpr int TIMED_MOST = 12;

struct measured {
    struct library_curve curve[CURVES_MOST];
    int curves;
    double node_bytes_per_s; /* the nominal rate of a node's interfaces; 0 if unknown */
    struct fit_record library, schedules;
    struct timed_schedule timed[TIMED_MOST];
    int timed_count;
    char conditions[256];
    bool charges; /* schedules on derived links pay the library's overhead */
    /* No file sets these. They change the times of nccl_mpi_exchange(). */
    bool no_overhead, no_transfer;
    double network_speed; /* if not 0, transfers between nodes are so many times as fast */
    int side_by_side;     /* if not 0, so many equal calls share the interfaces of each node */
    /* costs_of_shard() sets these two, which are 0 without shards. */
    int replica_nodes; /* the nodes that the shards of one replica span */
    int node_shards;   /* the different shards on one node */
};

/* Read the current line. Returns STATUS_AGAIN if it begins with another word than library, times, nominal, fit,
 * conditions, derived, schedule, channels or slow. */
enum status measured_read(const struct lines *lines, struct measured *measured);
/* Check the whole after the last line of the file `name`. */
enum status measured_check(const struct measured *measured, const char *name);
void measured_text(const struct measured *measured, struct text *text);
/* Sort `count` > 0 sizes of relative errors, and store their median and 95th percentile. */
void fit_record_errors(struct fit_record *record, double *errors, size_t count);

#endif
