/* external.c - loading and calling the MPI and NCCL modules. */
#include "comm/collective/external.h"

#include <math.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/memory.h"
#include "base/module.h"
#include "comm/bootstrap/environment.h"
#include "comm/control/control.h"

constexpr unsigned SPIN_NS = 2000000U; /* external_wait() polls this long before it starts to sleep */
constexpr unsigned PAUSE_NS = 20000U;
constexpr unsigned WATCH_NS = 50000000U; /* the watchdog checks the deadline at this interval */
constexpr double START_DEADLINE_S = 300.0;

struct external_library {
    const struct external_module *module;
    char name[48];              /* "external openmpi", for messages */
    struct job_manager manager; /* set by external_open() */
    bool threads;               /* set by external_open() */
    struct device *device;      /* set by external_join() */
    struct job *job;            /* set by external_job() or external_join() */
    char network[128];          /* "" = unknown */

    /* NCCL's calls have no timeout, so a joined library has a watchdog thread. */
    struct external_watchers watchers;
    pthread_t watchdog;
    _Atomic uint64_t began_ns;  /* start of the watched call; 0 outside of one */
    _Atomic(const char *) call; /* its name */
    atomic_bool has_started;    /* the first call of allreduce has returned */
    atomic_bool closing, reported;
};

const char *external_manager(void)
{
    if (environment_variable("OMPI_COMM_WORLD_RANK") != nullptr &&
        environment_variable("OMPI_COMM_WORLD_SIZE") != nullptr)
        return "openmpi";
    if (environment_variable("PMI_RANK") != nullptr && environment_variable("PMI_SIZE") != nullptr)
        return "mpich";
    /* srun --mpi=pmix sets neither MPI's own variables. Open MPI speaks PMIx, and MPICH by default does not. */
    return environment_variable("PMIX_RANK") != nullptr ? "openmpi" : nullptr;
}

/* An MPI that cannot talk to the launcher starts every worker as a job of its own. */
static enum status check_not_alone(const struct job_manager *manager)
{
    const char *rank = environment_variable("PMIX_RANK"), *tasks = environment_variable("SLURM_STEP_NUM_TASKS");
    const bool by_srun = rank != nullptr && tasks != nullptr && environment_variable("OMPI_COMM_WORLD_SIZE") == nullptr;
    if (manager->size > 1 || !((rank != nullptr && strcmp(rank, "0") != 0) || (by_srun && strcmp(tasks, "1") != 0)))
        return STATUS_OK;
    return fail(STATUS_UNAVAILABLE, "MPI sees one worker, but the launcher started several: this MPI cannot use the "
                                    "launcher's PMIx: start the job with the MPI's own mpiexec");
}

/* The module stays loaded even after a failure: MPI libraries cannot be unloaded safely. */
static enum status create(const char *stem, bool joins, struct external_library **library)
{
    struct external_library loaded = {.module = nullptr};
    char file[64];
    snprintf(loaded.name, sizeof loaded.name, "external %s", stem);
    snprintf(file, sizeof file, "chorale-external-%s", stem);
    const struct module_request request = {
        .what = loaded.name,
        .file = file,
        .symbol = EXTERNAL_SYMBOL,
        .version = EXTERNAL_VERSION,
        .cure = "install libopenmpi-dev, libmpich-dev, or NCCL and the CUDA toolkit, then rebuild",
        .global = true}; /* Open MPI's plugins need libmpi's symbols */
    const void *table = nullptr;
    TRY(module_load(&request, &table));
    loaded.module = table;
    if (joins ? loaded.module->join == nullptr : loaded.module->open == nullptr) {
        (void)fail(STATUS_UNAVAILABLE, "%s: the module cannot %s a job", loaded.name, joins ? "join" : "start");
        return STATUS_UNAVAILABLE;
    }
    loaded.module->share(status_buffer());
    TRY(NEW(*library, 1));
    (*library)->module = loaded.module;
    memcpy((*library)->name, loaded.name, sizeof loaded.name);
    return STATUS_OK;
}

/* Prefix a module's error message with the module's name. */
static enum status named(const struct external_library *library, enum status status)
{
    return status < 0 ? fail_context(status, "%s", library->name) : status;
}

enum status external_open(const char *stem, bool threads, struct external_library **out)
{
    struct external_library *library = nullptr;
    TRY(create(stem, false, &library));
    library->threads = threads;
    if (library->module->open(threads, &library->manager) < 0 || check_not_alone(&library->manager) < 0) {
        free(library);
        return fail_context(STATUS_UNAVAILABLE, "external %s", stem);
    }
    *out = library;
    return STATUS_OK;
}

enum status external_job(struct external_library *library, const struct job_options *options, struct job **job)
{
    TRY(job_adopt(&library->manager, options, job));
    library->job = *job;
    return STATUS_OK;
}

/* Hand the first failure of a joined library to its callback, which does not return. */
static enum status give_up(struct external_library *library, enum status status)
{
    if (status >= 0 || library->watchers.stuck == nullptr)
        return status;
    if (!atomic_exchange(&library->reported, true))
        library->watchers.stuck(library->job, status);
    for (;;) /* The other thread is ending the process. */
        clock_sleep_ns(WATCH_NS);
}

static double present_deadline(const struct external_library *library)
{
    const double deadline = job_deadline(library->job);
    const bool is_patient = !atomic_load(&library->has_started) && deadline >= CONTROL_DEFAULT_DEADLINE;
    return is_patient ? fmax(deadline, START_DEADLINE_S) : deadline;
}

static void note_slow_start(const struct external_library *library)
{
    char line[160];
    (void)snprintf(line, sizeof line, "NCCL is still starting after %g s; it may take up to %g s",
                   job_deadline(library->job), present_deadline(library));
    if (job_rank(library->job) == 0)
        library->watchers.note(nullptr, line);
}

