/* support_device.c - a device in plain C (support_device.h). */
#define _GNU_SOURCE /* memfd_create, recursive mutexes */
#include "tests/comm/support_device.h"

#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "algos/codec.h"
#include "base/half.h"
#include "base/rng.h"
#include "comm/kernels/kernels.h"

constexpr size_t PAGE = 4096;

enum kind { COPY, REDUCE, MIX, SCALE, CONVERT, RECORD, ORDER, KERNEL };

/* One recording of an event. */
struct moment {
    unsigned users;
    bool happened;
    enum mock_role of;
};

struct work {
    enum kind kind;
    enum dtype dtype, from_type;
    enum reduce_op op;
    void *out;
    const void *first;
    size_t terms, count;
    double weight;
    struct moment *moment;
    struct mock_kernel *kernel;
    struct work *next;
    struct device_term term[DEVICE_TERMS];
};

struct device_event {
    struct mock_gpu *gpu;
    struct moment *moment;
};

struct device_queue {
    struct mock_gpu *gpu;
    enum mock_role role;
    struct work *first, *last;
    struct device_queue *next;
};

/* A range of device memory or pinned host memory. The mock accesses it through `alias`. */
struct known {
    unsigned char *memory, *alias;
    size_t bytes, mapped;
    enum { DEVICE, PINNED, REGISTERED } kind;
    struct known *next;
};

struct mock_device {
    struct device device; /* must be first */
    struct mock_gpu *gpu;
    struct device_queue *compute;
    int queues;
    struct mock_device *next;
};

struct mock_gpu {
    uint64_t key, drawn;
    bool exports, hold, lifelike;
    bool ignores[MOCK_ROLES][MOCK_ROLES], hasty[MOCK_ROLES];
    size_t planted, events, queues_made;
    struct known *known;
    struct device_queue *queues;
    struct mock_device *devices;
    char fault[256];
};

static pthread_mutex_t lock = PTHREAD_RECURSIVE_MUTEX_INITIALIZER_NP;

static void unlock(const int *)
{
    (void)pthread_mutex_unlock(&lock);
}

/* Hold the lock until the end of the block. */
#define LOCK() const int locked __attribute__((cleanup(unlock), unused)) = pthread_mutex_lock(&lock)

/* Abort if an allocation failed. */
static void must(bool holds)
{
    if (holds)
        return;
    fprintf(stderr, "mock device: out of memory\n");
    abort();
}

static enum status fault(struct mock_gpu *gpu, const char *what)
{
    if (gpu->lifelike) {
        fprintf(stderr, "mock device: %s\n", what);
        abort();
    }
    if (gpu->fault[0] == '\0')
        snprintf(gpu->fault, sizeof gpu->fault, "%s", what);
    return STATUS_OK; /* the test checks mock_gpu_fault() at its end */
}

static uint64_t draw(struct mock_gpu *gpu, uint64_t below)
{
    return rng_below(gpu->key, gpu->drawn++, below);
}

static struct mock_gpu *gpu_of(struct device *device)
{
    return ((struct mock_device *)device)->gpu;
}

/* ---- memory ---- */

static struct known *find(struct mock_gpu *gpu, const void *memory, size_t bytes)
{
    const unsigned char *at = memory;
    for (struct known *k = gpu->known; k != nullptr; k = k->next)
        if (at >= k->memory && at < k->memory + k->bytes)
            return bytes <= (size_t)(k->memory + k->bytes - at) ? k : nullptr;
    return nullptr;
}

void *mock_touch(struct mock_gpu *gpu, const void *memory, size_t bytes, bool host)
{
    LOCK();
    const struct known *k = find(gpu, memory, bytes);
    if (k == nullptr || (k->kind != DEVICE && !host)) {
        (void)fault(gpu, k == nullptr ? "work on unallocated or unpinned memory" : "kernel on host memory");
        return nullptr;
    }
    return k->alias + ((const unsigned char *)memory - k->memory);
}

