/* ensemble.h - all workers of a training method in one process, with the bits of a real run.
 *
 * An ensemble owns the workers' vectors and performs the method's sums and exchanges. Exchanges run the real schedules
 * and wire formats in memory. The ensemble knows no model and no optimizer, so it hands passes and updates to the caller:
 *
 *   ensemble_run_to(ensemble, steps);
 *   while ((status = ensemble_next(ensemble, &turn, &turns)) >= 0 && turns > 0)
 *       perform turn[0] to turn[turns - 1], in any order or in parallel;
 *
 * After this loop the ensemble is at rest. The caller can then read vectors, or set the next goal.
 * Equal vectors share their memory. Synchronous workers therefore need only a gradient each, and one update for all.
 * The functions are not thread-safe. After a failure, the ensemble can only be read and destroyed. */
#ifndef CHORALE_COMM_ENSEMBLE_H
#define CHORALE_COMM_ENSEMBLE_H

#include "algos/plan/plan_links.h"
#include "algos/plan/traffic.h"

struct device;
struct ensemble;
struct meetings;

/* A GPU that holds all vectors, also those of the caller. Its work follows that in the compute queue, and precedes later
 * work. The ensemble then does not check whether values are finite. */
struct ensemble_gpu {
    struct device *device; /* NULL for host memory */
    void *context;
    /* Enqueue what combine_range() computes. */
    enum status (*combine)(void *context, float *to, int terms, const float *factor, const float *const *from,
                           const struct bucket *range);
};

/* Everything except `start` must outlive the ensemble. */
struct ensemble_request {
    const struct method_plan *plan;
    const struct bucket *bucket; /* from buckets_cut() with plan->facts.fragments; they define the vectors' length */
    size_t buckets;
    /* Formats such as top-k encode each segment alone, so their bits depend on its size. Segment 0 means 256 KiB. */
    struct encoding encoding;
    const float *start;              /* the initial parameters */
    bool squares;                    /* the optimizer needs the vector SQUARES */
    bool own_momentum;               /* the optimizer does not use the vector MOMENTUM */
    const struct meetings *meetings; /* the list that an asynchronous run follows; NULL for fixed partners */
    struct ensemble_gpu gpu;         /* needs a segment that is not 0 */
};

/* Returns STATUS_REFUSED for an external library, and for schedules and wire formats that a real run refuses. */
enum status ensemble_create(const struct ensemble_request *request, struct ensemble **ensemble);
void ensemble_destroy(struct ensemble *ensemble); /* accepts NULL */
/* Check one exchange of `count` floats as ensemble_create() does. */
enum status ensemble_check_exchange(const struct ensemble_request *request, const struct act *act, size_t count);

/* ---- running ---- */

/* Set the goal. It counts the steps of each worker from the start, or the entries of the list of meetings.
 * The final acts of a list are left to ensemble_finish(). */
void ensemble_run_to(struct ensemble *ensemble, uint64_t goal);
/* Set the last goal, which is to perform the acts that follow the last step. All steps must be complete.
 * With fixed partners, a step that has only offered its passes is dropped. */
void ensemble_finish(struct ensemble *ensemble, double rate);

enum turn_kind {
    TURN_PASS,   /* Write the `gradient` at `parameters`, which are read-only. Then set `rate`. */
    TURN_UPDATE, /* Run the optimizer on `parameters`, `momentum` and `squares`. The `gradient` is read-only. */
    TURN_JOIN    /* The worker has copied the vectors of `donor`. Copy other state, such as batch-norm statistics. */
};

struct turn {
    enum turn_kind kind;
    int rank;
    uint64_t step;   /* the worker's own step, from 0 */
    double rate;     /* the learning rate of this step; the caller sets it in the PASS, and the UPDATE repeats it */
    size_t entry;    /* PASS, JOIN: the index in the list of meetings, if there is one */
    uint64_t number; /* UPDATE: counts the worker's updates from 1 */
    bool for_all;    /* UPDATE: all workers share these vectors, so only rank 0 gets the turn */
    int donor;       /* JOIN: this worker has no turn in the same group */
    float *parameters, *gradient, *momentum, *squares; /* whole vectors, aligned to 64 bytes; NULL if unused */
};

/* Complete the previous group of turns and get the next one, which is valid until the next call. A group has at most
 * one turn per worker, in rank order, and holds either only passes or none. *turns is 0 at the goal.
 * Returns STATUS_FORMAT if a gradient or sum is not finite. */
enum status ensemble_next(struct ensemble *ensemble, struct turn **turn, int *turns);

/* ---- results ---- */

/* Return a persistent vector, valid until ensemble_next(). Workers that share the vector return the same address. */
const float *ensemble_vector(const struct ensemble *ensemble, int rank, int vector);

/* Find out whether two vectors of the ensemble's length have the same bits. */
enum status ensemble_equal(struct ensemble *ensemble, const float *a, const float *b, bool *equal);

struct ensemble_worker {
    bool alive;
    uint64_t step;                /* its current step; at rest, the next one with fixed partners */
    size_t bytes_sent;            /* payload of all its exchanges so far */
    struct codec_statistics wire; /* compression losses of these exchanges */
};
const struct ensemble_worker *ensemble_worker(const struct ensemble *ensemble, int rank);

/* Replace the caller's vector[rank] of each living worker by their mean, as the trainer's exchanges_mean() does. The
 * vectors must be distinct. The bytes are not counted. */
enum status ensemble_mean(struct ensemble *ensemble, float *const *vector, size_t count);
/* Store that mean of the living workers' PARAMETERS in `average`. The workers' own vectors do not change. */
enum status ensemble_average(struct ensemble *ensemble, float *average);

/* ---- checkpoints with fixed partners, at rest or before the first act of a step is complete ---- */

/* Call this after the plan was replaced by one with the same vectors and routes. */
enum status ensemble_replan(struct ensemble *ensemble);

/* The caller may read and write this state. */
uint64_t *ensemble_updates(struct ensemble *ensemble, int rank);
double *ensemble_weights(struct ensemble *ensemble);              /* algos/plan/weights.h */
uint32_t *ensemble_runs(struct ensemble *ensemble, size_t route); /* one per bucket; see algos/plan/plan_routes.h */
float *ensemble_residual(struct ensemble *ensemble, size_t route, int rank); /* NULL without error feedback */
const struct plan_links *ensemble_slots(const struct ensemble *ensemble);
struct link_state ensemble_links(const struct ensemble *ensemble, int rank); /* All ranks get the same flags. */

/* `data` needs no alignment. Workers that get equal data share it again. */
enum status ensemble_set_vector(struct ensemble *ensemble, int rank, int vector, const void *data);
/* All workers must get the same step. Goals still count only the steps that this ensemble has run. */
enum status ensemble_set_step(struct ensemble *ensemble, int rank, uint64_t step);

#endif
