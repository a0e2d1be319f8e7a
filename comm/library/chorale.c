/* chorale.c - groups, their failures, and the arguments of the public calls. */
#include "comm/library/chorale.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdckdint.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "comm/bootstrap/environment.h"
#include "comm/bootstrap/job.h"
#include "comm/control/control.h"
#include "comm/library/group.h"
#include "comm/library/method.h"
#include "comm/plugins/plugins.h"
#include "comm/transport/transport.h"

constexpr int MESSAGE_BYTES = 1024;
constexpr int KEY_BYTES = 64;

#define SAME(a, b) ((int)(a) == (int)(b))
static_assert(SAME(CHORALE_TIMEOUT, STATUS_TIMEOUT) && SAME(CHORALE_INTERRUPTED, STATUS_INTERRUPTED) &&
                  SAME(CHORALE_BF16, DTYPE_BF16) && SAME(CHORALE_AVG, REDUCE_AVG) && SAME(CHORALE_MIX, CALL_MIX),
              "the public enums are cast to the internal ones");

struct chorale_group {
    LIST_ENTRY(chorale_group) link;
    struct job *job;
    int *job_ranks; /* a copy of options.job_ranks, or NULL; the job refers to it */
    struct runner runner;
    struct layout layout;
    bool placed; /* by chorale_place() */
    struct queue *queue;
    struct shared_programs programs;
    struct text description;
    _Atomic double deadline; /* for new calls */
    double comm_deadline;    /* the last one given to the comm; only the running call uses this field */
    pthread_mutex_t failing;
    atomic_int status;         /* the first failure */
    char cause[MESSAGE_BYTES]; /* written once, before `status` */
};

/* This is the library's only global state. Fork handlers have no argument, and a process has only one launcher. */
static struct {
    pthread_once_t once;
    pthread_mutex_t lock;
    LIST_HEAD(, chorale_group) groups;
    atomic_bool joined_launcher;
    atomic_uint measured_connections; /* PyTorch opens many groups on one network. */
} process = {.once = PTHREAD_ONCE_INIT, .lock = PTHREAD_MUTEX_INITIALIZER};

const char *chorale_version(void)
{
    return CHORALE_VERSION;
}

const char *chorale_error(void)
{
    return status_message();
}

const char *chorale_status_name(int status)
{
    return status_name((enum status)status);
}

/* ---- fork() ---- */

static void lock_groups(void)
{
    pthread_mutex_lock(&process.lock);
}

static void unlock_groups(void)
{
    pthread_mutex_unlock(&process.lock);
}

static void disown_groups(void)
{
    for (chorale_group *group = LIST_FIRST(&process.groups); group != nullptr; group = LIST_NEXT(group, link)) {
        job_disown(group->job);
        queue_disown(group->queue);
    }
    LIST_INIT(&process.groups);
    unlock_groups();
}

static void watch_forks(void)
{
    (void)pthread_atfork(lock_groups, unlock_groups, disown_groups);
}

static enum status check_group(const chorale_group *group)
{
    if (group != nullptr)
        return queue_check_owner(group->queue);
    (void)fail(STATUS_USAGE, "the group is NULL: check the status of chorale_open()");
    return STATUS_USAGE;
}

/* ---- failures ---- */

static enum status check_health(chorale_group *group)
{
    const enum status status = atomic_load(&group->status);
    return status < 0 ? fail(status, "%s", group->cause) : job_check(group->job);
}

/* End the group because of status_message(). Returns the cause that all workers get, which can be an earlier one. */
static enum status end_group(chorale_group *group, enum status status)
{
    pthread_mutex_lock(&group->failing);
    if (atomic_load(&group->status) == STATUS_OK) {
        (void)fail_context(status, "rank %s on %s", rank_name(group_names(group), job_rank(group->job)).text,
                           job_host(group->job));
        status = job_fail(group->job, status, status_message());
        (void)snprintf(group->cause, sizeof group->cause, "%s", status_message());
        atomic_store(&group->status, status);
    }
    status = check_health(group);
    pthread_mutex_unlock(&group->failing);
    return status;
}

/* A broken connection is usually a symptom, so the control server gets time to name the dead worker. */
static enum status report_failure(chorale_group *group, enum status status)
{
    if (status == STATUS_PEER_LOST || status == STATUS_IO)
        TRY(job_await_cause(group->job));
    return end_group(group, status);
}

