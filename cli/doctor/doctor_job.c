/* doctor_job.c - checks of a whole job: each host, the link between each pair of hosts, and one allreduce. */
#define _GNU_SOURCE /* environ, pipe2 */
#include <errno.h>
#include <fcntl.h>
#include <spawn.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/suspension.h"
#include "cli/common/program.h"
#include "cli/doctor/doctor.h"
#include "cli/doctor/links.h"
#include "comm/bootstrap/together.h"
#include "comm/collective/comm.h"
#include "comm/transport/transport.h"

enum { DIFFERENCES = 6, COUNT = (1 << 20) / sizeof(int32_t) };
constexpr uint64_t PRINT_NS = 1000000000; /* launchers end rank 0 when another worker fails, so give it time to print */

struct checkup {
    const struct doctor_request *request;
    struct report *report;
    struct job *job;
    struct transport *transport;
    struct comm *comm;
    struct shape *shape;
    struct collective *collective;
    struct links links;
    host_name *names; /* by node */
    struct region memory;
};

static bool is_first_of_host(const struct job *job)
{
    return job_rank(job) == links_first_worker(job_layout(job), job_layout(job)->node_of[job_rank(job)]);
}

/* ---- hosts ---- */

/* Containers and CHORALE_NODE can give two nodes one name. The later ones then get their number appended. */
static enum status gather_names(struct checkup *checkup)
{
    const struct job *job = checkup->job;
    host_name mine = "", *all = nullptr;
    (void)snprintf(mine, sizeof mine, "%s", job_host(job));
    TRY(NEW_IN(&checkup->memory, all, (size_t)job_size(job)));
    TRY(NEW_IN(&checkup->memory, checkup->names, (size_t)job_layout(job)->nodes));
    TRY(job_allgather(checkup->job, mine, sizeof mine, all));
    for (int node = 0; node < job_layout(job)->nodes; node++) {
        const char *name = all[links_first_worker(job_layout(job), node)];
        int first = 0;
        while (first < node && strcmp(checkup->names[first], name) != 0)
            first++;
        (void)snprintf(checkup->names[node], sizeof(host_name), first < node ? "%.64s#%d" : "%.64s", name, node);
    }
    return STATUS_OK;
}

/* The checks fork, which is unsafe beside the job's threads. A new process runs them instead. */
static enum status check_this_host(struct report *report)
{
    char program[4096], deadline[48], rest[][8] = {"doctor", "--local", "--json"};
    char *words[] = {program, rest[0], rest[1], rest[2], deadline, nullptr};
    posix_spawn_file_actions_t actions;
    int ends[2];
    pid_t pid = 0;
    program_path(program);
    (void)snprintf(deadline, sizeof deadline, "--deadline=%g", report->deadline);
    if (pipe2(ends, O_CLOEXEC) != 0)
        return fail(STATUS_IO, "pipe: %s", strerror(errno));
    int error = posix_spawn_file_actions_init(&actions);
    if (error == 0) {
        error = posix_spawn_file_actions_adddup2(&actions, ends[1], STDOUT_FILENO);
        error = error != 0 ? error : posix_spawn(&pid, program, &actions, nullptr, words, environ);
        (void)posix_spawn_file_actions_destroy(&actions);
    }
    (void)close(ends[1]);
    json_t *document = json_loadfd(ends[0], JSON_DISABLE_EOF_CHECK, nullptr); /* each of its checks has a time limit */
    (void)close(ends[0]);
    while (error == 0 && waitpid(pid, nullptr, 0) < 0 && errno == EINTR)
        continue;
    const enum status status =
        error != 0 ? fail(STATUS_IO, "start %s: %s", program, strerror(error)) : report_read(report, document);
    json_decref(document);
    return status;
}

/* Healthy hosts differ in addresses and free memory. Only their versions and their kinds of adapters must be equal. */
static bool says_the_same(const struct finding *a, const struct finding *b)
{
    if (a->verdict != b->verdict || strcmp(a->group, b->group) != 0 || strcmp(a->name, b->name) != 0)
        return false;
    if (a->verdict != DOCTOR_OK || strcmp(a->group, "build") == 0)
        return strcmp(a->value, b->value) == 0;
    return a->no_adapter == b->no_adapter;
}

struct differences {
    int count; /* can exceed DIFFERENCES */
    struct finding finding[DIFFERENCES];
};

/* Mark the findings that say the same as `first`, a finding of rank 0. */
static void cross_out(const struct finding *first, const struct report *report, bool *known)
{
    for (int i = 0; i < report->count; i++)
        known[i] = known[i] || says_the_same(first, &report->finding[i]);
}

