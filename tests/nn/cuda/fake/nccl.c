/* nccl.c - a fake NCCL for processes on one machine, built on a mapped file and a barrier. It adds in rank order. Like
 * the real NCCL, it refuses two workers on one GPU. The file lies in /tmp, which emulated hosts share.
 *
 * It logs as NCCL does: it reads NCCL_DEBUG, NCCL_DEBUG_SUBSYS and NCCL_DEBUG_FILE once, but expands no % in the last.
 * Of the configuration files, it reads only NCCL_CONF_FILE. Each communicator gives one warning.
 *
 * It is a separate module, and finds the fake device's module (fake.h) in its own folder.
 */
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <nccl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#include "base/half.h"
#include "fake.h"

enum { RANKS_MOST = 64, SLOT = 1 << 16, WAIT_S = 20 };

/* Shared by all ranks; starts zeroed. */
struct segment {
    pthread_mutex_t lock;
    pthread_cond_t turn;
    unsigned arrived, turns, ready;
    int gpu[RANKS_MOST];
    char host[RANKS_MOST][65];
    unsigned char slot[RANKS_MOST][SLOT];
};

struct ncclComm {
    struct segment *segment;
    int rank, size;
};

static int current_gpu;

/* ---- CUDA calls made by comm/modules/nccl.c ---- */

cudaError_t cudaSetDevice(int device)
{
    current_gpu = device;
    return cudaSuccess;
}

const char *cudaGetErrorString(cudaError_t)
{
    return "fake";
}

static const struct fake_control *find_control(void)
{
    Dl_info here;
    char path[4096];
    if (dladdr(&current_gpu, &here) == 0)
        return nullptr;
    snprintf(path, sizeof path, "%s", here.dli_fname);
    char *slash = strrchr(path, '/');
    if (slash == nullptr)
        return nullptr;
    snprintf(slash + 1, sizeof path - (size_t)(slash + 1 - path), "chorale-device-cuda.so");
    void *module = dlopen(path, RTLD_NOW | RTLD_NOLOAD);
    return module != nullptr ? dlsym(module, FAKE_CONTROL_SYMBOL) : nullptr;
}

static const char *variable(const char *name)
{
    const char *value = getenv(name); /* NOLINT(concurrency-mt-unsafe): no thread calls setenv() now */
    return value != nullptr ? value : "";
}

/* Return what follows this setting in CHORALE_FAKE, or NULL. */
static const char *after(const char *setting)
{
    const char *found = strstr(variable("CHORALE_FAKE"), setting);
    return found != nullptr ? found + strlen(setting) : nullptr;
}

/* Never return if CHORALE_FAKE has this setting. */
static void stick_with(const char *setting)
{
    if (after(setting) == nullptr)
        return;
    for (;;)
        (void)pause();
}

/* ---- the log ---- */

enum level { LOG_NONE, LOG_VERSION, LOG_WARN, LOG_INFO };

static struct {
    FILE *file; /* NULL until the settings are read */
    enum level level;
    char subsystems[128];
} debug;

/* The file's lines NAME=VALUE yield to the environment. */
static void read_configuration(void)
{
    FILE *file = fopen(variable("NCCL_CONF_FILE"), "re");
    char name[128], value[128];
    if (file == nullptr)
        return;
    while (fscanf(file, " %127[^=]=%127s", name, value) == 2)
        (void)setenv(name, value, 0); /* NOLINT(concurrency-mt-unsafe): as NCCL does */
    (void)fclose(file);
}

static void read_debug_settings(void)
{
    static const char *const names[] = {[LOG_VERSION] = "VERSION", [LOG_WARN] = "WARN", [LOG_INFO] = "INFO"};
    if (debug.file != nullptr)
        return;
    read_configuration();
    const char *subsystems = variable("NCCL_DEBUG_SUBSYS");
    for (enum level level = LOG_VERSION; level <= LOG_INFO; level++)
        if (strcasecmp(variable("NCCL_DEBUG"), names[level]) == 0)
            debug.level = level;
    snprintf(debug.subsystems, sizeof debug.subsystems, "%s", subsystems[0] != '\0' ? subsystems : "INIT,ENV");
    debug.file = debug.level > LOG_VERSION ? fopen(variable("NCCL_DEBUG_FILE"), "we") : nullptr;
    if (debug.file == nullptr)
        debug.file = stdout;
}

