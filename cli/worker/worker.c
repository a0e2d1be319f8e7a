/* worker.c - launches workers, joins the job and leaves it. */
#include "cli/worker/worker.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "algos/interpreter/progression.h"
#include "algos/plan/traffic.h"
#include "base/clock.h"
#include "base/memory.h"
#include "base/suspension.h"
#include "cli/common/program.h"
#include "cli/worker/among_peers.h"
#include "comm/bootstrap/environment.h"
#include "comm/transport/transport.h"
#include "sim/platform/platform.h"

constexpr uint64_t STAGGER_NS = 200000000; /* under MPI, rank r waits r times this long before it prints an error */
constexpr uint64_t DRAIN_NS = 100000000;   /* pause before aborting, or MPICH's mpiexec loses our output */
#define GPU_TIMER_SLACK_NS 1000UL          /* Linux's default of 50 us would triple the sleeps between polls of a GPU */

const struct option worker_count_option[] = {
    {.key = "workers",
     .letter = 'n',
     .type = OPTION_INT,
     .min = 1,
     .max = WORKERS_MOST,
     .help = "number of workers to start on this host; omit it under mpirun, srun or torchrun (default 1)"},
    {.key = nullptr},
};

const struct option worker_options[] = {
    {.key = "seed", .type = OPTION_INT, .default_text = "1", .max = 9007199254740991.0, .help = "random seed"},
    {.key = "bind",
     .group = "device",
     .type = OPTION_CHOICE,
     .default_text = "auto",
     .choices = "auto|none|core|socket",
     .help = "CPU binding of each worker. `auto` keeps a binding that the launcher has set. Otherwise it binds the "
             "workers to cores if together they use more than half of the host's cores"},
    {.key = "transport",
     .group = "network",
     .type = OPTION_CHOICE,
     .default_text = "auto",
     .choices = "auto|shm|tcp|net|verbs|efa|shm+tcp|shm+verbs|shm+efa|loopback",
     .help = "network transport; the prefix `shm+` adds shared memory within a host; `auto` uses shared memory within "
             "a host, and the best working libfabric provider between hosts"},
    {.key = "provider",
     .group = "network",
     .type = OPTION_STRING,
     .help = "any libfabric provider, such as cxi or shm+cxi; overrides --transport"},
    {.key = "interface",
     .group = "network",
     .type = OPTION_STRING,
     .help = "network interfaces or RDMA adapters, such as eth0 or mlx5_0,mlx5_1 (default: the fastest adapters; with "
             "--transport=tcp, the interface that reaches rank 0, or the loopback interface if all workers are on one "
             "host)"},
    {.key = "connections",
     .group = "network",
     .type = OPTION_STRING,
     .help = "TCP connections to each peer, 1 to 16, for networks that limit each connection; `auto` measures how many "
             "fill the link (default: CHORALE_CONNECTIONS, or `auto`)"},
    {.key = "segment",
     .group = "network",
     .type = OPTION_SIZE,
     .min = 64,
     .max = 1 << 30,
     .help =
         "size of the segments into which messages are split (default " DEFAULT_SEGMENT_TEXT
         "; with --transport=tcp or net, 1M on one host and 128K between hosts; with a GPU always " DEVICE_SEGMENT_TEXT
         ")"},
    {.key = "window",
     .group = "network",
     .type = OPTION_INT,
     .min = 1,
     .max = PROGRESSION_WINDOW_MOST,
     .help = "maximum number of message segments (see --segment) that can be in flight from one peer on one channel; "
             "channels are parallel streams, as in NCCL (default 4). With --transport=tcp or net and no GPU, the "
             "default is 8. Over TCP it grows with the round-trip time and with --connections"},
    {.key = "nodes",
     .group = "network",
     .type = OPTION_STRING,
     .help = "node layout that the algorithms assume, e.g. 2x4 (2 nodes of 4 workers), 4+2, or 2x4/1x4 for two sites; "
             "it also sets the number of workers (default: the job's real layout)"},
    {.key = "inject",
     .is_list = true,
     .group = "network",
     .type = OPTION_STRING,
     .help =
         "add network delays, stragglers or worker failures, separated by commas: delay=50us delays every message, and "
         "straggler=2:1.5 makes rank 2 a straggler that takes 1.5 times as long. See docs/cluster.md for all faults"},
    {.key = "deadline",
     .group = "network",
     .type = OPTION_SECONDS,
     .default_text = "30",
     .min = 0.1,
     .max = 86400,
     .help = "fail after waiting this long without progress"},
    {.key = nullptr},
};

