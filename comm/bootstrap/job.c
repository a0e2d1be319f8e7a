/* job.c - this process's membership in a job. */
#include "comm/bootstrap/job.h"

#include <limits.h>
#include <math.h>
#include <signal.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>

#include "base/clock.h"
#include "base/hash.h"
#include "base/memory.h"
#include "base/text.h"
#include "base/units.h"
#include "comm/bootstrap/channel.h"
#include "comm/bootstrap/environment.h"
#include "comm/bootstrap/join.h"
#include "comm/bootstrap/membership.h"
#include "comm/bootstrap/server.h"
#include "comm/control/control.h"
#include "comm/machine/host.h"

constexpr double LOSS_SECONDS = 1.0; /* a transport can report a dead peer this much earlier than the control server */

static const struct job_options no_options = {.deadline = 0};

struct job {
    int rank, size, local_rank, local_size, share_rank, share_size;
    bool crowded;
    struct layout layout;
    struct rank_names names;
    double deadline;
    bool left;
    bool in_store;                 /* the workers met through the caller's store, so they may be part of a larger job */
    struct channel *channel;       /* NULL without a launcher, and after job_adopt() */
    struct server *server;         /* the control server, which rank 0 runs under an external launcher; else NULL */
    struct job_manager manager;    /* set by job_adopt() */
    struct membership *membership; /* NULL unless the job tolerates lost workers */
    const struct job_generation *sites; /* NULL unless each worker is a site */
    int full_size;                      /* set with either of these two */
    struct host_cpus cpus;              /* the affinity mask before this worker was bound */
    char host[CONTROL_HOST_BYTES + 1];
};

bool job_is_launched_here(void)
{
    return environment_variable("CHORALE_CONTROL") != nullptr && environment_variable("CHORALE_TOKEN") != nullptr;
}

enum status job_environment_deadline(double *seconds)
{
    const char *text = environment_variable("CHORALE_DEADLINE");
    double value = 0;
    if (text != nullptr && (units_seconds(text, &value) != STATUS_OK || !(value > 0 && isfinite(value))))
        return fail(STATUS_USAGE, "environment: CHORALE_DEADLINE=%.40s: expected a positive number of seconds", text);
    *seconds = value;
    return STATUS_OK;
}

static enum status join_local(struct job *job, const struct job_options *options)
{
    TRY(environment_number("WORLD_SIZE", "CHORALE_CONTROL", 1, CONTROL_WORKERS, &job->size));
    TRY(environment_number("RANK", "CHORALE_CONTROL", 0, job->size - 1, &job->rank));
    job->local_rank = job->rank;
    TRY(environment_number("LOCAL_RANK", nullptr, 0, job->size - 1, &job->local_rank));
    struct channel_request request = {.address = environment_variable("CHORALE_CONTROL"),
                                      .rank = job->rank,
                                      .size = job->size,
                                      .deadline = job->deadline,
                                      .options = options,
                                      .reported = options->reported};
    TRY(control_token_parse(environment_variable("CHORALE_TOKEN"), request.token));
    TRY(channel_open(&request, &job->channel));
    /* Stop the kernel from killing this worker when the launcher dies. The `failed` callback cleans up instead. */
    if (options->failed != nullptr)
        (void)prctl(PR_SET_PDEATHSIG, 0, 0, 0, 0);
    return STATUS_OK;
}

/* ---- discovering nodes and local ranks ---- */

/* The record that all workers exchange right after joining. */
struct neighbour {
    struct host_identity identity;
    int64_t local_rank; /* from the launcher; -1 = unknown */
    uint64_t site;      /* the hash of CHORALE_SITE; 0 if that is unset */
    struct host_cpus cpus;
};

static bool same_machine(const struct neighbour *a, const struct neighbour *b)
{
    return a->identity.machine == b->identity.machine;
}

/* Returns true if a local rank is duplicated on one machine, or missing. *one and *other are set to the workers
 * concerned; they are equal for a missing local rank. */
static bool find_clash(const struct neighbour *all, int size, int *one, int *other)
{
    for (*one = 0; *one < size; ++*one)
        for (*other = *one; *other < size; ++*other)
            if (*other == *one
                    ? all[*one].local_rank < 0
                    : all[*one].local_rank == all[*other].local_rank && same_machine(&all[*one], &all[*other]))
                return true;
    return false;
}

