/* device.h - implements comm/machine/device.h (memory, queues, events) for one GPU with the CUDA runtime.
 *
 * Queues are non-blocking streams; the default stream is never used. Any thread may enqueue work, because every
 * function makes the GPU current in the calling thread.
 */
#ifndef CHORALE_COMM_CUDA_DEVICE_H
#define CHORALE_COMM_CUDA_DEVICE_H

#include <cuda_runtime_api.h>

#include "comm/machine/device.h"

#pragma GCC visibility push(default)

/* Like status_share(), for the library that holds these functions. */
void cuda_device_share(status_buffer_fn *buffer);
/* Open a GPU; close it with device->ops->close(). STATUS_USAGE: no GPU has that number. STATUS_UNAVAILABLE: the
 * driver or GPU is missing or too old. */
enum status cuda_device_open(const struct device_request *request, struct device **device);

/* The stream of device->ops->compute(device). */
cudaStream_t cuda_device_stream(struct device *device);
/* Make the GPU current in this thread. Call this before using its memory, streams or events through the runtime. */
enum status cuda_device_use(const struct device *device);

#pragma GCC visibility pop

#endif
