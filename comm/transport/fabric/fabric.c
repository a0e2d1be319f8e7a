/* fabric.c - the transport on libfabric: reliable datagram endpoints with tagged messages.
 *
 * It uses one endpoint per connection, one completion queue, manual progress and FI_THREAD_DOMAIN. libfabric does not
 * detect dead peers; posts to them return FI_EAGAIN forever. */
#include <assert.h>
#include <errno.h>
#include <rdma/fi_errno.h>
#include <rdma/fi_tagged.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/memory.h"
#include "comm/machine/idle.h"
#include "comm/transport/fabric/fabric_internal.h"

constexpr int SHORTEST_SLEEP_NS = 50000;
constexpr int LONGEST_SLEEP_NS = 1000000;
constexpr int QUEUE_SLEEP_MS = 1;
constexpr double CANCEL_SECONDS = 1.0;

/* Number of idle polls for which fabric_wait() yields the CPU before it starts to sleep. The last two values are for
 * the shm provider. They are higher, because an shm message can't wake a sleeping process. */
constexpr int YIELDS_BEFORE_QUEUE = 100;
constexpr int YIELDS_BEFORE_SLEEP = 1000;
constexpr int YIELDS_CROWDED = 300;

static_assert(sizeof(struct fi_context2) <= sizeof((struct transfer *)0)->provider,
              "a transfer holds libfabric's context");

/* A send of data that the provider cannot register. verbs asks for write access, so it rejects read-only memory. */
struct send_copy {
    struct transfer transfer;  /* must be first; its context is &copy_mark */
    struct transfer *original; /* NULL while the copy is unused */
    size_t capacity;
    SLIST_ENTRY(send_copy) link;
    unsigned char data[];
};

static char copy_mark;

static enum status check_post(const struct fabric *fabric, int peer, uint64_t tag, size_t bytes)
{
    if (fabric->endpoint[0] == nullptr)
        return fail(STATUS_PEER_LOST, "%s: the endpoint was closed after a failure", fabric->name);
    if (peer < TRANSPORT_ANY || peer >= fabric->transport.size)
        return fail(STATUS_USAGE, "%s: peer %d is out of range for %d workers", fabric->name, peer,
                    fabric->transport.size);
    if (tag >> TRANSPORT_TAG_BITS != 0)
        return fail(STATUS_USAGE, "%s: tag %#llx has more than %d bits", fabric->name, (unsigned long long)tag,
                    TRANSPORT_TAG_BITS);
    if (bytes > fabric->info->ep_attr->max_msg_size)
        return fail(STATUS_USAGE, "%s: a message of %zu bytes is too long: the provider allows %zu at most",
                    fabric->name, bytes, fabric->info->ep_attr->max_msg_size);
    return STATUS_OK;
}

static bool connection_lost(int error)
{
    switch (error) {
    case FI_ENOTCONN:
    case FI_ECONNRESET:
    case FI_ECONNREFUSED:
    case FI_ECONNABORTED:
    case FI_ESHUTDOWN:
    case FI_EHOSTUNREACH:
    case FI_EHOSTDOWN:
    case FI_ENETUNREACH:
    case EPIPE:
        return true;
    default:
        return false;
    }
}

/* An adapter that runs out of memory has usually hit the limit on locked memory. */
static enum status explained(const struct fabric *fabric, enum status status)
{
    return status == STATUS_NO_MEMORY && fabric->family == FAMILY_DEVICE ? fabric_name_memlock(status) : status;
}

/* Convert the return code of fi_tsend() or fi_trecv() to a status. shm returns FI_ENOMEM while its receive pool is
 * exhausted, which is temporary. */