/* Count the workers on this machine, and those that share our CPU affinity mask. Returns our index on this machine. */
static int count_locals(struct job *job, const struct neighbour *all)
{
    const struct neighbour *mine = &all[job->rank];
    struct host_cpus together = mine->cpus;
    int before = 0;
    job->share_rank = job->share_size = job->local_size = 0;
    for (int rank = 0; rank < job->size; rank++) {
        if (!same_machine(&all[rank], mine))
            continue;
        const bool shares = host_cpus_equal(&all[rank].cpus, &mine->cpus);
        before += rank < job->rank;
        job->share_rank += shares && rank < job->rank;
        job->share_size += shares;
        job->local_size++;
        host_cpus_join(&together, &all[rank].cpus);
    }
    const double quota = host_cpu_quota();
    const int cpus = host_cpus_count(&together);
    job->crowded = job->local_size > (cpus > 0 ? cpus : host_cores()) || (quota > 0 && job->local_size > quota);
    return before;
}

static void check_local_rank(struct job *job, const struct neighbour *all, int counted,
                             const struct job_options *options)
{
    int one = 0, other = 0;
    char line[160];
    if (!find_clash(all, job->size, &one, &other))
        return;
    job->local_rank = counted;
    if (one == other || job->rank != 0 || options->note == nullptr)
        return;
    if (all[one].identity.network != all[other].identity.network)
        return; /* don't warn: duplicates are normal when network namespaces emulate several hosts */
    (void)snprintf(line, sizeof line,
                   "ranks %s and %s are on one machine and both have local rank %lld: local ranks were reassigned",
                   rank_name(job->names, one).text, rank_name(job->names, other).text, (long long)all[one].local_rank);
    options->note(options->context, line);
}

static enum status number_nodes(const struct neighbour *all, int size, struct layout *layout)
{
    TRY(layout_flat(size, layout));
    layout->nodes = 0;
    for (int rank = 0; rank < size; rank++) {
        int first = 0;
        while (all[first].identity.memory != all[rank].identity.memory)
            first++;
        layout->node_of[rank] = first == rank ? layout->nodes++ : layout->node_of[first];
    }
    return STATUS_OK;
}

static enum status number_sites(struct job *job, const struct neighbour *all)
{
    struct layout *layout = &job->layout;
    TRY(NEW(layout->site_of, (size_t)layout->workers));
    for (int rank = 0; rank < layout->workers; rank++) {
        if ((all[rank].site == 0) != (all[0].site == 0))
            return fail(STATUS_MISMATCH,
                        "CHORALE_SITE is set on only one of the ranks %s and %s: set it on all or none",
                        rank_name(job->names, 0).text, rank_name(job->names, rank).text);
        while (all[layout->site_of[rank]].site != all[rank].site)
            layout->site_of[rank]++;
    }
    return layout_set_sites(layout, layout->site_of);
}

/* True if this worker prints the error when rank 0 dies. Rank 1 does, and so does the lowest rank on each host. */
static bool is_reporter(const struct job *job, const struct neighbour *all)
{
    const uint64_t mine = all[job->rank].identity.network;
    int first = 0;
    while (all[first].identity.network != mine)
        first++;
    return job->rank == 1 || (first == job->rank && first > 0);
}

static enum status discover_peers(struct job *job, const struct job_options *options, bool hosted)
{
    const char *site = job->sites != nullptr ? nullptr : environment_variable("CHORALE_SITE");
    struct neighbour mine = {.local_rank = job->local_rank,
                             .site = site != nullptr ? hash_bytes(HASH_START, site, strlen(site)) : 0};
    struct neighbour *all = nullptr;
    TRY(NEW(all, (size_t)job->size));
    (void)job_remove_stale(); /* free up /dev/shm before the transport checks how much space it has */
    host_identify(&mine.identity);
    if (host_cpus_count(&job->cpus) == 0)
        host_cpus_allowed(&job->cpus);
    mine.cpus = job->cpus;
    enum status status = job_allgather(job, &mine, sizeof mine, all);
    if (status == STATUS_OK)
        status = number_nodes(all, job->size, &job->layout);
    if (status == STATUS_OK)
        status = number_sites(job, all);
    if (status == STATUS_OK)
        check_local_rank(job, all, count_locals(job, all), options);
    if (status == STATUS_OK && hosted && job->channel != nullptr)
        channel_set_reporter(job->channel, is_reporter(job, all));
    free(all);
    return status;
}

