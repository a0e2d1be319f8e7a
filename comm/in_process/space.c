/* space.c - see space.h. */
#include "comm/in_process/space.h"

#include <stdlib.h>
#include <string.h>

/* Vectors on a GPU are compared in parts, whose size grows from the first to the second value. Most differ at once. */
constexpr size_t PART_LEAST = 1024;
constexpr size_t PART_MOST = (size_t)1 << 20;

enum status space_open(struct device *device, size_t segment, struct space **out)
{
    static const struct transport alone = {.size = 1};
    const struct device_link_request link = {
        .device = device, .transport = &alone, .segment_bytes = segment, .small_bytes = segment};
    TRY(NEW(*out, 1));
    (*out)->device = device;
    TRY(device->ops->event_create(device, &(*out)->event));
    return device_link_open(&link, &(*out)->link);
}

void space_drain(struct space *space)
{
    if (space->event != nullptr)
        (void)!space_wait(space); /* best effort during shutdown */
    device_link_release(space->link, false);
}

void space_close(struct space *space)
{
    if (space == nullptr)
        return;
    device_link_close(space->link);
    space->device->ops->event_destroy(space->event);
    space->device->ops->free(space->device, space->scratch);
    free(space);
}

enum status space_alloc(struct space *space, size_t count, float **values)
{
    const size_t bytes = count * sizeof(float);
    void *memory;
    TRY(space != nullptr ? space->device->ops->alloc(space->device, bytes, &memory) : memory_pages(&memory, bytes));
    *values = memory;
    return STATUS_OK;
}

void space_free(struct space *space, float *values, size_t count)
{
    if (space != nullptr)
        space->device->ops->free(space->device, values);
    else if (values != nullptr)
        memory_pages_release(values, count * sizeof(float));
}

enum status space_copy(struct space *space, float *to, const float *from, size_t count)
{
    if (space != nullptr)
        return space->device->ops->copy(space->device->ops->compute(space->device), to, from, count * sizeof(float));
    memcpy(to, from, count * sizeof(float));
    return STATUS_OK;
}

enum status space_wait(struct space *space)
{
    const struct device_ops *ops = space->device->ops;
    TRY(ops->record(ops->compute(space->device), space->event));
    return ops->wait(space->event);
}

static bool have_equal_bits(const float *a, const float *b, size_t count)
{
    return memcmp((const void *)a, (const void *)b, count * sizeof(float)) == 0;
}

enum status space_equal(struct space *space, const float *a, const float *b, size_t count, bool *equal)
{
    enum status status = STATUS_OK;
    float *copy;
    *equal = a == b || space != nullptr || have_equal_bits(a, b, count);
    if (a == b || space == nullptr)
        return STATUS_OK;
    TRY(NEW(copy, 2 * PART_MOST));
    for (size_t at = 0, most = PART_LEAST; *equal && at < count; at += most, most = PART_MOST) {
        const size_t part = count - at < most ? count - at : most;
        TRY_TO(done, space_copy(space, copy, a + at, part));
        TRY_TO(done, space_copy(space, copy + part, b + at, part));
        TRY_TO(done, space_wait(space));
        *equal = have_equal_bits(copy, copy + part, part);
    }
done:
    free(copy);
    return status;
}

enum status space_scratch(struct space *space, size_t bytes, void **memory)
{
    if (bytes > space->scratch_bytes) {
        space->device->ops->free(space->device, space->scratch);
        space->scratch = nullptr;
        space->scratch_bytes = 0;
        TRY(space->device->ops->alloc(space->device, bytes, &space->scratch));
        space->scratch_bytes = bytes;
    }
    *memory = space->scratch;
    return STATUS_OK;
}
