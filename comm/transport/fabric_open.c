/* fabric_open.c - opening a transport collectively. Jobs on one node first try to do without libfabric.
 *
 * The workers choose a provider, open one endpoint each, and allgather the addresses over the job's channel. A
 * worker that fails sends its error instead, so the others don't wait for a timeout. */
#define _GNU_SOURCE /* process_vm_readv */
#include <arpa/inet.h>
#include <netinet/in.h>
#include <rdma/fi_cm.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>
#include <unistd.h>

#include "algos/layout.h"
#include "base/memory.h"
#include "comm/bootstrap/job.h"
#include "comm/transport/fabric_internal.h"

#define ADDRESS_BYTES 256

/* Pick the first entry that needs no mode bits except FI_CONTEXT and FI_CONTEXT2. Prefer an entry named exactly
 * `provider`: for "tcp", prefer "tcp" to "tcp;ofi_rxm". */
static const struct fi_info *pick(const struct fi_info *list, const char *provider)
{
    for (const struct fi_info *info = list; info != NULL; info = info->next)
        if (strcmp(info->fabric_attr->prov_name, provider) == 0 && (info->mode & ~(FI_CONTEXT | FI_CONTEXT2)) == 0)
            return info;
    for (const struct fi_info *info = list; info != NULL; info = info->next)
        if ((info->mode & ~(FI_CONTEXT | FI_CONTEXT2)) == 0)
            return info;
    return NULL;
}

static enum status provider_find(struct fabric *fabric, const char *provider, const char *source)
{
    struct fi_info *list = NULL;
    TRY(fabric_query(&fabric->fi, provider, source, &list));
    const struct fi_info *info = pick(list, provider);
    fabric->info = info != NULL ? fabric->fi.dupinfo(info) : NULL;
    fabric->fi.freeinfo(list);
    if (info == NULL)
        return fail(STATUS_UNAVAILABLE, "provider %s: it has no suitable endpoint for tagged messages", provider);
    if (fabric->info == NULL)
        return fail(STATUS_NO_MEMORY, "out of memory: cannot copy libfabric's fi_info");
    return STATUS_OK;
}

static enum status opened(const struct fabric *fabric, int rc, const char *what)
{
    if (rc == 0)
        return STATUS_OK;
    return fail(rc == -FI_ENOMEM ? STATUS_NO_MEMORY : STATUS_UNAVAILABLE, "%s: open %s: %s", fabric->name, what,
                fabric->fi.strerror(-rc));
}

static enum status queue_open(struct fabric *fabric)
{
    struct fi_cq_attr attr = {.size = fabric->info->tx_attr->size + fabric->info->rx_attr->size,
                              .format = FI_CQ_FORMAT_TAGGED,
                              .wait_obj = FI_WAIT_UNSPEC};
    /* Don't use blocking reads with the shm provider, because its fi_cq_sread() only busy-waits. */
    fabric->sleeps =
        fabric->family != FAMILY_SHARED_MEMORY && fi_cq_open(fabric->domain, &attr, &fabric->cq, NULL) == 0;
    if (fabric->sleeps)
        return STATUS_OK;
    attr.wait_obj = FI_WAIT_NONE;
    return opened(fabric, fi_cq_open(fabric->domain, &attr, &fabric->cq, NULL), "completion queue");
}

static enum status endpoint_open(struct fabric *fabric)
{
    struct fi_av_attr attr = {.type = FI_AV_TABLE, .count = (size_t)fabric->transport.size};
    TRY(opened(fabric, fabric->fi.fabric(fabric->info->fabric_attr, &fabric->fabric, NULL), "fabric"));
    TRY(opened(fabric, fi_domain(fabric->fabric, fabric->info, &fabric->domain, NULL), "domain"));
    TRY(opened(fabric, fi_av_open(fabric->domain, &attr, &fabric->av, NULL), "address table"));
    TRY(queue_open(fabric));
    TRY(opened(fabric, fi_endpoint(fabric->domain, fabric->info, &fabric->endpoint, NULL), "endpoint"));
    TRY(opened(fabric, fi_ep_bind(fabric->endpoint, &fabric->av->fid, 0), "endpoint's address table"));
    TRY(opened(fabric, fi_ep_bind(fabric->endpoint, &fabric->cq->fid, FI_TRANSMIT | FI_RECV), "endpoint's queue"));
    return opened(fabric, fi_enable(fabric->endpoint), "endpoint for use");
}

/* The address record that each worker publishes. */
struct address_record {
    int32_t status;           /* result of opening the endpoint */
    uint32_t length;          /* length of the address */
    int64_t pid;              /* lets a peer test process_vm_readv() on this process */
    uint64_t probe;           /* address of the byte that the peer reads in that test */
    char text[ADDRESS_BYTES]; /* the address, or an error message */
};