static enum status posted(const struct fabric *fabric, ssize_t rc, const char *what, int peer)
{
    if (rc == 0)
        return STATUS_OK;
    if (rc == -FI_EAGAIN || (rc == -FI_ENOMEM && fabric->family == FAMILY_SHARED_MEMORY))
        return STATUS_AGAIN;
    const enum status status = connection_lost((int)-rc) ? STATUS_PEER_LOST
                               : rc == -FI_ENOMEM        ? STATUS_NO_MEMORY
                                                         : STATUS_IO;
    return explained(fabric, fail(status, "%s: %s worker %s: %s", fabric->name, what,
                                  rank_name(fabric->transport.names, peer).text, fabric->fi.strerror((int)-rc)));
}

/* Copies are reused, so that the provider's cache of registrations keeps working. */
static enum status copy_take(struct fabric *fabric, size_t bytes, struct send_copy **out)
{
    void *memory = nullptr;
    for (*out = SLIST_FIRST(&fabric->copies); *out != nullptr; *out = SLIST_NEXT(*out, link))
        if ((*out)->original == nullptr && (*out)->capacity >= bytes)
            return STATUS_OK;
    size_t capacity = 4096;
    while (capacity < bytes)
        capacity *= 2;
    TRY(memory_zeroed(&memory, 1, sizeof **out + capacity));
    *out = memory;
    (*out)->transfer.context = &copy_mark;
    (*out)->capacity = capacity;
    SLIST_INSERT_HEAD(&fabric->copies, *out, link);
    return STATUS_OK;
}

static enum status send_a_copy(struct fabric *fabric, int peer, uint64_t tag, const void *data,
                               struct transfer *transfer)
{
    struct send_copy *copy = nullptr;
    TRY(copy_take(fabric, transfer->bytes, &copy));
    memcpy(copy->data, data, transfer->bytes);
    const ssize_t rc =
        fi_tsend(fabric->endpoint[0], copy->data, transfer->bytes, nullptr, fabric->peers[peer], tag, copy);
    if (rc == 0)
        copy->original = transfer;
    return posted(fabric, rc, "send to", peer);
}

/* Return the caller's transfer for the context of a completion. */
static struct transfer *transfer_of(const struct fabric *fabric, void *context)
{
    struct transfer *transfer = context;
    if (SLIST_EMPTY(&fabric->copies) || transfer->context != &copy_mark)
        return transfer;
    struct send_copy *copy = context;
    transfer = copy->original;
    copy->original = nullptr;
    return transfer;
}

static ssize_t send_on(struct fabric *fabric, unsigned connection, int peer, uint64_t tag, const void *data,
                       struct transfer *transfer)
{
    const uint32_t bit = UINT32_C(1) << connection;
    const ssize_t rc =
        fi_tsend(fabric->endpoint[connection], data, transfer->bytes, nullptr, fabric->peers[peer], tag, transfer);
    if (rc == 0 && fabric->links != nullptr && (fabric->links[peer].used & bit) == 0) {
        fabric->links[peer].used |= bit;
        fabric->has_new_connection = true;
    }
    return rc;
}

static bool is_less_used(const struct fabric_link *link, unsigned one, unsigned other)
{
    if (link->backlog[one] != link->backlog[other])
        return link->backlog[one] < link->backlog[other];
    return link->lead[one] < link->lead[other];
}

/* A connection that was passed over for its backlog does not have to catch up later. */
static void note_spread_send(struct fabric_link *link, unsigned taken, struct transfer *transfer)
{
    const uint64_t level = link->lead[taken];
    for (unsigned k = 0; k < transfer->connections; k++)
        link->lead[k] = link->lead[k] > level ? link->lead[k] - level : 0;
    link->lead[taken] = transfer->bytes;
    link->backlog[taken]++;
    transfer->backlog = &link->backlog[taken];
}

/* The connections carry equal shares, except that one with a full socket must not hold up the others. A post fails with
 * FI_EAGAIN until its connection is established, so trying all of the least used ones opens them at the same time. */