static void adopt_joined(struct job *job, const struct joined *joined)
{
    job->rank = joined->rank;
    job->size = joined->size;
    job->local_rank = joined->local_rank;
    job->channel = joined->channel;
    job->server = joined->server;
}

static void disconnect(struct job *job)
{
    channel_close(job->channel);
    server_close(job->server); /* waits until the others have left, too */
    job->channel = nullptr;
    job->server = nullptr;
    layout_release(&job->layout);
}

/* ---- generations ---- */

/* The local launcher only watches the processes of a tolerant job. Its workers meet at MASTER_PORT. */
static enum status read_local_address(struct environment *env)
{
    *env = (struct environment){.kind = LAUNCHER_ADDRESS, .name = "chorale", .host = "127.0.0.1", .one_host = true};
    TRY(environment_number("WORLD_SIZE", "CHORALE_CONTROL", 1, CONTROL_WORKERS, &env->size));
    TRY(environment_number("RANK", "CHORALE_CONTROL", 0, env->size - 1, &env->rank));
    TRY(environment_number("MASTER_PORT", "CHORALE_CONTROL", 1, UINT16_MAX, &env->port));
    env->local_rank = env->rank;
    (void)prctl(PR_SET_PDEATHSIG, SIGTERM, 0, 0, 0); /* unlike SIGKILL, this lets libfabric clean up /dev/shm */
    return control_token_parse(environment_variable("CHORALE_TOKEN"), env->token);
}

static enum status join_tolerant(struct job *job, struct environment *env, const struct job_options *options)
{
    if (env->kind == LAUNCHER_CHORALE)
        TRY(read_local_address(env));
    if (env->kind == LAUNCHER_PMIX || env->kind == LAUNCHER_PMI)
        return fail(STATUS_REFUSED,
                    "--tolerate: jobs that start through %s cannot regroup: use -n, srun --mpi=none, or RANK and "
                    "WORLD_SIZE",
                    env->name);
    if (env->kind == LAUNCHER_NONE || options->tolerate >= env->size)
        return fail(STATUS_USAGE, "--tolerate=%d: no worker would be left: start at least %d workers",
                    options->tolerate, options->tolerate + 1);
    job->full_size = env->size;
    TRY(membership_open(env, options, job->deadline, &job->membership));
    return job_regroup(job);
}

static enum status join_sites(struct job *job, const struct job_options *options)
{
    const struct job_generation *sites = job->sites = options->generation;
    char address[ADDRESS_BYTES];
    struct server_request server = {.listener = sites->listener, .size = sites->size, .deadline = job->deadline};
    struct channel_request channel = {.address = address,
                                      .hosted = true,
                                      .listens = true,
                                      .deadline = job->deadline,
                                      .rank = sites->rank,
                                      .size = sites->size,
                                      .options = options};
    memcpy(server.token, sites->token, sizeof server.token);
    memcpy(channel.token, sites->token, sizeof channel.token);
    job->rank = sites->rank;
    job->size = sites->size;
    job->full_size = sites->sites;
    job->local_rank = -1;
    if (job->rank == 0)
        TRY(server_open(&server, &job->server));
    TRY(address_print(sites->leaders_host, sites->leaders_port + JOB_CONTROL_PORT, address));
    TRY(channel_open(&channel, &job->channel));
    return discover_peers(job, options, true);
}

enum status job_regroup(struct job *job)
{
    enum status status;
    do {
        struct joined joined;
        disconnect(job); /* the server then interrupts the waits of all other workers */
        TRY(membership_join(job->membership, &joined));
        adopt_joined(job, &joined);
        status = discover_peers(job, &no_options, true);
    } while (control_is_loss(status));
    return status;
}

