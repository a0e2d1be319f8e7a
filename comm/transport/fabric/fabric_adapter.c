/* fabric_adapter.c - agrees on a kind of address, and spreads each host's workers over its adapters, nearest first.
 *
 * Distances are measured from a worker's GPU, or else from its CPUs. A host's compute adapters share a PCI switch with
 * a GPU, and a storage adapter of the same speed does not. */
#include <math.h>
#include <net/if.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "comm/bootstrap/job.h"
#include "comm/machine/pci.h"
#include "comm/transport/fabric/fabric_inventory.h"

/* What a worker would get with each kind of address. */
struct prospects {
    double bits_per_s[FABRIC_ADDRESSINGS];
    int32_t count[FABRIC_ADDRESSINGS];
    int32_t offered;  /* libfabric has the provider */
    int32_t has_link; /* it lists an adapter that is not down */
};

static_assert((int)PCI_FAR >= (int)TOPOLOGY_FAR, "no distance exceeds PCI_FAR");

/* A worker's chosen adapters. */
struct view {
    uint64_t group; /* equal for workers of one machine that see the same adapters */
    int32_t count;
    uint32_t dropped; /* see struct fabric_trial */
    uint8_t distance[FABRIC_ADAPTERS];
};

enum status fabric_adapters(const struct job *job, const char *name, struct text *names)
{
    const struct fabric_choice *named = fabric_named(name);
    struct inventory inventory = {.list = nullptr};
    struct libfabric fi;
    TRY(fabric_load(job, &fi));
    const enum status status = inventory_read(&fi, named != nullptr ? named->provider : name, &inventory);
    inventory_list(&inventory, false, names);
    inventory_release(&fi, &inventory);
    return status < 0 ? status : text_check(names);
}

/* List the adapters that this worker may use. An ordinary interface may be meant for the control channel alone. */
static enum status eligible(const struct fabric *fabric, const char *interface, bool strict,
                            struct inventory *inventory)
{
    struct text text = {};
    enum status status = STATUS_OK;
    TRY(inventory_read(&fabric->fi, fabric->provider, inventory));
    if (inventory->list == nullptr)
        return fabric_not_offered(fabric->provider);
    if (!inventory_has(inventory, nullptr)) {
        inventory_explain(inventory, &text);
        status = fail(STATUS_UNAVAILABLE, "provider %s: it has no active adapter for tagged messages (%s)",
                      fabric->provider, text_string(&text));
    } else if (inventory_has(inventory, interface)) {
        inventory->names = interface;
    } else if (strict || if_nametoindex(interface) == 0) {
        inventory_list(inventory, true, &text);
        status = fail(STATUS_USAGE, "interface %.100s: %s has no such adapter; this host has:%s", interface,
                      fabric->provider, text_string(&text));
    }
    if (status == STATUS_OK && inventory->names == nullptr && strncmp(fabric->provider, "verbs", 5) == 0)
        inventory_follow_nccl(inventory, getenv("NCCL_IB_HCA"));
    text_release(&text);
    return status;
}

/* ---- the kind of address ---- */

/* All endpoints need the same kind. Take the one that is fastest for the slowest worker, then the one with the most
 * adapters. Kinds that have failed do not count. */
static void choose_addressing(const struct prospects *all, int size, struct fabric_trial *trial)
{
    double fastest = -1, ipv4 = -1;
    int most = 0, kinds = 0;
    for (enum fabric_addressing kind = 0; kind < FABRIC_ADDRESSINGS; kind++) {
        double slowest = trial->failed[kind] ? -1 : (double)INFINITY;
        int count = 0;
        for (int rank = 0; rank < size; rank++) {
            slowest = fmin(slowest, all[rank].count[kind] > 0 ? all[rank].bits_per_s[kind] : -1);
            count += all[rank].count[kind];
        }
        kinds += slowest >= 0;
        ipv4 = kind == FABRIC_IPV4 ? slowest : ipv4;
        if (slowest >= 0 && (slowest > fastest || (slowest == fastest && count > most))) {
            fastest = slowest;
            most = count;
            trial->addressing = kind;
        }
    }
    trial->addressings = kinds;
    trial->ipv4_as_fast = ipv4 >= 0 && ipv4 == fastest && trial->addressing != FABRIC_IPV4;
}

static enum status agree_on_addressing(struct job *job, struct inventory *inventory, struct fabric_trial *trial,
                                       struct fabric_verdict *verdict)
{
    struct prospects mine = {.offered = inventory->list != nullptr, .has_link = inventory_has_link(inventory)}, *all;
    for (enum fabric_addressing kind = 0; kind < FABRIC_ADDRESSINGS; kind++) {
        inventory_choose(inventory, kind);
        mine.bits_per_s[kind] = inventory->bits_per_s;
        mine.count[kind] = inventory->count;
    }
    TRY(NEW_IN(&inventory->memory, all, (size_t)job_size(job)));
    TRY(job_allgather(job, &mine, sizeof mine, all));
    verdict->absent = verdict->unlinked = true;
    for (int rank = 0; rank < job_size(job); rank++) {
        verdict->absent = verdict->absent && !all[rank].offered;
        verdict->unlinked = verdict->unlinked && !all[rank].has_link;
    }
    if (verdict->status != STATUS_OK)
        return STATUS_OK;
    choose_addressing(all, job_size(job), trial);
    inventory_choose(inventory, trial->addressing);
    if (trial->addressings == 0) {
        verdict->status = STATUS_UNAVAILABLE;
        (void)snprintf(verdict->reason, sizeof verdict->reason,
                       "the hosts' adapters share no kind of address: give their interfaces IPv4 addresses");
    }
    return STATUS_OK;
}

