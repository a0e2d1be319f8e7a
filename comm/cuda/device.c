/* device.c - see device.h. */
#include "comm/cuda/device.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "comm/cuda/kernels.h"
#include "comm/cuda/runtime.h"

enum { LEAST_CAPABILITY = 75, BF16_CAPABILITY = 80 }; /* CUDA 13 supports no GPU below compute capability 7.5 */

struct device_queue {
    struct cuda_device *device;
    cudaStream_t stream;
};

struct device_event {
    struct cuda_device *device;
    cudaEvent_t event;
};

struct cuda_device {
    struct device base;
    struct device_queue compute;
    /* New memory is zeroed on its own stream, because another thread might be capturing `compute` into a CUDA graph. */
    struct device_queue zeroing;
    char gpu[256];
    int driver, runtime; /* CUDA versions; 13000 means 13.0 */
};

static_assert(sizeof(cudaUUID_t) == sizeof((struct device *)nullptr)->identity, "the identity holds a GPU's UUID");
static_assert(sizeof(cudaIpcMemHandle_t) <= sizeof(struct device_export), "an IPC handle fits");
static_assert(DEVICE_TERMS <= CUDA_TERMS_MOST, "DEVICE_TERMS terms must fit into two kernel launches");

static const struct device_ops cuda_ops;

static struct cuda_device *cuda_of(struct device *device)
{
    return (struct cuda_device *)device;
}

void cuda_device_share(status_buffer_fn *buffer)
{
    status_share(buffer);
}

cudaStream_t cuda_device_stream(struct device *device)
{
    return cuda_of(device)->compute.stream;
}

enum status cuda_device_use(const struct device *device)
{
    return cuda_check(cudaSetDevice(device->number), "selecting the GPU");
}

/* ---- opening ---- */

static enum status check_driver(struct cuda_device *device)
{
    TRY(cuda_check(cudaRuntimeGetVersion(&device->runtime), "reading the runtime version"));
    const cudaError_t code = cudaDriverGetVersion(&device->driver);
    if (code != cudaSuccess || device->driver == 0)
        return fail(STATUS_UNAVAILABLE,
                    "device cuda: no NVIDIA driver on this machine: install it, or use --device=cpu");
    return STATUS_OK;
}

static enum status count_gpus(const struct cuda_device *device, int *gpus)
{
    *gpus = 0; /* cudaGetDeviceCount() does not set the count if it fails. */
    const cudaError_t code = cudaGetDeviceCount(gpus);
    if (code == cudaErrorInsufficientDriver)
        return fail(STATUS_UNAVAILABLE,
                    "device cuda: the NVIDIA driver is for CUDA %d.%d, this build is for %d.%d: update the driver",
                    device->driver / 1000, device->driver % 1000 / 10, device->runtime / 1000,
                    device->runtime % 1000 / 10);
    if (code == cudaErrorNoDevice || (code == cudaSuccess && *gpus < 1))
        return fail(STATUS_UNAVAILABLE, "device cuda: the NVIDIA driver finds no GPU: see nvidia-smi and "
                                        "CUDA_VISIBLE_DEVICES");
    if (code != cudaSuccess)
        return fail(STATUS_UNAVAILABLE, "device cuda: can't count the GPUs: %s", cudaGetErrorString(code));
    return STATUS_OK;
}

static enum status choose_gpu(struct cuda_device *device, const struct device_request *request)
{
    int gpus = 0;
    TRY(count_gpus(device, &gpus));
    if (request->number >= gpus)
        return fail(STATUS_USAGE, "device cuda:%d: no such GPU: use 0 to %d", request->number, gpus - 1);
    device->base.number = request->number >= 0 ? request->number : request->local_rank % gpus;
    return STATUS_OK;
}