bool job_can_regroup(struct job *job, enum status status)
{
    char message[CONTROL_TEXT_BYTES + 1];
    if (job->membership == nullptr || status >= 0)
        return false;
    if (status != STATUS_IO && status != STATUS_UNAVAILABLE)
        return control_is_loss(status);
    (void)snprintf(message, sizeof message, "%s", status_message());
    const bool lost = control_is_loss(job_await_cause(job));
    (void)fail(status, "%s", message);
    return lost;
}

bool job_has_joiner(struct job *job)
{
    return job->membership != nullptr && job->rank == 0 && membership_has_joiner(job->membership);
}

int job_generation(const struct job *job)
{
    return job->membership != nullptr ? membership_generation(job->membership) : 0;
}

int job_full_size(const struct job *job)
{
    return job->full_size > 0 ? job->full_size : job->size;
}

int job_worker(const struct job *job, int rank)
{
    if (job->sites != nullptr)
        return job->sites->site[rank];
    return job->membership != nullptr ? membership_worker(job->membership, rank) : rank;
}

int job_port(const struct job *job, enum job_port which)
{
    return job->sites != nullptr ? job->sites->port + (int)which : 0;
}

bool job_site_host(const struct job *job, char *host, size_t room)
{
    if (job->sites != nullptr)
        (void)snprintf(host, room, "%s", job->sites->host);
    return job->sites != nullptr;
}

/* ---- joining ---- */

static enum status join(struct job *job, const struct job_options *options)
{
    struct environment env = {.kind = LAUNCHER_CALLER, .name = "the store"};
    control_host_name(job->host);
    TRY(job_environment_deadline(&job->deadline));
    job->deadline = control_deadline(options->deadline > 0 ? options->deadline : job->deadline);
    job->in_store = options->store != nullptr;
    job->names = options->names;
    if (options->generation != nullptr)
        return join_sites(job, options);
    if (options->store == nullptr)
        TRY(environment_read(&env));
    if (options->tolerate > 0)
        return join_tolerant(job, &env, options);
    if (env.kind == LAUNCHER_CHORALE) {
        TRY(join_local(job, options));
    } else if (env.kind != LAUNCHER_NONE) {
        struct joined joined;
        TRY(join_hosted(&env, options, job->deadline, job->host, &joined));
        adopt_joined(job, &joined);
    }
    return discover_peers(job, options, env.kind != LAUNCHER_CHORALE);
}

enum status job_join(const struct job_options *options, struct job **out)
{
    struct job *job = nullptr;
    TRY(NEW(job, 1));
    job->size = 1;
    enum status status = join(job, options != nullptr ? options : &no_options);
    if (status != STATUS_OK) {
        job_destroy(job);
        return status;
    }
    *out = job;
    return STATUS_OK;
}

enum status job_adopt(const struct job_manager *manager, const struct job_options *options, struct job **out)
{
    struct job *job = nullptr;
    if (options == nullptr)
        options = &no_options;
    if (manager->size < 1 || manager->rank < 0 || manager->rank >= manager->size)
        return fail(STATUS_INTERNAL, "job: rank %d is out of range for %d workers", manager->rank, manager->size);
    TRY(NEW(job, 1));
    *job = (struct job){.rank = manager->rank,
                        .size = manager->size,
                        .local_rank = -1,
                        .deadline = control_deadline(options->deadline),
                        .manager = *manager};
    control_host_name(job->host);
    const enum status status = discover_peers(job, options, false);
    if (status != STATUS_OK) {
        job_destroy(job);
        return status;
    }
    *out = job;
    return STATUS_OK;
}

int job_rank(const struct job *job)
{
    return job->rank;
}

int job_size(const struct job *job)
{
    return job->size;
}

struct rank_names job_names(const struct job *job)
{
    return job->names;
}

int job_local_rank(const struct job *job)
{
    return job->local_rank;
}

int job_local_size(const struct job *job)
{
    return job->local_size;
}

int job_share_rank(const struct job *job)
{
    return job->share_rank;
}

int job_share_size(const struct job *job)
{
    return job->share_size;
}

bool job_is_crowded(const struct job *job)
{
    return job->crowded;
}

