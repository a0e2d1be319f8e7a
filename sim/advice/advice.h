/* advice.h - ranks the ways to train one model on one platform.
 *
 * Closed forms estimate every exact algorithm with every bucket size. The most promising candidates, and the usual
 * baselines, are then simulated within a fixed amount of work, so results are repeatable. Only simulated candidates are
 * ranked. The winner is simulated again without each of its costs, to find the limit.
 *
 * The work is limited so that an answer takes seconds on any number of workers. advice.c has the budgets. A candidate
 * is costly if it needs more than a million simulated events. The limits lead to these simplifications:
 *
 * - A costly candidate is simulated for its first step only.
 * - A promising candidate can be too costly to simulate at all. It is named as `ahead` if its estimate is more than 5 %
 *   below the best simulated step, because it may be the fastest.
 * - A costly method can lose its bf16 row, or get an algorithm that is cheaper to simulate. If it is still too costly,
 *   `untried` names it.
 * - DDP's defaults can be too costly to simulate, and so can the removal of a cost.
 * - From 512 workers on, costly removals are skipped once one removal has saved over half of all communication. No
 *   other cost can then be the limit.
 * - From 512 workers on, gossip is simulated with segments of about a sixteenth of the model. Long segments save many
 *   events, and hardly change the time of a mixing. */
#ifndef CHORALE_SIM_ADVICE_ADVICE_H
#define CHORALE_SIM_ADVICE_ADVICE_H

#include "sim/advice/costs.h"
#include "sim/advice/trust.h"
#include "sim/invent/bound.h"

#define ADVICE_NEAR_IDEAL 0.95               /* from this efficiency on, nothing limits training */
#define ADVICE_LEAST_GAIN 0.01               /* step times that differ by less than this fraction always tie */
#define ADVICE_DDP_BUCKET ((size_t)25 << 20) /* PyTorch's default */
enum { ADVICE_NAME = 160 };

struct advice_request {
    struct sim_train_request train; /* its spec, bucket, overlap and wire format are ignored; it needs a layout */
    /* The model runs in PyTorch, where a method exchanges after the backward pass. If nothing on the platform was
     * measured, `ring` stands for DDP's own allreduce. */
    bool script;
    bool gpu;                   /* PyTorch's bf16 hook needs NCCL, and so a GPU */
    const struct platform *ddp; /* the platform of DDP's own allreduce; NULL for that of `train` */
};

struct candidate {
    char spec[ADVICE_NAME];
    const char *wire;
    size_t bucket; /* bytes; BUCKET_WHOLE goes without overlap */
    bool overlap;
    size_t segment;    /* bytes; 0 for the request's */
    int steps;         /* 0 for the steady state; else only so many were affordable */
    bool ddp;          /* DDP's own allreduce runs it */
    bool method;       /* the spec is a training method */
    bool derived;      /* it runs on links that were derived from a library's times */
    double segments;   /* the work of simulating one exchange */
    uint64_t schedule; /* a hash of the ops of a few workers; 0 for a library */
    double estimate_s; /* the closed form of a step */
    bool baseline;     /* simulated even if its estimate is poor */

    struct sim_train_result result;
    struct trust trust;
    bool tie;           /* its step is within `reach_s` of the best exact one */
    double extra_steps; /* inexact: the share of further steps at which it loses to that candidate */
};

struct candidates {
    struct candidate *row; /* the fastest first, but the derived ones after all others */
    size_t count, capacity;
};

struct advice {
    struct candidate today; /* DDP's defaults; its step_s is 0 if it takes too long to simulate */
    struct candidate ahead; /* too long to simulate, but clearly the fastest by its estimate_s; else that is 0 */
    struct candidates exact, inexact;
    struct text untried; /* lines on candidates that may win, but take too long to simulate; or empty */
    double reach_s;      /* the error of a difference to the winner's step */
    double gain[COSTS];  /* the winner's step divided by that without the cost, minus 1; NaN if too long to simulate */
    enum cost limit;     /* the cost with the largest gain, or COSTS if nothing limits the winner */
    struct bound bound;  /* of one allreduce of the whole gradient */
    bool invent;         /* an invented schedule may clearly beat the winner */
};

/* With `quick`, only the two best estimates are simulated, and only `exact` is valid. Call advice_release() even after
 * a failure. */
enum status advice_exact(const struct advice_request *request, bool quick, struct advice *advice) MUST_CHECK;
/* Add the inexact wire formats and methods. A method uses the best schedule that is cheap enough to simulate. */
enum status advice_inexact(const struct advice_request *request, struct advice *advice) MUST_CHECK;
void advice_release(struct advice *advice);
/* Return trust_of() for the largest bucket of a simulated training, as it is on the wire. */
struct trust trust_of_training(const struct sim_train_request *request, const struct sim_train_result *result);

/* ---- estimate.c ---- */

/* Append every exact algorithm and known library with every bucket size, the usual algorithms first. Of
 * algorithms that have the same schedule on this layout, only the first is listed. */
enum status candidates_list(const struct advice_request *request, struct candidates *list) MUST_CHECK;
/* Return the simulation of a candidate, without its spec and wire format. */
struct sim_train_request candidate_request(const struct advice_request *request, const struct candidate *candidate);
bool candidate_sends_bf16(const struct candidate *candidate);

#endif