/* A NULL subsystem stands for all. */
static void log_info(const char *subsystem, const char *text)
{
    const bool excludes = debug.subsystems[0] == '^';
    const bool selected = subsystem == nullptr || (strstr(debug.subsystems, subsystem) != nullptr) != excludes;
    if (debug.level < LOG_INFO || !selected)
        return;
    fprintf(debug.file, "fake:%ld:%ld [%d] NCCL INFO %s\n", (long)getpid(), (long)getpid(), current_gpu, text);
    (void)fflush(debug.file);
}

static void log_version(int rank)
{
    static const char version[] = "NCCL version 2.28.9+fake";
    if (after("nccl-old") != nullptr && debug.level >= LOG_VERSION && rank == 0) {
        puts(version);
        (void)fflush(stdout);
    } else if ((debug.level == LOG_VERSION || debug.level == LOG_WARN) && rank == 0) {
        fprintf(debug.file, "%s\n", version);
    }
    log_info(nullptr, version);
}

static void log_initialisation(int rank)
{
    const bool only_sockets =
        strcmp(variable("NCCL_IB_DISABLE"), "1") == 0 || strcasecmp(variable("NCCL_NET"), "Socket") == 0;
    const char *named = after("nccl-net=");
    const char *network = only_sockets ? "Socket" : named != nullptr ? named : "IB";
    char line[128];
    read_debug_settings();
    log_version(rank);
    snprintf(line, sizeof line, "Using network %.*s", (int)strcspn(network, " "), network);
    for (char *at = strchr(line, '~'); at != nullptr; at = strchr(at, '~'))
        *at = ' ';
    if (strcmp(line, "Using network ") != 0)
        log_info("INIT", line);
    if (debug.level >= LOG_WARN)
        fprintf(debug.file, "\nfake:%ld:%ld [%d] nccl.c:1 NCCL WARN this NCCL is a fake\n", (long)getpid(),
                (long)getpid(), current_gpu);
    (void)fflush(debug.file);
}

/* ---- barrier and initialisation ---- */

/* Wait for all ranks. Return false on timeout. */
static bool meet(struct ncclComm *comm)
{
    struct segment *segment = comm->segment;
    struct timespec until;
    bool all = true;
    (void)clock_gettime(CLOCK_REALTIME, &until);
    until.tv_sec += WAIT_S;
    (void)pthread_mutex_lock(&segment->lock);
    const unsigned turn = segment->turns;
    if (++segment->arrived == (unsigned)comm->size) {
        segment->arrived = 0;
        segment->turns++;
        (void)pthread_cond_broadcast(&segment->turn);
    }
    while (segment->turns == turn && all)
        all = pthread_cond_timedwait(&segment->turn, &segment->lock, &until) != ETIMEDOUT;
    (void)pthread_mutex_unlock(&segment->lock);
    return all;
}

ncclResult_t ncclGetUniqueId(ncclUniqueId *id)
{
    struct timespec now;
    (void)clock_gettime(CLOCK_REALTIME, &now);
    memset(id, 0, sizeof *id);
    snprintf(id->internal, sizeof id->internal, "/tmp/chorale-fake-nccl-%ld-%ld", (long)getpid(), now.tv_nsec);
    return ncclSuccess;
}

static void make_shared(struct segment *segment)
{
    pthread_mutexattr_t lock;
    pthread_condattr_t turn;
    (void)pthread_mutexattr_init(&lock);
    (void)pthread_mutexattr_setpshared(&lock, PTHREAD_PROCESS_SHARED);
    (void)pthread_mutex_init(&segment->lock, &lock);
    (void)pthread_condattr_init(&turn);
    (void)pthread_condattr_setpshared(&turn, PTHREAD_PROCESS_SHARED);
    (void)pthread_cond_init(&segment->turn, &turn);
    __atomic_store_n(&segment->ready, 1, __ATOMIC_RELEASE);
}

