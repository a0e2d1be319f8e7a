/* stages.h - the stages of advice_exact(), in their order. Only files in sim/advice/ use it.
 *
 * Each stage fills some fields of the advice. Units, ownership, threads and errors are those of advice.h. */
#ifndef CHORALE_SIM_ADVICE_STAGES_H
#define CHORALE_SIM_ADVICE_STAGES_H

#include "sim/advice/advice.h"

constexpr double MODEL_ERROR = 0.07; /* The ratio of two schedules' times on the same links has this relative error. */

/* ---- search.c ---- */

/* Fill `exact`, but do not sort it. It stays empty if nothing can be simulated. Without `quick`, also fill `today`,
 * `rivals`, `has_ahead` and `ahead`, and add to `untried`. */
enum status advice_search(const struct advice_request *request, bool quick, struct advice *advice);

/* ---- advice.c ---- */

/* True if a simulated row is within `tie_margin_s` of the winner. */
bool advice_ties(const struct advice *advice, const struct candidate *row);
/* True if nothing could gain ADVICE_LEAST_GAIN over a simulated row. */
bool advice_hides_exchange(const struct candidate *row);

/* ---- limit.c ---- */

/* Fill `fault`, `mended_step_s` and `slowed_step_s`. */
enum status advice_find_faults(const struct advice_request *request, struct advice *advice);
/* Fill `serial`, and `gain`, `assumed` and `limit` for the winner, and add to `untried`. */
enum status advice_find_limit(const struct advice_request *request, struct advice *advice);
/* Fill `bound` and `invent`. This needs the limit. */
enum status advice_find_bound(const struct advice_request *request, struct advice *advice);

#endif
