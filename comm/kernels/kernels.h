/* kernels.h - reduction of element ranges, with run-time dispatch (AVX2 where the processor has it, else plain C).
 *
 * Both paths give the same bits. The types f16 and bf16 are computed in f32 and rounded to nearest even. In min and
 * max, any NaN operand gives the default quiet NaN, and -0 is below +0. So all operators commute bit for bit, except
 * for the NaN payload of a sum.
 *
 * Arrays need only the alignment of their element type. `out` may equal `a` or `b` but must not partly overlap them.
 */
#ifndef CHORALE_COMM_KERNELS_H
#define CHORALE_COMM_KERNELS_H

#include <stddef.h>

#include "base/dtype.h"

/* out[i] = a[i] (op) b[i]. REDUCE_AVG divides the sum by `divisor`; other operators ignore it. Integer sums wrap
 * around, and quotients truncate. The divisor must be positive. It must be a whole number for integer types, and
 * exactly representable in f32 for floating-point types. */
void kernel_reduce(enum dtype dtype, enum reduce_op op, void *out, const void *a, const void *b, size_t count,
                   double divisor);

/* To average 16-bit floats without overflow, multiply each input by mean_scale() and divide the sum by mean_divisor().
 * The scale is 2^-ceil(log2 workers). The divisor is workers * scale, which has no rounding error. */
double mean_scale(int workers);
double mean_divisor(int workers);

/* out[i] = a_weight * a[i] + weight * b[i], for f32 and f64 only, without fused multiply-add. */
void kernel_axpy(enum dtype dtype, void *out, const void *a, const void *b, double a_weight, double weight,
                 size_t count);
/* out[i] = weight * a[i], not for integers. */
void kernel_scale(enum dtype dtype, void *out, const void *a, double weight, size_t count);

/* "AVX2" or "C". */
const char *kernel_name(void);
/* For tests: force the plain C path (true) or go back to the best one (false). Not thread-safe. */
void kernel_force_plain(bool plain);

#endif
