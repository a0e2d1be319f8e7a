/* verify_method.h - tests a training method on the toy problem of toy.h, for one team.
 *
 * plan_create() has already checked the rules of method.h, with equal values on all workers. These tests run the real
 * matrices with different values on each worker. They are tests, not proofs. */
#ifndef CHORALE_ALGOS_VERIFY_METHOD_H
#define CHORALE_ALGOS_VERIFY_METHOD_H

#include "algos/plan/plan.h"

#define VERIFY_TOY_WORKERS 64
#define VERIFY_SHUFFLE_WORKERS 5
#define VERIFY_TOY_STEPS 20000 /* The toy is skipped if the warm-up and one period take more steps. */

struct method_check {
    const char *name, *claim;
    /* NULL for the checks that plan_create() makes. Sets *exception if the check does not apply. */
    enum status (*test)(const struct method_plan *plan, const char **exception);
};
constexpr int METHOD_CHECKS = 14;
extern const struct method_check method_checks[METHOD_CHECKS];

/* Run all checks. exceptions[i] becomes NULL if check i has passed, or a string literal that explains why it was
 * skipped. A failed check returns STATUS_INTERNAL, and the message names it. */
enum status verify_method(const struct method_plan *plan, const char *exceptions[METHOD_CHECKS]);

#endif
