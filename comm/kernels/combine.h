/* combine.h - the weighted sum of f32 vectors that training methods use (ACT_COMBINE in algos/method.h). */
#ifndef CHORALE_COMM_COMBINE_H
#define CHORALE_COMM_COMBINE_H

#include <stddef.h>

/* Compute to[i] = factor[0] * from[0][i] + ... for i in [begin, end), adding 1 to 4 terms from left to right.
 * `to` may be among `from`. One term with factor 1 copies the bits. Returns false if a result is not finite. */
bool combine_range(float *to, int terms, const float *factor, const float *const *from, size_t begin, size_t end);
bool all_finite(const float *values, size_t count);

#endif
