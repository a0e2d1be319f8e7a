/* support_kernels.h - helpers for kernel tests: guarded memory, test data, comparisons, thread orders. */
#ifndef CHORALE_TESTS_NN_CUDA_SUPPORT_KERNELS_H
#define CHORALE_TESTS_NN_CUDA_SUPPORT_KERNELS_H

#include <criterion/criterion.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include "nn/cuda/kernels.h"
#include "shim.h"

/* kernels_host.c and kernels_gpu.c define these. The second waits for a launch, and returns its CUDA error code. */
void kernels_may_access(void *memory, size_t bytes);
int kernels_finish(int launched);

#define DONE(expression)                                                                                               \
    do {                                                                                                               \
        const int launch_code = kernels_finish(expression);                                                            \
        cr_assert_eq(launch_code, 0, "%s: CUDA error %d", #expression, launch_code);                                   \
    } while (0)
#define REFUSED(expression) cr_assert_eq((expression), CUDA_BAD_ARGUMENT)

/* NOLINTBEGIN(bugprone-macro-parentheses): the arguments are names of variables */

/* Each test body runs in these orders of threads and blocks. */
extern const unsigned orders[4];
#define EACH_ORDER(order)                                                                                              \
    for (const unsigned *order = orders; order < orders + countof(orders) && (shim_set_order(*order), true); order++)

extern const enum dtype storages[3];
#define EACH_STORAGE(type) for (const enum dtype *type = storages; type < storages + countof(storages); type++)

/* NOLINTEND(bugprone-macro-parentheses) */

/* Allocate 16-byte aligned, NaN-filled memory that ends at a guard page. Another guard page precedes it.
 * On a GPU, kernels can access no other memory. */
void *device(size_t bytes);
/* Release all device() arrays. Fail the test if any was written past its end. */
void devices_release(void);

/* Numbers in [-1, 1), by index and seed. */
float number(uint64_t seed, size_t i);

/* Convert between f32 values and device arrays of a storage type. */
void *device_storage(enum dtype type, const float *values, size_t count);
float *device_f32(const float *values, size_t count);
float storage_at(enum dtype type, const void *array, size_t i);
float storage_round(enum dtype type, float value);
/* Return the relative rounding error of a type, 2^-8 for bf16. */
double storage_epsilon(enum dtype type);

/* Assert that the error is at most relative * abs(want) + absolute, or that both are NaN. A failure prints what[i]. */
void expect_near(double got, double want, double relative, double absolute, const char *what, size_t i);

/* The first call stores a result; later calls, in other thread orders, must match its bits. */
struct first_bits {
    void *bits;
};
void expect_same_bits(struct first_bits *first, const void *got, size_t bytes, const char *what);
void first_bits_release(struct first_bits *first);

#endif