int worker_count(const struct option_values *options)
{
    return (int)option_int(options, "workers");
}

/* Return 0 for an option that this command does not have. */
static int optional_int(const struct option_values *options, const char *key)
{
    return option_find(options->table, key) != nullptr ? (int)option_int(options, key) : 0;
}

/* ---- the launcher ---- */

/* --deadline overrides CHORALE_DEADLINE. Without either, *seconds is 0. */
static enum status chosen_deadline(const struct option_values *options, double *seconds)
{
    if (!option_given(options, "deadline"))
        return job_environment_deadline(seconds);
    *seconds = option_real(options, "deadline");
    return STATUS_OK;
}

static enum status worker_deadline(const struct option_values *options, double *seconds)
{
    TRY(chosen_deadline(options, seconds));
    if (*seconds == 0)
        *seconds = option_real(options, "deadline");
    return STATUS_OK;
}

static enum status check_connections(const struct option_values *options)
{
    const bool has_option = option_find(options->table, "connections") != nullptr;
    return fabric_parse_connections(has_option ? option_text(options, "connections") : nullptr, &(unsigned){0});
}

enum status worker_connections(const struct option_values *options, const char **connections)
{
    const char *given = option_text(options, "connections");
    *connections = given != nullptr ? given : environment_variable("CHORALE_CONNECTIONS");
    return check_connections(options);
}

int worker_launch_request(const struct option_values *options, struct launch_request request)
{
    struct launch_result result;
    request.note = program_note;
    request.tolerate = optional_int(options, "tolerate");
    request.restarts = optional_int(options, "max-restarts");
    enum status status = chosen_deadline(options, &request.deadline);
    if (status >= 0)
        status = check_connections(options);
    if (status >= 0)
        status = launch_local(&request, &result);
    if (status < 0)
        return program_error(status);
    if (result.message[0] != '\0')
        fprintf(stderr, "chorale: %s\n", result.message);
    return result.exit_code;
}

int worker_launch(const struct option_values *options, int workers, int argc, char **argv)
{
    return worker_launch_catching(options, workers, false, argc, argv);
}

int worker_launch_catching(const struct option_values *options, int workers, bool catch_sigterm, int argc, char **argv)
{
    char program[4096], **command = nullptr;
    if (NEW(command, (size_t)argc + 2) < 0)
        return program_error(STATUS_NO_MEMORY);
    program_path(program);
    command[0] = program;
    memcpy(command + 1, argv, (size_t)argc * sizeof *argv);
    const int exit_code = worker_launch_request(
        options, (struct launch_request){
                     .workers = workers, .argv = command, .must_join = true, .forwards_sigterm = catch_sigterm});
    free(command);
    return exit_code;
}

/* ---- a worker ---- */

/* Exit because another process of the job has failed. A background thread calls this while the main thread still runs.
 * This function must therefore not take locks or run exit handlers. */
static void job_failed(void *, enum status status, const char *message, bool print)
{
    if (print)
        program_note(nullptr, message);
    job_remove_leftovers((long)getpid());
    _exit(status_exit_code(status)); /* all workers exit with the code of the original failure */
}

enum { NETWORK_OPTIONS = 5, NETWORK_BYTES = 64 };

static const char *const network_options[NETWORK_OPTIONS] = {"transport", "provider", "segment", "window", "nodes"};

static void network_value(const struct option_values *options, const char *key, char value[NETWORK_BYTES])
{
    const char *text = option_text(options, key);
    if (strcmp(key, "segment") == 0 && option_given(options, key))
        (void)snprintf(value, NETWORK_BYTES, "%zu", option_size(options, key));
    else
        (void)snprintf(value, NETWORK_BYTES, "%s", text != nullptr ? text : "(default)");
}