/* Return the requested network interface. We read FI_NET_IFACE and FI_TCP_IFACE ourselves, because only some providers
 * honour them, and libfabric silently ignores a wrong name. */
static const char *wanted_interface(const struct fabric_request *request, const char *provider, const char **by)
{
    const bool net = strcmp(provider, "net") == 0 || strcmp(provider, "tcp") == 0; /* its two names */
    const char *const names[] = {net ? "FI_NET_IFACE" : "FI_TCP_IFACE", "FI_TCP_IFACE"};
    for (size_t i = 0; request->interface == NULL && i < sizeof names / sizeof names[0]; i++) {
        const char *value = getenv(names[i]);
        *by = names[i];
        if (value != NULL && value[0] != '\0')
            return value;
    }
    return request->interface;
}

/* Set *source to the address of the requested interface. If none was requested, a single-host job uses loopback. A
 * multi-host job gets NULL, which lets libfabric choose. */
static enum status source_address(const struct fabric_request *request, const struct fabric_survey *survey,
                                  const char *provider, char address[HOST_ADDRESS_BYTES], const char **source)
{
    const char *by = NULL, *interface = wanted_interface(request, provider, &by);
    *source = NULL;
    if (interface == NULL && !survey->one_network)
        return STATUS_OK;
    const enum status status = host_interface_address(interface != NULL ? interface : "lo", address);
    if (status < 0)
        return by != NULL ? fail_context(status, "%s", by) : status;
    *source = address;
    return STATUS_OK;
}

static void address_print(struct fabric *fabric, const char *name, size_t length)
{
    uint32_t format = fabric->info->addr_format;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
    if ((format == FI_SOCKADDR_IN || format == FI_SOCKADDR) && length == sizeof v4) {
        memcpy(&v4, name, sizeof v4);
        (void)inet_ntop(AF_INET, &v4.sin_addr, fabric->address, sizeof fabric->address);
    } else if ((format == FI_SOCKADDR_IN6 || format == FI_SOCKADDR) && length == sizeof v6) {
        memcpy(&v6, name, sizeof v6);
        (void)inet_ntop(AF_INET6, &v6.sin6_addr, fabric->address, sizeof fabric->address);
    }
}

static enum status address_read(struct fabric *fabric, const char *source, struct address_record *record)
{
    size_t length = sizeof record->text;
    TRY(opened(fabric, fi_getname(&fabric->endpoint->fid, record->text, &length), "endpoint's address"));
    if (length > sizeof record->text)
        return fail(STATUS_INTERNAL, "%s: the endpoint address of %zu bytes is too long", fabric->name, length);
    record->length = (uint32_t)length;
    address_print(fabric, record->text, length);
    (void)host_address_interface(fabric->address, fabric->interface);
    /* Check that libfabric really uses the requested address. Ignore the "%interface" suffix of link-local IPv6. */
    const size_t bare = source != NULL ? strcspn(source, "%") : 0;
    if (source != NULL && (strncmp(source, fabric->address, bare) != 0 || fabric->address[bare] != '\0'))
        return fail(STATUS_UNAVAILABLE, "%s: address %s was requested, but libfabric chose %s", fabric->name, source,
                    fabric->address);
    return STATUS_OK;
}

/* Limit the number of large transfers, so that they can't fill the provider's queues. The remaining room lets small
 * messages and the oldest running collective always make progress. */
static void queue_limits(struct fabric *fabric)
{
    const size_t sends = fabric->info->tx_attr->size, receives = fabric->info->rx_attr->size;
    fabric->transport.sends = sends > 4096 ? 4096 : sends > 16 ? (int)sends - 8 : 8;
    fabric->transport.receives = receives > 4096 ? 2048 : receives > 16 ? (int)(receives / 2) : 8;
}

/* The local part of the set-up: open the endpoint and read its address. */
static enum status open_local(struct fabric *fabric, const struct fabric_request *request,
                              const struct fabric_survey *survey, struct address_record *record)
{
    char address[HOST_ADDRESS_BYTES];
    const char *source = NULL;
    if (fabric->family == FAMILY_IP)
        TRY(source_address(request, survey, fabric->provider, address, &source));
    TRY(provider_find(fabric, fabric->provider, source));
    queue_limits(fabric);
    TRY(endpoint_open(fabric));
    return address_read(fabric, source, record);
}

