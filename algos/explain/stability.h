/* stability.h - finds methods that diverge at a learning rate that synchronous training tolerates well.
 *
 * A warning is one line without a newline, with the cause and the cures, or nothing. The tests are models of a training,
 * so their result must never refuse a run. docs/methods.md compares them with real trainings.
 */
#ifndef CHORALE_ALGOS_STABILITY_H
#define CHORALE_ALGOS_STABILITY_H

#include "algos/plan/plan.h"

struct sgd_setting {
    double rate, momentum;
    bool nesterov;
};

/* The method's own acts train toy.h on a quadratic loss, from unequal models. That system is linear, so it either settles
 * or grows without bound. Each cure passes the same test. Compression and clipping are not modelled, and very large
 * graphs are not tested. Of asynchronous methods, only stale outer steps are tested. 16 workers take milliseconds. */
enum status stability_warning(const struct method_plan *plan, struct sgd_setting sgd, struct text *warning);

/* Workers that seldom exchange their models do not share the noise of their gradients, so the learning rate must not
 * grow with all of them. Set *workers to the most that it may count, or to 0 for any number. */
enum status stability_scaling_limit(const struct method_plan *plan, bool own_wire, int *workers);

/* Warn if workers train alone for long, at a rate that is too high for their own `batch`. No quadratic shows this. The
 * limit holds for networks without batch norms and without a warm-up. `own_wire` means the method's default format. */
enum status stability_warning_alone(const struct method_plan *plan, struct sgd_setting sgd, int batch, bool own_wire,
                                    struct text *warning);

#endif