enum status job_agree_on_sites(struct job *job, const struct layout *layout)
{
    const uint64_t mine =
        layout->sites > 0 ? hash_bytes(HASH_START, layout->site_of, (size_t)layout->workers * sizeof(int)) : 0;
    uint64_t *all;
    TRY(NEW(all, (size_t)job->size));
    enum status status = job_allgather(job, &mine, sizeof mine, all);
    for (int rank = 1; status >= 0 && rank < job->size; rank++)
        if (all[rank] != all[0])
            status = fail(STATUS_MISMATCH,
                          "ranks %s and %s disagree about the sites: give all workers the same CHORALE_PLATFORM",
                          rank_name(job->names, 0).text, rank_name(job->names, rank).text);
    free(all);
    return status;
}

const struct layout *job_layout(const struct job *job)
{
    return &job->layout;
}

const char *job_host(const struct job *job)
{
    return job->host;
}

double job_deadline(const struct job *job)
{
    return job->deadline;
}

int job_universe(const struct job *job)
{
    static const char *const sizes[] = {"WORLD_SIZE", "OMPI_COMM_WORLD_SIZE", "PMI_SIZE", "SLURM_STEP_NUM_TASKS"};
    int universe = job->in_store ? 0 : job_full_size(job);
    for (size_t i = 0; i < countof(sizes); i++) {
        int size = 0;
        if (environment_number(sizes[i], nullptr, 1, INT_MAX, &size) == STATUS_OK && size > universe)
            universe = size;
    }
    return universe;
}

void job_control_addresses(const struct job *job, char *own, char *server, size_t bytes)
{
    own[0] = server[0] = '\0';
    if (job->channel == nullptr)
        return;
    channel_host(job->channel, false, own, bytes);
    channel_host(job->channel, true, server, bytes);
}

bool job_token(const struct job *job, unsigned char *token)
{
    if (job->channel != nullptr)
        memcpy(token, channel_token(job->channel), AUTH_TOKEN_BYTES);
    return job->channel != nullptr;
}

double job_round_trip(const struct job *job)
{
    return job->channel != nullptr ? channel_round_trip(job->channel) : (double)INFINITY;
}

/* ---- collectives ---- */

/* Bring all contributions to rank 0, and to the others if the job has no cheaper way. */
static enum status gather_without_server(const struct job *job, const void *mine, size_t bytes, void *all)
{
    const struct job_manager *manager = &job->manager;
    if (manager->gather != nullptr)
        return manager->gather(manager->context, mine, bytes, all);
    if (manager->allgather != nullptr)
        return manager->allgather(manager->context, mine, bytes, all);
    if (bytes > 0)
        memmove(all, mine, bytes);
    return STATUS_OK;
}

/* In an adopted job or a job of one worker, the workers combine the contributions themselves. */
static enum status collect_without_server(const struct job *job, struct pattern pattern, const void *mine, size_t bytes,
                                          void *result)
{
    const struct job_manager *manager = &job->manager;
    if (pattern.kind == PATTERN_ALLGATHER && job_is_adopted(job))
        return manager->allgather(manager->context, mine, bytes, result);
    const bool gets_all = job->rank == 0 || manager->gather == nullptr;
    unsigned char *all = nullptr;
    enum status status;
    TRY(NEW(all, gets_all ? (size_t)job->size * bytes : 0));
    TRY_TO(done, gather_without_server(job, mine, bytes, all));
    if (!pattern_combines(pattern)) {
        if (job->rank == 0 && bytes > 0)
            memcpy(result, all, (size_t)job->size * bytes);
        goto done;
    }
    if (gets_all)
        pattern_combine(pattern, all, job->size, bytes, result);
    if (manager->gather != nullptr)
        status = manager->broadcast(manager->context, result, bytes);
done:
    free(all);
    return status;
}