static ssize_t send_on_least_used(struct fabric *fabric, int peer, uint64_t tag, const void *data,
                                  struct transfer *transfer)
{
    struct fabric_link *link = &fabric->links[peer];
    const unsigned count = transfer->connections;
    unsigned least = 0;
    ssize_t rc = -FI_EAGAIN;
    assert(count <= fabric->transport.connections);
    for (unsigned k = 1; k < count; k++)
        least = is_less_used(link, k, least) ? k : least;
    for (unsigned k = least; k < count && rc == -FI_EAGAIN; k++) {
        if (is_less_used(link, least, k))
            continue;
        rc = send_on(fabric, k, peer, tag, data, transfer);
        if (rc == 0)
            note_spread_send(link, k, transfer);
    }
    return rc;
}

static enum status fabric_send(struct transport *transport, int peer, uint64_t tag, const void *data, size_t bytes,
                               struct transfer *transfer)
{
    struct fabric *fabric = (struct fabric *)transport;
    TRY(check_post(fabric, peer, tag, bytes));
    if (peer == TRANSPORT_ANY)
        return fail(STATUS_USAGE, "%s: a send needs one peer as its destination, not TRANSPORT_ANY", fabric->name);
    transfer->bytes = bytes; /* libfabric does not report the length when a send completes */
    transfer->backlog = nullptr;
    tag = fabric_wire_tag(fabric, transport->rank, tag);
    if (transport->connections > 1 && transfer->connections > 1)
        return posted(fabric, send_on_least_used(fabric, peer, tag, data, transfer), "send to", peer);
    const ssize_t rc = send_on(fabric, 0, peer, tag, data, transfer);
    if (rc == -EFAULT && fabric->family == FAMILY_DEVICE)
        return send_a_copy(fabric, peer, tag, data, transfer);
    return posted(fabric, rc, "send to", peer);
}

static enum status fabric_receive(struct transport *transport, int peer, uint64_t tag, uint64_t ignore, void *data,
                                  size_t bytes, struct transfer *transfer)
{
    struct fabric *fabric = (struct fabric *)transport;
    TRY(check_post(fabric, peer, tag | ignore, bytes));
    transfer->backlog = nullptr;
    const fi_addr_t from = peer == TRANSPORT_ANY ? FI_ADDR_UNSPEC : fabric->peers[peer];
    tag = fabric_wire_tag(fabric, peer, tag);
    if (peer == TRANSPORT_ANY)
        ignore |= fabric->tags.sender;
    return posted(fabric, fi_trecv(fabric->endpoint[0], data, bytes, nullptr, from, tag, ignore, transfer),
                  "receive from", peer);
}

/* Append the transfer of a completion to `done`, unless it is a foreign message. */
static void complete(struct fabric *fabric, const struct fi_cq_tagged_entry *entry, struct transfer **done,
                     size_t *count)
{
    if (fabric_take_sink(fabric, entry->op_context))
        return;
    struct transfer *transfer = transfer_of(fabric, entry->op_context);
    transfer->status = STATUS_OK;
    if (entry->flags & FI_RECV)
        transfer->bytes = entry->len;
    else if (transfer->backlog != nullptr)
        --*transfer->backlog;
    done[(*count)++] = transfer;
}

static enum status failed_status(const struct fabric *fabric, int error)
{
    if (error == FI_ECANCELED)
        return STATUS_INTERRUPTED;
    if (error == FI_ETRUNC || error == FI_EMSGSIZE)
        return STATUS_FORMAT;
    if (error == FI_ENOMEM)
        return STATUS_NO_MEMORY;
    if (error == EFAULT && fabric->family != FAMILY_SHARED_MEMORY) /* shm reads the peer's memory itself */
        return STATUS_IO;
    /* Treat any other error as a lost peer, because providers report a dead peer with many different codes. This status
     * makes the launcher look for a dead worker instead of blaming this one. */
    return STATUS_PEER_LOST;
}

