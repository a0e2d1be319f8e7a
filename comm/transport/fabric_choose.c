/* fabric_choose.c - choosing a provider. All workers decide from the same gathered data, so they agree. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "comm/bootstrap/job.h"
#include "comm/transport/fabric_internal.h"
#include "comm/transport/wire.h"

/* A library refuses an API version above its own. Below 1.18, older EFA adapters leave RDMA off. From 1.20 on, an error
 * entry is larger than in older headers. */
#define API_VERSION FI_VERSION(1, 18)
#define NET_RENAMED FI_VERSION(1, 18) /* From this version on, the provider `net` is called `tcp`. */
#define SHM_WORKERS 256               /* the provider's limit (SMR_MAX_PEERS) */

/* Over sockets each segment costs several system calls, so use long segments and keep many in flight.
 *
 * For --transport=tcp we prefer the `net` provider (libfabric 1.15 and later). It is twice as fast as tcp;ofi_rxm,
 * which adds copies and a rendezvous. However, `net` needs receives to be posted promptly: a message without a
 * matching receive blocks all later messages from that peer. */
#define IP_SEGMENT ((size_t)1 << 20)
#define IP_WINDOW 8

/* Between hosts, use short segments, so that the pipeline drains quickly. At 1 Gbit/s, a receiver would wait 8 ms for a
 * final segment of 1 MiB (experiments/bench/link.sh). */
#define LINK_SEGMENT ((size_t)128 << 10)
#define LINK_WINDOW 32
#define LINK_AHEAD 2 /* limit on sends in flight per peer, so that control messages don't queue behind much data */

/* Up to this size an eager copy is cheaper than a rendezvous, which costs a round trip and wakes both ends. */
#define NET_EAGER (((size_t)64 << 10) + WIRE_HEADER_BYTES)

static const struct fabric_choice choices[] = {
    {"shm", "shm", FAMILY_SHARED_MEMORY, 4096, 0, 0, 0, true},
    {"tcp", "tcp;ofi_rxm", FAMILY_IP, 8192, IP_SEGMENT, IP_WINDOW, 0, false},
    {"net", "net", FAMILY_IP, NET_EAGER, IP_SEGMENT, IP_WINDOW, 0, false},
    {"verbs", "verbs;ofi_rxm", FAMILY_DEVICE, 8192, 0, 0, 0, false},
    {"efa", "efa", FAMILY_DEVICE, 8192, 0, 0, 0, false},
};
#define CHOICES (sizeof choices / sizeof choices[0])
#define CHOICE_SHM (&choices[0])
#define CHOICE_TCP (&choices[1])
#define CHOICE_NET (&choices[2])

/* Facts about one worker's host that affect the choice of provider. */
struct survey {
    struct host_identity identity;
    uint64_t shared_memory; /* free bytes in /dev/shm */
    uint64_t may_write;     /* `ulimit -f` allows a file of TRANSPORT_SHM_BYTES */
    uint64_t has_shm;       /* libfabric offers the `shm` provider */
    uint64_t has_net;       /* 1 if libfabric offers the `net` provider, 2 if it calls it `tcp`, else 0 */
    char unloaded[224];     /* why libfabric could not be loaded, or "" */
};

enum status fabric_query(const struct libfabric *fi, const char *provider, const char *source, struct fi_info **list)
{
    struct fi_info *hints = fi->dupinfo(NULL);
    if (hints == NULL || memory_string(&hints->fabric_attr->prov_name, provider) < 0) {
        fi->freeinfo(hints);
        return fail(STATUS_NO_MEMORY, "out of memory: cannot allocate the hints for fi_getinfo()");
    }
    hints->ep_attr->type = FI_EP_RDM;
    /* Don't request FI_HMEM (device memory), because it disables the shm provider's single-copy transfers. */
    hints->caps = FI_TAGGED | FI_DIRECTED_RECV;
    hints->mode = FI_CONTEXT | FI_CONTEXT2; /* no FI_BUFFERED_RECV */
    hints->domain_attr->mr_mode = FI_MR_VIRT_ADDR | FI_MR_ALLOCATED | FI_MR_PROV_KEY | FI_MR_ENDPOINT;
    hints->domain_attr->threading = FI_THREAD_DOMAIN;
    hints->domain_attr->control_progress = FI_PROGRESS_MANUAL;
    hints->domain_attr->data_progress = FI_PROGRESS_MANUAL;
    hints->domain_attr->resource_mgmt = FI_RM_ENABLED;
    hints->domain_attr->av_type = FI_AV_TABLE;
    hints->tx_attr->msg_order = FI_ORDER_SAS;
    hints->rx_attr->msg_order = FI_ORDER_SAS;
    const uint32_t version = fi->version() < API_VERSION ? fi->version() : API_VERSION;
    const int rc = fi->getinfo(version, source, NULL, source != NULL ? FI_SOURCE : 0, hints, list);
    fi->freeinfo(hints);
    if (rc != 0)
        return fail(STATUS_UNAVAILABLE,
                    "libfabric offers no provider %s here (%s): run `fi_info -l` to list the available providers",
                    provider, fi->strerror(-rc));
    return STATUS_OK;
}

