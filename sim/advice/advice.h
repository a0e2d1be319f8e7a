/* advice.h - ranks the ways to train one model on one platform.
 *
 * Closed forms estimate every exact algorithm with every bucket size and overlap. The most promising candidates, and the usual
 * baselines, are then simulated within a fixed amount of work, so results are repeatable. Only simulated candidates
 * whose schedule is proved (algos/verify/similar.h) are ranked. The winner is simulated again without each of its costs, to find the limit.
 *
 * The work is limited so that an answer takes seconds on any number of workers. budgets.h has the limits. A candidate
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
 * - From 512 workers on, and for very large models, gossip is simulated with segments of about a sixteenth of the
 *   model. Long segments save many events, and hardly change the time of a mixing.
 *
 * Times are in seconds. An advice owns its lists and its text. It points to the request's named specs,
 * and to its platform's curves. The functions
 * keep no state, so threads may work on different advices. A candidate that the simulator refuses is left out. Any
 * other failure of the simulator, and a lack of memory, is returned. */
#ifndef CHORALE_SIM_ADVICE_ADVICE_H
#define CHORALE_SIM_ADVICE_ADVICE_H

#include "sim/advice/candidate.h"
#include "sim/advice/costs.h"
#include "sim/advice/faults.h"
#include "sim/invent/bound.h"

constexpr double ADVICE_NEAR_IDEAL = 0.95; /* from this efficiency on, nothing limits training */
constexpr double ADVICE_LEAST_GAIN = 0.01; /* step times that differ by less than this fraction always tie */

enum flow_limit { LIMIT_CONNECTION, LIMIT_ADAPTER, FLOW_LIMITS };

/* A step divided by the step without a limit, minus 1. It is 0 for a library's times, and NaN if too long to simulate. */
struct flow_gain {
    double today, winner;
};

struct advice {
    struct candidate today;   /* DDP's defaults; not `simulated` if that takes too long */
    struct candidate serial;  /* the same without overlap; `simulated` only if nothing limits the winner */
    struct candidates rivals; /* DDP's defaults with each other algorithm that NCCL may use; all are simulated */
    bool has_ahead;
    struct candidate ahead; /* if has_ahead: too long to simulate, but clearly the fastest by its estimate_s */
    /* All rows are simulated, and in the order of candidates_sort_by_step(). The first exact row is the winner. */
    struct candidates exact, inexact;
    struct text untried; /* lines on candidates that may win, but take too long to simulate; or empty */
    double tie_margin_s; /* the error of a difference to the winner's step */
    double gain[COSTS];  /* the winner's step divided by that without the cost, minus 1; NaN if too long to simulate */
    enum cost limit;     /* the cost with the largest gain, or COSTS if nothing limits the winner */
    bool assumed[COSTS]; /* the winner's costs that rest on assumed figures; such a `limit` proves nothing */
    struct flow_gain flow_gain[FLOW_LIMITS];
    struct fault fault[FAULT_KINDS];   /* in the measurements behind today's step */
    double mended_step_s[FAULT_KINDS]; /* today's step without each fault; NaN if that is unknown */
    double slowed_step_s;              /* today's step with the slow hosts of a fault; NaN if that is unknown */
    struct bound bound;                /* of one allreduce of the whole gradient */
    bool invent;                       /* an invented schedule may clearly beat the winner */
};

/* Return the unsimulated candidate of the request's own spec, bucket, overlap and wire format. */
struct candidate advice_given(const struct advice_request *request);
/* Replace *way by the best candidate of a quick search, if that gains ADVICE_LEAST_GAIN, or if *way cannot be simulated.
 * A zeroed *way is no rival. If nothing can be simulated, the result is the best estimate. */
enum status advice_improve(const struct advice_request *request, struct candidate *way);

/* Fill all of the advice but `inexact`. Returns STATUS_REFUSED if no candidate can be simulated. Call advice_release()
 * even after a failure. */
enum status advice_exact(const struct advice_request *request, struct advice *advice);
/* Add the inexact wire formats and methods, after advice_exact() has succeeded. A method uses the best schedule that is
 * cheap enough to simulate. */
enum status advice_inexact(const struct advice_request *request, struct advice *advice);
void advice_release(struct advice *advice);

/* Return the best exact way that was simulated. It exists once advice_exact() has succeeded. */
const struct candidate *advice_winner(const struct advice *advice);
/* Return cost_is_assumed() for a simulated row. */
bool advice_assumes(const struct advice_request *request, const struct candidate *row, enum cost cost);
/* True if today is simulated, and no exact way gains ADVICE_LEAST_GAIN over it. */
bool advice_today_suffices(const struct advice *advice);
/* True if the simulated `row` is faster than `other`, or slower by less than ADVICE_LEAST_GAIN. */
bool advice_keeps_up(const struct candidate *row, const struct candidate *other);

#endif