/* Read one entry from the error queue. Ignore errors that affect no transfer, such as an idle connection closing. */
static enum status progress_failed(struct fabric *fabric, struct transfer **done, size_t *count)
{
    struct fi_cq_err_entry entry = {};
    ssize_t rc = fi_cq_readerr(fabric->cq, &entry, 0);
    if (rc == -FI_EAGAIN)
        return STATUS_OK;
    if (rc < 0)
        return fail(STATUS_IO, "%s: completion queue: %s", fabric->name, fabric->fi.strerror((int)-rc));
    if (entry.op_context == nullptr || fabric_take_sink(fabric, entry.op_context))
        return STATUS_OK;
    struct transfer *transfer = transfer_of(fabric, entry.op_context);
    char text[256] = "";
    const char *words = fi_cq_strerror(fabric->cq, entry.prov_errno, entry.err_data, text, sizeof text);
    int error = abs(entry.err); /* shm negates some error codes */
    transfer->bytes = 0;
    transfer->status = explained(fabric, fail(failed_status(fabric, error), "%s: transfer: %s (%s)", fabric->name,
                                              fabric->fi.strerror(error), words != nullptr ? words : text));
    done[(*count)++] = transfer;
    return STATUS_OK;
}

/* Hand out the completions that have been read. */
static void deliver(struct fabric *fabric, struct transfer **done, size_t limit, size_t *count)
{
    struct fabric_batch *batch = &fabric->batch;
    while (batch->next < batch->count && *count < limit)
        complete(fabric, &batch->entry[batch->next++], done, count);
}

static void batch_filled(struct fabric_batch *batch, ssize_t rc)
{
    batch->next = 0;
    batch->count = rc > 0 ? (size_t)rc : 0;
}

static enum status fabric_progress(struct transport *transport, struct transfer **done, size_t limit, size_t *count)
{
    struct fabric *fabric = (struct fabric *)transport;
    *count = 0;
    if (fabric->has_new_connection && fabric->leaves_host)
        sockets_keep_alive(&fabric->sockets);
    fabric->has_new_connection = false;
    deliver(fabric, done, limit, count);
    if (fabric->tags.has_idle_sink)
        TRY(fabric_post_sinks(fabric));
    while (*count < limit) {
        const ssize_t rc = fi_cq_read(fabric->cq, fabric->batch.entry, FABRIC_BATCH);
        if (rc == -FI_EAVAIL) {
            TRY(progress_failed(fabric, done, count));
            continue;
        }
        if (rc < 0 && rc != -FI_EAGAIN)
            return fail(STATUS_IO, "%s: completion queue: %s", fabric->name, fabric->fi.strerror((int)-rc));
        batch_filled(&fabric->batch, rc);
        deliver(fabric, done, limit, count);
        if (rc < FABRIC_BATCH)
            return STATUS_OK;
    }
    return STATUS_OK;
}

static unsigned patience(const struct fabric *fabric)
{
    if (fabric->sleeps)
        return YIELDS_BEFORE_QUEUE;
    return fabric->crowded ? YIELDS_CROWDED : YIELDS_BEFORE_SLEEP;
}

static void fabric_wait(struct transport *transport, uint64_t ns, unsigned idle)
{
    struct fabric *fabric = (struct fabric *)transport;
    const struct idle_limits limits = {.yields = patience(fabric), .crowded = fabric->crowded};
    const unsigned sleeps = idle_pause(&limits, idle);
    if (sleeps == 0 || fabric->tags.has_idle_sink)
        return;
    if (!fabric->sleeps || ns < QUEUE_SLEEP_MS * UINT64_C(1000000))
        clock_sleep_ns(idle_sleep_ns(sleeps, SHORTEST_SLEEP_NS, ns < LONGEST_SLEEP_NS ? ns : LONGEST_SLEEP_NS));
    else if (fabric->batch.next == fabric->batch.count)
        batch_filled(&fabric->batch,
                     fi_cq_sread(fabric->cq, fabric->batch.entry, FABRIC_BATCH, nullptr, QUEUE_SLEEP_MS));
}

/* A provider that is busy needs progress first, which a read of no entries provides (fi_cq(3)). Any other failure means
 * that the transfer has completed. */