void chorale_abort(chorale_group *group, const char *cause)
{
    if (check_group(group) >= 0)
        (void)end_group(group, fail(STATUS_PEER_LOST, "%s", cause != nullptr ? cause : "aborted"));
}

/* ---- collectives ---- */

static enum status run_and_report(chorale_group *group, const struct call *call)
{
    TRY(check_health(group));
    const double deadline = call->deadline > 0 ? call->deadline : atomic_load(&group->deadline);
    if (deadline != group->comm_deadline)
        comm_set_deadline(group->runner.comm, deadline);
    group->comm_deadline = deadline;
    const enum status status = runner_run(&group->runner, call);
    return status >= 0 || status == STATUS_USAGE || status == STATUS_REFUSED ? status : report_failure(group, status);
}

/* The endpoint closes only after the report, because the others would otherwise blame the lost connections. */
static enum status run_call(void *context, const struct call *call)
{
    chorale_group *group = context;
    const enum status status = run_and_report(group, call);
    gpu_forget_input(&group->runner.gpu, call->input_event);
    if (status >= 0 || check_health(group) >= 0)
        return status;
    comm_revoke(group->runner.comm);
    return check_health(group);
}

/* Check the arguments other than the buffers, and fill in the length and the default spec. */
static enum status complete_call(const chorale_group *group, struct call *call, size_t count)
{
    const char *name = call_name(call->kind);
    const int workers = job_size(group->job);
    if ((unsigned)call->dtype >= DTYPE_COUNT || (unsigned)call->op >= REDUCE_OP_COUNT)
        return fail(STATUS_USAGE, "%s: type %d or operator %d is unknown: use the constants of chorale.h", name,
                    (int)call->dtype, (int)call->op);
    if (call->root < 0 || call->root >= workers)
        return fail(STATUS_USAGE, "%s: root %d is out of range: use 0 to %d", name, call->root, workers - 1);
    if (ckd_mul(&call->bytes, count, call_element_bytes(call)) || call->bytes > SIZE_MAX / 4 / (size_t)workers)
        return fail(STATUS_USAGE, "%s: a length of %zu exceeds the address space: check the argument", name, count);
    if (call->spec == nullptr)
        call->spec = call_default_spec(call->kind);
    return STATUS_OK;
}

static enum status prepare(chorale_group *group, struct call *call, size_t count, chorale_work **work)
{
    if (work != nullptr)
        *work = nullptr;
    TRY(check_group(group));
    TRY(complete_call(group, call, count));
    if (count > 0 && call->kind < CALL_BARRIER && (call->input == nullptr || call->output == nullptr))
        return fail(STATUS_USAGE, "%s: a buffer is NULL: pass the same buffer twice to work in place",
                    call_name(call->kind));
    call->deadline = atomic_load(&group->deadline);
    return STATUS_OK;
}

static enum status submit(chorale_group *group, struct call call, size_t count, chorale_work **work)
{
    TRY(prepare(group, &call, count, work));
    return queue_submit(group->queue, &call, work);
}

int chorale_set_deadline(chorale_group *group, double seconds)
{
    TRY(check_group(group));
    if (!(seconds >= 0))
        return fail(STATUS_USAGE, "set the deadline: it is negative or NaN: use seconds, or 0 for the initial one");
    atomic_store(&group->deadline, seconds > 0 ? seconds : job_deadline(group->job));
    return STATUS_OK;
}

int chorale_allreduce(chorale_group *group, const char *spec, const void *input, void *output, size_t count,
                      chorale_dtype dtype, chorale_op op, chorale_work **work)
{
    const struct call call = {CALL_ALLREDUCE,          spec, input, output, .dtype = (enum dtype)dtype,
                              .op = (enum reduce_op)op};
    return submit(group, call, count, work);
}

int chorale_allreduce_with_residual(chorale_group *group, const char *spec, const void *input, void *output,
                                    size_t count, chorale_dtype dtype, chorale_op op, float *residual, uint32_t seed,
                                    chorale_work **work)
{
    struct call call = {CALL_ALLREDUCE, spec, input, output, .dtype = (enum dtype)dtype, .op = (enum reduce_op)op};
    call.residual = residual;
    call.step = seed;
    return submit(group, call, count, work);
}

