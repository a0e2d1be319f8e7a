/* acts.h - runs the acts of a training method on one worker. It drives algos/plan/agenda.h and owns the method's vectors.
 *
 * Updates and sums run in the calling thread, or in the GPU's compute queue. Exchanges run in the background. */
#ifndef CHORALE_NN_TRAIN_ACTS_H
#define CHORALE_NN_TRAIN_ACTS_H

#include "algos/plan/agenda.h"
#include "comm/exchange/exchange.h"
#include "nn/arena.h"
#include "nn/train/step/optimizer.h"

/* Dynamic loss scaling lets the caller discard a step's gradient. */
struct acts_screen {
    /* Inspect the whole gradient of `step`; it may be overwritten. NULL turns the screening off. If `shared` is set,
     * this is the mean that an update is about to apply, and it is equal on all workers. Otherwise it is this worker's
     * own gradient, and no act has read it yet. */
    enum status (*inspect)(void *context, uint64_t step, float *gradient, bool shared);
    bool (*discarded)(void *context, uint64_t step); /* true: updates with the gradient of `step` are left out */
    void *context;
};

/* Everything in the request must stay valid until the last step. */
struct acts_request {
    const struct method_plan *plan;
    struct exchanges *exchanges;
    struct arena_space space;
    struct optimizer *optimizer; /* NULL with --device=replay, which skips updates and sums */
    bool squares;                /* the optimizer needs the vector SQUARES */
    int accumulate;              /* if above 1, a pass computes this many gradients and averages them */
    enum overlap overlap;        /* OVERLAP_FORWARD excludes clipping and `screen` */
    struct timeline *timeline;   /* may be NULL */
    uint64_t first;              /* the first step to run */
    struct acts_screen screen;
};

/* Compute the gradient, and hand `watch` to the backend. No act uses the gradient's first element before this callback
 * returns, so the callback can still overwrite that element with a NaN. */
typedef enum status acts_pass(void *context, uint64_t step, const float *parameters, float *gradient,
                              const struct gradient_watch *watch);

struct acts;

/* Return the number of model-sized arenas that acts_create() allocates. */
int acts_arenas(const struct acts_request *request);
/* All vectors start as zeros. Before the first step, the caller fills them through acts_vector(). */
enum status acts_create(const struct acts_request *request, struct acts **acts);
/* Accepts NULL. The GPU must be idle. If `in_flight` is set, the arenas are left for comm_close() to free. */
void acts_destroy(struct acts *acts, bool in_flight);

/* Collective. Run a step, or the acts that follow the last step. Returns when PARAMETERS is up to date and all
 * exchanges have started. Exchanges that only later steps need stay in flight. With OVERLAP_FORWARD, it does not wait for
 * PARAMETERS, and sets report.lags. */
enum status acts_step(struct acts *acts, struct plan_step when, acts_pass *pass, void *context);
/* Collective. Bring PARAMETERS and the moving average up to date, and clear report.lags. */
enum status acts_catch_up(struct acts *acts);
/* After a step, compute average = keep * average + (1 - keep) * PARAMETERS. Each bucket is added as soon as it is up to
 * date. `average` must be the same in all calls. */
enum status acts_average(struct acts *acts, struct plan_step when, float *average, float keep);
/* Collective. Complete all acts that are still in flight. This does not change the results of later steps. */
enum status acts_settle(struct acts *acts);
bool acts_are_settled(const struct acts *acts); /* no act is in flight */
/* Run one pass, update or sum on whole vectors. A run uses either this function or acts_step(). Here vectors never
 * share memory, so the caller may write them between acts. */
enum status acts_perform(struct acts *acts, const struct act *act, struct plan_step when, acts_pass *pass,
                         void *context);

/* Return the memory of a vector, or NULL if the run does not need the vector. The address can change in each step.
 * PARAMETERS may be read between steps unless report.lags is set, and the other vectors after acts_settle(). Vectors may
 * be written only before the first step, because they can share memory later. */
float *acts_vector(const struct acts *acts, int vector);
struct agenda_state *acts_state(struct acts *acts); /* valid before the first step, and after acts_settle() */

struct acts_report {
    /* False once a gradient or sum was not finite; the run must then end. Unless facts.replicated is set, a CPU
     * sends nothing more, so its peers stay finite. A GPU reports later, through optimizer_finite(). */
    bool finite;
    uint64_t failed_step; /* the earliest step whose update or sum has cleared `finite`, or UINT64_MAX */
    bool lags;            /* the latest step's updates may be incomplete, and to a different extent on each worker */
    bool late_gradient;   /* the latest update applied the gradient of an earlier step */
    uint64_t inside_ns;   /* time of the updates and sums that the host ran during the latest pass */
};
const struct acts_report *acts_report(const struct acts *acts);

#endif