static enum status check_gpu(struct cuda_device *device)
{
    struct cudaDeviceProp gpu;
    TRY(cuda_check(cudaGetDeviceProperties(&gpu, device->base.number), "reading the GPU's properties"));
    snprintf(device->gpu, sizeof device->gpu, "%s", gpu.name);
    memcpy(device->base.identity, gpu.uuid.bytes, sizeof device->base.identity);
    device->base.pci = (struct topology_pci){.known = true,
                                             .domain = (unsigned)gpu.pciDomainID,
                                             .bus = (unsigned)gpu.pciBusID,
                                             .device = (unsigned)gpu.pciDeviceID};
    device->base.lacks_bf16 = 10 * gpu.major + gpu.minor < BF16_CAPABILITY;
    if (10 * gpu.major + gpu.minor < LEAST_CAPABILITY)
        return fail(STATUS_UNAVAILABLE, "device cuda:%d: %s has compute capability %d.%d: %d.%d or newer is needed",
                    device->base.number, gpu.name, gpu.major, gpu.minor, LEAST_CAPABILITY / 10, LEAST_CAPABILITY % 10);
    return STATUS_OK;
}

static enum status make_stream(struct device_queue *queue, bool first)
{
    int least = 0, greatest = 0;
    TRY(cuda_device_use(&queue->device->base));
    TRY(cuda_check(cudaDeviceGetStreamPriorityRange(&least, &greatest), "reading stream priorities"));
    return cuda_check(cudaStreamCreateWithPriority(&queue->stream, cudaStreamNonBlocking, first ? greatest : least),
                      "creating a stream");
}

enum status cuda_device_open(const struct device_request *request, struct device **device)
{
    *device = nullptr;
    struct cuda_device *made;
    TRY(NEW(made, 1));
    made->base.ops = &cuda_ops;
    made->compute.device = made->zeroing.device = made;
    enum status status;
    TRY_TO(failed, check_driver(made));
    TRY_TO(failed, choose_gpu(made, request));
    TRY_TO(failed, check_gpu(made));
    TRY_TO(failed, make_stream(&made->compute, false));
    TRY_TO(no_zeroing, make_stream(&made->zeroing, false));
    *device = &made->base;
    return STATUS_OK;
no_zeroing:
    (void)cudaStreamDestroy(made->compute.stream);
failed:
    free(made);
    return status;
}

static void cuda_close(struct device *device)
{
    if (device == nullptr)
        return;
    if (cuda_device_use(device) == STATUS_OK) {
        (void)cudaStreamDestroy(cuda_of(device)->compute.stream);
        (void)cudaStreamDestroy(cuda_of(device)->zeroing.stream);
    }
    free(device);
}

static void cuda_describe(const struct device *device, struct text *text)
{
    const struct cuda_device *cuda = (const struct cuda_device *)device;
    text_addf(text, "%s, driver for CUDA %d.%d, CUDA %d.%d", cuda->gpu, cuda->driver / 1000, cuda->driver % 1000 / 10,
              cuda->runtime / 1000, cuda->runtime % 1000 / 10);
}

/* ---- memory ---- */

static enum status no_memory(const struct device *device, size_t bytes)
{
    size_t left = 0, total = 0;
    (void)cudaGetLastError();
    if (cudaMemGetInfo(&left, &total) != cudaSuccess)
        left = total = 0;
    return fail(STATUS_NO_MEMORY,
                "device cuda:%d: out of memory (%zu MiB requested, %zu of %zu MiB free): "
                "use a smaller --batch, or stop other processes on the GPU",
                device->number, (bytes >> 20) + 1, left >> 20, total >> 20);
}

static enum status cuda_alloc(struct device *device, size_t bytes, void **memory)
{
    const cudaStream_t stream = cuda_of(device)->zeroing.stream;
    *memory = nullptr;
    bytes += bytes == 0;
    TRY(cuda_device_use(device));
    const cudaError_t code = cudaMalloc(memory, bytes);
    if (code == cudaErrorMemoryAllocation)
        return no_memory(device, bytes);
    TRY(cuda_check(code, "allocating device memory"));
    enum status status;
    TRY_TO(failed, cuda_check(cudaMemsetAsync(*memory, 0, bytes, stream), "zeroing device memory"));
    TRY_TO(failed, cuda_check(cudaStreamSynchronize(stream), "zeroing device memory"));
    return STATUS_OK;
failed:
    (void)cudaFree(*memory);
    *memory = nullptr;
    return status;
}

