/* fabric_adapter.c - lists this host's RDMA adapters, and spreads the host's workers over them, nearest first.
 *
 * Distances are measured from a worker's CPUs, also with a GPU, because all network data passes through host memory. */
#include <net/if.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "base/memory.h"
#include "comm/bootstrap/job.h"
#include "comm/machine/topology.h"
#include "comm/transport/fabric_internal.h"

struct adapter {
    const struct fi_info *info;
    const char *domain, *device;          /* such as "rdmap0s6-rdm" and "rdmap0s6" */
    char address[HOST_ADDRESS_BYTES];     /* "" if it has none */
    char interface[HOST_INTERFACE_BYTES]; /* the interface of `address`, or "" */
};

struct adapters {
    struct fi_info *list; /* owns the entries */
    struct adapter adapter[FABRIC_ADAPTERS];
    int count;
    bool absent; /* libfabric has no adapter for the provider */
};

/* What each worker publishes. */
struct view {
    uint64_t group; /* equal for workers of one machine that see the same adapters */
    int32_t offered, count;
    uint8_t distance[FABRIC_ADAPTERS];
};

/* ---- listing ---- */

static struct adapter adapter_of(const struct fi_info *info)
{
    struct adapter adapter = {.info = info, .domain = info->domain_attr->name != NULL ? info->domain_attr->name : ""};
    const struct fi_device_attr *device = info->nic != NULL ? info->nic->device_attr : NULL;
    adapter.device = device != NULL && device->name != NULL ? device->name : adapter.domain;
    fabric_address_text(info->src_addr, info->src_addrlen, info->addr_format, adapter.address);
    if (adapter.address[0] != '\0')
        (void)host_address_interface(adapter.address, adapter.interface);
    return adapter;
}

static const struct fi_link_attr *link_of(const struct fi_info *info)
{
    static const struct fi_link_attr unknown = {.state = FI_LINK_UNKNOWN};
    return info->nic != NULL && info->nic->link_attr != NULL ? info->nic->link_attr : &unknown;
}

static bool is_listed(const char *list, const char *word)
{
    for (size_t length = strlen(word); length > 0; list += strcspn(list, ",") + 1) {
        if (strcspn(list, ",") == length && strncmp(list, word, length) == 0)
            return true;
        if (strchr(list, ',') == NULL)
            break;
    }
    return false;
}

static bool is_named(const struct adapter *adapter, const char *names)
{
    return is_listed(names, adapter->domain) || is_listed(names, adapter->device) ||
           is_listed(names, adapter->interface);
}

/* Further ports and VLANs of a device count only if `names` lists their interfaces. */
static bool is_repeat(const struct adapters *adapters, const struct adapter *adapter, const char *names)
{
    const bool by_interface = names != NULL && is_listed(names, adapter->interface);
    for (const struct adapter *old = adapters->adapter; old < adapters->adapter + adapters->count; old++)
        if (strcmp(old->device, adapter->device) == 0 &&
            (!by_interface || strcmp(old->interface, adapter->interface) == 0))
            return true;
    return false;
}

/* verbs lists a device once per address. All endpoints need one format, so take `format`, or else the first one. */
static void collect(struct adapters *adapters, const char *provider, const char *names, uint32_t format)
{
    const struct fi_info *first = fabric_first(adapters->list, provider);
    for (const struct fi_info *info = first; info != NULL && adapters->count < FABRIC_ADAPTERS; info = info->next) {
        if (!fabric_is_usable(info) || strcmp(info->fabric_attr->prov_name, first->fabric_attr->prov_name) != 0 ||
            (format != FI_FORMAT_UNSPEC && info->addr_format != format) || link_of(info)->state == FI_LINK_DOWN)
            continue;
        const struct adapter adapter = adapter_of(info);
        if ((names != NULL && !is_named(&adapter, names)) || is_repeat(adapters, &adapter, names))
            continue;
        adapters->adapter[adapters->count++] = adapter;
        format = info->addr_format;
    }
}

static void list_adapters(struct adapters *adapters, const char *provider, const char *names)
{
    adapters->count = 0;
    collect(adapters, provider, names, FI_SOCKADDR_IN);
    if (adapters->count == 0)
        collect(adapters, provider, names, FI_FORMAT_UNSPEC);
}

/* A slower adapter usually serves storage or management, and would hold back every collective. */
static void keep_fastest(struct adapters *adapters)
{
    size_t fastest = 0;
    int kept = 0;
    for (int i = 0; i < adapters->count; i++)
        if (link_of(adapters->adapter[i].info)->speed > fastest)
            fastest = link_of(adapters->adapter[i].info)->speed;
    for (int i = 0; i < adapters->count; i++)
        if (link_of(adapters->adapter[i].info)->speed == fastest)
            adapters->adapter[kept++] = adapters->adapter[i];
    adapters->count = kept;
}

enum status fabric_adapters(const struct job *job, const char *name, struct text *names)
{
    const struct fabric_choice *named = fabric_named(name);
    struct adapters adapters = {.list = NULL};
    struct libfabric fi;
    TRY(fabric_load(job, &fi));
    const char *provider = named != NULL ? named->provider : name;
    TRY(fabric_query(&fi, provider, NULL, &adapters.list));
    list_adapters(&adapters, provider, NULL);
    for (int i = 0; i < adapters.count; i++)
        text_addf(names, "%s\n", adapters.adapter[i].domain);
    fi.freeinfo(adapters.list);
    return text_check(names);
}