static enum status peers_insert(struct fabric *fabric, const struct address_record *records)
{
    for (int rank = 0; rank < fabric->transport.size; rank++)
        if (records[rank].status != STATUS_OK)
            return fail((enum status)records[rank].status, "worker %d: %s", rank, records[rank].text);
    for (int rank = 0; rank < fabric->transport.size; rank++)
        if (fi_av_insert(fabric->av, records[rank].text, 1, &fabric->peers[rank], 0, NULL) != 1)
            return fail(STATUS_UNAVAILABLE, "%s: libfabric rejected the address of worker %d", fabric->name, rank);
    return STATUS_OK;
}

static const char probe_byte = 42;

/* Probe whether the shm provider can use cross-memory attach. */
static bool memory_readable(const struct address_record *record)
{
    char byte = 0;
    struct iovec here = {.iov_base = &byte, .iov_len = 1};
    struct iovec there = {.iov_base = (void *)(uintptr_t)record->probe, .iov_len = 1};
    const char *disabled = getenv("FI_SHM_DISABLE_CMA");
    if (disabled != NULL && strcmp(disabled, "0") != 0)
        return false;
    return process_vm_readv((pid_t)record->pid, &here, 1, &there, 1, 0) == 1 && byte == probe_byte;
}

/* Exchange the address records. The final barrier ensures that all endpoints are ready before the first send. */
static enum status exchange_addresses(struct fabric *fabric, struct job *job, struct address_record *mine)
{
    int size = fabric->transport.size, rank = fabric->transport.rank;
    struct address_record *records;
    TRY(NEW(records, (size_t)size));
    enum status status = job_allgather(job, mine, sizeof *mine, records);
    if (status == STATUS_OK)
        status = peers_insert(fabric, records);
    if (status == STATUS_OK)
        fabric->cma = memory_readable(&records[(rank + 1) % size]);
    if (status == STATUS_OK)
        status = job_barrier(job);
    free(records);
    return status;
}

/* Copy a list such as "2+1+1+2". If it is too long, truncate it to "2+1+...". */
static void copy_list(char *to, size_t size, const char *from)
{
    static const char more[] = "...";
    (void)snprintf(to, size, "%s", from);
    if (strlen(from) < size)
        return;
    char *end = to + size - sizeof more;
    while (end > to && end[-1] != '+')
        end--;
    memcpy(end, more, sizeof more);
}

static int workers_at(const struct layout *layout, int node)
{
    int workers = 0;
    for (int rank = 0; rank < layout->workers; rank++)
        workers += layout->node_of[rank] == node;
    return workers;
}

/* True if all workers of the node have attached to each other's memory. */
static bool node_usable(const struct layout *layout, int node, const int32_t *attached)
{
    for (int rank = 0; rank < layout->workers; rank++)
        if (layout->node_of[rank] == node && attached[rank] == 0)
            return false;
    return workers_at(layout, node) > 1 || layout->nodes == 1;
}

/* Enable shared memory on each node whose workers could all map it. Update the transport's name, as in "shm+tcp". */
static void node_settle(struct fabric *fabric, const struct layout *layout, const int32_t *attached, struct node **node)
{
    const int here = layout->node_of[fabric->transport.rank];
    struct text nodes = {0};
    bool every = true;
    for (int n = 0; n < layout->nodes && layout->nodes > 1; n++) {
        const bool usable = node_usable(layout, n, attached);
        fabric->transport.mixed = fabric->transport.mixed || usable;
        every = every && (usable || workers_at(layout, n) == 1);
        text_addf(&nodes, "%s%d", n > 0 ? "+" : "", usable ? workers_at(layout, n) : 1);
    }
    if (every) { /* describe the layout as nodes x workers, such as 2x4 */
        text_release(&nodes);
        layout_describe(layout, &nodes);
    }
    if (fabric->transport.mixed) {
        copy_list(fabric->nodes, sizeof fabric->nodes, text_string(&nodes));
        (void)snprintf(fabric->name, sizeof fabric->name, "shm+tcp");
    }
    text_release(&nodes);
    if (*node == NULL || !node_usable(layout, here, attached))
        return;
    fabric->transport.node = *node;
    *node = NULL;
    if (fabric->family != FAMILY_SHARED_MEMORY && layout->nodes == 1) { /* all data uses our shared memory */
        (void)snprintf(fabric->name, sizeof fabric->name, "shm");
        fabric->transport.segment = 0;
        fabric->transport.window = fabric->transport.ahead = 0;
    }
}

/* Map the memory of each node's workers, and gather in `attached` which workers succeeded. All workers must call this,
 * even those that are alone on their node or not `willing`. The caller closes *node, even on failure. */
