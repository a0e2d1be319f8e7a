/* region.h - owns host memory, device memory, pinned memory and CUDA events, so that one call frees them all. */
#ifndef CHORALE_NN_CUDA_REGION_H
#define CHORALE_NN_CUDA_REGION_H

#include <cuda_runtime_api.h>

#include "base/memory.h"
#include "comm/machine/device.h"

/* Initialise as {.device = device}. Not thread-safe. */
struct cuda_region {
    struct device *device;
    struct region host; /* for NEW_IN() */
    struct cuda_resource *newest;
    size_t device_bytes; /* device memory currently allocated */
};

/* Allocate `bytes` zeroed bytes of device memory or pinned host memory, and store the address in `pointer`. */
#define DEVICE_ALLOC(region, pointer, bytes) cuda_region_alloc(region, &(pointer), bytes, false)
#define PINNED_ALLOC(region, pointer, bytes) cuda_region_alloc(region, &(pointer), bytes, true)
enum status cuda_region_alloc(struct cuda_region *region, void *pointer_address, size_t bytes, bool pinned);
enum status cuda_region_event(struct cuda_region *region, unsigned flags, cudaEvent_t *event);

/* Free one block of device memory early and set *memory to NULL. Does nothing if *memory is NULL. */
void cuda_region_free(struct cuda_region *region, void **memory);
/* Free everything. Queued work that uses the region must be complete. */
void cuda_region_release(struct cuda_region *region);

#endif