static void fabric_cancel(struct transport *transport, struct transfer *transfer)
{
    struct fabric *fabric = (struct fabric *)transport;
    const uint64_t due = deadline_after(CANCEL_SECONDS);
    if (fabric->endpoint[0] == nullptr)
        return;
    while (fi_cancel(&fabric->endpoint[0]->fid, transfer) == -FI_EAGAIN && !deadline_passed(due))
        (void)fi_cq_read(fabric->cq, nullptr, 0);
}

static void fabric_describe(const struct transport *transport, struct text *text)
{
    const struct fabric *fabric = (const struct fabric *)transport;
    const struct fabric_end *end = &fabric->ends[transport->rank];
    uint32_t version = fabric->fi.version();
    if (transport->mixed)
        text_addf(text, "%s: node memory among the workers of a host (%s), between hosts ", fabric->name,
                  fabric->nodes);
    text_addf(text, "%s, libfabric %u.%u", fabric->provider, FI_MAJOR(version), FI_MINOR(version));
    const bool shared = fabric->family == FAMILY_SHARED_MEMORY;
    if (shared || (transport->node != nullptr && !transport->mixed))
        text_addf(text, ", node memory %s", transport->node != nullptr ? "yes" : "no");
    if (shared)
        text_addf(text, ", CMA %s", fabric->cma ? "yes" : "no");
    else if (end->address[0] != '\0')
        text_addf(text, ", %s%s%s", end->address, end->adapter[0] != '\0' ? " on " : "", end->adapter);
    if (transport->adapters != nullptr && (end->address[0] == '\0' || strcmp(transport->adapters, end->adapter) != 0))
        text_addf(text, ", adapters %s", transport->adapters);
    if (transport->connections > 1)
        text_addf(text, ", %u connections per peer", transport->connections);
    if (fabric->without[0] != '\0')
        text_addf(text, " (no %s)", fabric->without);
    if (transport->passed_over != nullptr)
        text_addf(text, " (passed over %s)", transport->passed_over);
}

static void fid_close(struct fid *fid)
{
    if (fid != nullptr)
        (void)fi_close(fid); /* can fail if transfers were abandoned; process exit then cleans up */
}

#define FID(object) ((object) != nullptr ? &(object)->fid : nullptr)

void fabric_close_endpoints(struct fabric *fabric, unsigned kept)
{
    while (fabric->transport.connections > kept) {
        const unsigned last = --fabric->transport.connections;
        fid_close(FID(fabric->endpoint[last]));
        fabric->endpoint[last] = nullptr;
        memset(&fabric->sockets.own[last], 0, sizeof fabric->sockets.own[last]);
    }
}

/* TCP moves data only while the caller polls, and closing an shm endpoint would not stop a reader. */
static void fabric_revoke(struct transport *transport)
{
    struct fabric *fabric = (struct fabric *)transport;
    if (!(fabric->traits & FABRIC_IN_KERNEL))
        fabric_close_endpoints(fabric, 0);
}

static void fabric_close(struct transport *transport)
{
    if (transport == nullptr)
        return;
    struct fabric *fabric = (struct fabric *)transport;
    node_close(transport->node);
    fabric_close_endpoints(fabric, 0);
    fid_close(FID(fabric->cq));
    fid_close(FID(fabric->av));
    fid_close(FID(fabric->domain));
    fid_close(FID(fabric->fabric));
    fabric->fi.freeinfo(fabric->info);
    while (!SLIST_EMPTY(&fabric->copies)) {
        struct send_copy *copy = SLIST_FIRST(&fabric->copies);
        SLIST_REMOVE_HEAD(&fabric->copies, link);
        free(copy);
    }
    text_release(&fabric->adapters);
    text_release(&fabric->passed_over);
    region_release(&fabric->memory);
    free(fabric->probe);
    free(fabric->ends);
    free(fabric->peers);
    free(fabric);
}

const struct transport_ops fabric_ops = {
    .close = fabric_close,
    .send = fabric_send,
    .receive = fabric_receive,
    .progress = fabric_progress,
    .wait = fabric_wait,
    .cancel = fabric_cancel,
    .revoke = fabric_revoke,
    .describe = fabric_describe,
};
