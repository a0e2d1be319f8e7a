/* fabric_endpoint.c - opening one provider's endpoint on all workers, and exchanging the addresses over the job's
 * channel. A worker that fails sends its error instead, so the others don't wait for a timeout. */
#define _GNU_SOURCE /* process_vm_readv */
#include <netinet/in.h>
#include <rdma/fi_cm.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>
#include <unistd.h>

#include "base/memory.h"
#include "comm/bootstrap/job.h"
#include "comm/transport/fabric/fabric_internal.h"

constexpr int NAME_BYTES = 256;
constexpr int ADAPTERS_TEXT_MOST = 200;

/* The record that each worker publishes once its endpoint is open. */
struct address_record {
    int64_t pid;    /* lets a peer test process_vm_readv() on this process */
    uint64_t probe; /* address of the byte that the peer reads in that test */
    uint64_t length;
    struct fabric_tag_offer tags;
    struct fabric_end end;
    char name[NAME_BYTES];
};

/* ---- sockets ---- */

/* Return the requested network interface. We read FI_NET_IFACE and FI_TCP_IFACE ourselves, because only some providers
 * honour them, and libfabric silently ignores a wrong name. */
static const char *wanted_interface(const struct fabric_request *request, const char *provider, const char **by)
{
    const bool net = strcmp(provider, "net") == 0 || strcmp(provider, "tcp") == 0; /* its two names */
    const char *const names[] = {net ? "FI_NET_IFACE" : "FI_TCP_IFACE", "FI_TCP_IFACE"};
    for (size_t i = 0; request->interface == nullptr && i < countof(names); i++) {
        const char *value = getenv(names[i]);
        *by = names[i];
        if (value != nullptr && value[0] != '\0')
            return value;
    }
    return request->interface;
}

/* Local ranks take the interfaces of a list in turn. */
static enum status listed_address(const char *list, int local_rank, char address[HOST_ADDRESS_BYTES])
{
    char name[FABRIC_NAME_BYTES];
    int count = 1;
    for (const char *at = list; *at != '\0'; at++)
        count += *at == ',';
    for (int skip = local_rank % count; skip > 0; skip--)
        list += strcspn(list, ",") + 1;
    (void)snprintf(name, sizeof name, "%.*s", (int)strcspn(list, ","), list);
    return host_interface_address(name, address);
}

/* A requested interface replaces `source`. Without one, a single-host job uses loopback. */
static enum status source_address(const struct fabric_request *request, bool one_network, const char *provider,
                                  char source[HOST_ADDRESS_BYTES])
{
    const char *by = nullptr, *interface = wanted_interface(request, provider, &by);
    if (interface == nullptr)
        return one_network ? host_interface_address("lo", source) : STATUS_OK;
    const enum status status = listed_address(interface, job_local_rank(request->job), source);
    return status < 0 && by != nullptr ? fail_context(status, "%s", by) : status;
}

static enum status provider_find(struct fabric *fabric, const char *source)
{
    struct fi_info *list = nullptr;
    TRY(fabric_query(&fabric->fi, fabric->provider, source[0] != '\0' ? source : nullptr, &list));
    if (list == nullptr)
        return fabric_not_offered(fabric->provider);
    const struct fi_info *info = fabric_first(list, fabric->provider);
    fabric->info = info != nullptr ? fabric->fi.dupinfo(info) : nullptr;
    fabric->fi.freeinfo(list);
    if (info == nullptr)
        return fail(STATUS_UNAVAILABLE, "provider %s: it has no suitable endpoint for tagged messages",
                    fabric->provider);
    if (fabric->info == nullptr)
        return fail(STATUS_NO_MEMORY, "out of memory: cannot copy libfabric's fi_info");
    return STATUS_OK;
}

static void use_port(struct fi_info *info, int port)
{
    const struct sockaddr *address = info->src_addr;
    if (address == nullptr)
        return;
    if (address->sa_family == AF_INET)
        ((struct sockaddr_in *)info->src_addr)->sin_port = htons((uint16_t)port);
    if (address->sa_family == AF_INET6)
        ((struct sockaddr_in6 *)info->src_addr)->sin6_port = htons((uint16_t)port);
}