/* Collective. Find this host's findings that rank 0's host does not have, the worst first. */
static enum status find_differences(const struct checkup *checkup, struct differences *differences)
{
    const struct report *report = checkup->report;
    bool known[DOCTOR_FINDINGS] = {false};
    int count = report->count;
    TRY(job_broadcast(checkup->job, 0, &count, sizeof count));
    for (int i = 0; i < count; i++) {
        struct finding first = report->finding[i];
        TRY(job_broadcast(checkup->job, 0, &first, sizeof first));
        cross_out(&first, report, known);
    }
    for (int verdict = DOCTOR_BAD; verdict >= DOCTOR_OK; verdict--)
        for (int i = report->count - 1; i >= 0; i--) { /* the transports come last, and matter most */
            const struct finding *finding = &report->finding[i];
            const bool shared = strcmp(finding->group, "build") == 0 || strcmp(finding->group, "transport") == 0;
            if (known[i] || (int)finding->verdict != verdict || (verdict == DOCTOR_OK && !shared))
                continue;
            if (differences->count++ < DIFFERENCES)
                differences->finding[differences->count - 1] = *finding;
        }
    return STATUS_OK;
}

static void report_differences(const struct checkup *checkup, const char *host, const struct differences *differences)
{
    struct report *report = checkup->report;
    for (int i = 0; i < differences->count && i < DIFFERENCES; i++) {
        const struct finding *finding = &differences->finding[i];
        report_enter(report, finding->group);
        if (finding->verdict == DOCTOR_OK)
            report_add(report, DOCTOR_NOTE, finding->name, nullptr, "on %s, unlike on %s: %s", host, checkup->names[0],
                       finding->value);
        else
            report_add(report, finding->verdict, finding->name, finding->cure, "on %s: %s", host, finding->value);
    }
    report_enter(report, "job");
    if (differences->count > DIFFERENCES)
        report_add(report, DOCTOR_NOTE, host, "run chorale doctor --local there", "%d more findings differ",
                   differences->count - DIFFERENCES);
}

/* Rank 0 reports its own host in full, and what differs on the others. */
static enum status check_hosts(struct checkup *checkup)
{
    struct job *job = checkup->job;
    struct differences mine = {.count = 0}, *all = nullptr;
    job_enter(job, JOB_COMPUTES_ALONE); /* the others wait without a deadline */
    if (is_first_of_host(job) && check_this_host(checkup->report) != STATUS_OK)
        report_add(checkup->report, DOCTOR_BAD, "host", nullptr, "not checked: %s", status_message());
    job_enter(job, JOB_COMPUTES);
    report_enter(checkup->report, "job");
    TRY(NEW_IN(&checkup->memory, all, (size_t)job_size(job)));
    TRY(find_differences(checkup, &mine));
    TRY(job_allgather(job, &mine, sizeof mine, all));
    for (int node = 1; node < job_layout(job)->nodes; node++)
        report_differences(checkup, checkup->names[node], &all[links_first_worker(job_layout(job), node)]);
    return STATUS_OK;
}

/* ---- the network ---- */

static void report_workers(const struct checkup *checkup)
{
    const struct layout *layout = job_layout(checkup->job);
    struct text nodes = {};
    layout_describe(layout, &nodes);
    report_add(checkup->report, DOCTOR_OK, "workers", nullptr,
               "%d joined, on %d host%s (%s); the lines above describe %s", layout->workers, layout->nodes,
               plural((size_t)layout->nodes), text_string(&nodes), checkup->names[0]);
    text_release(&nodes);
}

/* Open the transport as a job would, but measure nothing yet. If its probe fails, open it without one, so that the
 * links can show the cause. */
static enum status open_transport(struct checkup *checkup)
{
    struct text described = {};
    struct fabric_request request = {.job = checkup->job,
                                     .name = checkup->request->transport,
                                     .interface = checkup->request->interface,
                                     .connections = "1"};
    if (fabric_open(&request, &checkup->transport) != STATUS_OK) {
        report_add(checkup->report, DOCTOR_BAD, "transport", nullptr, "%s", status_message());
        request.skips_probe = true;
        if (job_check(checkup->job) != STATUS_OK || fabric_open(&request, &checkup->transport) != STATUS_OK)
            checkup->transport = nullptr;
        return job_check(checkup->job);
    }
    const struct transport *transport = checkup->transport;
    transport->ops->describe(transport, &described);
    report_add(checkup->report, transport->passed_over != nullptr ? DOCTOR_NOTE : DOCTOR_OK, "transport",
               transport->cure, "%s", text_string(&described));
    text_release(&described);
    return STATUS_OK;
}

static enum status create_allreduce(struct checkup *checkup)
{
    const struct comm_request request = {
        .transport = checkup->transport, .job = checkup->job, .deadline = checkup->report->deadline};
    const struct shape_request shape = {
        .layout = job_layout(checkup->job), .count = COUNT, .element_bytes = sizeof(int32_t)};
    struct spec spec = {};
    checkup->transport = nullptr;
    TRY(comm_open(&request, &checkup->comm));
    enum status status = spec_parse("ring", &spec);
    if (status == STATUS_OK)
        status = spec_shape_for(&spec, &shape, &checkup->shape);
    spec_release(&spec);
    TRY(status);
    const struct collective_request ring = {.team = comm_world(checkup->comm),
                                            .shape = checkup->shape,
                                            .name = "ring",
                                            .count = COUNT,
                                            .dtype = DTYPE_I32,
                                            .op = REDUCE_SUM};
    return collective_create(&ring, &checkup->collective);
}

