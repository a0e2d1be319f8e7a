/* cudart.c - the CUDA runtime of the fake device: memory, streams, events, graphs; see fake.h. */
#define _GNU_SOURCE /* memfd_create */
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/clock.h"
#include "tests/nn/cuda/fake/fake.h"
#include "tests/nn/cuda/shim/shim.h"

enum {
    PAGE = 4096,
    BLOCK = 2 << 20,
    /* allocation granularity of the real runtime */ ALIGNMENT = 256,
    RUNTIME_VERSION = CUDART_VERSION,
    QUERY_STEPS = 3
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static thread_local cudaError_t last_error;
static thread_local int current_gpu;

static cudaError_t set_error(cudaError_t code)
{
    if (code != cudaSuccess)
        last_error = code;
    return code;
}

/* ---- settings ---- */

static struct fake_settings settings;
static uint64_t state, waits, graphs, stalls, executions, imports, launches;
static uint64_t synchronisations;
static _Atomic uint64_t kernels;
static uint64_t pieces; /* of stream work, for the setting `idle` */
enum call { CALL_WORK, CALL_GRAPH, CALL_RECORD, CALL_WAIT, CALL_QUERY, CALLS };
static _Atomic uint64_t bus_bytes;       /* copied between the host and the device */
static _Atomic uint64_t calls[CALLS];    /* see `report-calls` */
static uint64_t marks, marks_at_capture; /* recordings of the events that time a step */
static pthread_once_t configured = PTHREAD_ONCE_INIT;

static void set_word(const char *word)
{
    unsigned long long value = 0;
    const char *equals = strchr(word, '=');
    if (equals != nullptr)
        value = strtoull(equals + 1, nullptr, 10);
#define IS(name) (strncmp(word, name, strlen(name)) == 0)
    if (IS("seed="))
        settings.seed = value;
    else if (IS("gpus="))
        settings.gpus = (int)value;
    else if (IS("driver="))
        settings.driver = (int)value;
    else if (IS("capability="))
        settings.capability = (int)value;
    else if (IS("call-us="))
        settings.call_us = value;
    else if (IS("drop="))
        settings.drop = value;
    else if (IS("megabytes="))
        settings.megabytes = value;
    else if (IS("clobber="))
        settings.clobber = value != 0;
    else if (IS("first="))
        settings.first = (int)value;
    else if (IS("peers="))
        settings.peers = (int)value;
    else if (IS("fail="))
        settings.fail = value;
    else if (IS("import="))
        settings.import = value;
    else if (IS("refuse-capture"))
        settings.refuse_capture = true;
    else if (IS("report-captures"))
        settings.report_captures = true;
    else if (IS("report-calls"))
        settings.report_calls = true;
    else if (IS("idle="))
        settings.idle = true, settings.idle_after = value;
    else if (IS("idle"))
        settings.idle = true;
    else if (IS("zeros="))
        settings.zeros = value;
    else if (IS("launches="))
        settings.launches = value;
    else if (!IS("nccl-stuck=") && !IS("nccl-slow=") && !IS("nccl-net=") && !IS("nccl-old")) { /* nccl.c reads those */
        (void)fprintf(stderr, "fake device: CHORALE_FAKE: %s is not a known setting\n", word);
        abort();
    }
#undef IS
}

static void configure(const char *words)
{
    char copy[256], *rest = nullptr;
    settings = (struct fake_settings){
        .seed = 1, .gpus = 1, .driver = RUNTIME_VERSION, .capability = 90, .megabytes = 16384, .clobber = true};
    waits = graphs = stalls = executions = imports = launches = 0;
    snprintf(copy, sizeof copy, "%s", words);
    for (char *word = strtok_r(copy, " ", &rest); word != nullptr; word = strtok_r(nullptr, " ", &rest))
        set_word(word);
    state = settings.seed * UINT64_C(0x9e3779b97f4a7c15) + 1;
}

static void configure_once(void)
{
    const char *words = getenv("CHORALE_FAKE"); /* NOLINT(concurrency-mt-unsafe): no thread calls setenv() */
    configure(words != nullptr ? words : "");
}

const struct fake_settings *fake_settings(void)
{
    (void)pthread_once(&configured, configure_once);
    return &settings;
}

static uint64_t draw(uint64_t below)
{
    state ^= state << 13;
    state ^= state >> 7;
    state ^= state << 17;
    return state % below;
}

/* ---- memory ---- */

enum kind { DEVICE, PINNED, IMPORTED };

struct block {
    enum kind kind;
    unsigned char *base; /* the address returned to the caller */
    size_t bytes;
    unsigned char *map; /* mapping with guard pages at both ends; NULL for registered memory */
    size_t map_bytes;
    int file;              /* memfd, -1: none */
    int exporter;          /* process id of an imported block's owner */
    unsigned char *copied; /* with the setting `zeros`: the pages that copies read; otherwise NULL */
    struct block *next;
};

static struct block *blocks;

static struct block *find_block(const void *address)
{
    const unsigned char *at = address;
    struct block *block = blocks;
    while (block != nullptr && !(at >= block->base && at < block->base + block->bytes))
        block = block->next;
    return block;
}

static bool of_device(const struct block *block)
{
    return block != nullptr && block->kind != PINNED;
}

/* The whole range lies in the block. */
static bool holds(const struct block *block, const void *address, size_t bytes)
{
    return bytes <= block->bytes - (size_t)((const unsigned char *)address - block->base);
}

static bool is_device(const void *address, size_t bytes)
{
    const struct block *block = find_block(address);
    return of_device(block) && holds(block, address, bytes);
}

bool fake_is_device(const void *address, size_t bytes)
{
    (void)pthread_mutex_lock(&lock);
    const bool is = is_device(address, bytes);
    (void)pthread_mutex_unlock(&lock);
    return is;
}

bool fake_kernel_accesses(const void *address, size_t bytes)
{
    (void)pthread_mutex_lock(&lock);
    const struct block *block = find_block(address);
    const bool is_reachable = block != nullptr && block->map != nullptr && holds(block, address, bytes);
    bus_bytes += of_device(block) ? 0 : bytes;
    (void)pthread_mutex_unlock(&lock);
    return is_reachable;
}

static size_t round_up(size_t bytes, size_t unit)
{
    return (bytes + unit - 1) / unit * unit;
}

static size_t taken(void)
{
    size_t bytes = 0;
    for (const struct block *block = blocks; block != nullptr; block = block->next)
        bytes += block->kind == DEVICE ? block->bytes : 0;
    return bytes;
}

/* Map a file between two guard pages. The block ends as close to the second as alignment allows. */
static struct block *map_block(enum kind kind, int file, size_t bytes)
{
    struct block *block = calloc(1, sizeof *block);
    const size_t data = round_up(bytes, PAGE);
    if (block == nullptr)
        return nullptr;
    block->map_bytes = data + 2 * (size_t)PAGE;
    block->map = mmap(nullptr, block->map_bytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (block->map == MAP_FAILED ||
        mmap(block->map + PAGE, data, PROT_NONE, MAP_SHARED | MAP_FIXED, file, 0) == MAP_FAILED) {
        free(block);
        return nullptr;
    }
    block->kind = kind;
    block->file = file;
    block->bytes = bytes;
    block->base = block->map + PAGE + (data - round_up(bytes, ALIGNMENT));
    block->next = blocks;
    blocks = block;
    return block;
}

static void open_block(const struct block *block, int protection)
{
    if (block->map != nullptr && block->kind != PINNED)
        (void)mprotect(block->map + PAGE, block->map_bytes - 2 * (size_t)PAGE, protection);
}

static int gates; /* nesting depth of open_gates() */

/* Make device memory accessible while stream work runs. */
static void open_gates(void)
{
    if (gates++ > 0)
        return;
    for (const struct block *block = blocks; block != nullptr; block = block->next)
        open_block(block, PROT_READ | PROT_WRITE);
}

/* mprotect() visits every mapped page, and most pages of large blocks are unused. So these blocks are unmapped now and
 * then. Their files keep the bytes. */
static void close_gates(void)
{
    static unsigned closings;
    if (--gates > 0)
        return;
    const bool unmaps = closings++ % 32 == 0;
    for (const struct block *block = blocks; block != nullptr; block = block->next) {
        if (unmaps && block->map != nullptr && block->kind != PINNED && block->bytes >= 1 << 20)
            (void)madvise(block->map, block->map_bytes, MADV_DONTNEED);
        open_block(block, PROT_NONE);
    }
}

static void remove_block(struct block *block)
{
    struct block **at = &blocks;
    while (*at != block)
        at = &(*at)->next;
    *at = block->next;
    if (block->map != nullptr)
        (void)munmap(block->map, block->map_bytes);
    if (block->copied != nullptr)
        (void)munmap(block->copied, round_up(block->bytes, PAGE));
    if (block->file >= 0)
        (void)close(block->file);
    free(block);
}

static struct block *new_block(enum kind kind, size_t bytes)
{
    const int file = memfd_create("chorale fake device", MFD_CLOEXEC);
    if (file < 0)
        return nullptr;
    struct block *block = ftruncate(file, (off_t)round_up(bytes, PAGE)) == 0 ? map_block(kind, file, bytes) : nullptr;
    if (block == nullptr) {
        (void)close(file);
        return nullptr;
    }
    (void)mprotect(block->map + PAGE, block->map_bytes - 2 * (size_t)PAGE, PROT_READ | PROT_WRITE);
    memset(block->base, settings.idle ? 0 : 0xff, bytes); /* 0xff is NaN in every type */
    open_block(block, PROT_NONE);
    return block;
}

/* ---- streams and events ---- */

enum task_kind { CALL, RECORD, WAIT };

/* One recording of an event. Waiters keep it even if the event is recorded again or destroyed. */
struct recording {
    bool happened;
    uint64_t time_ns;           /* completion time */
    int users;                  /* reference count */
    struct graph *capture;      /* the graph into which this recording was captured, or NULL */
    struct recording *launched; /* of a captured recording: its counterpart in the graph's latest launch */
};

struct event {
    struct recording *latest; /* NULL: never recorded */
    bool timing, marks_steps;
    int gpu;
};

/* Work that graphs and streams share. */
struct shared {
    struct fake_work work;
    int users;
};

struct task {
    enum task_kind kind;
    struct shared *shared;
    struct recording *recording;
    bool aside; /* in a graph: the task was captured from the second stream */
    struct task *next;
};

struct tasks {
    struct task *first, **end;
};

/* A capture can spread to a second stream, which joins it by waiting for one of its events. */
struct graph {
    struct tasks tasks; /* of both streams, in the order of their capture */
    struct stream *origin, *second;
    bool has_work;
};

struct stream {
    struct tasks tasks;
    struct graph *capture;
    pthread_t capturer;
    enum cudaStreamCaptureMode mode;
    bool invalid; /* an illegal call invalidated the capture */
    int gpu, priority;
    struct stream *aside; /* a hidden stream for the second branch of graphs that are launched here, or NULL */
    struct stream *next;
};

static struct stream *streams;

static struct event *event_of(cudaEvent_t event)
{
    return (struct event *)(void *)event;
}

static struct stream *stream_of(cudaStream_t stream)
{
    return (struct stream *)(void *)stream;
}

static bool known(const struct stream *stream)
{
    const struct stream *other = streams;
    while (other != nullptr && other != stream)
        other = other->next;
    return stream != nullptr && other != nullptr;
}

static void release_shared(struct shared *shared)
{
    if (shared == nullptr || --shared->users > 0)
        return;
    if (shared->work.release != nullptr)
        shared->work.release(shared->work.argument);
    free(shared);
}

static void release_recording(struct recording *recording)
{
    if (recording != nullptr && --recording->users == 0)
        free(recording);
}

/* True if the latest recording has completed or the event was never recorded. */
static bool happened(const struct event *event)
{
    return event->latest == nullptr || event->latest->happened;
}

static void append(struct tasks *tasks, struct task *task)
{
    if (tasks->first == nullptr)
        tasks->end = &tasks->first;
    *tasks->end = task;
    tasks->end = &task->next;
}

static cudaError_t append_new(struct tasks *tasks, struct task like)
{
    struct task *task = malloc(sizeof *task);
    if (task == nullptr)
        return cudaErrorMemoryAllocation;
    *task = like;
    task->next = nullptr;
    if (task->shared != nullptr)
        task->shared->users++;
    if (task->recording != nullptr)
        task->recording->users++;
    append(tasks, task);
    return cudaSuccess;
}

static void release_task(struct task *task)
{
    release_shared(task->shared);
    release_recording(task->recording);
    free(task);
}

static void release_tasks(struct tasks *tasks)
{
    for (struct task *task = tasks->first, *next; task != nullptr; task = next) {
        next = task->next;
        release_task(task);
    }
    tasks->first = nullptr;
}

static bool can_run(const struct stream *stream)
{
    const struct task *task = stream->tasks.first;
    return task != nullptr && (task->kind != WAIT || task->recording->happened);
}

static void run_first(struct stream *stream)
{
    struct task *task = stream->tasks.first;
    if (task->kind == CALL)
        task->shared->work.run(task->shared->work.argument);
    if (task->kind == RECORD) {
        task->recording->happened = true;
        task->recording->time_ns = clock_ns();
    }
    stream->tasks.first = task->next;
    release_task(task);
}

/* Run one task; return false if all streams are blocked or empty. The preferred stream changes at random, so that
 * each stream sometimes runs far ahead. */
static bool run_any(void)
{
    constexpr int STAYS = 5;
    static const struct stream *preferred; /* may dangle; only compared, never dereferenced */
    struct stream *able[64], *chosen = nullptr;
    uint64_t count = 0;
    for (struct stream *stream = streams; stream != nullptr && count < 64; stream = stream->next) {
        if (can_run(stream))
            able[count++] = stream;
        if (can_run(stream) && stream == preferred)
            chosen = stream;
    }
    if (count == 0)
        return false;
    if (chosen == nullptr || draw(STAYS) == 0)
        chosen = able[draw(count)];
    preferred = chosen;
    run_first(chosen);
    return true;
}

/* Run tasks until the stream is empty. */
static cudaError_t drain(const struct stream *stream)
{
    cudaError_t code = cudaSuccess;
    if (stream->tasks.first == nullptr)
        return code;
    open_gates();
    while (stream->tasks.first != nullptr && code == cudaSuccess)
        code = run_any() ? cudaSuccess : cudaErrorUnknown;
    close_gates();
    return code;
}

static void drain_all(void)
{
    open_gates();
    while (run_any())
        ;
    close_gates();
}

static bool pending(void)
{
    const struct stream *stream = streams;
    while (stream != nullptr && !can_run(stream))
        stream = stream->next;
    return stream != nullptr;
}

/* Run a few tasks, so that polling makes progress. */
static void do_some(void)
{
    const uint64_t steps = draw(QUERY_STEPS);
    if (steps == 0 || !pending())
        return;
    open_gates();
    for (uint64_t k = 0; k < steps && run_any(); k++)
        ;
    close_gates();
}

/* Make `stream` the second stream of a capture. Return false if that capture has ended or has one already. */
static bool join_capture(struct stream *stream, struct graph *graph)
{
    const struct stream *origin = streams;
    while (origin != nullptr && origin->capture != graph)
        origin = origin->next;
    if (origin == nullptr || graph->second != nullptr)
        return false;
    graph->second = stream;
    stream->capture = graph;
    stream->capturer = origin->capturer;
    stream->mode = origin->mode;
    return true;
}

/* As in CUDA, an operation that can't be captured invalidates the capture. */
static cudaError_t enqueue_task(struct stream *stream, struct task like)
{
    if (!known(stream) || stream->gpu != current_gpu)
        return cudaErrorInvalidResourceHandle;
    struct graph *awaited = like.kind == WAIT ? like.recording->capture : nullptr;
    if (awaited != nullptr && stream->capture == nullptr && !join_capture(stream, awaited))
        return cudaErrorStreamCaptureIsolation;
    struct graph *graph = stream->capture;
    if (graph == nullptr)
        return append_new(&stream->tasks, like);
    /* CUDA would silently add another thread's work to the graph. That is always a bug here, so reject it. */
    if ((like.kind == WAIT && awaited != graph) || pthread_equal(stream->capturer, pthread_self()) == 0) {
        graph->origin->invalid = true;
        return cudaErrorStreamCaptureUnsupported;
    }
    if (like.kind == RECORD)
        like.recording->capture = graph;
    like.aside = stream != graph->origin;
    return append_new(&graph->tasks, like);
}

static bool is_captured(const struct stream *stream)
{
    (void)pthread_mutex_lock(&lock);
    const bool captured = known(stream) && stream->capture != nullptr;
    (void)pthread_mutex_unlock(&lock);
    return captured;
}

/* Call this without the lock, because the driver serves other threads during a call. */
static void count_call(enum call call)
{
    calls[call]++;
    if (fake_settings()->call_us > 0)
        clock_sleep_ns(settings.call_us * 1000);
}

static void run_copy(void *argument);
static void run_fill(void *argument);

cudaError_t fake_enqueue(cudaStream_t stream, const struct fake_work *work)
{
    const bool idle = fake_settings()->idle && __atomic_fetch_add(&pieces, 1, __ATOMIC_RELAXED) >= settings.idle_after;
    if (!is_captured(stream_of(stream)))
        count_call(CALL_WORK);
    if (work->run != run_copy && work->run != run_fill)
        kernels++;
    if (idle) {
        work->release(work->argument);
        return cudaSuccess;
    }
    struct shared *shared = malloc(sizeof *shared);
    if (shared == nullptr)
        return set_error(cudaErrorMemoryAllocation);
    *shared = (struct shared){.work = *work, .users = 1};
    (void)pthread_mutex_lock(&lock);
    const cudaError_t code = enqueue_task(stream_of(stream), (struct task){.kind = CALL, .shared = shared});
    release_shared(shared);
    (void)pthread_mutex_unlock(&lock);
    return set_error(code);
}

/* A capturing thread must not allocate or synchronise. In global capture mode, no thread may. */
static bool capturing(void)
{
    bool any = false;
    for (struct stream *stream = streams; stream != nullptr; stream = stream->next) {
        const bool mine = pthread_equal(stream->capturer, pthread_self()) != 0;
        if (stream->capture != nullptr && (mine || stream->mode == cudaStreamCaptureModeGlobal))
            stream->capture->origin->invalid = any = true;
    }
    return any;
}

/* ---- launches ---- */

static void run_kernel(void *kernel)
{
    shim_run(kernel);
}

static void release_kernel(void *kernel)
{
    shim_release(kernel);
}

static void launch(void *stream, void *kernel)
{
    if (fake_settings()->launches > 0 && __atomic_add_fetch(&launches, 1, __ATOMIC_RELAXED) > settings.launches) {
        (void)fprintf(stderr, "fake device: too many kernel launches\n");
        abort();
    }
    (void)fake_enqueue(stream, &(struct fake_work){run_kernel, release_kernel, kernel});
}

__attribute__((constructor)) static void hook_launches(void)
{
    shim_set_launcher(launch);
}

/* ---- control ---- */

static uint64_t count_waits(void)
{
    return waits;
}

static uint64_t count_graphs(void)
{
    return graphs;
}

static uint64_t count_stalls(void)
{
    return stalls;
}

static uint64_t count_kernels(void)
{
    return kernels;
}

static uint64_t count_executions(void)
{
    return executions;
}

bool fake_execution(void)
{
    (void)fake_settings();
    (void)pthread_mutex_lock(&lock);
    const bool good = ++executions != settings.fail;
    (void)pthread_mutex_unlock(&lock);
    return good;
}

static size_t count_bytes(void)
{
    size_t bytes = 0;
    (void)pthread_mutex_lock(&lock);
    for (const struct block *block = blocks; block != nullptr; block = block->next)
        bytes += block->bytes;
    (void)pthread_mutex_unlock(&lock);
    return bytes;
}

static void (*at_capture)(void *context);
static void *at_capture_context;

static void call_at_capture(void (*call)(void *context), void *context)
{
    at_capture = call;
    at_capture_context = context;
}

static void configure_again(const char *words)
{
    (void)fake_settings();
    (void)pthread_mutex_lock(&lock);
    configure(words);
    (void)pthread_mutex_unlock(&lock);
}

static bool device_address(const void *address)
{
    return fake_is_device(address, 1);
}

static int priority_of(void *stream);

extern const struct fake_control chorale_fake;
__attribute__((visibility("default"))) const struct fake_control chorale_fake = {
    .configure = configure_again,
    .waits = count_waits,
    .graphs = count_graphs,
    .stalls = count_stalls,
    .allocated = count_bytes,
    .executions = count_executions,
    .kernels = count_kernels,
    .priority = priority_of,
    .is_device = device_address,
    .at_capture = call_at_capture,
    .enqueue = fake_enqueue,
};

/* ---- the runtime: devices ---- */

cudaError_t cudaRuntimeGetVersion(int *version)
{
    *version = RUNTIME_VERSION;
    return cudaSuccess;
}

cudaError_t cudaDriverGetVersion(int *version)
{
    *version = fake_settings()->driver;
    return cudaSuccess;
}

static cudaError_t usable(void)
{
    if (fake_settings()->driver < RUNTIME_VERSION)
        return set_error(cudaErrorInsufficientDriver);
    return fake_settings()->gpus == 0 ? set_error(cudaErrorNoDevice) : cudaSuccess;
}

cudaError_t cudaGetDeviceCount(int *count)
{
    const cudaError_t code = usable();
    if (code == cudaSuccess)
        *count = fake_settings()->gpus;
    return code;
}

cudaError_t cudaSetDevice(int device)
{
    const cudaError_t code = usable();
    if (code != cudaSuccess)
        return code;
    if (device < 0 || device >= settings.gpus)
        return set_error(cudaErrorInvalidDevice);
    current_gpu = device;
    return cudaSuccess;
}

cudaError_t cudaGetDeviceProperties(struct cudaDeviceProp *properties, int device)
{
    memset(properties, 0, sizeof *properties);
    if (device < 0 || device >= fake_settings()->gpus)
        return set_error(cudaErrorInvalidDevice);
    snprintf(properties->name, sizeof properties->name, "fake device");
    snprintf(properties->uuid.bytes, sizeof properties->uuid.bytes, "fake %d", settings.first + device);
    properties->major = settings.capability / 10;
    properties->minor = settings.capability % 10;
    properties->multiProcessorCount = 4;
    properties->pciBusID = 0x20 + settings.first + device;
    return cudaSuccess;
}

const char *cudaGetErrorString(cudaError_t code)
{
    switch (code) {
    case cudaSuccess:
        return "no error";
    case cudaErrorMemoryAllocation:
        return "out of memory";
    case cudaErrorInvalidValue:
        return "invalid argument";
    case cudaErrorInsufficientDriver:
        return "CUDA driver version is insufficient for CUDA runtime version";
    case cudaErrorNoDevice:
        return "no CUDA-capable device is detected";
    case cudaErrorInvalidResourceHandle:
        return "invalid resource handle";
    case cudaErrorStreamCaptureUnsupported:
        return "operation not permitted when stream is capturing";
    case cudaErrorStreamCaptureInvalidated:
        return "operation failed due to a previous error during capture";
    case cudaErrorNotReady:
        return "device not ready";
    default:
        return "another error";
    }
}

cudaError_t cudaGetLastError(void)
{
    const cudaError_t code = last_error;
    last_error = cudaSuccess;
    return code;
}

/* ---- the runtime: memory ---- */

cudaError_t cudaMemGetInfo(size_t *left, size_t *total)
{
    (void)pthread_mutex_lock(&lock);
    *total = (size_t)fake_settings()->megabytes << 20;
    *left = *total - taken();
    (void)pthread_mutex_unlock(&lock);
    return cudaSuccess;
}

static cudaError_t allocate(enum kind kind, size_t bytes, void **memory)
{
    const cudaError_t code = usable();
    if (code != cudaSuccess)
        return code;
    if (bytes == 0)
        return set_error(cudaErrorInvalidValue);
    (void)pthread_mutex_lock(&lock);
    const bool room = kind != DEVICE || bytes <= ((size_t)settings.megabytes << 20) - taken();
    const bool captured = capturing();
    stalls++;
    struct block *block = room && !captured ? new_block(kind, bytes) : nullptr;
    if (block != nullptr)
        *memory = block->base;
    (void)pthread_mutex_unlock(&lock);
    if (captured)
        return set_error(cudaErrorStreamCaptureUnsupported);
    return block != nullptr ? cudaSuccess : set_error(cudaErrorMemoryAllocation);
}

cudaError_t cudaMalloc(void **memory, size_t bytes)
{
    return allocate(DEVICE, bytes, memory);
}

cudaError_t cudaHostAlloc(void **memory, size_t bytes, unsigned)
{
    return allocate(PINNED, bytes, memory);
}

/* As in CUDA, freeing memory waits for all streams. */
static cudaError_t free_block(void *memory, enum kind kind)
{
    cudaError_t code = cudaSuccess;
    if (memory == nullptr)
        return code;
    (void)pthread_mutex_lock(&lock);
    drain_all();
    stalls++;
    struct block *block = find_block(memory);
    if (capturing())
        code = cudaErrorStreamCaptureUnsupported;
    else if (block == nullptr || block->base != memory || block->kind != kind)
        code = cudaErrorInvalidValue;
    else
        remove_block(block);
    (void)pthread_mutex_unlock(&lock);
    return set_error(code);
}

cudaError_t cudaFree(void *memory)
{
    return free_block(memory, DEVICE);
}

cudaError_t cudaFreeHost(void *memory)
{
    return free_block(memory, PINNED);
}

cudaError_t cudaHostRegister(void *memory, size_t bytes, unsigned)
{
    struct block *block = calloc(1, sizeof *block);
    if (block == nullptr)
        return set_error(cudaErrorMemoryAllocation);
    *block = (struct block){.kind = PINNED, .base = memory, .bytes = bytes, .file = -1};
    (void)pthread_mutex_lock(&lock);
    const bool again = find_block(memory) != nullptr;
    if (!again) {
        block->next = blocks;
        blocks = block;
    }
    (void)pthread_mutex_unlock(&lock);
    if (again)
        free(block);
    return again ? set_error(cudaErrorHostMemoryAlreadyRegistered) : cudaSuccess;
}

cudaError_t cudaHostUnregister(void *memory)
{
    return free_block(memory, PINNED);
}

/* The arguments are physical indices. */
static bool are_peers(int gpu, int other)
{
    const int group = fake_settings()->peers;
    return group == 0 || gpu / group == other / group;
}

/* As in CUDA, a GPU is not its own peer. */
cudaError_t cudaDeviceCanAccessPeer(int *can_access, int device, int peer)
{
    const int gpus = fake_settings()->gpus;
    if (device < 0 || device >= gpus || peer < 0 || peer >= gpus)
        return set_error(cudaErrorInvalidDevice);
    *can_access = device != peer && are_peers(settings.first + device, settings.first + peer);
    return cudaSuccess;
}

struct ipc {
    int process, file, gpu;
    size_t offset, bytes;
};

cudaError_t cudaIpcGetMemHandle(cudaIpcMemHandle_t *handle, void *memory)
{
    (void)pthread_mutex_lock(&lock);
    const struct block *block = find_block(memory);
    const bool good = block != nullptr && block->kind == DEVICE && block->base == memory;
    struct ipc ipc = {.process = (int)getpid(), .gpu = settings.first + current_gpu};
    if (good) {
        ipc.file = block->file;
        ipc.bytes = block->bytes;
    }
    (void)pthread_mutex_unlock(&lock);
    memset(handle, 0, sizeof *handle);
    memcpy(handle, &ipc, sizeof ipc);
    return good ? cudaSuccess : set_error(cudaErrorInvalidValue);
}

/* Allocations that are not multiples of BLOCK share a block. Only one of them can be imported at a time. */
static bool shares_a_block(const struct ipc *ipc)
{
    const struct block *block = blocks;
    while (block != nullptr &&
           !(block->kind == IMPORTED && block->exporter == ipc->process && block->bytes % BLOCK != 0))
        block = block->next;
    return ipc->bytes % BLOCK != 0 && block != nullptr;
}

/* Replace the view of kernels, of copies, or both by zeros. */
static void spoil(struct block *block)
{
    const size_t bytes = round_up(block->bytes, PAGE);
    const int anonymous = MAP_PRIVATE | MAP_ANONYMOUS;
    block->copied = (settings.zeros & 2) != 0 ? mmap(nullptr, bytes, PROT_READ, anonymous, -1, 0)
                                              : mmap(nullptr, bytes, PROT_READ, MAP_SHARED, block->file, 0);
    if (block->copied == MAP_FAILED || ((settings.zeros & 1) != 0 && mmap(block->map + PAGE, bytes, PROT_NONE,
                                                                          anonymous | MAP_FIXED, -1, 0) == MAP_FAILED))
        abort();
}

cudaError_t cudaIpcOpenMemHandle(void **memory, cudaIpcMemHandle_t handle, unsigned flags)
{
    struct ipc ipc;
    char path[64];
    memcpy(&ipc, &handle, sizeof ipc);
    if (ipc.process == (int)getpid() || flags != cudaIpcMemLazyEnablePeerAccess)
        return set_error(cudaErrorInvalidValue);
    if (!are_peers(ipc.gpu, fake_settings()->first + current_gpu))
        return set_error(cudaErrorPeerAccessUnsupported);
    if (fake_settings()->import > 0 && ++imports >= fake_settings()->import)
        return set_error(cudaErrorInvalidResourceHandle);
    snprintf(path, sizeof path, "/proc/%d/fd/%d", ipc.process, ipc.file);
    const int file = open(path, O_RDWR | O_CLOEXEC);
    if (file < 0)
        return set_error(cudaErrorInvalidValue);
    (void)pthread_mutex_lock(&lock);
    const bool mapped = shares_a_block(&ipc);
    struct block *block = mapped ? nullptr : map_block(IMPORTED, file, ipc.bytes);
    if (block != nullptr) {
        block->exporter = ipc.process;
        *memory = block->base;
        if (settings.zeros != 0)
            spoil(block);
    }
    (void)pthread_mutex_unlock(&lock);
    if (mapped)
        (void)close(file);
    return block != nullptr ? cudaSuccess : set_error(mapped ? cudaErrorAlreadyMapped : cudaErrorMemoryAllocation);
}

cudaError_t cudaIpcCloseMemHandle(void *memory)
{
    return free_block(memory, IMPORTED);
}

/* ---- the runtime: copies ---- */

struct copy {
    void *to;
    const void *from;
    void *staged; /* snapshot of a source in pageable host memory */
    size_t bytes;
};

static void run_copy(void *argument)
{
    const struct copy *copy = argument;
    memmove(copy->to, copy->staged != nullptr ? copy->staged : copy->from, copy->bytes);
}

static void release_copy(void *argument)
{
    struct copy *copy = argument;
    free(copy->staged);
    free(copy);
}

struct fill {
    void *to;
    int value;
    size_t bytes;
};

static void run_fill(void *argument)
{
    const struct fill *fill = argument;
    memset(fill->to, fill->value, fill->bytes);
}

/* Check that both ranges stay inside their allocations and match the copy kind. */
static bool good_ends(const struct copy *copy, enum cudaMemcpyKind kind)
{
    const struct block *to = find_block(copy->to), *from = find_block(copy->from);
    if ((to != nullptr && !holds(to, copy->to, copy->bytes)) ||
        (from != nullptr && !holds(from, copy->from, copy->bytes)))
        return false;
    if (kind == cudaMemcpyDeviceToHost)
        return of_device(from) && !of_device(to);
    return kind == cudaMemcpyDefault;
}

cudaError_t cudaMemcpyAsync(void *to, const void *from, size_t bytes, enum cudaMemcpyKind kind, cudaStream_t stream)
{
    struct copy *copy = calloc(1, sizeof *copy);
    if (copy == nullptr)
        return set_error(cudaErrorMemoryAllocation);
    *copy = (struct copy){.to = to, .from = from, .bytes = bytes};
    (void)pthread_mutex_lock(&lock);
    const bool good = good_ends(copy, kind), waits_for = find_block(to) == nullptr;
    stalls += waits_for || find_block(from) == nullptr;
    bus_bytes += of_device(find_block(to)) != of_device(find_block(from)) ? bytes : 0;
    if (good && find_block(from) == nullptr) {
        copy->staged = malloc(bytes);
        if (copy->staged != nullptr)
            memcpy(copy->staged, from, bytes);
    }
    const struct block *source = find_block(from);
    if (source != nullptr && source->copied != nullptr)
        copy->from = source->copied + ((const unsigned char *)from - (source->map + PAGE));
    (void)pthread_mutex_unlock(&lock);
    if (!good) {
        release_copy(copy);
        return set_error(cudaErrorInvalidValue);
    }
    /* NOLINTNEXTLINE(clang-analyzer-unix.Malloc): the queued work owns the copy */
    const cudaError_t code = fake_enqueue(stream, &(struct fake_work){run_copy, release_copy, copy});
    return code == cudaSuccess && waits_for ? cudaStreamSynchronize(stream) : code;
}

cudaError_t cudaMemsetAsync(void *to, int value, size_t bytes, cudaStream_t stream)
{
    struct fill *fill = malloc(sizeof *fill);
    if (fill == nullptr)
        return set_error(cudaErrorMemoryAllocation);
    *fill = (struct fill){to, value, bytes};
    if (!fake_is_device(to, bytes)) {
        free(fill);
        return set_error(cudaErrorInvalidValue);
    }
    /* NOLINTNEXTLINE(clang-analyzer-unix.Malloc): the queued work owns the fill */
    return fake_enqueue(stream, &(struct fake_work){run_fill, free, fill});
}

/* ---- the runtime: streams ---- */

enum { PRIORITY_LEAST = 0, PRIORITY_GREATEST = -5 };

cudaError_t cudaDeviceGetStreamPriorityRange(int *least, int *greatest)
{
    *least = PRIORITY_LEAST;
    *greatest = PRIORITY_GREATEST;
    return cudaSuccess;
}

static int priority_of(void *stream)
{
    return ((struct stream *)stream)->priority;
}

cudaError_t cudaStreamCreateWithFlags(cudaStream_t *stream, unsigned flags)
{
    return cudaStreamCreateWithPriority(stream, flags, PRIORITY_LEAST);
}

cudaError_t cudaStreamCreateWithPriority(cudaStream_t *stream, unsigned flags, int priority)
{
    struct stream *made = calloc(1, sizeof *made);
    if (made == nullptr || flags != cudaStreamNonBlocking || priority > PRIORITY_LEAST ||
        priority < PRIORITY_GREATEST) {
        free(made);
        return set_error(made == nullptr ? cudaErrorMemoryAllocation : cudaErrorInvalidValue);
    }
    (void)pthread_mutex_lock(&lock);
    made->gpu = current_gpu;
    made->priority = priority;
    made->next = streams;
    streams = made;
    (void)pthread_mutex_unlock(&lock);
    *stream = (cudaStream_t)(void *)made;
    return cudaSuccess;
}

static void remove_stream(struct stream *gone)
{
    if (gone == nullptr)
        return;
    struct stream **at = &streams;
    while (*at != gone)
        at = &(*at)->next;
    *at = gone->next;
    release_tasks(&gone->tasks);
    free(gone);
}

cudaError_t cudaStreamDestroy(cudaStream_t stream)
{
    struct stream *gone = stream_of(stream);
    (void)pthread_mutex_lock(&lock);
    const bool good = known(gone) && gone->capture == nullptr;
    if (good) {
        (void)drain(gone);
        remove_stream(gone->aside);
        remove_stream(gone);
    }
    (void)pthread_mutex_unlock(&lock);
    return good ? cudaSuccess : set_error(cudaErrorInvalidResourceHandle);
}

cudaError_t cudaStreamSynchronize(cudaStream_t stream)
{
    struct stream *of = stream_of(stream);
    cudaError_t code = cudaErrorInvalidResourceHandle;
    (void)pthread_mutex_lock(&lock);
    stalls++;
    synchronisations++;
    if (known(of) && of->capture == nullptr) {
        code = drain(of);
    } else if (known(of)) {
        of->capture->origin->invalid = true;
        code = cudaErrorStreamCaptureUnsupported;
    }
    (void)pthread_mutex_unlock(&lock);
    return set_error(code);
}

cudaError_t cudaStreamWaitEvent(cudaStream_t stream, cudaEvent_t event, unsigned)
{
    cudaError_t code = cudaSuccess;
    struct event *of = event_of(event);
    const bool captured =
        is_captured(stream_of(stream)) || (of != nullptr && of->latest != nullptr && of->latest->capture != nullptr);
    if (!captured)
        count_call(CALL_WAIT);
    (void)pthread_mutex_lock(&lock);
    if (of == nullptr)
        code = cudaErrorInvalidResourceHandle;
    else if (++waits != settings.drop && of->latest != nullptr)
        code = enqueue_task(stream_of(stream), (struct task){.kind = WAIT, .recording = of->latest});
    (void)pthread_mutex_unlock(&lock);
    return set_error(code);
}

/* ---- the runtime: events ---- */

cudaError_t cudaEventCreateWithFlags(cudaEvent_t *event, unsigned flags)
{
    struct event *made = calloc(1, sizeof *made);
    if (made == nullptr)
        return set_error(cudaErrorMemoryAllocation);
    made->timing = (flags & cudaEventDisableTiming) == 0;
    made->marks_steps = flags == cudaEventBlockingSync;
    made->gpu = current_gpu;
    *event = (cudaEvent_t)(void *)made;
    return cudaSuccess;
}

cudaError_t cudaEventCreate(cudaEvent_t *event)
{
    return cudaEventCreateWithFlags(event, cudaEventDefault);
}

cudaError_t cudaEventDestroy(cudaEvent_t event)
{
    struct event *gone = event_of(event);
    if (gone == nullptr)
        return set_error(cudaErrorInvalidResourceHandle);
    (void)pthread_mutex_lock(&lock);
    release_recording(gone->latest);
    free(gone);
    (void)pthread_mutex_unlock(&lock);
    return cudaSuccess;
}

/* Start a new recording. Earlier waits still refer to the previous one. */
static cudaError_t record(struct event *event, struct stream *stream)
{
    struct recording *made = calloc(1, sizeof *made);
    if (made == nullptr)
        return cudaErrorMemoryAllocation;
    made->users = 1;
    const cudaError_t code = enqueue_task(stream, (struct task){.kind = RECORD, .recording = made});
    if (code == cudaSuccess) {
        release_recording(event->latest);
        event->latest = made;
    } else {
        release_recording(made);
    }
    return code;
}

cudaError_t cudaEventRecord(cudaEvent_t event, cudaStream_t stream)
{
    struct event *of = event_of(event);
    if (of == nullptr)
        return set_error(cudaErrorInvalidResourceHandle);
    (void)pthread_mutex_lock(&lock);
    cudaError_t code = cudaErrorInvalidResourceHandle;
    if (known(stream_of(stream)) && stream_of(stream)->gpu == of->gpu)
        code = record(of, stream_of(stream));
    marks += of->marks_steps;
    (void)pthread_mutex_unlock(&lock);
    if (!is_captured(stream_of(stream)))
        count_call(CALL_RECORD);
    return set_error(code);
}

cudaError_t cudaEventQuery(cudaEvent_t event)
{
    const struct event *of = event_of(event);
    (void)pthread_mutex_lock(&lock);
    if (!happened(of))
        do_some();
    const bool ready = happened(of);
    (void)pthread_mutex_unlock(&lock);
    if (ready)
        count_call(CALL_QUERY);
    return ready ? cudaSuccess : set_error(cudaErrorNotReady);
}

cudaError_t cudaStreamQuery(cudaStream_t stream)
{
    const struct stream *of = stream_of(stream);
    (void)pthread_mutex_lock(&lock);
    const bool valid = known(of) && of->capture == nullptr;
    if (valid && of->tasks.first != nullptr)
        do_some();
    const bool ready = valid && of->tasks.first == nullptr;
    (void)pthread_mutex_unlock(&lock);
    if (!ready)
        return set_error(valid ? cudaErrorNotReady : cudaErrorInvalidResourceHandle);
    count_call(CALL_QUERY);
    return cudaSuccess;
}

cudaError_t cudaEventSynchronize(cudaEvent_t event)
{
    const struct event *of = event_of(event);
    cudaError_t code = cudaSuccess;
    (void)pthread_mutex_lock(&lock);
    struct recording *awaited = of->latest;
    if (awaited != nullptr && !awaited->happened) {
        awaited->users++;
        open_gates();
        while (!awaited->happened && code == cudaSuccess)
            code = run_any() ? cudaSuccess : cudaErrorUnknown;
        close_gates();
        release_recording(awaited);
    }
    (void)pthread_mutex_unlock(&lock);
    return set_error(code);
}

cudaError_t cudaEventElapsedTime(float *milliseconds, cudaEvent_t start, cudaEvent_t end)
{
    const struct event *from = event_of(start), *to = event_of(end);
    if (!from->timing || !to->timing)
        return set_error(cudaErrorInvalidResourceHandle);
    (void)pthread_mutex_lock(&lock);
    cudaError_t code = from->latest != nullptr && to->latest != nullptr ? cudaSuccess : cudaErrorInvalidResourceHandle;
    if (code == cudaSuccess && !(happened(from) && happened(to)))
        code = cudaErrorNotReady;
    if (code == cudaSuccess)
        *milliseconds = (float)((double)(to->latest->time_ns - from->latest->time_ns) * 1e-6);
    (void)pthread_mutex_unlock(&lock);
    return set_error(code);
}

/* ---- the runtime: graphs ---- */

cudaError_t cudaStreamBeginCapture(cudaStream_t stream, enum cudaStreamCaptureMode mode)
{
    struct stream *of = stream_of(stream);
    if (fake_settings()->refuse_capture)
        return set_error(cudaErrorStreamCaptureUnsupported);
    (void)pthread_mutex_lock(&lock);
    const bool good = known(of) && of->capture == nullptr;
    if (good) {
        of->capture = calloc(1, sizeof *of->capture);
        if (of->capture == nullptr)
            abort();
        of->capture->origin = of;
        of->capturer = pthread_self();
        of->mode = mode;
        of->invalid = false;
    }
    (void)pthread_mutex_unlock(&lock);
    if (good && at_capture != nullptr)
        at_capture(at_capture_context);
    return good ? cudaSuccess : set_error(cudaErrorInvalidResourceHandle);
}

static struct graph *graph_of(void *graph)
{
    return graph;
}

static void destroy_graph(struct graph *graph)
{
    (void)pthread_mutex_lock(&lock);
    release_tasks(&graph->tasks);
    free(graph);
    (void)pthread_mutex_unlock(&lock);
}

/* True if the second stream has no task, or if the first waits for its last one. */
static bool is_joined(const struct graph *graph)
{
    const struct task *last = nullptr;
    bool joined = true;
    for (const struct task *task = graph->tasks.first; task != nullptr; task = task->next) {
        if (task->aside) {
            last = task;
            joined = false;
        } else if (task->kind == WAIT && last != nullptr && last->kind == RECORD) {
            joined = joined || task->recording == last->recording;
        }
    }
    return joined;
}

cudaError_t cudaStreamEndCapture(cudaStream_t stream, cudaGraph_t *graph)
{
    struct stream *of = stream_of(stream);
    *graph = nullptr;
    (void)pthread_mutex_lock(&lock);
    struct graph *made = known(of) && pthread_equal(of->capturer, pthread_self()) != 0 ? of->capture : nullptr;
    const bool invalid = made != nullptr && of->invalid;
    if (made != nullptr)
        of->capture = nullptr;
    if (made != nullptr && made->second != nullptr)
        made->second->capture = nullptr;
    (void)pthread_mutex_unlock(&lock);
    if (made == nullptr)
        return set_error(cudaErrorInvalidResourceHandle);
    if (invalid || !is_joined(made)) {
        destroy_graph(made);
        return set_error(invalid ? cudaErrorStreamCaptureInvalidated : cudaErrorStreamCaptureUnjoined);
    }
    *graph = (cudaGraph_t)(void *)made;
    return cudaSuccess;
}

static cudaError_t copy_tasks(struct tasks *to, const struct tasks *from)
{
    cudaError_t code = cudaSuccess;
    for (const struct task *task = from->first; task != nullptr && code == cudaSuccess; task = task->next)
        code = append_new(to, *task);
    return code;
}

cudaError_t cudaGraphInstantiate(cudaGraphExec_t *executable, cudaGraph_t graph, unsigned long long)
{
    struct graph *made = calloc(1, sizeof *made);
    if (made == nullptr)
        return set_error(cudaErrorMemoryAllocation);
    (void)pthread_mutex_lock(&lock);
    const cudaError_t code = copy_tasks(&made->tasks, &graph_of(graph)->tasks);
    for (const struct task *task = made->tasks.first; task != nullptr; task = task->next)
        made->has_work = made->has_work || task->kind == CALL;
    marks_at_capture = marks;
    (void)pthread_mutex_unlock(&lock);
    *executable = (cudaGraphExec_t)(void *)made;
    return set_error(code);
}

/* A step records three events: before, between and after its two passes. */
__attribute__((destructor)) static void report_captures(void)
{
    if (settings.report_captures && marks_at_capture > 0)
        (void)fprintf(stderr, "fake device: the last graph capture was in step %d of %d\n", (int)(marks_at_capture / 3),
                      (int)(marks / 3));
}

__attribute__((destructor)) static void report_calls(void)
{
    uint64_t all = 0;
    for (int call = 0; call < CALLS; call++)
        all += calls[call];
    if (settings.report_calls && all > 0)
        (void)fprintf(stderr,
                      "fake device: %llu calls, %llu synchronisations; of the calls, %llu kernels and copies, %llu "
                      "graphs, %llu recordings, %llu waits, %llu queries; %llu bytes over PCIe\n",
                      (unsigned long long)all, (unsigned long long)synchronisations,
                      (unsigned long long)calls[CALL_WORK], (unsigned long long)calls[CALL_GRAPH],
                      (unsigned long long)calls[CALL_RECORD], (unsigned long long)calls[CALL_WAIT],
                      (unsigned long long)calls[CALL_QUERY], (unsigned long long)bus_bytes);
}

static struct stream *aside_of(struct stream *stream)
{
    if (stream->aside != nullptr)
        return stream->aside;
    stream->aside = malloc(sizeof *stream->aside);
    if (stream->aside == nullptr)
        abort();
    *stream->aside = (struct stream){.gpu = stream->gpu, .next = streams};
    streams = stream->aside;
    return stream->aside;
}

/* Each launch has its own recordings. They outlive the loop, because no task runs while the lock is held. */
static cudaError_t launch_tasks(struct stream *stream, const struct tasks *tasks)
{
    cudaError_t code = cudaSuccess;
    for (const struct task *task = tasks->first; task != nullptr && code == cudaSuccess; task = task->next) {
        struct task like = *task;
        if (task->kind == RECORD)
            task->recording->launched = calloc(1, sizeof *task->recording);
        if (task->kind != CALL && task->recording->launched == nullptr)
            return cudaErrorMemoryAllocation;
        if (task->kind != CALL)
            like.recording = task->recording->launched;
        code = append_new(task->aside ? &aside_of(stream)->tasks : &stream->tasks, like);
    }
    return code;
}

cudaError_t cudaGraphLaunch(cudaGraphExec_t executable, cudaStream_t stream)
{
    struct stream *of = stream_of(stream);
    (void)pthread_mutex_lock(&lock);
    cudaError_t code =
        known(of) && of->gpu == current_gpu && of->capture == nullptr ? cudaSuccess : cudaErrorInvalidResourceHandle;
    if (code == cudaSuccess && graph_of(executable)->has_work)
        code = launch_tasks(of, &graph_of(executable)->tasks);
    graphs++;
    (void)pthread_mutex_unlock(&lock);
    count_call(CALL_GRAPH);
    return set_error(code);
}

cudaError_t cudaGraphDestroy(cudaGraph_t graph)
{
    destroy_graph(graph_of(graph));
    return cudaSuccess;
}

cudaError_t cudaGraphExecDestroy(cudaGraphExec_t executable)
{
    destroy_graph(graph_of(executable));
    return cudaSuccess;
}