static void cuda_free(struct device *device, void *memory)
{
    if (memory != nullptr && cuda_device_use(device) == STATUS_OK)
        (void)cudaFree(memory);
}

static enum status cuda_host_alloc(struct device *device, size_t bytes, void **memory)
{
    *memory = nullptr;
    bytes += bytes == 0;
    TRY(cuda_device_use(device));
    TRY(cuda_check(cudaHostAlloc(memory, bytes, cudaHostAllocPortable), "allocating pinned memory"));
    memset(*memory, 0, bytes);
    return STATUS_OK;
}

static void cuda_host_free(struct device *device, void *memory)
{
    if (memory != nullptr && cuda_device_use(device) == STATUS_OK)
        (void)cudaFreeHost(memory);
}

/* Like cuda_check(), but any failure becomes STATUS_UNAVAILABLE, so that the caller uses its fallback. */
static enum status optional(cudaError_t code, const char *what)
{
    return cuda_check(code, what) < 0 ? STATUS_UNAVAILABLE : STATUS_OK;
}

static enum status cuda_host_register(struct device *device, void *memory, size_t bytes)
{
    TRY(cuda_device_use(device));
    return optional(cudaHostRegister(memory, bytes, cudaHostRegisterPortable), "can't pin host memory");
}

static void cuda_host_unregister(struct device *device, void *memory)
{
    if (cuda_device_use(device) == STATUS_OK)
        (void)cudaHostUnregister(memory);
}

/* ---- sharing memory between processes ---- */

static enum status cuda_export(struct device *device, void *memory, struct device_export *exported)
{
    cudaIpcMemHandle_t handle;
    TRY(cuda_device_use(device));
    memset(exported, 0, sizeof *exported);
    TRY(optional(cudaIpcGetMemHandle(&handle, memory), "can't export memory through CUDA IPC"));
    memcpy(exported->bytes, &handle, sizeof handle);
    return STATUS_OK;
}

static enum status cuda_import(struct device *device, const struct device_export *exported, void **memory)
{
    cudaIpcMemHandle_t handle;
    *memory = nullptr;
    memcpy(&handle, exported->bytes, sizeof handle);
    TRY(cuda_device_use(device));
    return optional(cudaIpcOpenMemHandle(memory, handle, cudaIpcMemLazyEnablePeerAccess),
                    "can't import memory through CUDA IPC");
}

static void cuda_import_release(struct device *device, void *memory)
{
    if (memory != nullptr && cuda_device_use(device) == STATUS_OK)
        (void)cudaIpcCloseMemHandle(memory);
}

/* Return the number that this process has for a GPU, or -1. Workers can differ in CUDA_VISIBLE_DEVICES. */
static int number_of(const unsigned char identity[DEVICE_IDENTITY_BYTES])
{
    int gpus = 0;
    if (cuda_check(cudaGetDeviceCount(&gpus), "counting the GPUs") < 0)
        return -1;
    for (int number = 0; number < gpus; number++) {
        struct cudaDeviceProp gpu;
        const enum status status = cuda_check(cudaGetDeviceProperties(&gpu, number), "reading a GPU's properties");
        if (status == STATUS_OK && memcmp(gpu.uuid.bytes, identity, DEVICE_IDENTITY_BYTES) == 0)
            return number;
    }
    return -1;
}

static enum peer_access cuda_peer_access(struct device *device, const unsigned char identity[DEVICE_IDENTITY_BYTES])
{
    const int peer = number_of(identity);
    int can_access = 0;
    if (peer < 0 ||
        cuda_check(cudaDeviceCanAccessPeer(&can_access, device->number, peer), "asking for peer access") < 0)
        return PEER_ACCESS_UNKNOWN;
    return can_access ? PEER_ACCESS_PRESENT : PEER_ACCESS_MISSING;
}

/* ---- queues and events ---- */

static enum status cuda_queue_create(struct device *device, struct device_queue **queue)
{
    *queue = nullptr;
    struct device_queue *made;
    TRY(NEW(made, 1));
    made->device = cuda_of(device);
    const enum status status = make_stream(made, true);
    if (status < 0)
        free(made);
    else
        *queue = made;
    return status;
}