/* ---- this worker's endpoint ---- */

static enum status opened(const struct fabric *fabric, int rc, const char *what)
{
    if (rc == 0)
        return STATUS_OK;
    const enum status status =
        fail(rc == -FI_ENOMEM ? STATUS_NO_MEMORY : STATUS_UNAVAILABLE,
             "%s: open %s: %s (FI_LOG_LEVEL=warn shows the cause)", fabric->name, what, fabric->fi.strerror(-rc));
    return fabric->family == FAMILY_DEVICE ? fabric_name_memlock(status) : status;
}

static enum status queue_open(struct fabric *fabric)
{
    struct fi_cq_attr attr = {.size = fabric->info->tx_attr->size + fabric->info->rx_attr->size,
                              .format = FI_CQ_FORMAT_TAGGED,
                              .wait_obj = FI_WAIT_UNSPEC};
    fabric->sleeps = (fabric->traits & FABRIC_BLOCKS) && fi_cq_open(fabric->domain, &attr, &fabric->cq, nullptr) == 0;
    if (fabric->sleeps)
        return STATUS_OK;
    attr.wait_obj = FI_WAIT_NONE;
    return opened(fabric, fi_cq_open(fabric->domain, &attr, &fabric->cq, nullptr), "completion queue");
}

enum status fabric_add_endpoint(struct fabric *fabric)
{
    const unsigned k = fabric->transport.connections++;
    struct fid_ep **endpoint = &fabric->endpoint[k];
    size_t bytes = sizeof fabric->sockets.own[k];
    fabric->tags.has_idle_sink = true;
    if (k > 0)
        use_port(fabric->info, 0); /* Nobody connects to this one. */
    TRY(opened(fabric, fi_endpoint(fabric->domain, fabric->info, endpoint, nullptr), "endpoint"));
    TRY(opened(fabric, fi_ep_bind(*endpoint, &fabric->av->fid, 0), "endpoint's address table"));
    TRY(opened(fabric, fi_ep_bind(*endpoint, &fabric->cq->fid, FI_TRANSMIT | FI_RECV), "endpoint's queue"));
    TRY(opened(fabric, fi_enable(*endpoint), "endpoint for use"));
    if (fabric->links == nullptr)
        return STATUS_OK;
    return opened(fabric, fi_getname(&(*endpoint)->fid, &fabric->sockets.own[k], &bytes), "endpoint's address");
}

static enum status endpoint_open(struct fabric *fabric)
{
    const enum fi_av_type type = fabric->info->domain_attr->av_type;
    struct fi_av_attr attr = {.type = type != FI_AV_UNSPEC ? type : FI_AV_TABLE,
                              .count = (size_t)fabric->transport.size};
    TRY(opened(fabric, fabric->fi.fabric(fabric->info->fabric_attr, &fabric->fabric, nullptr), "fabric"));
    TRY(opened(fabric, fi_domain(fabric->fabric, fabric->info, &fabric->domain, nullptr), "domain"));
    TRY(opened(fabric, fi_av_open(fabric->domain, &attr, &fabric->av, nullptr), "address table"));
    TRY(queue_open(fabric));
    return fabric_add_endpoint(fabric);
}

static enum status address_read(struct fabric *fabric, const char *source, struct address_record *record)
{
    struct fabric_end *end = &record->end;
    const char *domain = fabric->info->domain_attr->name;
    size_t length = sizeof record->name;
    TRY(opened(fabric, fi_getname(&fabric->endpoint[0]->fid, record->name, &length), "endpoint's address"));
    if (length > sizeof record->name)
        return fail(STATUS_INTERNAL, "%s: the endpoint address of %zu bytes is too long", fabric->name, length);
    record->length = length;
    fabric_address_text(record->name, length, fabric->info->addr_format, end->address);
    if (fabric->family == FAMILY_IP)
        (void)host_address_interface(end->address, end->adapter);
    else if (fabric->family == FAMILY_DEVICE && domain != nullptr)
        (void)snprintf(end->adapter, sizeof end->adapter, "%s", domain);
    /* Check that libfabric really uses the requested address. Ignore the "%interface" suffix of link-local IPv6. */
    const size_t bare = strcspn(source, "%");
    if (bare > 0 && (strncmp(source, end->address, bare) != 0 || end->address[bare] != '\0'))
        return fail(STATUS_UNAVAILABLE, "%s: address %s was requested, but libfabric chose %s", fabric->name, source,
                    end->address);
    return STATUS_OK;
}