static enum status none_is_named(const struct adapters *adapters, const char *provider, const char *interface)
{
    struct text names = {0};
    for (const struct adapter *at = adapters->adapter; at < adapters->adapter + adapters->count; at++) {
        text_addf(&names, " %s", at->domain);
        if (at->interface[0] != '\0')
            text_addf(&names, " (%s)", at->interface);
    }
    const enum status status = fail(STATUS_USAGE, "interface %.100s: %s has no such adapter; this host has:%s",
                                    interface, provider, text_string(&names));
    text_release(&names);
    return status;
}

/* List the adapters that this worker may use. An ordinary interface may be meant for the control channel alone. */
static enum status eligible(const struct fabric *fabric, const char *interface, bool strict, struct adapters *adapters)
{
    TRY(fabric_query(&fabric->fi, fabric->provider, NULL, &adapters->list));
    adapters->absent = adapters->list == NULL;
    if (adapters->absent)
        return fabric_not_offered(fabric->provider);
    if (interface != NULL)
        list_adapters(adapters, fabric->provider, interface);
    if (adapters->count > 0)
        return STATUS_OK;
    list_adapters(adapters, fabric->provider, NULL);
    if (adapters->count == 0)
        return fail(STATUS_UNAVAILABLE, "provider %s: it has no active adapter for tagged messages", fabric->provider);
    if (interface != NULL && (strict || if_nametoindex(interface) == 0))
        return none_is_named(adapters, fabric->provider, interface);
    if (fabric->traits & FABRIC_SPREADS)
        keep_fastest(adapters);
    else
        adapters->count = 1;
    return STATUS_OK;
}

/* ---- spreading ---- */

static void view_fill(const struct adapters *adapters, struct view *view)
{
    struct topology_pci pci[FABRIC_ADAPTERS];
    struct host_identity identity;
    struct host_cpus cpus;
    host_identify(&identity);
    view->group = identity.machine;
    view->count = adapters->count;
    for (int i = 0; i < adapters->count; i++) {
        const struct adapter *adapter = &adapters->adapter[i];
        const struct fi_bus_attr *bus = adapter->info->nic != NULL ? adapter->info->nic->bus_attr : NULL;
        view->group = hash_bytes(view->group, adapter->domain, strlen(adapter->domain) + 1);
        pci[i] = (struct topology_pci){.known = false};
        if (bus != NULL && bus->bus_type == FI_BUS_PCI)
            pci[i] = (struct topology_pci){true, bus->attr.pci.domain_id, bus->attr.pci.bus_id, bus->attr.pci.device_id,
                                           bus->attr.pci.function_id};
    }
    host_cpus_allowed(&cpus);
    if (adapters->count > 1)
        topology_distances(&cpus, pci, adapters->count, view->distance);
}

/* Return the least loaded adapter within `distance` that has room, or -1. */
static int best_adapter(const struct view *view, const int *load, int room, int distance)
{
    int best = -1;
    for (int i = 0; i < view->count; i++)
        if (view->distance[i] <= distance && load[i] < room && (best < 0 || load[i] < load[best]))
            best = i;
    return best;
}

/* Return the adapter of `rank`. No adapter gets more than its share of the group's workers. Within that limit, the
 * workers that have a near adapter choose first. `taken` has room for all workers. */
static int assign(const struct view *all, int size, int rank, int *taken)
{
    int load[FABRIC_ADAPTERS] = {0}, members = 0;
    for (int r = 0; r < size; r++) {
        members += all[r].group == all[rank].group;
        taken[r] = -1;
    }
    const int room = (members + all[rank].count - 1) / all[rank].count;
    for (int distance = 0; distance <= TOPOLOGY_FAR; distance++)
        for (int r = 0; r < size; r++)
            if (all[r].group == all[rank].group && taken[r] < 0 &&
                (taken[r] = best_adapter(&all[r], load, room, distance)) >= 0)
                load[taken[r]]++;
    return taken[rank];
}

static enum status take(struct fabric *fabric, const struct adapter *adapter)
{
    fabric->info = fabric->fi.dupinfo(adapter->info);
    return fabric->info != NULL ? STATUS_OK : fail(STATUS_NO_MEMORY, "out of memory: cannot copy libfabric's fi_info");
}

static enum status take_assigned(struct fabric *fabric, struct job *job, const struct adapters *adapters,
                                 const struct view *all, bool spread, bool *spreads)
{
    int *taken;
    TRY(NEW(taken, (size_t)job_size(job)));
    const int index = spread ? assign(all, job_size(job), job_rank(job), taken) : 0;
    enum status status = job_allgather(job, &index, sizeof index, taken);
    for (int rank = 0; rank < job_size(job); rank++)
        *spreads = *spreads || taken[rank] > 0;
    if (status == STATUS_OK)
        status = take(fabric, &adapters->adapter[index]);
    free(taken);
    return status;
}

enum status fabric_take_adapter(struct fabric *fabric, const struct fabric_request *request, bool strict, bool spread,
                                bool *spreads, struct fabric_verdict *verdict)
{
    struct job *job = request->job;
    struct adapters adapters = {.list = NULL};
    struct view mine = {.offered = 0}, *all;
    enum status status;
    TRY(NEW(all, (size_t)job_size(job)));
    TRY_TO(done, fabric_agree(job, eligible(fabric, request->interface, strict, &adapters), verdict));
    mine.offered = !adapters.absent;
    if (verdict->status == STATUS_OK)
        view_fill(&adapters, &mine);
    TRY_TO(done, job_allgather(job, &mine, sizeof mine, all));
    verdict->absent = true;
    for (int rank = 0; rank < job_size(job); rank++)
        verdict->absent = verdict->absent && !all[rank].offered;
    if (verdict->status == STATUS_OK)
        status = take_assigned(fabric, job, &adapters, all, spread, spreads);
done:
    fabric->fi.freeinfo(adapters.list);
    free(all);
    return status;
}
