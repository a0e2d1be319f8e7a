/* verify_gathering.h - tests a method with a gathering on random timelines, for one team.
 *
 * The simulator makes lists of meetings with random stragglers and network speeds. In half of them, as many workers die
 * as the quorum allows, and some return. One element of the toy problem (algos/verify/toy.h) then follows each list. */
#ifndef CHORALE_SIM_VERIFY_GATHERING_H
#define CHORALE_SIM_VERIFY_GATHERING_H

#include "algos/plan/meetings.h"

struct gathering_check {
    const char *name, *claim;
    /* Sets *exception if the check does not apply to the plan. */
    enum status (*test)(const struct method_plan *plan, const struct meetings *list, const char **exception);
};
constexpr int GATHERING_CHECKS = 6;
extern const struct gathering_check gathering_checks[GATHERING_CHECKS];

/* Run all checks. The results are like those of verify_method(). */
enum status verify_gathering(const struct method_plan *plan, const char *exceptions[GATHERING_CHECKS]);

#endif
