/* plan_hash.h - detects whether a method computes the same bits on two layouts. */
#ifndef CHORALE_ALGOS_PLAN_HASH_H
#define CHORALE_ALGOS_PLAN_HASH_H

#include "algos/plan/plan.h"

/* Extend *hash by the ops of all the plan's schedules for `count` floats. */
enum status plan_hash(const struct method_plan *plan, size_t count, uint64_t *hash);

#endif