int chorale_allreduce_uncompressed(chorale_group *group, const char *spec, const void *input, void *output,
                                   size_t count, chorale_dtype dtype, chorale_op op, chorale_work **work)
{
    struct call call = {CALL_ALLREDUCE, spec, input, output, .dtype = (enum dtype)dtype, .op = (enum reduce_op)op};
    call.is_exact = true;
    return submit(group, call, count, work);
}

int chorale_use_gpu(chorale_group *group, int number)
{
    if (number < 0)
        return fail(STATUS_USAGE, "use a GPU: %d is no GPU: pass its number, as for cudaSetDevice()", number);
    const struct call call = {.kind = CALL_USE_GPU, .dtype = DTYPE_I32, .op = REDUCE_MAX, .gpu = number};
    return submit(group, call, 1, nullptr);
}

int chorale_allreduce_on_gpu(chorale_group *group, const char *spec, const void *input, void *output, size_t count,
                             chorale_dtype dtype, chorale_op op, void *stream, chorale_work **work)
{
    struct call call = {CALL_ALLREDUCE, spec, input, output, .dtype = (enum dtype)dtype, .op = (enum reduce_op)op};
    const uintptr_t in = (uintptr_t)input, out = (uintptr_t)output;
    TRY(prepare(group, &call, count, work));
    if ((in | out) % dtype_size(call.dtype) != 0 || (in != out && in < out + call.bytes && out < in + call.bytes))
        return fail(STATUS_USAGE, "allreduce: buffers on a GPU are misaligned or overlap partly: pass whole arrays");
    if (gpu_note_input(&group->runner.gpu, stream, &call.input_event) >= 0)
        return queue_submit(group->queue, &call, work);
    gpu_forget_input(&group->runner.gpu, call.input_event);
    return STATUS_USAGE; /* The other workers know nothing of this call yet. */
}

int chorale_broadcast(chorale_group *group, const char *spec, void *data, size_t bytes, int root, chorale_work **work)
{
    const struct call call = {CALL_BROADCAST, spec, data, data, .root = root};
    return submit(group, call, bytes, work);
}

int chorale_allgather(chorale_group *group, const char *spec, const void *input, void *output, size_t bytes,
                      chorale_work **work)
{
    const struct call call = {CALL_ALLGATHER, spec, input, .output = output};
    return submit(group, call, bytes, work);
}

int chorale_reduce_scatter(chorale_group *group, const char *spec, const void *input, void *output, size_t count,
                           chorale_dtype dtype, chorale_op op, chorale_work **work)
{
    const struct call call = {CALL_REDUCE_SCATTER,     spec, input, output, .dtype = (enum dtype)dtype,
                              .op = (enum reduce_op)op};
    return submit(group, call, count, work);
}

int chorale_mix(chorale_group *group, const char *graph, uint64_t step, const void *input, void *output, size_t count,
                chorale_dtype dtype, chorale_work **work)
{
    const struct call call = {CALL_MIX, graph, input, output, .dtype = (enum dtype)dtype, .step = step};
    return submit(group, call, count, work);
}

int chorale_barrier(chorale_group *group, chorale_work **work)
{
    return submit(group, (struct call){.kind = CALL_BARRIER, .dtype = DTYPE_I32}, 1, work);
}

int chorale_check(chorale_group *group, chorale_collective collective, const char *spec)
{
    const enum call_kind kind = (enum call_kind)collective;
    TRY(check_group(group));
    if ((unsigned)kind > CALL_MIX)
        return fail(STATUS_USAGE, "check: collective %d is unknown: use the constants of chorale.h", (int)kind);
    struct call call = {.kind = kind, .spec = spec != nullptr ? spec : call_default_spec(kind), .bytes = sizeof(float)};
    TRY(runner_check(&group->runner, &call));
    call.bytes = (size_t)32 << 20; /* Some specs choose another schedule for long vectors. */
    return runner_check(&group->runner, &call);
}

/* ---- what a group sends ---- */

