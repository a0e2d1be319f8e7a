/* sim.h - simulation of schedules.
 *
 * An event queue drives one schedule interpreter (algos/interpreter/progression.h) per worker. A
 * fast engine (rounds.h) replaces it wherever both give the same times. Results are bitwise repeatable. */
#ifndef CHORALE_SIM_SIM_H
#define CHORALE_SIM_SIM_H

#include <stddef.h>
#include <stdint.h>

#include "algos/codec.h"
#include "algos/method.h"
#include "algos/plan/overlap.h"
#include "algos/schedule.h"
#include "algos/spec.h"
#include "base/formats/profile.h"
#include "base/inject.h"
#include "base/status.h"
#include "sim/platform/platform.h"

/* A progress callback, called every 65536 events. `done` rises from `from` to `from + part`, so that several
 * simulations can share one progress bar. If `part` is 0, one simulation fills the whole bar. */
struct sim_progress {
    void (*call)(void *context, double done);       /* may be NULL */
    void (*expect)(void *context, double segments); /* called with an estimate before each exchange; may be NULL */
    void *context;
    double from, part;
};

/* With overlap_reduction, workers behave as in a real run. They send eagerly and reduce while other messages are in
 * flight. Without it, they follow the textbook alpha-beta model. Rounds run one after another, and a message moves only
 * when both sides are ready (rendezvous).
 *
 * Copying or scaling a byte costs as much as reducing it. */
struct sim_request {
    const struct platform *platform;
    const struct layout *layout;    /* node of each worker; NULL = the platform's layout */
    size_t segment;                 /* segment size in bytes; 0 = messages are not split */
    unsigned window;                /* limit on posted receives per peer and channel; 0 = the default of 4 */
    bool overlap_reduction;         /* see above                                         */
    const struct wire_format *wire; /* for f32 elements; NULL = no compression. */
    bool out_of_place;              /* the output has its own buffer */
    bool all_adapters;              /* A worker can use all adapters of its node, as NCCL's channels do. */
    bool events_only;               /* never use the fast engine */
    uint64_t events_most;           /* the simulation is refused after so many events; 0 = no limit */
    const int *site_of;     /* each node's site, below the number of nodes; NULL = consecutive nodes form the sites */
    const int *node_number; /* the platform's number of each node; NULL = the layout's. It needs `site_of`. */
    /* The times when the sim_resources() become free, which a simulation reads and advances. NULL = all are free. */
    double *port_free_s;
    struct usage_log *usage; /* receives all bookings (usage.h); may be NULL */
    struct sim_progress progress;
};

/* Return the number of ports. Each worker, node and site has one for sending and one for receiving. */
size_t sim_ports(const struct layout *layout);
/* Return the number of ports and of the platform's pairs, which are numbered after them. */
size_t sim_resources(const struct platform *platform, const struct layout *layout);
/* Return the request's segment size, or 0 if the platform sends whole messages. */
size_t sim_segment(const struct sim_request *request);
unsigned sim_window(const struct sim_request *request); /* the request's, or the default */

/* Find what a schedule adds to each byte between nodes: its own measured cost, or the fanout cost, or 0. */
enum status sim_extra_cost(const struct platform *platform, const struct shape *shape, const struct layout *layout,
                           double *seconds_per_byte);

/* Return a copy of `request` whose progress reports cover only the range [from, from + part] of the progress bar. */
struct sim_request sim_part(const struct sim_request *request, double from, double part);

enum sim_engine { SIM_EVENT = 1, SIM_SWEEP = 2, SIM_FOLDED = 4 };

struct sim_result {
    double time_s;          /* until the last worker is done */
    double first_s;         /* until the first worker is done */
    uint64_t events;        /* the fast engine counts one for each segment that it follows */
    unsigned engines;       /* the enum sim_engine of all that ran */
    size_t messages, bytes; /* totals over all workers */
    size_t launches;        /* likewise: the kernels and copies, if the platform charges CUDA calls */
    double coder_s;         /* the longest time for which one GPU codes pages */
    double wall_s;          /* how long simulating took */
};

/* Return the slowest engine that ran: "event", "sweep" or "folded". */
const char *sim_engine_name(const struct sim_result *result);

/* Simulate a schedule on `count` elements of `size` bytes. Worker r starts at start_s[r] (NULL = all at 0) and finishes
 * at done_s[r] (may be NULL). A deadlock is STATUS_INTERNAL. Beyond the limits in work.h, returns STATUS_REFUSED. */
enum status sim_schedule(const struct sim_request *request, const struct shape *shape, size_t count, size_t size,
                         const double *start_s, double *done_s, struct sim_result *result);

/* One of several exchanges of floats. The arrays are those of sim_schedule(). */
struct sim_call {
    struct shape *shape;
    size_t count;
    unsigned in_flight; /* A worker starts it only while it runs fewer than so many; 0 = no limit. */
    const double *start_s;
    double *done_s;
};

