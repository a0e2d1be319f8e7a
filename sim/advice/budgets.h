/* budgets.h - all limits on the work of the advice. Only files in sim/advice/ use it.
 *
 * Work is counted in simulated events, so that the advice does not depend on the machine's speed. advice.h lists what
 * the limits leave out. */
#ifndef CHORALE_SIM_ADVICE_BUDGETS_H
#define CHORALE_SIM_ADVICE_BUDGETS_H

#include "sim/advice/candidate.h"

/* ---- the sizes of one simulation ---- */

constexpr double EVENTS_FREE = 1e5; /* Such small work is done even when the budget is spent. */
constexpr double EVENTS_COSTLY =
    1e6; /* Work above this is costly. Once started, a simulation may always use this much. */
constexpr double EVENTS_ONE = 2.5e6; /* An exact candidate is skipped if it is expected to need more. */

/* From here on, the engine's records exceed the cache, and events take twice as long. */
constexpr int MANY_WORKERS = 512;

static inline bool has_many_workers(const struct advice_request *request)
{
    return request->train.workers >= MANY_WORKERS;
}

/* ---- the search among exact candidates (search.c) ---- */

constexpr double EVENTS_SEARCH = 4.6e6; /* All exact candidates share this budget. */
constexpr double EVENTS_OTHERS =
    2e6; /* This extra budget pays for the first simulation of each algorithm that is no baseline. */
constexpr double EVENTS_QUICK = 4e6;        /* Quick advice has this budget in place of EVENTS_SEARCH, */
constexpr double EVENTS_OTHERS_QUICK = 3e5; /* this one in place of EVENTS_OTHERS, */
constexpr double EVENTS_FREE_QUICK = 1e4;   /* and simulates such small candidates whatever their estimate. */
constexpr double EVENTS_TODAY = 1e7; /* DDP's defaults have this budget, unless they are a ring of many workers. */
constexpr double EVENTS_NAMED =
    4e7; /* Each algorithm that the user has named adds this budget for its first simulations. */

constexpr double HOPELESS =
    2.0; /* A candidate is skipped if its estimate exceeds this multiple of the best step time. */
constexpr double HOPELESS_QUICK = 1.05; /* Quick advice is so strict with algorithms that are no baselines. */
constexpr double FEW_SEGMENTS =
    2e4; /* An algorithm with at most this many segments is simulated with every bucket size. */
enum {
    BUCKET_SIZES_MOST = 3, /* Any other algorithm is simulated with this many bucket sizes. */
    OTHER_ALGORITHMS = 4,  /* This many algorithms are simulated besides the baselines. */
};

/* These predict the events of a candidate. */
constexpr double EVENTS_PER_SEGMENT = 3.5;
constexpr int DISTINCT_EXCHANGES =
    12;                           /* About this many buckets of a step are simulated; the others reuse their times. */
constexpr int EVEN_SIZES = 3;     /* A model without layers has at most so many sizes of buckets. */
constexpr int EVEN_EXCHANGES = 2; /* Equal buckets that run as a library's calls cost about as much as this many. */
constexpr int STEADY_STEPS = 6;   /* sim_train() simulates this many steps of exact training. */

/* ---- the limit (limit.c) ---- */

constexpr double EVENTS_REMOVALS = 7e6; /* On many workers, the simulations without each cost share this budget. */

/* ---- the inexact ways (inexact.c) ---- */

constexpr double EVENTS_METHODS = 3e6;          /* On many workers, the methods share this budget. */
constexpr double EVENTS_METHODS_FEW = 6e7;      /* On fewer workers, they share this one. */
#define EVENTS_METHOD_LEAST (EVENTS_COSTLY / 2) /* With no more than this left, that budget counts as spent. */
#define EVENTS_INNER (EVENTS_ONE / 2)           /* A method prefers an algorithm whose first step needs no more. */
#define EVENTS_INNER_CHEAP (EVENTS_COSTLY / 4)  /* This replaces EVENTS_INNER in a method's second try. */
#define EVENTS_BF16 EVENTS_COSTLY               /* A way that needs more is not simulated again with bf16. */
#define EVENTS_BF16_MANY (EVENTS_COSTLY / 2)    /* This replaces EVENTS_BF16 on many workers. */
constexpr int MIXING_SEGMENTS = 16;             /* If it is costly, gossip sends the model in about so many segments. */

#endif
