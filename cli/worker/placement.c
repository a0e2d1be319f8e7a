/* placement.c - binds a worker to CPUs and describes the placement of all workers. */
#include "cli/worker/placement.h"

#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/memory.h"
#include "comm/bootstrap/environment.h"
#include "comm/machine/topology.h"

enum { THREADS_MOST = 4096, LISTED_MOST = 16 };

/* Return the first number in OMP_NUM_THREADS, or 0 if it is unset or invalid. */
static int openmp_threads(void)
{
    const char *text = environment_variable("OMP_NUM_THREADS");
    const long value = text != nullptr ? strtol(text, nullptr, 10) : 0;
    return value >= 1 && value <= THREADS_MOST ? (int)value : 0;
}

void placement_unset_invalid_threads(void)
{
    if (openmp_threads() == 0)
        (void)unsetenv("OMP_NUM_THREADS"); /* NOLINT(concurrency-mt-unsafe): one thread */
}

int placement_lone_threads(void)
{
    return openmp_threads() > 0 ? openmp_threads() : host_cores();
}

static bool openmp_places(void)
{
    const char *bind = environment_variable("OMP_PROC_BIND");
    return environment_variable("OMP_PLACES") != nullptr || environment_variable("GOMP_CPU_AFFINITY") != nullptr ||
           (bind != nullptr && strcasecmp(bind, "false") != 0);
}

static enum bind bind_of(const struct option_values *options)
{
    return (enum bind)choice_index(option_find(options->table, "bind")->choices, option_text(options, "bind"));
}

static void choose_threads(const struct option_values *options, const struct job *job, const struct topology *topology,
                           double quota, struct placement *placement)
{
    const int openmp = openmp_threads();
    const int cores = bind_threads(topology, job_share_size(job), quota * job_share_size(job) / job_local_size(job));
    placement->from_openmp = openmp > 0;
    placement->threads = openmp > 0 ? openmp : cores;
    if (option_given(options, "threads")) {
        placement->threads = (int)option_int(options, "threads");
        placement->from_openmp = false;
        placement->ignored = openmp != placement->threads ? openmp : 0;
    }
    placement->spare = placement->threads < cores;
}

static enum status bind_worker(const struct bind_request *request, const struct topology *topology,
                               struct placement *placement)
{
    struct host_cpus cpus;
    TRY(bind_plan(request, topology, &cpus, &placement->why));
    if (host_cpus_count(&cpus) == 0)
        return STATUS_OK;
    const enum status status = host_bind(&cpus);
    placement->bound = status == STATUS_OK;
    placement->why = "the system forbids it";
    return request->bind == BIND_AUTO ? STATUS_OK : status;
}

static enum status apply_placement(const struct option_values *options, struct job *job, bool computes,
                                   struct placement *placement)
{
    struct topology topology;
    struct host_cpus allowed;
    const double quota = host_cpu_quota();
    placement->threads = 1;
    placement->why = job_share_size(job) == 1 ? "alone" : "disabled by --bind=none";
    if (!computes && (bind_of(options) == BIND_NONE || job_share_size(job) == 1))
        return STATUS_OK; /* nothing to bind, so skip reading the topology (tens of milliseconds) */
    host_cpus_allowed(&allowed);
    TRY(topology_read(&allowed, &topology));
    if (computes)
        choose_threads(options, job, &topology, quota, placement);
    const struct bind_request request = {.bind = bind_of(options),
                                         .rank = job_share_rank(job),
                                         .size = job_share_size(job),
                                         .threads = placement->threads,
                                         .quota = quota,
                                         .bound = job_share_size(job) < job_local_size(job),
                                         .by_openmp = openmp_places()};
    const enum status status = bind_worker(&request, &topology, placement);
    topology_release(&topology);
    return status;
}

enum status placement_make(const struct option_values *options, struct job *job, bool computes,
                           struct placement *placement)
{
    *placement = (struct placement){.cpus = nullptr};
    TRY(NEW(placement->cpus, (size_t)job_full_size(job)));
    TRY(apply_placement(options, job, computes, placement));
    return placement_gather(job, placement);
}

enum status placement_gather(struct job *job, struct placement *placement)
{
    struct host_cpus mine;
    placement->workers = job_size(job);
    host_cpus_allowed(&mine);
    return job_allgather(job, &mine, sizeof mine, placement->cpus);
}

void placement_release(struct placement *placement)
{
    free(placement->cpus);
    *placement = (struct placement){.cpus = nullptr};
}

static bool all_alike(const struct placement *placement)
{
    for (int i = 1; i < placement->workers; i++)
        if (!host_cpus_equal(&placement->cpus[i], &placement->cpus[0]))
            return false;
    return true;
}

static void describe_cpus(const struct placement *placement, struct text *text)
{
    const int listed = all_alike(placement) ? 1 : placement->workers;
    text_add(text, ", CPUs ");
    for (int i = 0; i < listed && i < LISTED_MOST; i++) {
        text_add(text, i > 0 ? " | " : "");
        host_cpus_describe(&placement->cpus[i], text);
    }
    text_add(text, listed > LISTED_MOST ? " | ..." : "");
    if (placement->bound)
        text_add(text, " (bound)");
    else
        text_addf(text, " (not bound: %s)", placement->why);
}

void placement_describe(const struct placement *placement, const struct job *job, struct text *text)
{
    text_add(text, "nodes ");
    layout_describe(job_layout(job), text);
    describe_cpus(placement, text);
    text_addf(text, ", %d thread%s each", placement->threads, placement->threads > 1 ? "s" : "");
    if (placement->from_openmp)
        text_add(text, " (OMP_NUM_THREADS)");
    if (placement->ignored > 0)
        text_addf(text, " (not OMP_NUM_THREADS=%d)", placement->ignored);
    if (topology_library() != nullptr)
        text_addf(text, ", hwloc %s", topology_library());
    else
        text_add(text, ", without hwloc");
}

static json_t *cpus_json(const struct placement *placement)
{
    json_t *array = json_array();
    for (int i = 0; i < placement->workers; i++) {
        struct text text = {};
        host_cpus_describe(&placement->cpus[i], &text);
        (void)json_array_append_new(array, json_string(text_string(&text)));
        text_release(&text);
    }
    return array;
}

json_t *placement_json(const struct placement *placement, const struct job *job)
{
    struct text nodes = {};
    layout_describe(job_layout(job), &nodes);
    json_t *object = json_pack("{ss so sb ss? si ss?}", "nodes", text_string(&nodes), "cpus", cpus_json(placement),
                               "bound", placement->bound, "why", placement->bound ? nullptr : placement->why, "threads",
                               placement->threads, "hwloc", topology_library());
    text_release(&nodes);
    return object;
}
