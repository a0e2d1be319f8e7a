/* explain_buckets.h - what the allreduces of a model's buckets come to: the choices of `auto`, and the rounding error. */
#ifndef CHORALE_ALGOS_EXPLAIN_BUCKETS_H
#define CHORALE_ALGOS_EXPLAIN_BUCKETS_H

#include "algos/plan/traffic.h"

/* Append the distinct choices to `decided`. Unless `sum_error` is NULL, *sum_error is the squared error of the sums
 * relative to their squares, for independent, normally distributed gradients. It is NAN unless pages are sent. */
enum status explain_buckets(const struct traffic_request *request, struct text *decided, double *sum_error);

#endif