static enum status check_allreduce(struct checkup *checkup)
{
    const int size = job_size(checkup->job);
    int32_t *vector = nullptr;
    bool wrong = false;
    int rank = -1;
    TRY(NEW_IN(&checkup->memory, vector, COUNT));
    for (int i = 0; i < COUNT; i++)
        vector[i] = i + job_rank(checkup->job);
    TRY(create_allreduce(checkup));
    TRY(collective_start(checkup->collective, vector, vector));
    TRY(collective_wait(checkup->collective));
    for (int i = 0; i < COUNT; i++)
        wrong = wrong || vector[i] != size * i + size * (size - 1) / 2;
    TRY(together_first(checkup->job, wrong, &rank));
    if (rank < 0)
        report_add(checkup->report, DOCTOR_OK, "allreduce", nullptr, "all workers got the right sums of 1 MiB");
    else
        report_add(checkup->report, DOCTOR_BAD, "allreduce", "check the memory and the adapters of the hosts",
                   "rank %d on %s got wrong sums", rank, checkup->names[job_layout(checkup->job)->node_of[rank]]);
    return STATUS_OK;
}

static enum status check_job(struct checkup *checkup)
{
    TRY(gather_names(checkup));
    TRY(check_hosts(checkup));
    report_workers(checkup);
    TRY(open_transport(checkup));
    if (checkup->transport == nullptr)
        return STATUS_OK;
    TRY(links_create(job_layout(checkup->job)->nodes, &checkup->links));
    TRY(links_measure(checkup->job, checkup->transport, &checkup->links));
    bool connected = false;
    if (job_rank(checkup->job) == 0) {
        TRY(links_judge(&checkup->links));
        connected = report_links(checkup->report, &checkup->links, checkup->names);
    }
    TRY(job_broadcast(checkup->job, 0, &connected, sizeof connected));
    return connected ? check_allreduce(checkup) : STATUS_OK;
}

/* ---- the end ---- */

/* Rank 0 prints, and all workers get its exit code. */
static int conclude(const struct checkup *checkup)
{
    struct job *job = checkup->job;
    int exit_code = 0;
    job_enter(job, JOB_PRINTS);
    if (job_rank(job) == 0)
        exit_code = report_print(checkup->report, checkup->request->json);
    job_enter(job, JOB_COMPUTES);
    if (job_broadcast(job, 0, &exit_code, sizeof exit_code) != STATUS_OK || job_leave(job) != STATUS_OK)
        return job_rank(job) == 0 ? program_error(STATUS_PEER_LOST) : 1;
    return exit_code;
}

/* The job has failed. Rank 1 prints the cause too, because rank 0 could be the lost worker. */
static int conclude_failure(const struct checkup *checkup, enum status status)
{
    struct job *job = checkup->job;
    char cause[1024];
    (void)snprintf(cause, sizeof cause, "rank %d on %s: %s", job_rank(job), job_host(job), status_message());
    status = job_fail(job, status, cause);
    report_enter(checkup->report, "job");
    report_add(checkup->report, DOCTOR_BAD, "failure", nullptr, "%s", status_message());
    if (job_rank(job) == 0)
        return report_print(checkup->report, checkup->request->json);
    if (job_rank(job) == 1 && !job_is_launched_here())
        (void)program_error(status);
    clock_sleep_ns(PRINT_NS);
    return 1;
}

int doctor_job(const struct doctor_request *request, struct report *report)
{
    struct checkup checkup = {.request = request, .report = report};
    const struct job_options options = {.deadline = report->deadline, .interface = request->interface};
    report_enter(report, "job");
    if (suspension_watch() != STATUS_OK || job_join(&options, &checkup.job) != STATUS_OK) {
        char cause[1024];
        (void)snprintf(cause, sizeof cause, "%s", status_message());
        (void)check_this_host(report); /* the finding below is bad in any case */
        report_enter(report, "job");
        report_add(report, DOCTOR_BAD, "workers", "--local checks this host alone", "%s", cause);
        return report_print(report, request->json);
    }
    const enum status status = check_job(&checkup);
    const int exit_code = status == STATUS_OK ? conclude(&checkup) : conclude_failure(&checkup, status);
    collective_destroy(checkup.collective);
    comm_close(checkup.comm);
    if (checkup.transport != nullptr)
        checkup.transport->ops->close(checkup.transport);
    shape_destroy(checkup.shape);
    job_destroy(checkup.job);
    region_release(&checkup.links.memory);
    region_release(&checkup.memory);
    return exit_code;
}
