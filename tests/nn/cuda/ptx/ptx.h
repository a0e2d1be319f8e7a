/* ptx.h - runs the PTX that nvcc made of the kernels on the host.
 *
 * translate.py turns each kernel into a C function that runs one thread. Every register is a `reg`. runtime.cpp answers
 * the calls of nvcc's launch code, and runs these functions on the fibers of the shim (../shim/shim.h).
 *
 * The process aborts on a misaligned access, an access beyond the launch's shared memory, and a launch that exceeds
 * __launch_bounds__. As on a GPU, f32 arithmetic returns one canonical NaN. Unlike on a GPU, ex2.approx is as exact as
 * exp2f(), and an integer division by zero traps.
 */
#ifndef CHORALE_TESTS_NN_CUDA_PTX_H
#define CHORALE_TESTS_NN_CUDA_PTX_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef uint64_t reg;

struct ptx_thread {
    const char *kernel;
    unsigned index[4][3]; /* %tid, %ctaid, %ntid and %nctaid */
    char *shared;
    size_t shared_bytes;
};

/* A kernel or a function. `arguments` point to its parameters, and a function's `result` to room for a `reg`. */
typedef void ptx_function(const struct ptx_thread *thread, void **arguments, void *result);

/* Announce a kernel's translation, and the most threads that a block of it may have. */
void ptx_add(const char *name, ptx_function *run, unsigned threads);
/* Print both texts and abort. */
__attribute__((noreturn)) void ptx_fault(const char *where, const char *what);

/* `number` identifies the instruction, because all threads must wait at the same one. */
void ptx_barrier(const struct ptx_thread *thread, int number);
uint32_t ptx_butterfly(const struct ptx_thread *thread, uint32_t value, uint32_t lanes, uint32_t clamp, uint32_t mask,
                       int number);
uint32_t ptx_read_lane(const struct ptx_thread *thread, uint32_t value, uint32_t lane, uint32_t clamp, uint32_t mask,
                       int number);
int32_t ptx_warp_sum(const struct ptx_thread *thread, int32_t value, uint32_t mask, int number);
int32_t ptx_warp_max(const struct ptx_thread *thread, int32_t value, uint32_t mask, int number);

/* Check an access and return its place on the host. */
void *ptx_global(reg address, size_t bytes);
void *ptx_shared(const struct ptx_thread *thread, uint32_t offset, size_t bytes);

/* Convert between registers and numbers. */
float ptx_from_f16(reg bits);
float ptx_from_f32(reg bits);
double ptx_from_f64(reg bits);
reg ptx_to_bf16(float value);
reg ptx_to_f16(float value);
reg ptx_to_f32(float value);
reg ptx_to_f64(double value);

/* These instructions have no operator in C. */
uint32_t ptx_reverse(uint32_t word);                                     /* brev */
reg ptx_insert(reg field, reg into, uint32_t position, uint32_t length); /* bfi */
uint32_t ptx_permute(uint32_t low, uint32_t high, uint32_t selectors);   /* prmt */
float ptx_fma_down(float a, float b, float c);                           /* fma.rm */
float ptx_exp2(float x);                                                 /* ex2.approx.ftz */
uint32_t ptx_increment(uint32_t *counter, uint32_t most);                /* atom.inc */
double ptx_max(double a, double b);
double ptx_clamp(double x, double least, double most); /* for cvt.rzi; NaN becomes 0 */

/* The names of the kernels that nvcc's objects have registered. NULL follows the last. */
const char *ptx_kernel(size_t k);
/* Every process appends the name of each kernel that it runs to the file in this environment variable. */
#define PTX_LOG "CHORALE_PTX_LOG"

#ifdef __cplusplus
}
#endif

#endif
