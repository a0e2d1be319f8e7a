/* region.c - see region.h. */
#include "nn/cuda/region.h"

#include <string.h>

#include "comm/cuda/runtime.h"

/* At most one of `memory`, `pinned` and `event` is set. */
struct cuda_resource {
    void *memory, *pinned;
    cudaEvent_t event;
    size_t device_bytes;
    struct cuda_resource *older;
};

static enum status add_resource(struct cuda_region *region)
{
    struct cuda_resource *resource;
    TRY(NEW_IN(&region->host, resource, 1));
    resource->older = region->newest;
    region->newest = resource;
    return STATUS_OK;
}

enum status cuda_region_alloc(struct cuda_region *region, void *pointer_address, size_t bytes, bool pinned)
{
    struct device *device = region->device;
    TRY(add_resource(region));
    struct cuda_resource *resource = region->newest;
    void **memory = pinned ? &resource->pinned : &resource->memory;
    TRY(pinned ? device->ops->host_alloc(device, bytes, memory) : device->ops->alloc(device, bytes, memory));
    resource->device_bytes = pinned ? 0 : bytes;
    region->device_bytes += resource->device_bytes;
    memcpy(pointer_address, memory, sizeof *memory); /* memcpy() works for any pointer type. */
    return STATUS_OK;
}

enum status cuda_region_event(struct cuda_region *region, unsigned flags, cudaEvent_t *event)
{
    TRY(add_resource(region));
    TRY(cuda_check(cudaEventCreateWithFlags(event, flags), "creating an event"));
    region->newest->event = *event;
    return STATUS_OK;
}

static void release(struct cuda_region *region, struct cuda_resource *resource)
{
    region->device->ops->free(region->device, resource->memory);
    region->device->ops->host_free(region->device, resource->pinned);
    if (resource->event != nullptr)
        (void)cudaEventDestroy(resource->event);
    region->device_bytes -= resource->device_bytes;
    *resource = (struct cuda_resource){.older = resource->older};
}

void cuda_region_free(struct cuda_region *region, void **memory)
{
    for (struct cuda_resource *at = region->newest; at != nullptr && *memory != nullptr; at = at->older) {
        if (at->memory == *memory)
            release(region, at);
    }
    *memory = nullptr;
}

void cuda_region_release(struct cuda_region *region)
{
    for (; region->newest != nullptr; region->newest = region->newest->older)
        release(region, region->newest);
    region_release(&region->host);
}