/* Limit the number of large transfers, so that they can't fill the provider's queues. The remaining room lets small
 * messages and the oldest running collective always make progress. */
static void queue_limits(struct fabric *fabric)
{
    const size_t sends = fabric->info->tx_attr->size;
    fabric->transport.sends = sends > 4096 ? 4096 : sends > 16 ? (int)sends - 8 : 8;
    fabric->transport.receives = fabric_receive_limit(fabric->info, fabric->transport.window);
}

static enum status open_local(struct fabric *fabric, const struct fabric_request *request, bool one_network,
                              char source[HOST_ADDRESS_BYTES], struct address_record *record)
{
    if (fabric->family == FAMILY_IP && !job_site_host(request->job, source, HOST_ADDRESS_BYTES))
        TRY(source_address(request, one_network, fabric->provider, source));
    if (fabric->family == FAMILY_DEVICE)
        fabric_raise_memlock();
    else
        TRY(provider_find(fabric, source));
    if (fabric->family == FAMILY_IP && job_port(request->job, JOB_DATA_PORT) != 0)
        use_port(fabric->info, job_port(request->job, JOB_DATA_PORT));
    TRY(fabric_offer_tags(fabric, &record->tags));
    queue_limits(fabric);
    TRY(endpoint_open(fabric));
    return address_read(fabric, source, record);
}

/* ---- the other workers' endpoints ---- */

static enum status peers_insert(struct fabric *fabric, const struct address_record *records)
{
    for (int rank = 0; rank < fabric->transport.size; rank++)
        if (fi_av_insert(fabric->av, records[rank].name, 1, &fabric->peers[rank], 0, nullptr) != 1)
            return fail(STATUS_UNAVAILABLE, "%s: libfabric rejected the address of worker %s", fabric->name,
                        rank_name(fabric->transport.names, rank).text);
    return STATUS_OK;
}

static void ends_keep(struct fabric *fabric, const struct address_record *records)
{
    struct text *names = &fabric->adapters;
    for (int rank = 0; rank < fabric->transport.size; rank++) {
        const char *adapter = records[rank].end.adapter;
        int first = 0;
        fabric->ends[rank] = records[rank].end;
        while (strcmp(records[first].end.adapter, adapter) != 0)
            first++;
        if (first < rank || adapter[0] == '\0' || names->length > ADAPTERS_TEXT_MOST)
            continue;
        text_addf(names, "%s%s", names->length > 0 ? "+" : "", adapter);
        if (names->length > ADAPTERS_TEXT_MOST)
            text_add(names, "+...");
    }
    const char *own = fabric->ends[fabric->transport.rank].adapter;
    fabric->transport.adapter = own[0] != '\0' ? own : nullptr;
    fabric->transport.adapters = names->length > 0 ? text_string(names) : nullptr;
}

static void tags_agree(struct fabric *fabric, const struct address_record *records)
{
    struct fabric_tag_offer common = records[0].tags;
    for (int rank = 1; rank < fabric->transport.size; rank++)
        fabric_merge_offer(&common, &records[rank].tags);
    fabric_set_tags(fabric, &common);
}

static const char probe_byte = 42;

/* Probe whether the shm provider can use cross-memory attach. */
static bool memory_readable(const struct address_record *record)
{
    char byte = 0;
    struct iovec here = {.iov_base = &byte, .iov_len = 1};
    struct iovec there = {.iov_base = (void *)(uintptr_t)record->probe, .iov_len = 1};
    const char *disabled = getenv("FI_SHM_DISABLE_CMA");
    if (disabled != nullptr && strcmp(disabled, "0") != 0)
        return false;
    return process_vm_readv((pid_t)record->pid, &here, 1, &there, 1, 0) == 1 && byte == probe_byte;
}

