/* gpu.c - see gpu.h. */
#include "comm/library/gpu.h"

#include "base/clock.h"

constexpr int POLL_NS = 10000;

enum status gpu_open(struct gpu *gpu, int number)
{
    const struct device_module *module = nullptr;
    TRY(device_module_load("cuda", DEVICE_COMMUNICATES, &module));
    return module->open(&(struct device_request){.number = number}, &gpu->opened);
}

void gpu_close(struct gpu *gpu)
{
    if (gpu->opened != nullptr)
        gpu->opened->ops->close(gpu->opened);
    gpu->opened = nullptr;
}

enum status gpu_note_input(struct gpu *gpu, void *stream, struct device_event **event)
{
    struct device *device = atomic_load(&gpu->device);
    if (device == nullptr)
        return fail(STATUS_USAGE, "allreduce: the group has no GPU: call chorale_use_gpu() first");
    TRY(device->ops->event_create(device, event));
    return device->ops->record_native(stream, *event);
}

void gpu_forget_input(struct gpu *gpu, struct device_event *event)
{
    if (event != nullptr)
        atomic_load(&gpu->device)->ops->event_destroy(event);
}

static enum status copy(struct device *device, struct gpu_elements to, struct gpu_elements from, size_t count)
{
    const struct device_ops *ops = device->ops;
    if (to.dtype == from.dtype)
        return ops->copy(ops->compute(device), to.memory, from.memory, count * dtype_size(to.dtype));
    return ops->convert(ops->compute(device), to.dtype, to.memory, from.dtype, from.memory, count);
}

enum status gpu_load(struct gpu *gpu, struct comm *comm, struct device_event *event, struct gpu_elements from,
                     enum dtype dtype, size_t count)
{
    struct device *device = gpu->opened;
    const size_t bytes = count * dtype_size(dtype);
    if (bytes > gpu->bytes) {
        comm_device_free(comm, gpu->vector);
        gpu->vector = nullptr;
        gpu->bytes = 0;
        TRY(comm_device_alloc(comm, bytes, &gpu->vector));
        gpu->bytes = bytes;
    }
    TRY(device->ops->order(device->ops->compute(device), event));
    return count > 0 ? copy(device, (struct gpu_elements){gpu->vector, dtype}, from, count) : STATUS_OK;
}

enum status gpu_store(const struct gpu *gpu, struct gpu_elements to, enum dtype dtype, size_t count, double deadline_s)
{
    struct device *device = gpu->opened;
    const uint64_t until = deadline_after(deadline_s);
    enum status status;
    if (count > 0)
        TRY(copy(device, to, (struct gpu_elements){gpu->vector, dtype}, count));
    while ((status = device->ops->query_queue(device->ops->compute(device))) == STATUS_AGAIN) {
        if (deadline_passed(until))
            return fail(STATUS_TIMEOUT, "the GPU has not finished a copy within %g s: check it with nvidia-smi",
                        deadline_s);
        clock_sleep_ns(POLL_NS);
    }
    return status;
}
