/* Checks that reductions are bit-identical to comm/kernels/kernels.c. */
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "base/half.h"
#include "comm/kernels/kernels.h"
#include "support_kernels.h"

static const size_t counts[] = {0, 1, 3, 8, 17, 1003};

static void store_number(enum dtype dtype, void *x, size_t i, double value)
{
    switch (dtype) {
    case DTYPE_F32:
        ((float *)x)[i] = (float)value;
        break;
    case DTYPE_F64:
        ((double *)x)[i] = value;
        break;
    case DTYPE_I32: /* large, so that sums wrap around */
        ((int32_t *)x)[i] = (int32_t)(value * 2e9);
        break;
    case DTYPE_I64:
        ((int64_t *)x)[i] = (int64_t)(value * 9e18);
        break;
    case DTYPE_F16:
        ((uint16_t *)x)[i] = f16_from_f32((float)value);
        break;
    default:
        ((uint16_t *)x)[i] = bf16_from_f32((float)value);
    }
}

/* Mix in signed zeros, infinities and denormals, and for min and max also NaN. */
static double operand(enum reduce_op op, int term, size_t i)
{
    static const double odd[] = {0.0, -0.0, INFINITY, 1e-40, -1.0, NAN};
    const size_t kinds = op == REDUCE_MIN || op == REDUCE_MAX ? 6 : 5;
    if (i % 4 == 1 && (i + (size_t)term) % 3 != 0)
        return odd[(i / 4 + (size_t)term) % kinds];
    return (double)number((uint64_t)term + 1, i);
}

static double finite_operand(enum reduce_op op, int term, size_t i)
{
    const double value = operand(op, term, i);
    return isfinite(value) ? value : -0.5;
}

/* The output aliases term `over`, or none if -1. Arrays are offset by `skip` elements, later terms by `apart` more. */
static void check_reduce(enum dtype dtype, enum reduce_op op, int terms, size_t count, size_t skip, size_t apart,
                         int over)
{
    const size_t size = dtype_size(dtype);
    const double divisor = op == REDUCE_AVG ? (dtype_is_half(dtype) ? 0.75 : 3) : 1;
    const bool whole = dtype == DTYPE_I32 || dtype == DTYPE_I64;
    unsigned char *want = calloc(count + 1, size);
    void *at[CUDA_TERMS_MOST];
    for (int t = 0; t < terms; t++) {
        const size_t begin = skip + (t > 0 ? apart : 0);
        at[t] = (unsigned char *)device((count + begin) * size) + begin * size;
        for (size_t i = 0; i < count; i++)
            store_number(dtype, at[t], i, whole ? finite_operand(op, t, i) : operand(op, t, i));
    }
    memcpy(want, at[0], count * size);
    for (int t = 1; t < terms; t++)
        kernel_reduce(dtype, op, want, want, at[t], count, t == terms - 1 ? divisor : 1);
    unsigned char *dst = over >= 0 ? at[over] : (unsigned char *)device((count + skip) * size) + skip * size;
    DONE(cuda_reduce(nullptr, dtype, op, dst, (const void *const *)at, terms, count, divisor));
    cr_assert_eq(memcmp(dst, want, count * size), 0, "%s %s of %d terms, %zu at %zu", dtype_name(dtype),
                 reduce_op_name(op), terms, count, skip);
    free(want);
    devices_release();
}

static void check_reductions(enum dtype dtype, enum reduce_op op)
{
    for (size_t k = 0; k < countof(counts); k++) {
        check_reduce(dtype, op, 2, counts[k], 0, 0, 0);
        check_reduce(dtype, op, 2, counts[k], 3, 0, 1);
        check_reduce(dtype, op, 3, counts[k], 1, 2, -1);
    }
    check_reduce(dtype, op, 7, 100, 0, 0, 4);
    check_reduce(dtype, op, CUDA_TERMS_MOST, 50, 5, 0, -1);
}

Test(kernels_collective, reductions_have_the_bits_of_the_host)
{
    EACH_ORDER(order)
    for (int dtype = 0; dtype < DTYPE_COUNT; dtype++) {
        for (int op = 0; op < REDUCE_OP_COUNT; op++)
            check_reductions((enum dtype)dtype, (enum reduce_op)op);
    }
}