static enum status collect(struct job *job, struct pattern pattern, const void *mine, size_t bytes, void *result)
{
    if (!pattern_is_valid(pattern, job->size, bytes))
        return fail(STATUS_INTERNAL, "control channel: a collective has the invalid argument %u", pattern.argument);
    if (bytes > CONTROL_GATHER_BYTES)
        return fail(STATUS_USAGE, "%s of %zu bytes: the control channel allows at most %d",
                    pattern_name(pattern, bytes), bytes, CONTROL_GATHER_BYTES);
    if (job->left)
        return fail(STATUS_USAGE, "%s: this worker has left the job", pattern_name(pattern, bytes));
    if (job->channel == nullptr)
        return collect_without_server(job, pattern, mine, bytes, result);
    const enum job_phase phase = channel_enter(job->channel, JOB_COMPUTES);
    const enum status status = channel_collect(job->channel, pattern, mine, bytes, result);
    (void)channel_enter(job->channel, phase);
    return status;
}

enum status job_allgather(struct job *job, const void *mine, size_t bytes, void *all)
{
    return collect(job, (struct pattern){.kind = PATTERN_ALLGATHER}, mine, bytes, all);
}

enum status job_gather(struct job *job, const void *mine, size_t bytes, void *all)
{
    return collect(job, (struct pattern){.kind = PATTERN_GATHER}, mine, bytes, all);
}

enum status job_broadcast(struct job *job, int root, void *data, size_t bytes)
{
    return collect(job, (struct pattern){PATTERN_BROADCAST, (uint32_t)root}, data, bytes, data);
}

enum status job_reduce(struct job *job, double *values, size_t sums, size_t maxima)
{
    const struct pattern pattern = {PATTERN_REDUCE, (uint32_t)sums};
    return collect(job, pattern, values, (sums + maxima) * sizeof *values, values);
}

enum status job_barrier(struct job *job)
{
    return job_allgather(job, nullptr, 0, nullptr);
}

enum status job_halts(struct job *job, uint64_t step, bool wanted, bool *halts)
{
    *halts = wanted;
    return job->channel != nullptr ? channel_halts(job->channel, step, wanted, halts) : STATUS_OK;
}

enum status job_saves_on_signal(struct job *job)
{
    return job->channel != nullptr ? channel_saves_on_signal(job->channel) : STATUS_OK;
}

bool job_is_adopted(const struct job *job)
{
    return job->manager.allgather != nullptr;
}

enum status job_check(struct job *job)
{
    return job->channel != nullptr ? channel_check(job->channel) : STATUS_OK;
}

enum status job_await_cause(struct job *job)
{
    for (const uint64_t due = deadline_after(LOSS_SECONDS); !deadline_passed(due); clock_sleep_ns(1000000))
        TRY(job_check(job));
    return job_check(job);
}

void job_enter(struct job *job, enum job_phase phase)
{
    if (job->channel != nullptr)
        (void)channel_enter(job->channel, phase);
}

bool job_extends_deadline(struct job *job)
{
    return job->channel != nullptr && channel_extends_deadline(job->channel);
}

bool job_wants_pending(struct job *job)
{
    return job->channel != nullptr && channel_wants_pending(job->channel);
}

void job_send_pending(struct job *job, const char *text)
{
    if (job->channel != nullptr)
        channel_send_pending(job->channel, text);
}

/* If rank 0 runs the control server, it waits here until the server has notified the other workers of the failure. */
bool job_abort(struct job *job, enum status status, const char *message)
{
    if (job->channel == nullptr)
        return false;
    const bool reported =
        job->server != nullptr ? !channel_claim_report(job->channel) : channel_has_reported(job->channel);
    const bool sent = channel_abort(job->channel, status, message);
    if (job->server == nullptr)
        return sent || reported;
    const char *verdict = server_settle(job->server);
    if (!reported && verdict != nullptr)
        (void)fail(status, "%s", verdict);
    return reported;
}

enum status job_fail(struct job *job, enum status status, const char *message)
{
    return job->channel != nullptr ? channel_agree(job->channel, status, message) : fail(status, "%s", message);
}

enum status job_leave(struct job *job)
{
    if (job->channel != nullptr && !job->left)
        TRY(channel_goodbye(job->channel));
    job->left = true;
    return STATUS_OK;
}

void job_disown(const struct job *job)
{
    if (job->channel != nullptr)
        channel_disown(job->channel);
    if (job->server != nullptr)
        server_disown(job->server);
}

void job_destroy(struct job *job)
{
    if (job == nullptr)
        return;
    disconnect(job);
    membership_close(job->membership);
    free(job);
}
