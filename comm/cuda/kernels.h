/* kernels.h - C interface to the CUDA kernels of the collectives.
 *
 * Every function launches on `stream` and returns without allocating or synchronising. Any thread may call it. It
 * returns the cudaError_t of its launches, or CUDA_BAD_ARGUMENT (cudaErrorInvalidValue). Errors inside a kernel
 * surface in later calls. A count of 0 is valid.
 *
 * Pointers are device addresses unless noted, and need only element alignment. Results called "bit-identical" can still
 * differ in the sign and payload of a computed NaN. */
#ifndef CHORALE_COMM_CUDA_KERNELS_H
#define CHORALE_COMM_CUDA_KERNELS_H

#ifdef __cplusplus
extern "C" {
#endif

#include <stddef.h>

#include "algos/page_job.h"
#include "base/dtype.h"

#pragma GCC visibility push(default)

typedef struct CUstream_st *cuda_stream; /* cudaStream_t, without the toolkit's headers */

constexpr int CUDA_BAD_ARGUMENT = 1;

/* ---- conversions ---- */

/* Convert between f32, f16 and bf16 through f32, rounding to nearest even. Bit-identical to base/half.h. The ranges
 * must not overlap, but `to` may equal `from` if both types have the same size. */
[[nodiscard]] int cuda_cast(cuda_stream stream, enum dtype to_type, void *to, enum dtype from_type, const void *from,
                            size_t count);

/* ---- collectives ---- */

constexpr int CUDA_TERMS_MOST = 16;

/* dst = ((term[0] op term[1]) op term[2]) ..., element by element. REDUCE_AVG divides the result by `divisor`.
 * Bit-identical to pairwise kernel_reduce() calls (comm/kernels/kernels.h) for every type and operator. The host array `term`
 * has 2 to CUDA_TERMS_MOST device pointers. `dst` may equal a term, but must not overlap one partly. */
[[nodiscard]] int cuda_reduce(cuda_stream stream, enum dtype dtype, enum reduce_op op, void *dst,
                              const void *const *term, int terms, size_t count, double divisor);
/* cuda_axpy() computes dst = a + weight * b in f32 or f64. cuda_scale() computes dst = weight * a in any float type.
 * Both are bit-identical to the host versions in comm/kernels/kernels.h. `dst` may alias `a` or `b`. */
[[nodiscard]] int cuda_axpy(cuda_stream stream, enum dtype dtype, void *dst, const void *a, const void *b,
                            double weight, size_t count);
[[nodiscard]] int cuda_scale(cuda_stream stream, enum dtype dtype, void *dst, const void *a, double weight,
                             size_t count);

/* Copy count[k] elements from from[k] to to[k], for 1 to CUDA_TERMS_MOST ranges that do not overlap, in one kernel. The
 * three arrays are host memory. */
[[nodiscard]] int cuda_gather(cuda_stream stream, enum dtype dtype, void *const *to, const void *const *from,
                              const size_t *count, int ranges);

/* Run all jobs in one kernel. `jobs` is host memory. Bit-identical to the formats' functions in algos/codecs. */
[[nodiscard]] int cuda_code_pages(cuda_stream stream, const struct page_jobs *jobs);

#pragma GCC visibility pop

#ifdef __cplusplus
}
#endif

#endif
