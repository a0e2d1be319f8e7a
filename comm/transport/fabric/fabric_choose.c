/* fabric_choose.c - the providers to try for a request. All workers decide from the same gathered data, so they agree. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "comm/bootstrap/environment.h"
#include "comm/bootstrap/job.h"
#include "comm/transport/fabric/fabric_internal.h"

constexpr int SHM_WORKERS = 256; /* the provider's limit (SMR_MAX_PEERS) */

/* Facts about one worker's host that are known before libfabric's first query. */
struct host_facts {
    struct host_identity identity;
    uint64_t shared_memory;         /* free bytes in /dev/shm */
    uint64_t may_write;             /* `ulimit -f` allows a file of TRANSPORT_SHM_BYTES */
    uint64_t has_key;               /* `key` is in use in this process, not just a proposal */
    double round_trip_s;            /* to the control server */
    unsigned connections, measured; /* see struct fabric_request */
    uint64_t names_connections;     /* `connections` is not just the default */
    char key[FABRIC_KEY_BYTES];
    char unloaded[224]; /* why libfabric could not be loaded, or "" */
};

struct offers {
    uint8_t shm; /* libfabric offers the `shm` provider */
    uint8_t net; /* 1 if libfabric offers the `net` provider, 2 if it calls it `tcp`, else 0 */
};

/* A summary of all workers' hosts. */
struct survey {
    int without_shm;  /* a worker that lacks the `shm` provider, or -1 */
    int limited;      /* a worker whose file size limit is too low for shm, or -1 */
    int elsewhere;    /* a worker that shares no memory with worker 0, or -1 */
    bool one_network; /* all workers reach each other on the loopback interface */
    bool all_net;     /* all workers have the `net` provider; false if the request rules out TCP */
    uint64_t shared_memory;
    double round_trip_s; /* the longest */
    int workers;
    struct rank_names names;
};

/* A process keeps its key. Only a job that contains all later ones may therefore choose it. */
static void agree_on_key(const struct job *job, const struct host_facts *all)
{
    int owner = 0;
    while (owner < job_size(job) && !all[owner].has_key)
        owner++;
    if (job_universe(job) == job_full_size(job))
        fabric_set_key(all[owner < job_size(job) ? owner : 0].key);
}

static void survey_read(const struct host_facts *all, int size, struct survey *result)
{
    *result = (struct survey){.workers = size,
                              .without_shm = -1,
                              .limited = -1,
                              .elsewhere = -1,
                              .one_network = true,
                              .shared_memory = all[0].shared_memory};
    for (int i = size - 1; i >= 0; i--) {
        if (!all[i].may_write)
            result->limited = i;
        if (all[i].identity.memory != all[0].identity.memory)
            result->elsewhere = i;
        if (all[i].identity.network != all[0].identity.network)
            result->one_network = false;
        if (all[i].shared_memory < result->shared_memory)
            result->shared_memory = all[i].shared_memory;
        if (all[i].round_trip_s > result->round_trip_s)
            result->round_trip_s = all[i].round_trip_s;
    }
}

/* Workers that leave the number open follow those that name it. */
static void plan_connections(const struct host_facts *all, int size, struct fabric_plan *plan)
{
    bool is_named = false, is_measured = false;
    plan->connections = 1;
    for (const struct host_facts *host = all; host < all + size; host++) {
        plan->measures |= host->names_connections && host->connections == CONNECTIONS_AUTO;
        is_named |= host->names_connections;
        is_measured |= host->measured > 0;
    }
    plan->measures |= !is_named;
    for (const struct host_facts *host = all; host < all + size; host++) {
        const unsigned wanted = plan->measures && host->measured > 0 ? host->measured : host->connections;
        if (wanted > plan->connections)
            plan->connections = wanted;
    }
    plan->measures = plan->measures && !is_measured;
}

static enum status survey_hosts(const struct fabric_request *request, struct fabric_plan *plan, struct survey *result)
{
    struct job *job = request->job;
    const int size = job_size(job);
    struct host_facts mine = {.shared_memory = host_shared_memory(), .may_write = host_may_write(TRANSPORT_SHM_BYTES)};
    struct host_facts *all;
    TRY(fabric_parse_connections(request->connections, &mine.connections));
    mine.names_connections = request->connections != nullptr || environment_variable("CHORALE_CONNECTIONS") != nullptr;
    mine.measured = request->measured != nullptr ? atomic_load(request->measured) : 0;
    if (fabric_load(job, &plan->fi) < 0)
        (void)snprintf(mine.unloaded, sizeof mine.unloaded, "%s", status_message());
    mine.has_key = fabric_propose_key(mine.key);
    mine.round_trip_s = job_round_trip(job);
    host_identify(&mine.identity);
    TRY(NEW(all, (size_t)size));
    enum status status = job_allgather(job, &mine, sizeof mine, all);
    for (int rank = 0; status == STATUS_OK && rank < size; rank++)
        if (all[rank].unloaded[0] != '\0')
            status =
                fail(STATUS_UNAVAILABLE, "worker %s: %s", rank_name(job_names(job), rank).text, all[rank].unloaded);
    if (status == STATUS_OK) {
        agree_on_key(job, all);
        survey_read(all, size, result);
        plan_connections(all, size, plan);
        result->names = job_names(job);
    }
    free(all);
    return status;
}

static bool is_available(const struct libfabric *fi, const char *provider)
{
    struct fi_info *list = nullptr;
    if (fabric_query(fi, provider, nullptr, &list) < 0 || list == nullptr)
        return false;
    fi->freeinfo(list);
    return true;
}

