/* training.h - a simulated training run with fixed partners, step by step. Only files in sim/ use it. */
#ifndef CHORALE_SIM_TRAINING_H
#define CHORALE_SIM_TRAINING_H

#include "sim/clock.h"
#include "sim/network.h"

struct training {
    const struct sim_train_request *request;
    struct region region; /* owns all arrays except `bucket` */
    struct method_plan *plan;
    struct agenda *agenda;
    struct network network;
    size_t workers;

    struct bucket *bucket;
    size_t buckets;
    double compute_s;   /* one pass, without --inject */
    double *computed_s; /* for each bucket, the time from the start of a pass until the bucket is released */
    double *needed_s;   /* the same until the pass first reads the bucket */
    double forward_s;   /* the same until its last backward pass begins */

    double *clock_s, *pass_began_s, *pass_factor; /* one per worker */
    double mixing_s;                              /* each worker's time for the sums of vectors in this step */
    double waited_s;                              /* summed over the workers */
    struct dependency *dependency;                /* arenas x buckets */
    uint64_t *team_latest;                        /* teams x buckets: the latest exchange */
    uint64_t holds_starts;            /* the latest exchange that must end before all others can have started */
    uint64_t step;                    /* the current one */
    double *before_s;                 /* scratch space: the clocks before a wait */
    double *step_began_s, *stalled_s; /* one per worker; the latter is for the current forward pass */

    uint64_t bytes, byte_steps; /* the sum of each step's maximum over the workers, and the number of these steps */
    uint64_t exchanges;         /* bucket exchanges in all steps, for progress reports */
};

/* Cut the request's model into buckets. They are those of PyTorch's DDP if the profile says so, or if `library` is true,
 * except with forward overlap, which DDP lacks. The caller frees *buckets, even after a failure. */
enum status training_cut(const struct sim_train_request *request, bool library, uint32_t fragments,
                         struct bucket **buckets, size_t *count);
/* True if only one exchange runs at a time, as with a library's calls. */
bool training_runs_in_turn(const struct sim_train_request *request);
/* Check the request, and create the plan and the buckets. Call training_close() even after a failure. */
enum status training_open(const struct sim_train_request *request, struct training *training);
void training_close(struct training *training);
/* Announce the number of steps, before the first one. Progress reports need it. */
enum status training_expect(struct training *training, uint64_t steps);

/* Advance clock_s from the start of a step to its end. As in the trainer, a step ends when the parameters are up to
 * date. With forward overlap, it ends when its exchanges have been handed to the network. */
enum status training_step(struct training *training, uint64_t step);
/* Run the acts that follow the last of `steps` steps, and wait for all exchanges. */
enum status training_finish(struct training *training, uint64_t steps);
/* Drop the exchanges in flight, and set all clocks to `time_s`. */
void training_restart(struct training *training, double time_s);

/* sim_clock_run() for a training that was just opened. It is defined in clock.c. */
enum status training_run(struct training *training, struct sim_clock *clock);

#endif
