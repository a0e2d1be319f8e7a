/* shim.h - runs CUDA kernels on the host; this is the C interface for tests.
 *
 * A C++ compiler builds the unchanged kernels with -DCHORALE_CUDA_SHIM; no toolkit is needed. Blocks run one after
 * another. A block's threads are fibers that switch at barriers and warp operations. Tests choose their order; a
 * result that depends on it reveals a race.
 *
 * The shim aborts with a message on divergent barriers, partial-warp operations and shared memory overruns. Invalid
 * launches return cudaErrorInvalidConfiguration. Shared memory starts as NaN in each block. The shim does not test
 * concurrent blocks, memory ordering or speed. It checks alignment only under UBSan.
 *
 * State is thread-local, so several host threads may launch at once.
 */
#ifndef CHORALE_TESTS_NN_CUDA_SHIM_H
#define CHORALE_TESTS_NN_CUDA_SHIM_H

#ifdef __cplusplus
extern "C" {
#endif

constexpr int SHIM_BAD_CONFIGURATION = 9;

/* Set the order of blocks and threads for this host thread: 0 ascending (default), 1 descending, 2 odd indices
 * first. Any other value seeds a random order that changes after each barrier. */
void shim_set_order(unsigned order);

/* A process-wide hook that takes ownership of each launched kernel. It may call shim_run() later, repeatedly and on
 * any thread, and must finally call shim_release(). Without a hook, kernels run immediately. */
typedef void (*shim_launcher)(void *stream, void *kernel);
void shim_set_launcher(shim_launcher launcher);
void shim_run(void *kernel); /* runs the whole grid */
void shim_release(void *kernel);

#ifdef __cplusplus
}
#endif

#endif