/* ---- spreading ---- */

static void view_fill(const struct inventory *inventory, const struct topology_pci *gpu, struct view *view)
{
    struct topology_pci pci[FABRIC_ADAPTERS];
    struct host_identity identity;
    struct host_cpus cpus;
    host_identify(&identity);
    view->group = identity.machine;
    view->count = inventory->count;
    for (int i = 0; i < inventory->count; i++) {
        const struct adapter *adapter = inventory->chosen[i];
        view->group = hash_bytes(view->group, adapter->domain, strlen(adapter->domain) + 1);
        pci[i] = adapter->pci;
    }
    host_cpus_allowed(&cpus);
    if (inventory->count > 1 && (gpu == nullptr || !pci_distances(gpu, pci, inventory->count, view->distance)))
        topology_distances(&cpus, pci, inventory->count, view->distance);
}

static bool is_dropped(const struct view *view, int adapter)
{
    return (view->dropped >> adapter & 1) != 0;
}

/* Return the least loaded adapter within `distance` that has room, or -1. */
static int best_adapter(const struct view *view, const int *load, int room, int distance)
{
    int best = -1;
    for (int i = 0; i < view->count; i++) {
        const bool suits = !is_dropped(view, i) && view->distance[i] <= distance && load[i] < room;
        if (suits && (best < 0 || load[i] < load[best]))
            best = i;
    }
    return best;
}

/* Return the adapter of `rank`. No adapter gets more than its share of the group's workers. Within that limit, the
 * workers that have a near adapter choose first. `taken` has room for all workers. */
static int assign(const struct view *all, int size, int rank, int *taken)
{
    int load[FABRIC_ADAPTERS] = {}, members = 0;
    for (int r = 0; r < size; r++) {
        members += all[r].group == all[rank].group;
        taken[r] = -1;
    }
    const int working = all[rank].count - __builtin_popcount(all[rank].dropped);
    const int room = (members + working - 1) / working;
    for (int distance = 0; distance <= PCI_FAR; distance++)
        for (int r = 0; r < size; r++)
            if (all[r].group == all[rank].group && taken[r] < 0 &&
                (taken[r] = best_adapter(&all[r], load, room, distance)) >= 0)
                load[taken[r]]++;
    return taken[rank];
}

/* Note who uses which adapter, so that a failure can be traced to one. */
static enum status fill_seats(const struct view *views, const int32_t *all, int size, int rank,
                              struct fabric_trial *trial)
{
    trial->adapters = views[rank].count;
    TRY(NEW_IN(&trial->memory, trial->outcomes, (size_t)size));
    TRY(NEW_IN(&trial->memory, trial->seat, (size_t)size));
    for (int r = 0; r < size; r++) {
        int first = 0;
        while (views[first].group != views[r].group || all[first] != all[r])
            first++;
        trial->seat[r] = (struct fabric_seat){first, views[r].group == views[rank].group ? all[r] : -1};
    }
    return STATUS_OK;
}

static enum status take_assigned(struct fabric *fabric, const struct fabric_request *request,
                                 struct inventory *inventory, struct fabric_trial *trial)
{
    struct job *job = request->job;
    const int size = job_size(job), rank = job_rank(job);
    struct view view = {.dropped = trial->dropped}, *views;
    struct fabric_idle idle;
    int32_t *all; /* each worker's index among its chosen adapters */
    int *taken, members = 0;
    TRY(NEW_IN(&inventory->memory, views, (size_t)size));
    TRY(NEW_IN(&inventory->memory, all, (size_t)size));
    TRY(NEW_IN(&inventory->memory, taken, (size_t)size));
    view_fill(inventory, request->gpu, &view);
    TRY(job_allgather(job, &view, sizeof view, views));
    const int32_t mine = trial->spread ? assign(views, size, rank, taken) : 0;
    for (int r = 0; r < size; r++) {
        if (views[r].group != view.group)
            continue;
        inventory->chosen[taken[r]]->fate = FATE_USED;
        members++;
    }
    for (int i = 0; i < view.count; i++)
        if (is_dropped(&view, i))
            inventory->chosen[i]->fate = FATE_FAILED;
    TRY(job_allgather(job, &mine, sizeof mine, all));
    for (int r = 0; r < size; r++) {
        trial->spreads = trial->spreads || all[r] > 0;
        trial->has_choice = trial->has_choice || (trial->spread && views[r].count > 1);
    }
    if (trial->has_choice)
        TRY(fill_seats(views, all, size, rank, trial));
    idle_describe(inventory, members, &idle);
    TRY(idle_gather(job, &idle, &trial->left_out, &trial->loss));
    fabric->info = fabric->fi.dupinfo(inventory->chosen[mine]->info);
    return fabric->info != nullptr ? STATUS_OK
                                   : fail(STATUS_NO_MEMORY, "out of memory: cannot copy libfabric's fi_info");
}

enum status fabric_take_adapter(struct fabric *fabric, const struct fabric_request *request, bool strict,
                                struct fabric_trial *trial, struct fabric_verdict *verdict)
{
    struct job *job = request->job;
    struct inventory inventory = {.spreads = (fabric->traits & FABRIC_SPREADS) != 0};
    enum status status;
    TRY_TO(done, fabric_agree(job, eligible(fabric, request->interface, strict, &inventory), verdict));
    TRY_TO(done, agree_on_addressing(job, &inventory, trial, verdict));
    if (verdict->status == STATUS_OK)
        status = take_assigned(fabric, request, &inventory, trial);
done:
    inventory_release(&fabric->fi, &inventory);
    return status;
}