int chorale_read_traffic(const chorale_group *group, chorale_traffic *traffic)
{
    TRY(check_group(group));
    if (traffic->size < sizeof *traffic)
        return fail(STATUS_USAGE, "read the traffic: its size is %zu: set it to sizeof(chorale_traffic)",
                    traffic->size);
    const struct comm_totals totals = comm_totals(group->runner.comm);
    traffic->bytes_sent = totals.bytes_sent;
    traffic->infinite = totals.infinite + atomic_load(&group->runner.overflows);
    traffic->nan = totals.nan;
    traffic->flushed = totals.flushed;
    return STATUS_OK;
}

static enum status copy_name(const struct text *name, char *to, size_t bytes)
{
    if (name->length >= bytes)
        return fail(STATUS_USAGE, "resolve: the name %s does not fit into %zu bytes: pass longer buffers",
                    text_string(name), bytes);
    memcpy(to, text_string(name), name->length + 1);
    return STATUS_OK;
}

int chorale_resolve_allreduce(const chorale_group *group, const char *spec, size_t count, chorale_dtype dtype,
                              chorale_op op, char *schedule, char *wire, size_t bytes)
{
    struct call call = {CALL_ALLREDUCE, spec, .dtype = (enum dtype)dtype, .op = (enum reduce_op)op};
    struct text schedule_name = {}, wire_name = {};
    enum status status;
    TRY(check_group(group));
    TRY(complete_call(group, &call, count));
    TRY_TO(done, runner_resolve(&group->runner, &call, &schedule_name, &wire_name));
    TRY_TO(done, copy_name(&schedule_name, schedule, bytes));
    status = copy_name(&wire_name, wire, bytes);
done:
    text_release(&schedule_name);
    text_release(&wire_name);
    return status;
}

/* ---- memory ---- */

int chorale_alloc(chorale_group *group, size_t bytes, void **memory)
{
    *memory = nullptr;
    TRY(check_group(group));
    queue_pause(group->queue);
    const enum status status = comm_alloc(group->runner.comm, bytes, memory);
    queue_resume(group->queue);
    return status;
}

int chorale_adopt(chorale_group *group, void *memory, size_t bytes, int fd)
{
    TRY(check_group(group));
    queue_pause(group->queue);
    const enum status status = comm_adopt(group->runner.comm, memory, bytes, fd);
    queue_resume(group->queue);
    return status;
}

void chorale_free(chorale_group *group, void *memory)
{
    if (memory == nullptr || check_group(group) < 0)
        return;
    queue_pause(group->queue);
    comm_free(group->runner.comm, memory);
    queue_resume(group->queue);
}

/* ---- opening ---- */

/* The context of a job_store. */
struct named_store {
    const chorale_store *store;
    struct rank_names names;
};

static enum status store_put(const void *context, const char *name, const char *value)
{
    const struct named_store *named = context;
    const chorale_store *store = named->store;
    char key[KEY_BYTES];
    (void)snprintf(key, sizeof key, "%s-%d", name, store->rank);
    if (store->set(store->context, key, value) != 0)
        return fail(STATUS_IO, "setting the key %s failed: check that the store is reachable", key);
    return STATUS_OK;
}

static enum status store_get(const void *context, int rank, const char *name, double seconds, char *value, size_t bytes)
{
    const struct named_store *named = context;
    const chorale_store *store = named->store;
    char key[KEY_BYTES];
    (void)snprintf(key, sizeof key, "%s-%d", name, rank);
    memset(value, 0, bytes);
    if (store->get(store->context, key, seconds, value, bytes) != 0)
        return fail(STATUS_TIMEOUT,
                    "rank %s did not set the key %s within %.3g s: check that it runs and uses the same store",
                    rank_name(named->names, rank).text, key, seconds);
    value[bytes - 1] = '\0';
    return STATUS_OK;
}

static enum status join_store(const chorale_store *store, struct job_options options, struct job **job)
{
    const struct named_store named = {store, options.names};
    const struct job_store adapter = {store->rank, store->size, store_put, store_get, &named};
    if (store->set == nullptr || store->get == nullptr)
        return fail(STATUS_USAGE, "open: the store lacks a function: provide both set and get");
    options.store = &adapter;
    return job_join(&options, job);
}

