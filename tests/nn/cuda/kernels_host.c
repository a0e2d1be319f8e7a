/* kernels_host.c - on the shim and in translated PTX, a kernel sees all memory and has ended when its launch returns. */
#include "support_kernels.h"

void kernels_may_access([[maybe_unused]] void *memory, [[maybe_unused]] size_t bytes)
{
}

int kernels_finish(int launched)
{
    return launched;
}