/* Check that all workers have the same network options. Every worker must call this before opening the transport. */
static enum status agree_on_network(const struct option_values *options, struct job *job)
{
    typedef char values[NETWORK_OPTIONS][NETWORK_BYTES];
    enum status status = STATUS_OK;
    const int size = job_size(job);
    values mine = {{0}}, *all = nullptr;
    for (size_t k = 0; k < NETWORK_OPTIONS; k++)
        network_value(options, network_options[k], mine[k]);
    TRY(NEW(all, (size_t)size));
    TRY_TO(done, job_allgather(job, mine, sizeof mine, all));
    for (size_t k = 0; k < NETWORK_OPTIONS; k++)
        for (int rank = 1; status >= 0 && rank < size; rank++)
            if (memcmp(all[0][k], all[rank][k], NETWORK_BYTES) != 0)
                status = fail(STATUS_MISMATCH,
                              "workers disagree: --%s is %.*s on rank 0 but %.*s on rank %d: start all workers with "
                              "the same options",
                              network_options[k], NETWORK_BYTES, all[0][k], NETWORK_BYTES, all[rank][k], rank);
done:
    free(all);
    return status;
}

/* The header of the command's output prints the cause already. A long cause is cut, so that the fix stays. */
static void keep_fallback(const struct transport *transport, struct fallbacks *fallbacks)
{
    enum { CAUSE_MOST = FALLBACK_BYTES - TRANSPORT_CURE_MOST - 64 };
    char line[FALLBACK_BYTES];
    if (!transport->fell_back || transport->passed_over == nullptr)
        return;
    if (transport->cure == nullptr)
        (void)snprintf(line, sizeof line, "the transport %s passed over %s", transport->name, transport->passed_over);
    else
        (void)snprintf(line, sizeof line, "the transport %s passed over %.*s%s: %s", transport->name, CAUSE_MOST,
                       transport->passed_over, strlen(transport->passed_over) > CAUSE_MOST ? "..." : "",
                       transport->cure);
    fallbacks_keep(fallbacks, line);
}

static enum status open_transport(const struct option_values *options, struct worker *worker, bool impaired,
                                  struct transport **transport)
{
    struct job *job = worker->job;
    const char *name = option_text(options, "transport");
    const char *provider = option_text(options, "provider");
    int size = job_size(job);
    bool alone = size == 1 && provider == nullptr && strcmp(name, "auto") == 0;
    TRY(check_connections(options));
    if (alone || strcmp(name, "loopback") == 0) {
        if (size > 1)
            return fail(
                STATUS_REFUSED,
                "--transport=loopback supports only one worker, but this job has %d workers: use the transport auto",
                size);
        return solo_open(transport);
    }
    struct fabric_request request = {.job = job,
                                     .name = name,
                                     .provider = provider,
                                     .interface = option_text(options, "interface"),
                                     .gpu = worker->device != nullptr ? &worker->device->pci : nullptr,
                                     .bypasses_node = impaired,
                                     .connections = option_text(options, "connections"),
                                     .measured = &worker->measured_connections};
    TRY(fabric_open(&request, transport));
    keep_fallback(*transport, &worker->fallbacks);
    return STATUS_OK;
}

/* Wrap the transport as --inject asks. On failure the transport is closed. */
static enum status impair(const struct option_values *options, struct worker *worker, struct transport **transport)
{
    TRY(inject_open(worker->inject, (uint64_t)option_int(options, "seed"), *transport, transport));
    const enum status status = inject_limit_nodes(*transport, worker->job);
    if (status < 0)
        (*transport)->ops->close(*transport);
    return status;
}

static enum status open_network(const struct option_values *options, struct worker *worker,
                                struct transport **transport)
{
    const char *inject = option_text(options, "inject");
    if (inject != nullptr && inject[0] != '\0') {
        TRY(NEW(worker->inject, 1));
        TRY(inject_parse(inject, worker->inject));
        TRY(inject_check_real(worker->inject, job_full_size(worker->job)));
        worker->inject->restarted = worker->restarted;
        if (job_generation(worker->job) > 0)
            inject_regroup(worker->inject, worker->job);
    }
    TRY(agree_on_network(options, worker->job));
    TRY(open_transport(options, worker, worker->inject != nullptr && !inject_spares_nodes(worker->inject), transport));
    return worker->inject != nullptr ? impair(options, worker, transport) : STATUS_OK;
}

