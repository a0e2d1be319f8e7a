/* driver_stub.h - lets cuDNN plan on a machine without NVIDIA's driver. */
#ifndef CHORALE_TESTS_NN_CUDA_DRIVER_STUB_H
#define CHORALE_TESTS_NN_CUDA_DRIVER_STUB_H

#include <dlfcn.h>
#include <stddef.h>

/* A part of cuDNN 9.28 is linked with the driver. The toolkit's stub has the driver's soname, so it serves once it is
 * loaded. Other versions go without the stub, because it makes them plan several times slower. */
static inline void driver_stub_load_if_needed(void)
{
    const bool has_driver = dlopen("libcuda.so.1", RTLD_LAZY) != nullptr;
    if (!has_driver && dlopen("libcudnn_engines_runtime_compiled.so.9", RTLD_LAZY) == nullptr)
        (void)dlopen(CHORALE_DRIVER_STUB, RTLD_LAZY);
}

#endif
