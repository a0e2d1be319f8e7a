/* prediction.h - acts for a method that computes its gradients at predicted weights. method.c defines them. */
#ifndef CHORALE_ALGOS_PREDICTION_H
#define CHORALE_ALGOS_PREDICTION_H

#include "algos/method.h"

/* Like emit_pass(), but compute the gradient at an own vector that starts as the parameters. All passes of a run must
 * use the same vector. */
void emit_pass_at(struct script *script, int vector);
/* Set `to` to what an update with `gradient` would make of PARAMETERS. The model and the optimizer's state stay as they
 * are, and vector `spare` is overwritten. Optimizers with more state than MOMENTUM, such as AdamW, are refused. */
void emit_prediction(struct script *script, int to, int gradient, int spare);

#endif