/* Simulate exchanges that each worker starts in order, and that share all ports and processors. This follows every
 * message, and leaves out a platform's costs of staging and of libraries. The request must have a layout. Sets only
 * `time_s`, `events` and `engines`. */
enum status sim_schedules(const struct sim_request *request, const struct sim_call *call, size_t calls,
                          struct sim_result *total);

/* Predict the time for `count` elements by interpolating between simulations of the two nearest powers of two.
 * Simulating `count` directly could make a larger vector seem faster, because the message order varies with size. All
 * workers start together. Sets only `time_s`, `events`, `engines` and `wall_s`. */
enum status sim_time(const struct sim_request *request, const struct shape *shape, size_t count, size_t size,
                     struct sim_result *result);

/* The end of a step, for a caller that adds exchanges of its own. The arrays have one element per worker. */
struct sim_step {
    uint64_t step;                  /* equals the number of steps after the final acts, which have no pass */
    const double *began_s, *factor; /* a worker's pass began then, and took factor x compute_s */
    double compute_s;
    double *clock_s; /* when each worker ends the step; the caller may raise these */
    size_t *bytes;   /* sent by all workers so far; the caller may raise it */
};

/* A span of one worker's timeline. Passes and waits lie within their step, and a wait can lie within a forward pass. */
struct sim_interval {
    enum sim_activity { SIM_STEP, SIM_FORWARD, SIM_BACKWARD, SIM_WAIT, SIM_SUM, SIM_EXCHANGE } kind;
    int worker;
    uint64_t step;
    size_t slot; /* of an exchange: its index within the step x the number of buckets + its bucket */
    double from_s, to_s;
};

/* A callback for all intervals of a run with fixed partners, in no particular order. */
struct sim_trace {
    void (*call)(void *context, const struct sim_interval *interval); /* may be NULL */
    void *context;
};

/* A training run to simulate. `profile` supplies compute times. `spec` selects how and when workers communicate. */
struct sim_train_request {
    struct sim_request network;
    const struct spec *spec; /* an algorithm such as ring, or a training method such as gossip */
    const struct profile *profile;
    const size_t *tensor; /* floats in each tensor of the model; without tensors, the profile's layers are used */
    size_t tensors;
    int workers, batch; /* batch per worker */
    int accumulate;     /* batches per step; 0 means 1 */
    int steps;          /* steps to simulate, including up to 2 for warm-up; 0 = find the steady state */
    uint64_t seed;      /* for random graphs and for vary= */
    size_t bucket;      /* bytes, BUCKET_WHOLE or BUCKET_TENSOR. Tensors are never split. */
    bool joins_tiny;    /* see buckets_join_tiny(); it does not apply to DDP's buckets */
    enum overlap overlap;
    /* Each allreduce runs as a library's call does: it begins when the last worker joins, and ends for all at once. An
     * algorithm's buckets are those of DDP. */
    bool as_library;
    const struct inject *inject; /* stragglers, varying passes, deaths and joins; may be NULL */
    /* With fixed partners, sim_clock_run() calls this after each step, and again if it repeats one. May be NULL. */
    enum status (*after_step)(void *context, const struct sim_step *step);
    void *context;
    struct sim_trace trace;
};

struct sim_train_result {
    double step_s, compute_s, exposed_s; /* means per worker and step; exposed_s is the wait for communication */
    double images_per_s, efficiency;     /* efficiency = the time of an undisturbed pass / step_s */
    double slowest_steps_per_s;
    double others_steps_per_s;  /* the mean over all workers but the slowest; NaN for one worker */
    size_t bytes_sent_per_step; /* see algos/plan/traffic.h; includes the warm-up if request.steps is set */
    double messages_per_step;   /* sent, as a mean over the workers; 0 for a library, a gathering or deaths */
    double launches_per_step;   /* likewise for the kernels and copies of the exchanges; 0 unless they are charged */
    uint64_t counted_steps;     /* the means cover this many steps */
    double run_s;               /* if request.steps is set, the end of the run after the method's final acts */
    struct cycle cycle;         /* of the method */
    const char *library;        /* "nccl" or "mpi" if the method exchanges by one, else NULL */
    size_t bucket_bytes;        /* of the largest bucket, as f32 */
    bool asynchronous;          /* the method has a gathering */
    bool could_drift;           /* an allreduce lacks TRAIT_EQUAL_BITS, so real workers would reject it */
    struct sim_result totals;   /* for the whole run, until the last worker finishes */
};
enum status sim_train(const struct sim_train_request *request, struct sim_train_result *result);

/* Find the bandwidth between nodes at which training reaches `efficiency`, to about 0.1 %. The rest of the platform is
 * unchanged. *bytes_per_s is infinite if no bandwidth suffices, and 0 if nothing is sent between nodes. Returns
 * STATUS_REFUSED for a single node. */
enum status sim_bandwidth(const struct sim_train_request *request, double efficiency, double *bytes_per_s);

#endif
