/* module.c - the only symbol that chorale-device-cuda.so exports. */
#include "comm/cuda/device.h"
#include "nn/backend.h"
#include "nn/cuda/libraries.h"

extern const struct backend_ops backend_cuda;
extern const struct device_module chorale_device;

static void share(status_buffer_fn *buffer)
{
    status_share(buffer);
    cuda_device_share(buffer);
}

static enum status open_for_training(const struct device_request *request, struct device **device)
{
    TRY(cuda_device_open(request, device));
    const enum status status = cuda_libraries_check();
    if (status < 0) {
        (*device)->ops->close(*device);
        *device = nullptr;
    }
    return status;
}

__attribute__((visibility("default"))) const struct device_module chorale_device = {
    .version = DEVICE_MODULE_VERSION,
    .share = share,
    .open = open_for_training,
    .backend = &backend_cuda,
};