static bool net_is_renamed(const struct libfabric *fi)
{
    return fi->version() >= NET_RENAMED;
}

static const char *net_provider(const struct libfabric *fi)
{
    return net_is_renamed(fi) ? "tcp" : CHOICE_NET->provider;
}

static bool is_available(const struct libfabric *fi, const char *provider)
{
    struct fi_info *list = NULL;
    if (fabric_query(fi, provider, NULL, &list) < 0)
        return false;
    fi->freeinfo(list);
    return true;
}

static void survey_read(const struct survey *all, int size, struct fabric_survey *result)
{
    *result = (struct fabric_survey){.without_shm = -1,
                                     .limited = -1,
                                     .elsewhere = -1,
                                     .one_network = true,
                                     .all_net = true,
                                     .shared_memory = all[0].shared_memory};
    for (int i = size - 1; i >= 0; i--) {
        if (!all[i].has_shm)
            result->without_shm = i;
        if (!all[i].may_write)
            result->limited = i;
        result->all_net = result->all_net && all[i].has_net != 0 && all[i].has_net == all[0].has_net;
        if (all[i].identity.memory != all[0].identity.memory)
            result->elsewhere = i;
        if (all[i].identity.network != all[0].identity.network)
            result->one_network = false;
        if (all[i].shared_memory < result->shared_memory)
            result->shared_memory = all[i].shared_memory;
    }
}

static enum status survey_hosts(struct job *job, struct libfabric *fi, bool want_shm, bool want_net,
                                struct fabric_survey *result)
{
    int size = job_size(job);
    const bool loaded = fabric_load(size, fi) == STATUS_OK;
    struct survey mine = {.shared_memory = host_shared_memory(),
                          .may_write = host_may_write(TRANSPORT_SHM_BYTES),
                          .has_shm = loaded && want_shm && is_available(fi, CHOICE_SHM->provider)};
    struct survey *all;
    if (loaded && want_net && is_available(fi, net_provider(fi)))
        mine.has_net = net_is_renamed(fi) ? 2 : 1;
    if (!loaded)
        (void)snprintf(mine.unloaded, sizeof mine.unloaded, "%s", status_message());
    host_identify(&mine.identity);
    TRY(NEW(all, (size_t)size));
    enum status status = job_allgather(job, &mine, sizeof mine, all);
    for (int rank = 0; status == STATUS_OK && rank < size; rank++)
        if (all[rank].unloaded[0] != '\0')
            status = fail(STATUS_UNAVAILABLE, "worker %d: %s", rank, all[rank].unloaded);
    if (status == STATUS_OK)
        survey_read(all, size, result);
    free(all);
    return status;
}

/* Check that all workers can use the shm provider. If they can't, the error message explains why. */
static enum status shm_possible(const struct fabric_survey *survey, int size)
{
    uint64_t wanted = (uint64_t)size * TRANSPORT_SHM_BYTES;
    if (size > SHM_WORKERS)
        return fail(STATUS_UNAVAILABLE, "shm: %d workers are too many: the provider allows %d at most", size,
                    SHM_WORKERS);
    if (survey->elsewhere >= 0)
        return fail(STATUS_UNAVAILABLE, "shm: worker %d shares no memory with worker 0", survey->elsewhere);
    if (survey->shared_memory < wanted)
        return fail(STATUS_UNAVAILABLE, "shm: /dev/shm is too small for %d workers: %llu MiB wanted, %llu MiB free",
                    size, (unsigned long long)(wanted >> 20), (unsigned long long)(survey->shared_memory >> 20));
    if (survey->limited >= 0)
        return fail(STATUS_UNAVAILABLE, "shm: worker %d is not allowed to create files of %llu MiB (ulimit -f)",
                    survey->limited, (unsigned long long)(TRANSPORT_SHM_BYTES >> 20));
    if (survey->without_shm >= 0)
        return fail(STATUS_UNAVAILABLE,
                    "shm: worker %d's libfabric offers no provider shm (%llu MiB are free in /dev/shm)",
                    survey->without_shm, (unsigned long long)(survey->shared_memory >> 20));
    return STATUS_OK;
}