/* The final agreement also ensures that all endpoints are ready before the first send. */
static enum status exchange_addresses(struct fabric *fabric, struct job *job, const struct address_record *mine,
                                      struct fabric_verdict *verdict)
{
    const int size = fabric->transport.size, rank = fabric->transport.rank;
    struct address_record *records;
    enum status status;
    TRY(NEW(records, (size_t)size));
    TRY_TO(done, job_allgather(job, mine, sizeof *mine, records));
    ends_keep(fabric, records);
    tags_agree(fabric, records);
    for (int peer = 0; peer < fabric->sockets.peers; peer++)
        memcpy(&fabric->sockets.peer[peer], records[peer].name, sizeof(union socket_address));
    fabric->cma = fabric->family == FAMILY_SHARED_MEMORY && memory_readable(&records[(rank + 1) % size]);
    status = fabric_agree(job, peers_insert(fabric, records), verdict);
done:
    free(records);
    return status;
}

static enum status prepare_tcp(struct fabric *fabric, struct job *job, const struct fabric_plan *plan)
{
    TRY(NEW_IN(&fabric->memory, fabric->links, (size_t)job_size(job)));
    TRY(NEW_IN(&fabric->memory, fabric->sockets.peer, (size_t)job_size(job)));
    fabric->sockets.peers = job_size(job);
    fabric->transport.sockets = &fabric->sockets;
    fabric->leaves_host = !plan->one_network;
    return STATUS_OK;
}

static enum status fabric_create(struct job *job, const struct fabric_plan *plan, const struct fabric_choice *choice,
                                 struct fabric **out)
{
    TRY(NEW(*out, 1));
    struct fabric *fabric = *out;
    (void)snprintf(fabric->name, sizeof fabric->name, "%s", choice->name);
    (void)snprintf(fabric->network, sizeof fabric->network, "%s", choice->name);
    (void)snprintf(fabric->provider, sizeof fabric->provider, "%s", choice->provider);
    (void)snprintf(fabric->without, sizeof fabric->without, "%s", plan->without);
    fabric->fi = plan->fi;
    fabric->family = choice->family;
    fabric->traits = choice->traits;
    fabric->crowded = job_is_crowded(job);
    fabric->transport = (struct transport){.ops = &fabric_ops,
                                           .name = fabric->name,
                                           .network = fabric->network,
                                           .provider = fabric->provider,
                                           .rank = job_rank(job),
                                           .size = job_size(job),
                                           .names = job_names(job),
                                           .eager_limit = choice->eager_limit,
                                           .segment = choice->segment,
                                           .window = choice->window,
                                           .ahead = choice->ahead};
    const bool is_tcp = choice->family == FAMILY_IP && (choice->traits & FABRIC_IN_KERNEL);
    if (is_tcp)
        TRY(prepare_tcp(fabric, job, plan));
    TRY(NEW(fabric->ends, (size_t)job_size(job)));
    return NEW(fabric->peers, (size_t)job_size(job));
}

enum status fabric_connect(const struct fabric_request *request, const struct fabric_plan *plan,
                           const struct fabric_choice *choice, struct fabric_trial *trial, struct fabric **fabric,
                           struct fabric_verdict *verdict)
{
    struct address_record record = {.pid = getpid(), .probe = (uintptr_t)&probe_byte};
    char source[HOST_ADDRESS_BYTES] = "";
    *verdict = (struct fabric_verdict){.status = STATUS_OK};
    TRY(fabric_create(request->job, plan, choice, fabric));
    if (choice->family == FAMILY_DEVICE)
        TRY(fabric_take_adapter(*fabric, request, plan->automatic, trial, verdict));
    else if (choice->family == FAMILY_IP && !plan->one_network)
        TRY(fabric_reach(*fabric, request->job, source));
    if (verdict->status != STATUS_OK)
        return STATUS_OK;
    const enum status opened = open_local(*fabric, request, plan->one_network, source, &record);
    if (opened < 0)
        fabric_record_outcome(trial, job_rank(request->job), true);
    if (request->fails_here != nullptr)
        *request->fails_here = opened < 0;
    TRY(fabric_agree(request->job, opened, verdict));
    return verdict->status == STATUS_OK ? exchange_addresses(*fabric, request->job, &record, verdict) : STATUS_OK;
}