static enum status open_comm(const struct option_values *options, struct transport *transport, double deadline,
                             bool progress_thread, struct worker *worker)
{
    struct comm_request request = {.transport = transport,
                                   .note = fallbacks_note_ipc,
                                   .context = &worker->fallbacks,
                                   .job = worker->job,
                                   .device = worker->device,
                                   .segment = option_size(options, "segment"),
                                   .window = (unsigned)option_int(options, "window"),
                                   .deadline = deadline,
                                   .progress_thread = progress_thread};
    TRY(comm_open(&request, &worker->comm));
    worker->transport = transport;
    return STATUS_OK;
}

/* Join the job. Use MPI if WORKER_EXTERNAL is set and mpiexec started this process directly. Workers started by
 * `chorale -n` never use MPI. */
static enum status join(const struct job_options *options, unsigned wants, struct worker *worker)
{
    const bool external = (wants & WORKER_EXTERNAL) != 0 && !job_is_launched_here();
    const char *manager = external ? external_manager() : nullptr;
    if (manager == nullptr)
        return job_join(options, &worker->job);
    fabric_set_environment(); /* set libfabric's variables now, because MPI_Init may initialize libfabric */
    TRY(external_open(manager, (wants & WORKER_MPI_THREAD) != 0, &worker->library));
    return external_job(worker->library, options, &worker->job);
}

static enum status place_sites(struct layout *layout)
{
    const char *name = environment_variable("CHORALE_PLATFORM");
    struct platform platform;
    if (name == nullptr)
        return STATUS_OK;
    const enum status status = program_platform(name, &platform);
    return status < 0 ? fail_context(status, "CHORALE_PLATFORM") : platform_place(&platform, layout);
}

/* --nodes describes the full job, whose nodes hold consecutive workers. Remove the workers that are missing. */
static enum status parse_nodes(const char *nodes, const struct job *job, struct layout *layout)
{
    struct layout full;
    int *member = nullptr;
    enum status status;
    TRY(program_nodes(nodes, job_full_size(job), &full));
    TRY_TO(done, place_sites(&full));
    TRY_TO(done, NEW(member, (size_t)job_size(job)));
    for (int rank = 0; rank < job_size(job); rank++)
        member[rank] = job_worker(job, rank);
    status = layout_of_members(&full, member, job_size(job), layout);
done:
    free(member);
    layout_release(&full);
    return status;
}

/* Sites come from --nodes, or else from CHORALE_SITE, or else from CHORALE_PLATFORM. */
static enum status find_layout(const char *nodes, struct job *job, struct layout *layout)
{
    const struct layout *real = job_layout(job);
    TRY(nodes != nullptr ? parse_nodes(nodes, job, layout) : layout_copy(real, layout));
    if (nodes == nullptr)
        TRY(place_sites(layout));
    else if (real->sites > 0 && strchr(nodes, '/') == nullptr)
        TRY(layout_set_sites(layout, real->site_of));
    return job_agree_on_sites(job, layout);
}

static bool has_spare_core(const struct accelerator *accelerator, const struct worker *worker)
{
    return worker->placement.spare || worker->device != nullptr || accelerator->profile != nullptr;
}

/* A worker keeps its cores and its device for all generations of the job. */
static enum status open_generation(const struct option_values *options, unsigned wants,
                                   const struct accelerator *accelerator, struct worker *worker)
{
    struct transport *transport = nullptr;
    double deadline = 0;
    TRY(worker_deadline(options, &deadline));
    if (!among_peers(options))
        TRY(find_layout(option_text(options, "nodes"), worker->job, &worker->layout));
    if (worker->placement.cpus == nullptr)
        TRY(placement_make(options, worker->job, (wants & WORKER_COMPUTES) != 0, &worker->placement));
    else
        TRY(placement_gather(worker->job, &worker->placement));
    const struct device_request gpu = {.number = accelerator->number, .local_rank = job_local_rank(worker->job)};
    if (accelerator->module != nullptr && worker->device == nullptr)
        TRY(accelerator->module->open(&gpu, &worker->device));
    if (worker->device != nullptr) /* The progress thread inherits this. */
        (void)prctl(PR_SET_TIMERSLACK, GPU_TIMER_SLACK_NS, 0, 0, 0);
    TRY(among_peers(options) ? among_peers_open(options, accelerator, worker, &transport)
                             : open_network(options, worker, &transport));
    const bool has_thread = (wants & WORKER_PROGRESS) != 0 && has_spare_core(accelerator, worker);
    return open_comm(options, transport, deadline, has_thread, worker);
}