/* Like shm_possible(), with advice for a user who asked for shm. `raw` means that --provider was used. */
static enum status shm_demanded(const struct fabric_survey *survey, int size, bool raw)
{
    char why[256];
    const enum status status = shm_possible(survey, size);
    if (status == STATUS_OK)
        return status;
    (void)snprintf(why, sizeof why, "%s", status_message());
    return fail(status, "%s: %s", why, raw ? "leave --provider out" : "use the transport auto");
}

static const struct fabric_choice *choice_named(const char *name)
{
    for (size_t i = 0; i < CHOICES; i++)
        if (strcmp(choices[i].name, name) == 0)
            return &choices[i];
    return NULL;
}

static enum status unknown_name(const char *name)
{
    const char *candidates[CHOICES + 1] = {"auto"};
    for (size_t i = 0; i < CHOICES; i++)
        candidates[i + 1] = choices[i].name;
    return fail_unknown("transport", name, candidates, CHOICES + 1);
}

/* Return the settings for --provider=NAME. For an unknown provider, guess from NAME whether it uses sockets or RDMA. */
static struct fabric_choice choice_raw(const char *provider)
{
    struct fabric_choice choice = {.family = FAMILY_DEVICE, .eager_limit = 4096};
    static const char *const sockets[] = {"tcp", "net", "udp", "sockets"};
    if (strncmp(provider, "shm", 3) == 0)
        choice.family = FAMILY_SHARED_MEMORY;
    for (size_t i = 0; i < sizeof sockets / sizeof sockets[0]; i++)
        if (strncmp(provider, sockets[i], strlen(sockets[i])) == 0)
            choice.family = FAMILY_IP;
    for (size_t i = 0; i < CHOICES; i++)
        if (strcmp(choices[i].provider, provider) == 0)
            choice = choices[i];
    choice.name = choice.provider = provider;
    choice.with_node = false;
    return choice;
}

enum status fabric_choose(const struct fabric_request *request, struct libfabric *fi, struct fabric_choice *choice,
                          struct fabric_survey *survey)
{
    const char *name = request->name != NULL ? request->name : "auto";
    const struct fabric_choice *named = choice_named(name);
    const bool raw = request->provider != NULL, automatic = !raw && strcmp(name, "auto") == 0;
    if (named == NULL && strcmp(name, "auto") != 0)
        return unknown_name(name);
    *choice = raw ? choice_raw(request->provider) : named != NULL ? *named : *CHOICE_TCP;
    const bool shm = choice->family == FAMILY_SHARED_MEMORY;
    const bool tcp = !raw && (automatic || named == CHOICE_TCP);
    TRY(survey_hosts(request->job, fi, automatic || shm, tcp, survey));
    if (shm)
        return shm_demanded(survey, job_size(request->job), raw);
    if (automatic && shm_possible(survey, job_size(request->job)) == STATUS_OK)
        *choice = *CHOICE_SHM;
    else if (raw ? strcmp(request->provider, net_provider(fi)) == 0 : named == CHOICE_NET || (tcp && survey->all_net)) {
        const char *shown = choice->name;
        *choice = *CHOICE_NET;
        choice->name = shown;
        choice->provider = net_provider(fi);
    }
    if (choice->family == FAMILY_IP && choice->segment > 0 && !survey->one_network) {
        choice->segment = LINK_SEGMENT;
        choice->window = LINK_WINDOW;
        choice->ahead = LINK_AHEAD;
    }
    if (!automatic || choice->family == FAMILY_SHARED_MEMORY)
        return STATUS_OK;
    choice->with_node = true; /* unlike the shm provider, node.h needs no space in /dev/shm */
    if (survey->elsewhere < 0)
        (void)snprintf(survey->without, sizeof survey->without, "%s", status_message());
    return STATUS_OK;
}
