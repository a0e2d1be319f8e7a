/* usage.h - records how busy an exchange keeps each kind of resource over time, when it runs alone.
 *
 * The engines log every booking. The summary keeps only the busiest resource of each kind, and joins times of similar
 * use into stages. sharing.h predicts from such summaries how exchanges slow each other down. One thread uses a log. */
#ifndef CHORALE_SIM_USAGE_H
#define CHORALE_SIM_USAGE_H

#include "sim/sim.h"

constexpr int USAGE_PEERS = 4; /* Only the connections to so many of a worker's first peers are logged. */
constexpr int USAGE_STAGES_MOST = 12;

enum usage_kind {
    /* These are in the order of the resources of route.h. */
    USAGE_WORKER_OUT,
    USAGE_NODE_OUT,
    USAGE_SITE_OUT,
    USAGE_WORKER_IN,
    USAGE_NODE_IN,
    USAGE_SITE_IN,
    USAGE_PAIR,
    /* Each worker has one of these. */
    USAGE_PROCESSOR,
    USAGE_COPIES,
    USAGE_ADAPTER_OUT,
    USAGE_ADAPTER_IN,
    USAGE_CONNECTIONS, /* plus the peer's index */
    USAGE_KINDS = USAGE_CONNECTIONS + USAGE_PEERS
};

struct usage_stage {
    double seconds;
    double busy[USAGE_KINDS]; /* the share of the time, from 0 to 1 */
};

struct usage {
    int stages; /* at least 1 */
    struct usage_stage stage[USAGE_STAGES_MOST];
};

enum status usage_log_create(const struct platform *platform, const struct layout *layout, struct usage_log **log);
/* This function and the next three accept NULL. */
void usage_log_destroy(struct usage_log *log);
void usage_log_clear(struct usage_log *log);
/* Log a booking of a resource of route.h. Subtract the latency from the time of a hop behind it, so that all hops of a
 * message fall into one stage. */
void usage_log_hop(struct usage_log *log, size_t resource, double begin_s, double seconds);
/* Log a booking of `share` of a worker's own resource. */
void usage_log_worker(struct usage_log *log, enum usage_kind kind, int worker, double begin_s, double seconds,
                      double share);
/* Summarise an exchange that lasted from 0 to `duration_s`. Fails if the log has run out of memory. */
enum status usage_summarise(struct usage_log *log, double duration_s, struct usage *usage);
/* Return the longest time for which one resource is busy. */
double usage_busiest_s(const struct usage *usage);

#endif