static void cuda_queue_destroy(struct device_queue *queue)
{
    if (queue == nullptr)
        return;
    if (cuda_device_use(&queue->device->base) == STATUS_OK)
        (void)cudaStreamDestroy(queue->stream);
    free(queue);
}

static struct device_queue *cuda_compute(struct device *device)
{
    return &cuda_of(device)->compute;
}

static void *cuda_native(struct device_queue *queue)
{
    return queue->stream;
}

/* Create an event whose waiters sleep instead of spinning, because a host can have more workers than cores. */
static enum status cuda_event_create(struct device *device, struct device_event **event)
{
    *event = nullptr;
    struct device_event *made;
    TRY(NEW(made, 1));
    made->device = cuda_of(device);
    enum status status;
    TRY_TO(failed, cuda_device_use(device));
    TRY_TO(failed, cuda_check(cudaEventCreateWithFlags(&made->event, cudaEventDisableTiming | cudaEventBlockingSync),
                              "creating an event"));
    *event = made;
    return STATUS_OK;
failed:
    free(made);
    return status;
}

static void cuda_event_destroy(struct device_event *event)
{
    if (event == nullptr)
        return;
    if (cuda_device_use(&event->device->base) == STATUS_OK)
        (void)cudaEventDestroy(event->event);
    free(event);
}

static enum status cuda_record_native(void *stream, struct device_event *event)
{
    TRY(cuda_device_use(&event->device->base));
    return cuda_check(cudaEventRecord(event->event, stream), "recording an event");
}

static enum status cuda_record(struct device_queue *queue, struct device_event *event)
{
    return cuda_record_native(queue->stream, event);
}

static enum status cuda_order(struct device_queue *queue, struct device_event *event)
{
    TRY(cuda_device_use(&queue->device->base));
    return cuda_check(cudaStreamWaitEvent(queue->stream, event->event, 0), "making a stream wait for an event");
}

static enum status check_query(cudaError_t code)
{
    if (code == cudaErrorNotReady) {
        (void)cudaGetLastError(); /* Clear cudaErrorNotReady, or the next kernel launch would report it. */
        return STATUS_AGAIN;
    }
    return cuda_check(code, "waiting for queued work");
}

static enum status cuda_query(struct device_event *event)
{
    TRY(cuda_device_use(&event->device->base));
    return check_query(cudaEventQuery(event->event));
}

static enum status cuda_query_queue(struct device_queue *queue)
{
    TRY(cuda_device_use(&queue->device->base));
    return check_query(cudaStreamQuery(queue->stream));
}

static enum status cuda_wait(struct device_event *event)
{
    TRY(cuda_device_use(&event->device->base));
    return cuda_check(cudaEventSynchronize(event->event), "waiting for queued work");
}

/* ---- work ---- */

static enum status cuda_copy(struct device_queue *queue, void *to, const void *from, size_t bytes)
{
    if (bytes == 0)
        return STATUS_OK;
    TRY(cuda_device_use(&queue->device->base));
    return cuda_check(cudaMemcpyAsync(to, from, bytes, cudaMemcpyDefault, queue->stream), "copying memory");
}

/* The operands of one reduction kernel; a long reduction needs several kernels. operand[0] is the result so far. The
 * kernel divides by `divisor` only at the end, so only the last operand can request a division. */
struct chain {
    const void *operand[CUDA_TERMS_MOST];
    int operands;
    double divisor;
};

static size_t next_chain(struct chain *chain, enum reduce_op op, const void *so_far, const struct device_term *term,
                         size_t terms)
{
    size_t taken = 0;
    *chain = (struct chain){.operand = {so_far}, .operands = 1, .divisor = 1};
    while (taken < terms && chain->operands < CUDA_TERMS_MOST && chain->divisor == 1) {
        if (op == REDUCE_AVG)
            chain->divisor = term[taken].divisor;
        chain->operand[chain->operands++] = term[taken++].data;
    }
    return taken;
}

/* Fail if term[first] or a later input aliases `out`. An earlier kernel would overwrite that input before its use. */
static enum status check_terms(const void *out, const struct device_term *term, size_t first, size_t terms)
{
    for (size_t k = first; k < terms; k++) {
        if (term[k].data == out)
            return fail(STATUS_INTERNAL, "device cuda: a reduction's output aliases input %zu", k);
    }
    return STATUS_OK;
}