static enum status node_join(struct job *job, bool willing, struct node **node, int32_t *attached)
{
    const struct layout *layout = job_layout(job);
    const int rank = job_rank(job), size = job_size(job);
    struct node_address mine = {.magic = 0}, *records;
    enum status status;
    TRY(NEW(records, (size_t)size));
    if (willing && workers_at(layout, layout->node_of[rank]) > 1 && host_may_write(TRANSPORT_SHM_BYTES))
        /* A failure is not fatal. It leaves mine.magic at 0, and this node's workers then use libfabric instead. */
        (void)!node_create(rank, size, layout->node_of, job_is_crowded(job), node, &mine);
    TRY_TO(done, job_allgather(job, &mine, sizeof mine, records));
    const int32_t ok = *node != NULL && node_attach(*node, records) == STATUS_OK;
    status = job_allgather(job, &ok, sizeof ok, attached);
done:
    free(records);
    return status;
}

/* Add shared memory within each node to a libfabric transport. */
static enum status node_open(struct fabric *fabric, struct job *job)
{
    struct node *node = NULL;
    int32_t *attached;
    TRY(NEW(attached, (size_t)job_size(job)));
    const enum status status = node_join(job, true, &node, attached);
    if (status == STATUS_OK)
        node_settle(fabric, job_layout(job), attached, &node);
    node_close(node);
    free(attached);
    return status;
}

/* Open a transport without libfabric for a job on one node. If that is impossible, all workers get STATUS_AGAIN. */
static enum status open_node_only(const struct fabric_request *request, struct transport **transport)
{
    struct job *job = request->job;
    struct node *node = NULL;
    int32_t *attached;
    TRY(NEW(attached, (size_t)job_size(job)));
    enum status status = node_join(job, !request->bypasses_node, &node, attached);
    const bool usable = job_size(job) == 1 ? !request->bypasses_node : node_usable(job_layout(job), 0, attached);
    if (status == STATUS_OK)
        status = usable ? solo_open_node(node, job_rank(job), job_size(job), transport) : STATUS_AGAIN;
    if (status != STATUS_OK)
        node_close(node);
    free(attached);
    return status;
}

static enum status fabric_create(struct job *job, const struct libfabric *fi, const struct fabric_choice *choice,
                                 const char *without, struct fabric **out)
{
    TRY(NEW(*out, 1));
    struct fabric *fabric = *out;
    (void)snprintf(fabric->name, sizeof fabric->name, "%s", choice->name);
    (void)snprintf(fabric->network, sizeof fabric->network, "%s", choice->name);
    (void)snprintf(fabric->provider, sizeof fabric->provider, "%s", choice->provider);
    fabric->fi = *fi;
    fabric->family = choice->family;
    (void)snprintf(fabric->without, sizeof fabric->without, "%s", without);
    fabric->crowded = job_is_crowded(job);
    fabric->transport = (struct transport){.ops = &fabric_ops,
                                           .name = fabric->name,
                                           .network = fabric->network,
                                           .rank = job_rank(job),
                                           .size = job_size(job),
                                           .eager_limit = choice->eager_limit,
                                           .segment = choice->segment,
                                           .window = choice->window,
                                           .ahead = choice->ahead};
    return NEW(fabric->peers, (size_t)job_size(job));
}

static enum status open_libfabric(const struct fabric_request *request, struct transport **transport)
{
    struct fabric *fabric = NULL;
    struct libfabric fi = {0};
    struct fabric_choice choice = {0};
    struct fabric_survey survey = {0};
    struct address_record record = {.pid = getpid(), .probe = (uintptr_t)&probe_byte};
    enum status status;
    TRY_TO(out, fabric_choose(request, &fi, &choice, &survey));
    TRY_TO(out, fabric_create(request->job, &fi, &choice, survey.without, &fabric));
    record.status = open_local(fabric, request, &survey, &record);
    if (record.status != STATUS_OK)
        strncat(memset(record.text, 0, sizeof record.text), status_message(), sizeof record.text - 1);
    TRY_TO(out, exchange_addresses(fabric, request->job, &record));
    if (choice.with_node)
        TRY_TO(out, node_open(fabric, request->job));
    *transport = &fabric->transport;
    fabric = NULL;
out:
    if (fabric != NULL)
        fabric_ops.close(&fabric->transport);
    return status;
}

enum status fabric_open(const struct fabric_request *request, struct transport **transport)
{
    const char *name = request->name != NULL ? request->name : "auto";
    enum status status = STATUS_AGAIN;
    if (request->provider == NULL && job_layout(request->job)->nodes == 1 &&
        (strcmp(name, "auto") == 0 || strcmp(name, "shm") == 0))
        status = open_node_only(request, transport);
    return status == STATUS_AGAIN ? open_libfabric(request, transport) : status;
}
