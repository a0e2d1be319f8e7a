/* kernels_gpu.c - runs the suites test_kernels_*.c on a GPU, with nvcc's machine code in place of the shim.
 *
 * The tests read and write their arrays directly, so these are pinned host memory that the GPU maps. A GPU chooses the
 * order of threads by itself: the tests' repetitions then check that it gives equal bits each time. */
#include <cuda_runtime_api.h>

#include "support_kernels.h"

void shim_set_order([[maybe_unused]] unsigned order)
{
}

void kernels_may_access(void *memory, size_t bytes)
{
    if (bytes == 0)
        return;
    const cudaError_t code = cudaHostRegister(memory, bytes, cudaHostRegisterMapped);
    cr_assert_eq(code, cudaSuccess, "mapping %zu bytes: %s", bytes, cudaGetErrorString(code));
}

int kernels_finish(int launched)
{
    return launched != 0 ? launched : (int)cudaDeviceSynchronize();
}