static enum status cuda_reduce_terms(struct device_queue *queue, enum dtype dtype, enum reduce_op op, void *out,
                                     const void *first, const struct device_term *term, size_t terms, size_t count)
{
    TRY(cuda_device_use(&queue->device->base));
    const void *so_far = first;
    for (size_t done = 0; done < terms; so_far = out) {
        struct chain chain;
        done += next_chain(&chain, op, so_far, term + done, terms - done);
        TRY(check_terms(out, term, done, terms));
        TRY(cuda_launched(
            cuda_reduce(queue->stream, dtype, op, out, chain.operand, chain.operands, count, chain.divisor),
            "reduction kernel"));
    }
    return STATUS_OK;
}

static enum status cuda_mix(struct device_queue *queue, enum dtype dtype, void *out, const void *first,
                            const struct device_term *term, size_t terms, size_t count)
{
    TRY(cuda_device_use(&queue->device->base));
    TRY(check_terms(out, term, 1, terms));
    const void *so_far = first;
    for (size_t k = 0; k < terms; k++, so_far = out)
        TRY(cuda_launched(cuda_axpy(queue->stream, dtype, out, so_far, term[k].data, term[k].weight, count),
                          "weighted sum kernel"));
    return STATUS_OK;
}

static enum status cuda_scale_by(struct device_queue *queue, enum dtype dtype, void *out, const void *from,
                                 double weight, size_t count)
{
    TRY(cuda_device_use(&queue->device->base));
    return cuda_launched(cuda_scale(queue->stream, dtype, out, from, weight, count), "scaling kernel");
}

static enum status cuda_convert(struct device_queue *queue, enum dtype to_type, void *to, enum dtype from_type,
                                const void *from, size_t count)
{
    TRY(cuda_device_use(&queue->device->base));
    return cuda_launched(cuda_cast(queue->stream, to_type, to, from_type, from, count), "conversion kernel");
}

static enum status cuda_gather_parts(struct device_queue *queue, enum dtype dtype, const struct device_part *part,
                                     size_t parts)
{
    void *to[DEVICE_TERMS];
    const void *from[DEVICE_TERMS];
    size_t count[DEVICE_TERMS];
    for (size_t k = 0; k < parts; k++) {
        to[k] = part[k].to;
        from[k] = part[k].from;
        count[k] = part[k].count;
    }
    TRY(cuda_device_use(&queue->device->base));
    return cuda_launched(cuda_gather(queue->stream, dtype, to, from, count, (int)parts), "gathering kernel");
}

static enum status cuda_pages(struct device_queue *queue, const struct page_jobs *jobs)
{
    TRY(cuda_device_use(&queue->device->base));
    return cuda_launched(cuda_code_pages(queue->stream, jobs), "coding kernel");
}

static const struct device_ops cuda_ops = {
    .name = "cuda",
    .close = cuda_close,
    .describe = cuda_describe,
    .alloc = cuda_alloc,
    .free = cuda_free,
    .host_alloc = cuda_host_alloc,
    .host_free = cuda_host_free,
    .host_register = cuda_host_register,
    .host_unregister = cuda_host_unregister,
    .export_memory = cuda_export,
    .import_memory = cuda_import,
    .import_release = cuda_import_release,
    .peer_access = cuda_peer_access,
    .queue_create = cuda_queue_create,
    .queue_destroy = cuda_queue_destroy,
    .compute = cuda_compute,
    .native = cuda_native,
    .event_create = cuda_event_create,
    .event_destroy = cuda_event_destroy,
    .record = cuda_record,
    .record_native = cuda_record_native,
    .order = cuda_order,
    .query = cuda_query,
    .wait = cuda_wait,
    .query_queue = cuda_query_queue,
    .copy = cuda_copy,
    .reduce = cuda_reduce_terms,
    .mix = cuda_mix,
    .scale = cuda_scale_by,
    .convert = cuda_convert,
    .gather = cuda_gather_parts,
    .code_pages = cuda_pages,
};