static void *watch(void *argument)
{
    struct external_library *library = argument;
    uint64_t watched = 0;
    double waited = 0;
    bool has_noted = false;
    while (!atomic_load(&library->closing)) {
        clock_sleep_ns(WATCH_NS);
        const double deadline = present_deadline(library);
        const uint64_t began_ns = atomic_load(&library->began_ns);
        /* Count sleeps instead of reading the clock, so that the time of a suspended job does not count. */
        waited = began_ns != 0 && began_ns == watched ? waited + WATCH_NS * 1e-9 : 0;
        watched = began_ns;
        if (waited > deadline)
            (void)give_up(library, fail(STATUS_TIMEOUT,
                                        "%s: %s not done within %g s: a worker is stuck, or the GPUs cannot reach each "
                                        "other: try a longer CHORALE_DEADLINE or --deadline, or NCCL_DEBUG=INFO to "
                                        "see where NCCL waits",
                                        library->name, atomic_load(&library->call), deadline));
        if (waited > job_deadline(library->job) && !has_noted) {
            note_slow_start(library);
            has_noted = true;
        }
    }
    return nullptr;
}

static void watch_begin(struct external_library *library, const char *call)
{
    atomic_store(&library->call, call);
    atomic_store(&library->began_ns, clock_ns());
}

static enum status watch_end(struct external_library *library, enum status status)
{
    atomic_store(&library->began_ns, 0);
    return status;
}

void external_abandon(struct external_library *library)
{
    if (library != nullptr && library->watchers.stuck != nullptr) {
        atomic_store(&library->closing, true);
        (void)pthread_join(library->watchdog, nullptr);
    }
    free(library);
}

/* The job has its own deadline, and names a missing worker. */
static enum status allgather(void *context, const void *mine, size_t bytes, void *all)
{
    struct external_library *library = context;
    (void)watch_end(library, STATUS_OK);
    TRY(job_allgather(library->job, mine, bytes, all));
    watch_begin(library, "initialisation");
    return STATUS_OK;
}

enum status external_join(const char *stem, struct job *job, struct device *device, struct external_watchers watchers,
                          struct external_library **out)
{
    struct external_library *library = nullptr;
    TRY(create(stem, true, &library));
    const struct job_manager manager = {
        .rank = job_rank(job), .size = job_size(job), .allgather = allgather, .context = library};
    library->job = job;
    library->device = device;
    library->watchers = watchers;
    const int error = pthread_create(&library->watchdog, nullptr, watch, library);
    if (error != 0) {
        free(library);
        return fail(STATUS_INTERNAL, "external %s: can't start the watchdog thread: %s", stem, strerror(error));
    }
    watch_begin(library, "initialisation");
    if (watch_end(library, library->module->join(&manager, device->number)) < 0) {
        external_abandon(library);
        return fail_context(STATUS_REFUSED, "external %s", stem);
    }
    *out = library;
    return STATUS_OK;
}

enum status external_allreduce(struct external_library *library, const void *input, void *output, size_t count,
                               enum dtype dtype, enum reduce_op op, struct device_queue *queue)
{
    struct device *device = library->device;
    if (device == nullptr)
        return named(library, library->module->allreduce(input, output, count, dtype, op, nullptr));
    void *stream = device->ops->native(queue);
    watch_begin(library, "allreduce");
    const enum status status = watch_end(library, library->module->allreduce(input, output, count, dtype, op, stream));
    atomic_store(&library->has_started, true);
    return give_up(library, named(library, status));
}

bool external_prefers_sums(const struct external_library *library)
{
    return library != nullptr && library->device != nullptr;
}

enum status external_query(struct external_library *library, struct device_event *event)
{
    watch_begin(library, "allreduce");
    return give_up(library, watch_end(library, library->device->ops->query(event)));
}

static enum status query_either(const struct device_ops *ops, struct device_event *event, struct device_event *other)
{
    const enum status status = ops->query(event);
    return status == STATUS_AGAIN && other != nullptr ? ops->query(other) : status;
}

static enum status poll_events(struct external_library *library, struct device_event *event, struct device_event *other)
{
    const struct device_ops *ops = library->device->ops;
    const uint64_t began_ns = clock_ns();
    enum status status;
    while ((status = query_either(ops, event, other)) == STATUS_AGAIN) {
        if (clock_ns() - began_ns < SPIN_NS)
            continue;
        TRY(job_check(library->job));
        if (library->module->check != nullptr)
            TRY(named(library, library->module->check()));
        clock_sleep_ns(PAUSE_NS);
    }
    return status;
}

enum status external_wait(struct external_library *library, struct device_event *event, struct device_event *other)
{
    watch_begin(library, "allreduce");
    return give_up(library, watch_end(library, poll_events(library, event, other)));
}

bool external_allows_thread(const struct external_library *library)
{
    return library->threads;
}

double external_deadline(const struct external_library *library)
{
    return job_deadline(library->job);
}

void external_describe(const struct external_library *library, struct text *text)
{
    char words[256] = "";
    library->module->describe(words, sizeof words);
    text_add(text, words);
}

void external_set_network(struct external_library *library, const char *name)
{
    (void)snprintf(library->network, sizeof library->network, "%s", name);
}

const char *external_network(const struct external_library *library)
{
    return library != nullptr && library->network[0] != '\0' ? library->network : nullptr;
}

void external_abort(struct external_library *library, int exit_code)
{
    if (library->module->abort != nullptr)
        library->module->abort(exit_code);
}

void external_close(struct external_library *library)
{
    if (library == nullptr)
        return;
    watch_begin(library, "finalisation");
    library->module->close();
    external_abandon(library);
}
