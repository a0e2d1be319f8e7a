/* explain_method.h - describes a training method for `chorale explain`. The description is derived from the acts. */
#ifndef CHORALE_ALGOS_EXPLAIN_METHOD_H
#define CHORALE_ALGOS_EXPLAIN_METHOD_H

#include "algos/plan/plan.h"

/* Append the method's properties and its acts. Each exchange is followed by the computation that can hide it. */
enum status explain_method(const struct method_plan *plan, struct text *text);
/* Return how many vectors of the model's size a worker needs, with an optimizer that has no second moment. */
int explain_memory(const struct method_plan *plan);

#endif
