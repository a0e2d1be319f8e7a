/* nccl_network.c - see nccl_network.h. */
#include "cli/worker/nccl_network.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/memory.h"
#include "cli/worker/nccl_log.h"
#include "cli/worker/nccl_settings.h"
#include "comm/machine/rdma.h"
#include "comm/transport/transport.h"

/* What one worker has found. */
struct finding {
    char network[NCCL_LOG_NAME_BYTES];
    char adapter[64];  /* an active RDMA adapter of its host, or "" */
    char demanded[32]; /* the setting that leaves NCCL only sockets, or "" */
    bool needs_plugin; /* NCCL reaches that adapter only through libfabric */
};

/* A container may hide the kernel's list, although our own transport finds an adapter. */
static enum status find_adapter(const struct transport *ours, struct finding *finding)
{
    struct region memory = {};
    struct rdma_device *device;
    size_t devices = 0, first = 0;
    const enum status status = rdma_devices(&memory, &device, &devices);
    while (first < devices && !device[first].active)
        first++;
    if (first < devices)
        (void)snprintf(finding->adapter, sizeof finding->adapter, "%s", device[first].name);
    else if (ours->uses_rdma && ours->adapter != nullptr)
        (void)snprintf(finding->adapter, sizeof finding->adapter, "%s", ours->adapter);
    finding->needs_plugin = first < devices && device[first].kind != RDMA_VERBS;
    region_release(&memory);
    return status;
}

static void find_demand(struct finding *finding)
{
    struct text disabled = {}, net = {};
    nccl_setting("NCCL_IB_DISABLE", &disabled);
    nccl_setting("NCCL_NET", &net);
    if (strcasecmp(text_string(&net), "Socket") == 0)
        (void)snprintf(finding->demanded, sizeof finding->demanded, "NCCL_NET");
    else if (strtol(text_string(&disabled), nullptr, 0) != 0)
        (void)snprintf(finding->demanded, sizeof finding->demanded, "NCCL_IB_DISABLE");
    text_release(&disabled);
    text_release(&net);
}

static void join_names(const struct finding *all, int size, struct text *names)
{
    for (int rank = 0; rank < size; rank++) {
        int first = 0;
        while (strcmp(all[first].network, all[rank].network) != 0)
            first++;
        if (first == rank && all[rank].network[0] != '\0')
            text_addf(names, "%s%s", names->length > 0 ? "+" : "", all[rank].network);
    }
}

/* A user who takes both NCCL and our own transport off the adapters wants to measure sockets. A variable alone may be a
 * leftover. Some plug-ins use sockets too, such as FastSocket. */
static bool is_fallback(const struct finding *finding, const struct transport *ours)
{
    const bool uses_sockets = strstr(finding->network, "Socket") != nullptr;
    const bool we_chose_sockets = !ours->uses_rdma && !ours->fell_back;
    const bool is_intended = we_chose_sockets && finding->demanded[0] != '\0';
    return uses_sockets && finding->adapter[0] != '\0' && !is_intended;
}

static void explain(const struct finding *finding, int rank, char fallback[FALLBACK_BYTES])
{
    char cure[192] = "install libibverbs and the adapter's driver or NCCL's plug-in for it, and check NCCL_IB_HCA; "
                     "NCCL_DEBUG=INFO shows the cause";
    if (finding->demanded[0] != '\0')
        (void)snprintf(cure, sizeof cure, "unset %s, or pass --transport=tcp to measure sockets", finding->demanded);
    else if (finding->needs_plugin) /* A process has only one libfabric, and ours is loaded first. */
        (void)snprintf(cure, sizeof cure,
                       "put the plug-in aws-ofi-nccl on LD_LIBRARY_PATH, and set LD_PRELOAD to the libfabric.so.1 that "
                       "it was built with; NCCL_DEBUG=INFO shows the cause");
    (void)snprintf(fallback, FALLBACK_BYTES, "NCCL uses the network %s on worker %d, although %s is active: %s",
                   finding->network, rank, finding->adapter, cure);
}

enum status nccl_network_judge(const struct worker *worker, const char *network, struct external_library *library,
                               char fallback[FALLBACK_BYTES])
{
    const int size = job_size(worker->job);
    struct finding mine = {.network = ""}, *all;
    struct text names = {};
    enum status status;
    (void)snprintf(mine.network, sizeof mine.network, "%s", network);
    find_demand(&mine);
    TRY(find_adapter(worker->transport, &mine));
    TRY(NEW(all, (size_t)size));
    TRY_TO(done, job_allgather(worker->job, &mine, sizeof mine, all));
    join_names(all, size, &names);
    TRY_TO(done, text_check(&names));
    external_set_network(library, text_string(&names));
    fallback[0] = '\0';
    for (int rank = 0; rank < size && fallback[0] == '\0'; rank++)
        if (is_fallback(&all[rank], worker->transport))
            explain(&all[rank], rank, fallback);
done:
    text_release(&names);
    free(all);
    return status;
}