Test(kernels_collective, refuses_invalid_reductions)
{
    void *x = device(sizeof(double));
    const void *term[] = {x, x};
    for (int d = 0; d < DTYPE_COUNT; d++) {
        const enum dtype dtype = (enum dtype)d;
        REFUSED(cuda_reduce(nullptr, dtype, REDUCE_SUM, x, term, 1, 1, 1));
        REFUSED(cuda_reduce(nullptr, dtype, REDUCE_SUM, x, term, CUDA_TERMS_MOST + 1, 1, 1));
        REFUSED(cuda_reduce(nullptr, dtype, REDUCE_OP_COUNT, x, term, 2, 1, 1));
    }
    REFUSED(cuda_reduce(nullptr, DTYPE_COUNT, REDUCE_SUM, x, term, 2, 1, 1));
    devices_release();
}

static void check_products(enum dtype dtype, size_t count, size_t skip, double weight)
{
    const size_t size = dtype_size(dtype), bytes = (count + skip) * size;
    unsigned char *a = device(bytes), *b = device(bytes), *got = device(bytes), *want = calloc(count + 1, size);
    a += skip * size, b += skip * size, got += skip * size;
    for (size_t i = 0; i < count; i++) {
        store_number(dtype, a, i, operand(REDUCE_SUM, 0, i));
        store_number(dtype, b, i, finite_operand(REDUCE_SUM, 1, i));
    }
    if (dtype < DTYPE_I32) {
        kernel_axpy(dtype, want, a, b, 1, weight, count);
        DONE(cuda_axpy(nullptr, dtype, got, a, b, weight, count));
        cr_assert_eq(memcmp(got, want, count * size), 0, "axpy %s %zu", dtype_name(dtype), count);
    } else {
        REFUSED(cuda_axpy(nullptr, dtype, got, a, b, weight, count));
    }
    kernel_scale(dtype, want, a, weight, count);
    DONE(cuda_scale(nullptr, dtype, a, a, weight, count));
    cr_assert_eq(memcmp(a, want, count * size), 0, "scale %s %zu", dtype_name(dtype), count);
    free(want);
    devices_release();
}

Test(kernels_collective, products_have_the_bits_of_the_host)
{
    static const enum dtype dtypes[] = {DTYPE_F32, DTYPE_F64, DTYPE_F16, DTYPE_BF16};
    EACH_ORDER(order)
    for (size_t d = 0; d < countof(dtypes); d++) {
        for (size_t k = 0; k < countof(counts); k++) {
            check_products(dtypes[d], counts[k], 0, 1.0 / 3);
            check_products(dtypes[d], counts[k], 1, -0.7);
        }
    }
    REFUSED(cuda_scale(nullptr, DTYPE_I32, nullptr, nullptr, 2, 1));
}

/* The ranges differ in length and in alignment. Each destination ends at a guard page, after one untouched element. */
static void check_gather(enum dtype dtype, int ranges)
{
    const size_t size = dtype_size(dtype);
    void *to[CUDA_TERMS_MOST];
    const void *from[CUDA_TERMS_MOST];
    size_t count[CUDA_TERMS_MOST];
    for (size_t k = 0; k < (size_t)ranges; k++) {
        const size_t skip = 1 + k % 3, apart = k % 2;
        count[k] = counts[(countof(counts) - 1 + k) % countof(counts)];
        unsigned char *source = (unsigned char *)device((count[k] + skip + apart) * size) + (skip + apart) * size;
        for (size_t i = 0; i < count[k]; i++)
            store_number(dtype, source, i, number(k, i));
        from[k] = source;
        to[k] = (unsigned char *)device((count[k] + skip) * size) + skip * size;
        ((unsigned char *)to[k])[-1] = 7;
    }
    DONE(cuda_gather(nullptr, dtype, to, from, count, ranges));
    for (int k = 0; k < ranges; k++) {
        cr_assert_eq(memcmp(to[k], from[k], count[k] * size), 0, "%s, range %d", dtype_name(dtype), k);
        cr_assert_eq(((unsigned char *)to[k])[-1], 7);
    }
    devices_release();
}

Test(kernels_collective, one_kernel_copies_the_ranges_of_all_peers)
{
    static const enum dtype dtypes[] = {DTYPE_F32, DTYPE_I64, DTYPE_BF16};
    EACH_ORDER(order)
    for (size_t d = 0; d < countof(dtypes); d++) {
        check_gather(dtypes[d], 1);
        check_gather(dtypes[d], 7);
        check_gather(dtypes[d], CUDA_TERMS_MOST);
    }
    REFUSED(cuda_gather(nullptr, DTYPE_F32, nullptr, nullptr, nullptr, 0));
    REFUSED(cuda_gather(nullptr, DTYPE_F32, nullptr, nullptr, nullptr, CUDA_TERMS_MOST + 1));
}
