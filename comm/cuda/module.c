/* module.c - the table of chorale-device-cuda-comm.so, which needs only the CUDA runtime. */
#include "comm/cuda/device.h"

extern const struct device_module chorale_device;

[[gnu::visibility("default")]] const struct device_module chorale_device = {
    .version = DEVICE_MODULE_VERSION,
    .share = cuda_device_share,
    .open = cuda_device_open,
};
