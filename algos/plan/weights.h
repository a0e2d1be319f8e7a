/* weights.h - the push-sum weights of all workers' vectors.
 *
 * Papers send the weight along with each vector. But weights depend only on the acts and the graph, never on the data.
 * So each worker computes all of them locally, in double precision. Vectors need no extra element, compression cannot
 * round a weight, and dividing by a weight is an ordinary sum with one term. */
#ifndef CHORALE_ALGOS_WEIGHTS_H
#define CHORALE_ALGOS_WEIGHTS_H

#include "algos/plan/plan.h"

/* Allocate the initial weights. weights[vector * workers + rank] belongs to one worker's vector. Use free(). */
enum status weights_create(const struct method_plan *plan, double **weights);
/* Advance all weights by one step. `script` holds the acts of `rank` in that step. Each emit_debias() act in it gets
 * the factor 1 / weight, and each act with a `centring` gets its factor. Returns STATUS_INTERNAL if a divisor is not
 * positive. */
enum status weights_advance(const struct method_plan *plan, struct plan_step when, double *weights, int rank,
                            struct script *script);

/* These do the same for one act: a pass or sum of one worker, or an exchange of all. Updates change no weight. */
enum status weights_assign(const struct method_plan *plan, double *weights, int rank, struct act *act);
void weights_exchange(const struct method_plan *plan, double *weights, const struct act *act);

#endif
