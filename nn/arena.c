/* arena.c - see arena.h. */
#include "nn/arena.h"

#include <string.h>

enum status arena_create(const struct arena_space *space, size_t count, float **arena)
{
    const size_t bytes = count * sizeof(float);
    void *memory = nullptr;
    *arena = nullptr;
    if (space->device != nullptr)
        TRY(comm_device_alloc(space->comm, bytes, &memory));
    else
        TRY(comm_alloc(space->comm, bytes, &memory));
    *arena = memory;
    return STATUS_OK;
}

void arena_destroy(const struct arena_space *space, float *arena)
{
    if (space->device != nullptr)
        comm_device_free(space->comm, arena);
    else
        comm_free(space->comm, arena);
}

enum status arena_copy(const struct arena_space *space, float *to, const float *from, size_t count)
{
    struct device *device = space->device;
    if (device == nullptr) {
        memcpy(to, from, count * sizeof(float));
        return STATUS_OK;
    }
    const struct device_ops *ops = device->ops;
    struct device_queue *queue = ops->compute(device);
    struct device_event *done = nullptr;
    enum status status = STATUS_OK;
    TRY(ops->event_create(device, &done));
    TRY_TO(out, ops->copy(queue, to, from, count * sizeof(float)));
    TRY_TO(out, ops->record(queue, done));
    TRY_TO(out, ops->wait(done));
out:
    ops->event_destroy(done);
    return status;
}