static enum status join_launcher(struct job_options options, struct job **job)
{
    if (!job_is_worker())
        TRY(job_check_alone());
    else if (atomic_load(&process.joined_launcher))
        return fail(STATUS_USAGE, "open: this process has joined its launcher before: pass a store for further groups");
    TRY(job_join(&options, job));
    if (job_is_worker())
        atomic_store(&process.joined_launcher, true);
    return STATUS_OK;
}

/* Sites come from CHORALE_SITE, or else from CHORALE_PLATFORM. */
static enum status place_sites(chorale_group *group)
{
    const char *name = environment_variable("CHORALE_PLATFORM");
    struct platform platform;
    TRY(layout_set_sites(&group->layout, job_layout(group->job)->site_of));
    if (name == nullptr)
        return STATUS_OK;
    const enum status status = method_read_platform(name, &platform);
    return status < 0 ? fail_context(status, "CHORALE_PLATFORM") : platform_place(&platform, &group->layout);
}

static enum status open_comm(chorale_group *group, const chorale_options *options)
{
    const struct fabric_request fabric = {.job = group->job,
                                          .name = options->transport != nullptr ? options->transport : "auto",
                                          .interface = options->interface,
                                          .measured = &process.measured_connections};
    struct comm_request request = {.job = group->job, .deadline = job_deadline(group->job)};
    const bool solo = job_size(group->job) == 1 && strcmp(fabric.name, "auto") == 0;
    TRY(layout_copy(job_layout(group->job), &group->layout));
    TRY(place_sites(group));
    TRY(job_agree_on_sites(group->job, &group->layout));
    TRY(solo ? solo_open(&request.transport) : fabric_open(&fabric, &request.transport));
    TRY(comm_open(&request, &group->runner.comm));
    atomic_store(&group->deadline, request.deadline);
    group->runner.layout = &group->layout;
    comm_describe(group->runner.comm, &group->description);
    text_add(&group->description, ", wire ");
    wire_format_canonical(&group->runner.wire, &group->description);
    text_add(&group->description, ", deadline ");
    text_add_real(&group->description, request.deadline, 6);
    text_add(&group->description, " s");
    return text_check(&group->description);
}

/* The caller's struct can be that of an earlier or a later release. Fields that it lacks get their defaults. */
static enum status read_options(const chorale_options *given, chorale_options *options)
{
    const size_t first_size = offsetof(chorale_options, job_ranks);
    *options = (chorale_options){.size = sizeof *options};
    if (given == nullptr)
        return STATUS_OK;
    if (given->size < first_size)
        return fail(STATUS_USAGE, "open: options.size is %zu: set it to sizeof(chorale_options)", given->size);
    for (size_t i = sizeof *given; i < given->size; i++)
        if (((const unsigned char *)given)[i] != 0)
            return fail(STATUS_REFUSED, "open: an option is newer than libchorale " CHORALE_VERSION ": update it");
    memcpy(options, given, given->size < sizeof *options ? first_size : sizeof *options);
    return STATUS_OK;
}

/* Copy options->job_ranks into the group, and let *names refer to the copy. */
static enum status keep_job_ranks(chorale_group *group, const chorale_options *options, struct rank_names *names)
{
    if (options->job_ranks == nullptr)
        return STATUS_OK;
    if (options->store == nullptr)
        return fail(STATUS_USAGE, "open: job_ranks is set, but the group is the whole job: pass a store too");
    const int size = options->store->size;
    if (size < 1 || size > CONTROL_WORKERS)
        return STATUS_OK; /* job_join() rejects this size. */
    TRY(NEW(group->job_ranks, (size_t)size));
    memcpy(group->job_ranks, options->job_ranks, (size_t)size * sizeof *group->job_ranks);
    *names = (struct rank_names){group->job_ranks, size};
    return rank_names_check(*names);
}

static enum status open_group(chorale_group *group, const chorale_options *options)
{
    struct job_options joining = {.deadline = options->deadline, .interface = options->interface, .frees_port = true};
    TRY(keep_job_ranks(group, options, &joining.names));
    if (!(options->deadline >= 0))
        return fail(STATUS_USAGE, "open: the deadline is negative or NaN: use seconds, or 0 for the default");
    if (options->wire != nullptr)
        TRY(plugins_parse_wire(options->wire, &group->runner.wire));
    TRY(queue_open(run_call, group, &group->queue));
    TRY(options->store != nullptr ? join_store(options->store, joining, &group->job)
                                  : join_launcher(joining, &group->job));
    const enum status status = open_comm(group, options);
    return status < 0 ? report_failure(group, status) : STATUS_OK;
}