static void *make_known(struct mock_gpu *gpu, unsigned char *memory, unsigned char *alias, size_t bytes, int kind)
{
    LOCK();
    struct known *k = calloc(1, sizeof *k);
    must(k != nullptr);
    k->memory = memory;
    k->alias = alias;
    k->bytes = bytes;
    k->mapped = (bytes + PAGE - 1) / PAGE * PAGE;
    k->kind = kind == DEVICE ? DEVICE : kind == PINNED ? PINNED : REGISTERED;
    k->next = gpu->known;
    gpu->known = k;
    return memory;
}

static enum status mock_alloc(struct device *device, size_t bytes, void **memory)
{
    const size_t mapped = (bytes + PAGE - 1) / PAGE * PAGE;
    const int fd = memfd_create("mock", MFD_CLOEXEC);
    must(fd >= 0 && ftruncate(fd, (off_t)mapped) == 0);
    void *base = mmap(nullptr, mapped, PROT_NONE, MAP_SHARED, fd, 0);
    void *alias = mmap(nullptr, mapped, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    (void)close(fd);
    must(base != MAP_FAILED && alias != MAP_FAILED);
    if (!gpu_of(device)->lifelike)
        memset(alias, 0xff, mapped);
    *memory = make_known(gpu_of(device), base, alias, bytes, DEVICE);
    return STATUS_OK;
}

/* Remove and return the range with this start address and kind. */
static struct known *forget(struct mock_gpu *gpu, const void *memory, int kind)
{
    LOCK();
    for (struct known **at = &gpu->known; *at != nullptr; at = &(*at)->next) {
        struct known *k = *at;
        if (k->memory != memory || (int)k->kind != kind)
            continue;
        *at = k->next;
        return k;
    }
    (void)fault(gpu, "freed twice, or never allocated");
    return nullptr;
}

static void mock_free(struct device *device, void *memory)
{
    struct known *k = memory != nullptr ? forget(gpu_of(device), memory, DEVICE) : nullptr;
    if (k == nullptr)
        return;
    (void)munmap(k->memory, k->mapped);
    (void)munmap(k->alias, k->mapped);
    free(k);
}

static enum status mock_host_alloc(struct device *device, size_t bytes, void **memory)
{
    unsigned char *made = calloc(1, bytes > 0 ? bytes : 1);
    must(made != nullptr);
    *memory = make_known(gpu_of(device), made, made, bytes, PINNED);
    return STATUS_OK;
}

static void mock_host_free(struct device *device, void *memory)
{
    struct known *k = memory != nullptr ? forget(gpu_of(device), memory, PINNED) : nullptr;
    if (k != nullptr)
        free(k->memory);
    free(k);
}

static enum status mock_host_register(struct device *device, void *memory, size_t bytes)
{
    if ((uintptr_t)memory % PAGE != 0 || bytes % PAGE != 0)
        (void)fault(gpu_of(device), "registered memory is not page-aligned");
    (void)make_known(gpu_of(device), memory, memory, bytes, REGISTERED);
    return STATUS_OK;
}

static void mock_host_unregister(struct device *device, void *memory)
{
    free(forget(gpu_of(device), memory, REGISTERED));
}

static enum status mock_export(struct device *device, void *memory, struct device_export *out)
{
    LOCK();
    struct mock_gpu *gpu = gpu_of(device);
    const struct known *k = find(gpu, memory, 1);
    if (!gpu->exports)
        return fail(STATUS_UNAVAILABLE, "mock: no exports");
    if (k == nullptr || k->memory != memory || k->kind != DEVICE)
        (void)fault(gpu, "exported unallocated memory");
    *out = (struct device_export){{0}};
    return STATUS_OK;
}

static enum status mock_import(struct device *device, const struct device_export *, void **)
{
    (void)fault(gpu_of(device), "imported in its own process");
    return fail(STATUS_UNAVAILABLE, "mock: no imports");
}

static void mock_import_release(struct device *device, void *)
{
    (void)fault(gpu_of(device), "released an import that can't exist");
}

/* ---- work ---- */

static void moment_give(struct moment *moment)
{
    if (moment != nullptr && --moment->users == 0)
        free(moment);
}

static void run_reduction(struct mock_gpu *gpu, const struct work *w)
{
    const size_t bytes = w->count * dtype_size(w->dtype);
    void *out = mock_touch(gpu, w->out, bytes, false);
    const void *left = mock_touch(gpu, w->first, bytes, false);
    for (size_t k = 0; k < w->terms; k++) {
        const void *right = mock_touch(gpu, w->term[k].data, bytes, false);
        if (out == nullptr || left == nullptr || right == nullptr)
            return;
        if (w->kind == MIX)
            kernel_axpy(w->dtype, out, left, right, 1, w->term[k].weight, w->count);
        else
            kernel_reduce(w->dtype, w->op, out, left, right, w->count, w->term[k].divisor);
        left = out;
    }
}

static void convert(enum dtype to_type, void *to, enum dtype from_type, const void *from, size_t count)
{
    if (to_type == DTYPE_F16)
        f16_encode(to, from, count);
    else if (to_type == DTYPE_BF16)
        bf16_encode(to, from, count);
    else if (from_type == DTYPE_F16)
        f16_decode(to, from, count);
    else
        bf16_decode(to, from, count);
}

static void run_unary(struct mock_gpu *gpu, const struct work *w)
{
    void *out = mock_touch(gpu, w->out, w->count * dtype_size(w->dtype), false);
    const void *from = mock_touch(gpu, w->first, w->count * dtype_size(w->from_type), false);
    if (out == nullptr || from == nullptr)
        return;
    if (w->kind == SCALE)
        kernel_scale(w->dtype, out, from, w->weight, w->count);
    else
        convert(w->dtype, out, w->from_type, from, w->count);
}

static void run_copy(struct mock_gpu *gpu, const struct work *w)
{
    void *out = mock_touch(gpu, w->out, w->count, true);
    const void *from = mock_touch(gpu, w->first, w->count, true);
    if (out != nullptr && from != nullptr)
        memmove(out, from, w->count);
}

static bool is_ready(const struct mock_gpu *gpu, const struct device_queue *queue)
{
    return queue->first != nullptr && (queue->first->kind != ORDER || queue->first->moment->happened) &&
           !(gpu->hold && queue->role == MOCK_COMPUTE);
}

static void run_first(struct device_queue *queue)
{
    struct work *w = queue->first;
    queue->first = w->next;
    if (queue->first == nullptr)
        queue->last = nullptr;
    if (w->kind == RECORD)
        w->moment->happened = true;
    else if (w->kind == KERNEL)
        w->kernel->run(w->kernel);
    else if (w->kind == COPY)
        run_copy(queue->gpu, w);
    else if (w->kind == REDUCE || w->kind == MIX)
        run_reduction(queue->gpu, w);
    else if (w->kind != ORDER)
        run_unary(queue->gpu, w);
    moment_give(w->moment);
    free(w->kernel);
    free(w);
}

/* Run one operation of a random ready queue. Slow queues are rarely picked unless no other is ready. */
static bool run_any(struct mock_gpu *gpu)
{
    struct device_queue *chosen = nullptr;
    uint64_t seen = 0;
    const enum mock_role slow = (enum mock_role)(gpu->key % (MOCK_ROLES + 1));
    for (struct device_queue *q = gpu->queues; q != nullptr; q = q->next) {
        if (!is_ready(gpu, q) || (q->role == slow && draw(gpu, 8) != 0 && chosen != nullptr))
            continue;
        seen++;
        if (chosen == nullptr || chosen->role == slow || draw(gpu, seen) == 0)
            chosen = q;
    }
    if (chosen != nullptr)
        run_first(chosen);
    return chosen != nullptr;
}

static void run_some(struct mock_gpu *gpu, uint64_t most)
{
    for (uint64_t left = draw(gpu, most + 1); left > 0; left--)
        if (!run_any(gpu))
            return;
}

static struct work *enqueue(struct device_queue *queue, enum kind kind)
{
    struct work *w = calloc(1, sizeof *w);
    must(w != nullptr);
    w->kind = kind;
    if (queue->last == nullptr)
        queue->first = w;
    else
        queue->last->next = w;
    queue->last = w;
    return w;
}

static void drain(struct device_queue *queue)
{
    LOCK();
    while (queue->first != nullptr && run_any(queue->gpu)) {
    }
    if (queue->first != nullptr)
        (void)fault(queue->gpu, "queues wait for each other");
}

static enum status mock_copy(struct device_queue *queue, void *to, const void *from, size_t bytes)
{
    LOCK();
    const bool to_known = find(queue->gpu, to, 1) != nullptr, from_known = find(queue->gpu, from, 1) != nullptr;
    if (queue->gpu->lifelike && !(to_known && from_known)) {
        drain(queue);
        memmove(to_known ? mock_touch(queue->gpu, to, bytes, true) : to,
                from_known ? mock_touch(queue->gpu, from, bytes, true) : from, bytes);
        return STATUS_OK;
    }
    run_some(queue->gpu, 1);
    struct work *w = enqueue(queue, COPY);
    w->out = to;
    w->first = from;
    w->count = bytes;
    return STATUS_OK;
}

static enum status set_terms(struct device_queue *queue, struct work *w, const struct device_term *term, size_t terms)
{
    if (terms < 1 || terms > DEVICE_TERMS)
        return fault(queue->gpu, "a chain without terms, or with too many");
    w->terms = terms;
    memcpy(w->term, term, terms * sizeof *term);
    return STATUS_OK;
}

static enum status mock_reduce(struct device_queue *queue, enum dtype dtype, enum reduce_op op, void *out,
                               const void *first, const struct device_term *term, size_t terms, size_t count)
{
    LOCK();
    struct work *w = enqueue(queue, REDUCE);
    w->dtype = dtype;
    w->op = op;
    w->out = out;
    w->first = first;
    w->count = count;
    return set_terms(queue, w, term, terms);
}

static enum status mock_mix(struct device_queue *queue, enum dtype dtype, void *out, const void *first,
                            const struct device_term *term, size_t terms, size_t count)
{
    LOCK();
    const enum status status = mock_reduce(queue, dtype, REDUCE_SUM, out, first, term, terms, count);
    queue->last->kind = MIX;
    return status;
}

static struct work *enqueue_unary(struct device_queue *queue, enum kind kind, enum dtype dtype, void *out,
                                  const void *from, size_t count)
{
    struct work *w = enqueue(queue, kind);
    w->dtype = w->from_type = dtype;
    w->out = out;
    w->first = from;
    w->count = count;
    return w;
}

static enum status mock_scale(struct device_queue *queue, enum dtype dtype, void *out, const void *from, double weight,
                              size_t count)
{
    LOCK();
    enqueue_unary(queue, SCALE, dtype, out, from, count)->weight = weight;
    return STATUS_OK;
}

static enum status mock_convert(struct device_queue *queue, enum dtype to_type, void *to, enum dtype from_type,
                                const void *from, size_t count)
{
    LOCK();
    enqueue_unary(queue, CONVERT, to_type, to, from, count)->from_type = from_type;
    return STATUS_OK;
}

static enum status mock_gather(struct device_queue *queue, enum dtype dtype, const struct device_part *part,
                               size_t parts)
{
    LOCK();
    if (parts < 1 || parts > DEVICE_TERMS)
        return fault(queue->gpu, "a gathering without parts, or with too many");
    for (size_t k = parts; k-- > 0;)
        TRY(mock_copy(queue, part[k].to, part[k].from, part[k].count * dtype_size(dtype)));
    return STATUS_OK;
}

/* ---- pages ---- */

struct coding {
    struct mock_kernel kernel; /* must be first */
    struct mock_gpu *gpu;
    struct page_jobs jobs;
};

static void *touch_unit(struct mock_gpu *gpu, const void *memory, size_t offset, size_t bytes)
{
    return memory != nullptr ? mock_touch(gpu, (const char *)memory + offset, bytes, false) : nullptr;
}

/* A kernel can rely on the memory of host_alloc(), but not on registered memory. */
static void *touch_coded(struct mock_gpu *gpu, const void *memory, size_t offset, size_t bytes)
{
    const struct known *known = find(gpu, memory, 1);
    return mock_touch(gpu, (const char *)memory + offset, bytes, known != nullptr && known->kind == PINNED);
}

/* Returns false if a term is corrupt. */
static bool code_unit(struct mock_gpu *gpu, const struct wire_format *format, const struct page_job *job, size_t unit)
{
    const size_t at = unit == 0 ? 0 : unit * PAGE_UNIT - job->lead, end = (unit + 1) * PAGE_UNIT - job->lead;
    const size_t count = (end < job->count ? end : job->count) - at, size = count * sizeof(float);
    const size_t offset = wire_format_bound(format, at), length = wire_format_bound(format, count);
    const float *values = touch_unit(gpu, job->first, at * sizeof(float), size);
    float *sums = touch_unit(gpu, job->sums, at * sizeof(float), size), decoded[PAGE_UNIT];
    for (unsigned t = 0; t < job->terms; t++, values = sums) {
        const void *term = touch_coded(gpu, job->term[t], offset, length);
        if ((values != nullptr ? wire_format_decode_add(format, term, length, values, sums, count)
                               : wire_format_decode(format, term, length, sums, count)) < 0)
            return false;
    }
    for (size_t i = 0; i < count && job->terms > 0; i++)
        sums[i] /= job->divisor;
    const float *result = job->bytes != nullptr ? decoded : values;
    if (job->bytes != nullptr) {
        void *bytes = touch_coded(gpu, job->bytes, offset, length);
        wire_format_encode(format, 0, values, count, bytes);
        (void)!wire_format_decode(format, bytes, length, decoded, count);
    }
    if (job->samples != nullptr && unit % PAGE_SAMPLE_EVERY == job->first_sample) {
        const struct codec_squares squares = codec_squares_of(values, result, count);
        struct page_sample *sample = touch_coded(gpu, job->samples + unit / PAGE_SAMPLE_EVERY, 0, sizeof *sample);
        *sample = (struct page_sample){squares.error, squares.norm, codec_squares_of(result, result, count).norm};
    }
    if (job->rounded != nullptr)
        memcpy(touch_unit(gpu, job->rounded, at * sizeof(float), size), decoded, size);
    return true;
}

/* The jobs run in reverse order, which shows if one depends on another. */
static void run_coding(struct mock_kernel *kernel)
{
    const struct coding *coding = (struct coding *)kernel;
    const struct page_jobs *jobs = &coding->jobs;
    struct wire_format format;
    char text[64] = "mxfp4";
    if (jobs->kernel == PAGE_KERNEL_QUANTIZED)
        (void)snprintf(text, sizeof text, "quantized:bits=%.9f", 8.0 * jobs->unit_bytes / PAGE_UNIT);
    if (wire_format_parse(text, &format) < 0)
        abort();
    for (unsigned k = jobs->count; k-- > 0;)
        for (size_t unit = 0; unit < page_job_units(&jobs->of[k]); unit++)
            if (!code_unit(coding->gpu, &format, &jobs->of[k], unit))
                *(int *)mock_touch(coding->gpu, jobs->corrupt, sizeof(int), true) = 1;
    wire_format_release(&format);
}

static enum status mock_code_pages(struct device_queue *queue, const struct page_jobs *jobs)
{
    LOCK();
    struct coding *coding = malloc(sizeof *coding);
    if (coding == nullptr)
        abort();
    *coding = (struct coding){.kernel = {run_coding}, .gpu = queue->gpu, .jobs = *jobs};
    enqueue(queue, KERNEL)->kernel = &coding->kernel;
    return STATUS_OK;
}

/* ---- queues and events ---- */

static struct device_queue *make_queue(struct mock_gpu *gpu, enum mock_role role)
{
    struct device_queue *queue = calloc(1, sizeof *queue);
    must(queue != nullptr);
    *queue = (struct device_queue){.gpu = gpu, .role = role, .next = gpu->queues};
    gpu->queues = queue;
    return queue;
}

static enum status mock_queue_create(struct device *device, struct device_queue **queue)
{
    LOCK();
    struct mock_device *mock = (struct mock_device *)device;
    *queue = make_queue(mock->gpu, (enum mock_role)(mock->queues++ % MOCK_COMPUTE));
    mock->gpu->queues_made++;
    return STATUS_OK;
}

static void queue_remove(struct device_queue *queue)
{
    struct device_queue **at = &queue->gpu->queues;
    while (*at != queue)
        at = &(*at)->next;
    *at = queue->next;
    free(queue);
}

static void mock_queue_destroy(struct device_queue *queue)
{
    LOCK();
    if (queue == nullptr)
        return;
    if (queue->first != nullptr)
        (void)fault(queue->gpu, "a queue destroyed with work in it");
    queue->gpu->queues_made--;
    queue_remove(queue);
}

static struct device_queue *mock_compute(struct device *device)
{
    return ((struct mock_device *)device)->compute;
}

static void *mock_native(struct device_queue *queue)
{
    return queue;
}

static enum status mock_event_create(struct device *device, struct device_event **event)
{
    LOCK();
    *event = calloc(1, sizeof **event);
    must(*event != nullptr);
    (*event)->gpu = gpu_of(device);
    (*event)->gpu->events++;
    return STATUS_OK;
}

static void mock_event_destroy(struct device_event *event)
{
    LOCK();
    if (event == nullptr)
        return;
    event->gpu->events--;
    moment_give(event->moment);
    free(event);
}

static enum status mock_record(struct device_queue *queue, struct device_event *event)
{
    LOCK();
    struct moment *moment = calloc(1, sizeof *moment);
    must(moment != nullptr);
    *moment = (struct moment){.users = 2, .of = queue->role};
    moment_give(event->moment);
    event->moment = moment;
    enqueue(queue, RECORD)->moment = moment;
    return STATUS_OK;
}

/* The default stream is the compute queue of the newest device. */
static enum status mock_record_native(void *stream, struct device_event *event)
{
    LOCK();
    return mock_record(stream != nullptr ? stream : event->gpu->devices->compute, event);
}

static enum status mock_order(struct device_queue *queue, struct device_event *event)
{
    LOCK();
    struct mock_gpu *gpu = queue->gpu;
    if (event->moment == nullptr)
        return fault(gpu, "ordered after an event that was never recorded");
    if (gpu->ignores[event->moment->of][queue->role]) {
        gpu->planted++;
        return STATUS_OK;
    }
    event->moment->users++;
    enqueue(queue, ORDER)->moment = event->moment;
    return STATUS_OK;
}

static enum status mock_query(struct device_event *event)
{
    LOCK();
    struct mock_gpu *gpu = event->gpu;
    run_some(gpu, 3);
    if (event->moment == nullptr)
        return gpu->lifelike ? STATUS_OK : fault(gpu, "queried an event that was never recorded");
    if (!event->moment->happened && gpu->hasty[event->moment->of]) {
        gpu->planted++;
        return STATUS_OK;
    }
    return event->moment->happened ? STATUS_OK : STATUS_AGAIN;
}

static enum status mock_query_queue(struct device_queue *queue)
{
    LOCK();
    struct mock_gpu *gpu = queue->gpu;
    run_some(gpu, 3);
    if (queue->first != nullptr && gpu->hasty[queue->role]) {
        gpu->planted++;
        return STATUS_OK;
    }
    return queue->first == nullptr ? STATUS_OK : STATUS_AGAIN;
}

static enum status mock_wait(struct device_event *event)
{
    LOCK();
    if (event->moment == nullptr)
        return event->gpu->lifelike ? STATUS_OK : fault(event->gpu, "waited for an event that was never recorded");
    while (!event->moment->happened)
        if (!run_any(event->gpu))
            return fail(STATUS_INTERNAL, "mock: queues wait for each other");
    return STATUS_OK;
}

/* ---- GPUs ---- */

static void mock_close(struct device *device)
{
    (void)device; /* mock_gpu_destroy() frees it */
}

static void mock_describe(const struct device *device, struct text *text)
{
    text_addf(text, "mock %d", device->number);
}

static const struct device_ops ops = {.name = "mock",
                                      .close = mock_close,
                                      .describe = mock_describe,
                                      .alloc = mock_alloc,
                                      .free = mock_free,
                                      .host_alloc = mock_host_alloc,
                                      .host_free = mock_host_free,
                                      .host_register = mock_host_register,
                                      .host_unregister = mock_host_unregister,
                                      .export_memory = mock_export,
                                      .import_memory = mock_import,
                                      .import_release = mock_import_release,
                                      .queue_create = mock_queue_create,
                                      .queue_destroy = mock_queue_destroy,
                                      .compute = mock_compute,
                                      .native = mock_native,
                                      .event_create = mock_event_create,
                                      .event_destroy = mock_event_destroy,
                                      .record = mock_record,
                                      .record_native = mock_record_native,
                                      .order = mock_order,
                                      .query = mock_query,
                                      .query_queue = mock_query_queue,
                                      .wait = mock_wait,
                                      .copy = mock_copy,
                                      .reduce = mock_reduce,
                                      .mix = mock_mix,
                                      .scale = mock_scale,
                                      .convert = mock_convert,
                                      .gather = mock_gather,
                                      .code_pages = mock_code_pages};

struct mock_gpu *mock_gpu_create(uint64_t seed)
{
    struct mock_gpu *gpu = calloc(1, sizeof *gpu);
    must(gpu != nullptr);
    gpu->key = rng_key(seed, "mock", 0, 0);
    gpu->exports = true;
    return gpu;
}

struct mock_gpu *mock_gpu_create_lifelike(uint64_t seed)
{
    struct mock_gpu *gpu = mock_gpu_create(seed);
    gpu->lifelike = true;
    gpu->exports = false;
    return gpu;
}

struct device *mock_device_open(struct mock_gpu *gpu, int number)
{
    struct mock_device *mock = calloc(1, sizeof *mock);
    must(mock != nullptr);
    *mock = (struct mock_device){.device = {.ops = &ops, .number = number}, .gpu = gpu, .next = gpu->devices};
    mock->compute = make_queue(gpu, MOCK_COMPUTE);
    gpu->devices = mock;
    return &mock->device;
}

void mock_gpu_destroy(struct mock_gpu *gpu)
{
    gpu->hold = false;
    while (run_any(gpu)) {
    }
    while (gpu->devices != nullptr) {
        struct mock_device *mock = gpu->devices;
        gpu->devices = mock->next;
        queue_remove(mock->compute);
        free(mock);
    }
    free(gpu);
}

void mock_gpu_exports(struct mock_gpu *gpu, bool exports)
{
    gpu->exports = exports;
}

void mock_gpu_hold(struct mock_gpu *gpu, bool hold)
{
    LOCK();
    gpu->hold = hold;
}

void mock_gpu_ignore_order(struct mock_gpu *gpu, enum mock_role from, enum mock_role to)
{
    gpu->ignores[from][to] = true;
}

void mock_gpu_hasty(struct mock_gpu *gpu, enum mock_role of)
{
    gpu->hasty[of] = true;
}

size_t mock_gpu_planted(const struct mock_gpu *gpu)
{
    return gpu->planted;
}

const char *mock_gpu_fault(const struct mock_gpu *gpu)
{
    return gpu->fault[0] != '\0' ? gpu->fault : nullptr;
}

size_t mock_gpu_live(const struct mock_gpu *gpu)
{
    size_t live = gpu->events + gpu->queues_made;
    for (const struct known *k = gpu->known; k != nullptr; k = k->next)
        live++;
    return live;
}

size_t mock_gpu_pinned(const struct mock_gpu *gpu)
{
    size_t bytes = 0;
    for (const struct known *k = gpu->known; k != nullptr; k = k->next)
        bytes += k->kind == DEVICE ? 0 : k->bytes;
    return bytes;
}

void mock_read(struct mock_gpu *gpu, void *to, const void *memory, size_t bytes)
{
    const void *from = bytes > 0 ? mock_touch(gpu, memory, bytes, false) : nullptr;
    if (from != nullptr)
        memcpy(to, from, bytes);
}

void mock_launch(struct device *device, struct mock_kernel *kernel)
{
    LOCK();
    run_some(gpu_of(device), 2);
    enqueue(mock_compute(device), KERNEL)->kernel = kernel;
}

void mock_finish(struct device *device)
{
    drain(mock_compute(device));
}

bool mock_is_idle(struct device *device)
{
    LOCK();
    return mock_compute(device)->first == nullptr;
}
