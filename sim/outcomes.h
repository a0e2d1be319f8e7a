/* outcomes.h - the outcome of one bucket's exchange on a network that carries no other. Only files in sim/ use it.
 *
 * An outcome depends only on the schedule and on the relative times of workers and ports. Most buckets repeat an earlier
 * case, so outcomes are cached. An array of times has one element per worker, followed by one per resource (route.h). */
#ifndef CHORALE_SIM_OUTCOMES_H
#define CHORALE_SIM_OUTCOMES_H

#include "algos/plan/plan.h"
#include "base/memory.h"
#include "sim/usage.h"

/* Exchanges with equal patterns run the same operations. */
struct pattern {
    const struct carrier *carrier;
    uint64_t phase;
    size_t count; /* floats */
    bool out_of_place;
    bool is_fresh; /* see plan_links.h */
};

struct outcome {
    struct pattern pattern;
    struct act act;
    double *before_s, *after_s; /* when workers and ports are free, relative to the earliest start of any worker */
    double duration_s;          /* from the last start to the last end */
    size_t *sent;               /* bytes sent by each worker */
    struct sim_result result;
    uint64_t user; /* the latest exchange that has asked for it */
    /* The remaining fields are for an outcome in which all workers start together on free ports. */
    bool is_aligned;
    struct usage *usage;
    uint32_t rounds;    /* 0 for a library */
    unsigned in_flight; /* see overlap_in_flight(); 0 unless `limits_in_flight` is set */
    bool fans_out;      /* see sim_work_fans_out(); false unless `in_flight` exceeds 1 */
};

struct outcomes {
    struct sim_request request;
    const struct method_plan *plan;
    size_t workers, times;
    bool as_library;       /* see struct sim_train_request */
    bool limits_in_flight; /* as forward overlap does */
    uint64_t forgotten;    /* The outcomes of exchanges up to this one may be replaced. The caller raises it. */
    uint64_t events;
    unsigned engines;
    bool could_drift; /* see struct sim_train_result */

    /* The remaining fields are private. */
    struct region *region;
    struct outcome **cache;
    size_t count, capacity;
    size_t replaced; /* counts the entries that were tried for replacement */
};

/* `region` owns all memory. `plan` supplies the layout and must outlive the outcomes. */
void outcomes_init(struct outcomes *outcomes, const struct sim_request *request, const struct method_plan *plan,
                   struct region *region);

struct outcome_query {
    uint64_t exchange;
    struct pattern pattern;
    const struct act *act;
    const double *before_s; /* as in struct outcome; NULL = all are 0 */
    double now_s;           /* the time to which before_s is relative, which bounds its rounding errors */
};

/* Find or simulate an outcome. It stays valid until `forgotten` reaches the query's exchange. */
enum status outcomes_find(struct outcomes *outcomes, const struct outcome_query *query, const struct outcome **outcome);
/* True if an exchange begins when the last worker joins it, and holds all workers and ports until it ends. */
bool outcomes_is_call(const struct outcomes *outcomes, const struct carrier *carrier);

#endif