static void note_crowded_mpi_thread(unsigned wants, const struct accelerator *accelerator, const struct worker *worker)
{
    const bool has_thread = (wants & WORKER_MPI_THREAD) != 0 && job_size(worker->job) > 1;
    if (has_thread && !has_spare_core(accelerator, worker) && job_rank(worker->job) == 0)
        program_note(nullptr,
                     "warning: MPI's thread competes with the computation for a core: give each worker one core "
                     "more than it has threads");
}

static void close_generation(struct worker *worker)
{
    comm_close(worker->comm);
    layout_release(&worker->layout);
    free(worker->inject);
    worker->comm = nullptr;
    worker->transport = nullptr;
    worker->inject = nullptr;
}

enum status worker_open(const struct option_values *options, int workers, unsigned wants,
                        const struct accelerator *accelerator, struct worker *worker)
{
    *worker = (struct worker){.fallbacks.print = program_note};
    double deadline = 0;
    TRY(worker_deadline(options, &deadline));
    TRY(suspension_watch());
    struct job_options job = {.deadline = deadline,
                              .failed = job_failed,
                              .note = program_note,
                              .interface = option_text(options, "interface"),
                              .reported = &worker->reported,
                              .tolerate = optional_int(options, "tolerate")};
    if (workers == 0 && !job_is_worker())
        TRY(job_check_alone());
    TRY(join(&job, wants, worker));
    worker->restarted = job_generation(worker->job) > 0;
    int size = job_full_size(worker->job);
    if (workers > 0 && workers != size && !option_given(options, "workers"))
        return fail(STATUS_USAGE,
                    "--nodes=%s has %d worker%s, but the job that started this program has %d: change or omit --nodes",
                    option_text(options, "nodes"), workers, plural((size_t)workers), size);
    if (workers > 0 && workers != size)
        return fail(STATUS_USAGE, "-n %d: the job that started this program has %d worker%s: use -n %d or omit -n",
                    workers, size, plural((size_t)size), size);
    TRY(open_generation(options, wants, accelerator, worker));
    note_crowded_mpi_thread(wants, accelerator, worker);
    return STATUS_OK;
}

enum status worker_regroup(const struct option_values *options, unsigned wants, const struct accelerator *accelerator,
                           struct worker *worker)
{
    close_generation(worker);
    const enum status status = job_regroup(worker->job);
    if (status == STATUS_OK)
        return open_generation(options, wants, accelerator, worker);
    job_destroy(worker->job);
    worker->job = nullptr;
    return status;
}

/* The barrier ensures that all transfers finish before any endpoint closes. */
static enum status leave(struct worker *worker)
{
    TRY(job_barrier(worker->job));
    comm_close(worker->comm);
    worker->comm = nullptr;
    worker->transport = nullptr;
    return job_leave(worker->job);
}

static void report_failure(struct worker *worker, enum status status)
{
    (void)fail_context(status, "rank %d on %s", job_rank(worker->job), job_host(worker->job));
    if (job_abort(worker->job, status, status_message()))
        return;
    if (worker->library != nullptr) /* Delay by rank, so that one rank prints and aborts before the others can print. */
        clock_sleep_ns((uint64_t)job_rank(worker->job) * STAGGER_NS);
    fprintf(stderr, "chorale: %s\n", status_message());
    if (worker->library != nullptr) {
        clock_sleep_ns(DRAIN_NS);
        job_remove_leftovers((long)getpid());
        external_abort(worker->library, status_exit_code(status));
    }
}

int worker_close(struct worker *worker, enum status status)
{
    if (worker->job != nullptr && status >= 0) {
        status = leave(worker);
        if (job_can_regroup(worker->job, status)) /* the work is done, so a tolerated loss no longer matters */
            status = STATUS_OK;
    }
    if (worker->job != nullptr && status < 0)
        report_failure(worker, status);
    else if (status < 0 && !worker->reported)
        (void)program_error(status);
    close_generation(worker);
    if (worker->device != nullptr)
        worker->device->ops->close(worker->device);
    job_destroy(worker->job);
    if (worker->job != nullptr) /* MPI_Finalize would wait for the workers that have joined */
        external_close(worker->library);
    placement_release(&worker->placement);
    if (status < 0)
        job_remove_leftovers((long)getpid());
    *worker = (struct worker){.job = nullptr};
    return status_exit_code(status);
}
