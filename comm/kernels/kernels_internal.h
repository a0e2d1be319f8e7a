/* kernels_internal.h - one set of kernels per instruction set; kernels.c chooses. */
#ifndef CHORALE_COMM_KERNELS_INTERNAL_H
#define CHORALE_COMM_KERNELS_INTERNAL_H

#include <stddef.h>

#include "base/dtype.h"

constexpr int REAL_DTYPES = 2; /* axpy supports only DTYPE_F32 and DTYPE_F64, the first two values of enum dtype */

typedef void combine_kernel(void *out, const void *a, const void *b, size_t count);
typedef void average_kernel(void *out, const void *a, const void *b, size_t count, double divisor);
typedef void axpy_kernel(void *out, const void *a, const void *b, double a_weight, double weight, size_t count);
typedef void scale_kernel(void *out, const void *a, double weight, size_t count);

struct kernel_set {
    const char *name;
    combine_kernel *sum[DTYPE_COUNT], *min[DTYPE_COUNT], *max[DTYPE_COUNT];
    average_kernel *average[DTYPE_COUNT];
    axpy_kernel *axpy[REAL_DTYPES];
    scale_kernel *scale[DTYPE_COUNT]; /* NULL for integers */
};

/* Initialisers for a set whose functions are named SET_OP_DTYPE, in the order of enum dtype. */
#define EACH_DTYPE(stem) stem##_f32, stem##_f64, stem##_i32, stem##_i64, stem##_f16, stem##_bf16
#define KERNELS(set)                                                                                                   \
    .sum = {EACH_DTYPE(set##_sum)}, .min = {EACH_DTYPE(set##_min)}, .max = {EACH_DTYPE(set##_max)},                    \
    .average = {EACH_DTYPE(set##_average)}, .axpy = {set##_axpy_f32, set##_axpy_f64},                                  \
    .scale = {set##_scale_f32, set##_scale_f64, nullptr, nullptr, set##_scale_f16, set##_scale_bf16}

extern const struct kernel_set kernel_set_plain;
extern const struct kernel_set kernel_set_avx2; /* defined on x86-64 only */

#endif