static enum status survey_offers(struct job *job, const struct libfabric *fi, bool want_shm, bool want_net,
                                 struct survey *result)
{
    const char *net = fabric_plain_tcp(fi).provider;
    struct offers mine = {.shm = want_shm && is_available(fi, "shm")}, *all;
    if (want_net && is_available(fi, net))
        mine.net = strcmp(net, "net") == 0 ? 1 : 2;
    TRY(NEW(all, (size_t)job_size(job)));
    const enum status status = job_allgather(job, &mine, sizeof mine, all);
    result->all_net = true;
    for (int i = job_size(job) - 1; i >= 0; i--) {
        if (!all[i].shm)
            result->without_shm = i;
        result->all_net = result->all_net && all[i].net != 0 && all[i].net == all[0].net;
    }
    free(all);
    return status;
}

/* Check that all workers can use the shm provider. If they can't, the error message explains why. */
static enum status shm_possible(const struct survey *survey, int size)
{
    uint64_t wanted = (uint64_t)size * TRANSPORT_SHM_BYTES;
    if (size > SHM_WORKERS)
        return fail(STATUS_UNAVAILABLE, "shm: %d workers are too many: the provider allows %d at most", size,
                    SHM_WORKERS);
    if (survey->elsewhere >= 0)
        return fail(STATUS_UNAVAILABLE, "shm: worker %s shares no memory with worker %s",
                    rank_name(survey->names, survey->elsewhere).text, rank_name(survey->names, 0).text);
    if (survey->shared_memory < wanted)
        return fail(STATUS_UNAVAILABLE, "shm: /dev/shm is too small for %d workers: %llu MiB wanted, %llu MiB free",
                    size, (unsigned long long)(wanted >> 20), (unsigned long long)(survey->shared_memory >> 20));
    if (survey->limited >= 0)
        return fail(STATUS_UNAVAILABLE, "shm: worker %s is not allowed to create files of %llu MiB (ulimit -f)",
                    rank_name(survey->names, survey->limited).text, (unsigned long long)(TRANSPORT_SHM_BYTES >> 20));
    if (survey->without_shm >= 0)
        return fail(
            STATUS_UNAVAILABLE, "shm: worker %s's libfabric offers no provider shm (%llu MiB are free in /dev/shm)",
            rank_name(survey->names, survey->without_shm).text, (unsigned long long)(survey->shared_memory >> 20));
    return STATUS_OK;
}

/* Like shm_possible(), with advice for a user who asked for shm. `raw` means that --provider was used. */
static enum status shm_demanded(const struct survey *survey, int size, bool raw)
{
    const enum status status = shm_possible(survey, size);
    if (status == STATUS_OK)
        return status;
    return fail(status, "%s: %s", status_message(), raw ? "leave --provider out" : "use the transport auto");
}

static struct fabric_choice choice_of(const char *name, bool raw)
{
    const struct fabric_choice *named = raw ? nullptr : fabric_named(name);
    return named != nullptr ? *named : fabric_raw(name);
}

static void plan_add(struct fabric_plan *plan, const struct survey *survey, const char *name, bool raw, bool with_node)
{
    const struct fabric_choice plain = fabric_plain_tcp(&plan->fi);
    struct fabric_choice choice = choice_of(name, raw);
    if (raw ? strcmp(name, plain.provider) == 0
            : strcmp(name, "net") == 0 || (strcmp(name, "tcp") == 0 && survey->all_net)) {
        choice = plain;
        choice.name = name;
    }
    if (!survey->one_network)
        fabric_tune_for_links(&choice, survey->round_trip_s, survey->workers);
    choice.with_node = choice.with_node || with_node;
    plan->choice[plan->choices++] = choice;
}

/* A job on one node gets here only if it cannot use node.h alone. It tries no adapter. */
static void plan_automatic(struct fabric_plan *plan, const struct survey *survey, int size)
{
    if (survey->elsewhere >= 0) {
        for (size_t i = 0; fabric_candidate(i) != nullptr; i++)
            plan_add(plan, survey, fabric_candidate(i), false, true);
        return;
    }
    const bool shm = shm_possible(survey, size) == STATUS_OK;
    if (!shm)
        (void)snprintf(plan->without, sizeof plan->without, "%s", status_message());
    plan_add(plan, survey, shm ? "shm" : "tcp", false, true);
}

enum status fabric_choose(const struct fabric_request *request, struct fabric_plan *plan)
{
    const bool raw = request->provider != nullptr;
    const char *name = raw ? request->provider : request->name != nullptr ? request->name : "auto";
    const bool with_node = strncmp(name, FABRIC_WITH_NODE, strlen(FABRIC_WITH_NODE)) == 0;
    struct survey survey = {.elsewhere = -1};
    *plan = (struct fabric_plan){.automatic = !raw && strcmp(name, "auto") == 0};
    name += with_node ? strlen(FABRIC_WITH_NODE) : 0;
    if (name[0] == '\0' && (with_node || !raw))
        return fabric_unknown(name);
    const bool shm = choice_of(name, raw).family == FAMILY_SHARED_MEMORY;
    TRY(survey_hosts(request, plan, &survey));
    TRY(survey_offers(request->job, &plan->fi, shm || (plan->automatic && survey.elsewhere < 0),
                      plan->automatic || (!raw && strcmp(name, "tcp") == 0), &survey));
    plan->one_network = survey.one_network;
    if (request->bypasses_node) /* The caller may delay messages, which the kernel does not see. */
        survey.round_trip_s = (double)INFINITY;
    if (plan->automatic)
        plan_automatic(plan, &survey, job_size(request->job));
    else
        plan_add(plan, &survey, name, raw, with_node);
    return shm ? shm_demanded(&survey, job_size(request->job), raw) : STATUS_OK;
}