/* Free the group, and return `status` with its message. */
static enum status destroy(chorale_group *group, enum status status)
{
    char message[MESSAGE_BYTES];
    (void)snprintf(message, sizeof message, "%s", status_message());
    queue_close(group->queue);
    runner_release(&group->runner);
    comm_close(group->runner.comm);
    gpu_close(&group->runner.gpu);
    wire_format_release(&group->runner.wire);
    job_destroy(group->job);
    free(group->job_ranks);
    layout_release(&group->layout);
    text_release(&group->description);
    region_release(&group->programs.memory);
    pthread_mutex_destroy(&group->programs.lock);
    pthread_mutex_destroy(&group->failing);
    free(group);
    return fail(status, "%s", message);
}

int chorale_open(const chorale_options *options, chorale_group **out)
{
    chorale_options known;
    chorale_group *group = nullptr;
    *out = nullptr;
    TRY(read_options(options, &known));
    TRY(NEW(group, 1));
    pthread_mutex_init(&group->failing, nullptr);
    pthread_mutex_init(&group->programs.lock, nullptr);
    runner_init(&group->runner);
    const enum status status = open_group(group, &known);
    if (status < 0)
        return destroy(group, status);
    pthread_once(&process.once, watch_forks);
    lock_groups();
    LIST_INSERT_HEAD(&process.groups, group, link);
    unlock_groups();
    *out = group;
    return STATUS_OK;
}

int chorale_place(chorale_group *group, int node_workers)
{
    TRY(check_group(group));
    if (node_workers < 1 || group->placed || group->runner.entries > 0)
        return fail(STATUS_USAGE, "place: the group is in use, or a node has no worker: call this once, after opening");
    for (int rank = 0; rank < group->layout.workers; rank++)
        group->layout.node_of[rank] = rank / node_workers;
    group->layout.nodes = (group->layout.workers - 1) / node_workers + 1;
    group->placed = true;
    pthread_mutex_lock(&group->programs.lock);
    group->programs.cache = (struct program_cache){}; /* Its steps were for the former nodes. */
    pthread_mutex_unlock(&group->programs.lock);
    return place_sites(group);
}

int chorale_rank(const chorale_group *group)
{
    return job_rank(group->job);
}

int chorale_size(const chorale_group *group)
{
    return job_size(group->job);
}

bool group_has_failed(const chorale_group *group)
{
    return atomic_load(&group->status) < 0 || job_check(group->job) < 0;
}

struct rank_names group_names(const chorale_group *group)
{
    return group != nullptr ? job_names(group->job) : (struct rank_names){};
}

struct queue *group_queue(const chorale_group *group)
{
    return group->queue;
}

const struct wire_format *group_wire(const chorale_group *group)
{
    return &group->runner.wire;
}

enum status group_programs(chorale_group *group, struct shared_programs **programs)
{
    TRY(check_group(group));
    *programs = &group->programs;
    return STATUS_OK;
}

const struct layout *group_layout(const chorale_group *group)
{
    return group->runner.layout;
}

const char *chorale_describe(const chorale_group *group)
{
    return text_string(&group->description);
}

/* ---- closing ---- */

static enum status leave(chorale_group *group)
{
    TRY(submit(group, (struct call){.kind = CALL_CLOSE, .dtype = DTYPE_I32}, 1, nullptr));
    TRY(job_barrier(group->job)); /* All transfers must finish before any endpoint closes. */
    return job_leave(group->job);
}

int chorale_close(chorale_group *group)
{
    if (group == nullptr || check_group(group) < 0)
        return STATUS_OK;
    TRY(queue_drain(group->queue));
    const enum status status = leave(group);
    /* The chorale_abort() that interrupted this thread may still be running in another one. */
    pthread_mutex_lock(&group->failing);
    pthread_mutex_unlock(&group->failing);
    lock_groups();
    LIST_REMOVE(group, link);
    unlock_groups();
    return destroy(group, status == STATUS_USAGE ? STATUS_PEER_LOST : status); /* Such a cause is a peer's. */
}
