/* advice.h - ranks the ways to train one model on one platform.
 *
 * Closed forms estimate every exact algorithm with every bucket size. The most promising candidates, and the usual
 * baselines, are then simulated within a fixed amount of work, so results are repeatable. Only simulated candidates are
 * ranked. The limit, the ties and the changes of order scale simulated times by the closed forms. */
#ifndef CHORALE_SIM_ADVICE_ADVICE_H
#define CHORALE_SIM_ADVICE_ADVICE_H

#include "sim/advice/trust.h"
#include "sim/sim.h"

#define ADVICE_NEAR_IDEAL 0.95 /* from this efficiency on, nothing limits training */
enum { ADVICE_NAME = 160 };

struct candidate {
    char spec[ADVICE_NAME];
    const char *wire;
    size_t bucket; /* bytes; BUCKET_WHOLE goes without overlap */
    bool overlap;
    size_t segment;               /* bytes; 0 for the request's */
    int steps;                    /* 0 for the steady state; else only so many were affordable */
    double latency_s, s_per_byte; /* the closed form of one exchange */
    double segments;              /* the work of simulating one exchange */
    uint64_t schedule;            /* a hash of the ops of a few workers; 0 for a library */
    double estimate_s;            /* the closed form of a step */
    bool baseline;                /* simulated even if its estimate is poor */

    struct sim_train_result result;
    struct trust trust;
    double scale;       /* the simulated cost of an exchange, divided by the closed form */
    bool tie;           /* the difference to the best exact candidate is within the error */
    double extra_steps; /* inexact: the share of further steps at which it loses to that candidate */
};

struct candidates {
    struct candidate *row; /* the fastest first */
    size_t count, capacity;
};

struct advice {
    struct candidates exact, inexact;
    size_t estimated;    /* all exact candidates, simulated or not */
    struct text untried; /* lines on candidates that may win, but take too long to simulate; or empty */
    const char *limit;   /* of the winner: "latency", "bandwidth" or "nothing" */
    struct text changes; /* one line for each change that would bring another algorithm to the top */
};

/* The request's spec, bucket, overlap and wire format are ignored; it needs a layout. With `quick`, only the two best
 * estimates are simulated. Call advice_release() even after a failure. */
enum status advice_exact(const struct sim_train_request *request, bool quick, struct advice *advice) MUST_CHECK;
/* Add the inexact wire formats and methods. A method uses the best exact algorithm that is cheap enough to simulate. */
enum status advice_inexact(const struct sim_train_request *request, struct advice *advice) MUST_CHECK;
void advice_release(struct advice *advice);

/* ---- estimate.c ---- */

/* Append every exact algorithm and known library with every bucket size, the usual algorithms first. Of
 * algorithms that have the same schedule on this layout, only the first is listed. */
enum status candidates_list(const struct sim_train_request *request, struct candidates *list) MUST_CHECK;
/* Estimate a step whose latencies and times per byte are multiplied by these factors. */
double candidate_estimate(const struct sim_train_request *request, const struct candidate *candidate, double latency,
                          double per_byte);

#endif