static struct segment *map_segment(const char *name, bool first)
{
    const struct timespec pause = {.tv_nsec = 1000000};
    int file = -1;
    for (int tries = 0; file < 0 && tries < WAIT_S * 1000; tries++) {
        file = open(name, O_RDWR | (first ? O_CREAT | O_EXCL : 0), 0600);
        if (file < 0)
            (void)nanosleep(&pause, nullptr);
    }
    if (file < 0 || ftruncate(file, sizeof(struct segment)) != 0)
        return nullptr;
    struct segment *segment = mmap(nullptr, sizeof *segment, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    (void)close(file);
    if (segment == MAP_FAILED)
        return nullptr;
    if (first)
        make_shared(segment);
    while (__atomic_load_n(&segment->ready, __ATOMIC_ACQUIRE) == 0)
        (void)nanosleep(&pause, nullptr);
    return segment;
}

static bool gpus_differ(const struct ncclComm *comm)
{
    for (int a = 0; a < comm->size; a++)
        for (int b = 0; b < a; b++)
            if (comm->segment->gpu[a] == comm->segment->gpu[b] &&
                strcmp(comm->segment->host[a], comm->segment->host[b]) == 0)
                return false;
    return true;
}

ncclResult_t ncclCommInitRankConfig(ncclComm_t *out, int size, ncclUniqueId id, int rank, ncclConfig_t *config)
{
    log_initialisation(rank);
    stick_with("nccl-stuck=1");
    if (after("nccl-slow=") != nullptr)
        (void)sleep((unsigned)strtoul(after("nccl-slow="), nullptr, 10));
    struct ncclComm *comm = calloc(1, sizeof *comm);
    if (comm == nullptr || config->blocking != 1 || size > RANKS_MOST) {
        free(comm);
        return ncclInvalidArgument;
    }
    *comm = (struct ncclComm){.segment = map_segment(id.internal, rank == 0), .rank = rank, .size = size};
    if (comm->segment != nullptr) {
        comm->segment->gpu[rank] = current_gpu;
        (void)gethostname(comm->segment->host[rank], sizeof comm->segment->host[rank]);
    }
    const bool met = comm->segment != nullptr && meet(comm);
    if (rank == 0)
        (void)unlink(id.internal);
    if (met && gpus_differ(comm)) {
        *out = comm;
        return ncclSuccess;
    }
    if (comm->segment != nullptr)
        (void)munmap(comm->segment, sizeof *comm->segment);
    free(comm);
    return ncclInvalidUsage;
}

/* ---- sums ---- */

struct call {
    struct ncclComm *comm;
    const void *input;
    void *output;
    size_t count;
    ncclDataType_t type;
    ncclRedOp_t op;
};

static double combine(ncclRedOp_t op, double a, double b)
{
    if (op == ncclMin || op == ncclMax)
        return (op == ncclMin) == (b < a) ? b : a;
    return a + b;
}

/* Round every partial sum to 16 bits, as NCCL's ring does. */
#define REDUCE_HALF(widen, narrow)                                                                                     \
    for (size_t i = 0; i < n; i++) {                                                                                   \
        float value = 0;                                                                                               \
        for (int r = 0; r < comm->size; r++) {                                                                         \
            uint16_t one;                                                                                              \
            memcpy(&one, comm->segment->slot[r] + i * sizeof one, sizeof one);                                         \
            value = r == 0 ? widen(one) : (float)combine(call->op, (double)value, (double)widen(one));                 \
            value = widen(narrow(value));                                                                              \
        }                                                                                                              \
        const uint16_t result = narrow(call->op == ncclAvg ? value / (float)comm->size : value);                       \
        memcpy(to + i * sizeof result, &result, sizeof result);                                                        \
    }

/* Reduce in rank order. A double is precise enough for the tests' values. */
#define REDUCE(type)                                                                                                   \
    for (size_t i = 0; i < n; i++) {                                                                                   \
        double value = 0;                                                                                              \
        for (int r = 0; r < comm->size; r++) {                                                                         \
            type one;                                                                                                  \
            memcpy(&one, comm->segment->slot[r] + i * sizeof one, sizeof one);                                         \
            value = r == 0 ? (double)one : combine(call->op, value, (double)one);                                      \
        }                                                                                                              \
        const type result = (type)(call->op == ncclAvg ? value / comm->size : value);                                  \
        memcpy(to + i * sizeof result, &result, sizeof result);                                                        \
    }

static size_t size_of(ncclDataType_t type)
{
    if (type == ncclFloat16 || type == ncclBfloat16)
        return 2;
    return type == ncclFloat64 || type == ncclInt64 ? 8 : 4;
}

static void run(void *argument)
{
    const struct call *call = argument;
    struct ncclComm *comm = call->comm;
    const size_t size = size_of(call->type), step = SLOT / size;
    stick_with("nccl-stuck=3");
    for (size_t begin = 0; begin < call->count; begin += step) {
        const size_t n = call->count - begin < step ? call->count - begin : step;
        unsigned char *to = (unsigned char *)call->output + begin * size;
        memcpy(comm->segment->slot[comm->rank], (const unsigned char *)call->input + begin * size, n * size);
        if (!meet(comm))
            return; /* the result stays wrong */
        if (call->type == ncclFloat32) {
            REDUCE(float)
        } else if (call->type == ncclFloat64) {
            REDUCE(double)
        } else if (call->type == ncclFloat16) {
            REDUCE_HALF(f16_to_f32, f16_from_f32)
        } else if (call->type == ncclBfloat16) {
            REDUCE_HALF(bf16_to_f32, bf16_from_f32)
        } else if (call->type == ncclInt32) {
            REDUCE(int32_t)
        } else {
            REDUCE(int64_t)
        }
        if (!meet(comm))
            return;
    }
}

ncclResult_t ncclAllReduce(const void *input, void *output, size_t count, ncclDataType_t type, ncclRedOp_t op,
                           ncclComm_t comm, cudaStream_t stream)
{
    char line[64];
    snprintf(line, sizeof line, "AllReduce: count %zu datatype %d op %d", count, (int)type, (int)op);
    log_info("COLL", line);
    stick_with("nccl-stuck=2");
    const struct fake_control *control = find_control();
    if (control == nullptr || !control->is_device(input) || !control->is_device(output))
        return ncclInvalidArgument;
    struct call *call = malloc(sizeof *call);
    if (call == nullptr)
        return ncclSystemError;
    *call = (struct call){comm, input, output, count, type, op};
    return control->enqueue(stream, &(struct fake_work){run, free, call}) == cudaSuccess ? ncclSuccess
                                                                                         : ncclInvalidUsage;
}

/* ---- the rest ---- */

ncclResult_t ncclCommGetAsyncError(ncclComm_t, ncclResult_t *error)
{
    *error = ncclSuccess;
    return ncclSuccess;
}

ncclResult_t ncclCommFinalize(ncclComm_t comm)
{
    stick_with("nccl-stuck=4");
    return meet(comm) ? ncclSuccess : ncclSystemError;
}

ncclResult_t ncclCommDestroy(ncclComm_t comm)
{
    (void)munmap(comm->segment, sizeof *comm->segment);
    free(comm);
    return ncclSuccess;
}

ncclResult_t ncclGetVersion(int *version)
{
    *version = 22809;
    return ncclSuccess;
}

const char *ncclGetErrorString(ncclResult_t result)
{
    return result == ncclInvalidUsage ? "Duplicate GPU detected" : "fake NCCL: no such call";
}

const char *ncclGetLastError(ncclComm_t)
{
    return "";
}
