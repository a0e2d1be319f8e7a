/* support_loopback.c - an in-process transport that imitates the worst behaviour of real providers.
 *
 * Messages above the eager limit are read from the sender's buffer only once their receive is posted. This exposes
 * callers that reuse a buffer too early, or wait for a send before posting the matching receive. SHUFFLED, DELAYED
 * and HOSTS deliver messages and completions in random order, except for messages of one (peer, tag). DELAYED and
 * HOSTS also refuse some posts with STATUS_AGAIN.
 *
 * A single-threaded run is reproducible from its seed. One mutex guards all endpoints. */
#include "tests/comm/support_loopback.h"

#include <assert.h>
#include <pthread.h>
#include <sched.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/memory.h"
#include "base/rng.h"
#include "comm/transport/node.h"

constexpr int EAGER_LIMIT = 512;
constexpr int LONGEST_DELAY = 12;  /* in polls of the receiver */
constexpr int REFUSE_ONE_IN = 8;   /* one post in this many gets STATUS_AGAIN */
constexpr int DELIVER_STOP_IN = 4; /* one delivery in this many ends the poll */
constexpr int YIELD_ROUNDS = 64;   /* empty rounds before wait() sleeps */
constexpr int SLEEP_NS = 50000;

struct message {
    struct message *next;
    int source;
    uint64_t tag;
    size_t bytes;
    unsigned delay;            /* polls left until delivery */
    const void *data;          /* an eager copy after this struct, or the sender's buffer */
    struct transfer *transfer; /* the sender's transfer for a rendezvous, else NULL */
};

struct receive {
    struct receive *next;
    int peer;
    uint64_t tag, ignore;
    void *data;
    size_t bytes;
    struct transfer *transfer;
};

/* A list with its tail, so that appending is cheap. */
struct message_list {
    struct message *first, **last;
};

struct hub;

struct endpoint {
    struct transport transport; /* must be first */
    struct hub *hub;
    bool open;
    uint64_t key, draws;            /* random number state */
    struct message_list flying;     /* sent to this endpoint, not yet delivered */
    struct message_list unexpected; /* delivered before a matching receive was posted */
    struct receive *posted, **posted_last;
    struct transfer *done, *done_last; /* completions, linked through provider[0] */
    size_t done_count;
};

struct hub {
    pthread_mutex_t mutex;
    enum loopback_mode mode;
    int size, open;
    struct endpoint endpoints[];
};

static struct endpoint *endpoint_of(struct transport *transport)
{
    return (struct endpoint *)transport;
}

static void lock(struct hub *hub)
{
    int rc = pthread_mutex_lock(&hub->mutex);
    assert(rc == 0);
    (void)rc;
}

static void unlock(struct hub *hub)
{
    int rc = pthread_mutex_unlock(&hub->mutex);
    assert(rc == 0);
    (void)rc;
}

static uint64_t draw(struct endpoint *endpoint, uint64_t bound)
{
    return rng_below(endpoint->key, endpoint->draws++, bound);
}

static void list_append(struct message_list *list, struct message *message)
{
    message->next = nullptr;
    *list->last = message;
    list->last = &message->next;
}

/* Take out the message that `link` points to. */
static struct message *list_take(struct message_list *list, struct message **link)
{
    struct message *message = *link;
    *link = message->next;
    if (*link == nullptr)
        list->last = link;
    return message;
}

static void report(struct endpoint *endpoint, struct transfer *transfer, enum status status, size_t bytes)
{
    transfer->status = status;
    transfer->bytes = bytes;
    transfer->provider[0] = nullptr;
    if (endpoint->done == nullptr)
        endpoint->done = transfer;
    else
        endpoint->done_last->provider[0] = transfer;
    endpoint->done_last = transfer;
    endpoint->done_count++;
}

/* Remove and return the completion at `position`. */
static struct transfer *done_take(struct endpoint *endpoint, uint64_t position)
{
    struct transfer *before = nullptr, *transfer = endpoint->done;
    for (; position > 0; position--) {
        before = transfer;
        transfer = transfer->provider[0];
    }
    if (before == nullptr)
        endpoint->done = transfer->provider[0];
    else
        before->provider[0] = transfer->provider[0];
    if (endpoint->done_last == transfer)
        endpoint->done_last = before;
    endpoint->done_count--;
    return transfer;
}

static bool matches(const struct receive *receive, const struct message *message)
{
    return (receive->peer == TRANSPORT_ANY || receive->peer == message->source) &&
           ((receive->tag ^ message->tag) & ~receive->ignore) == 0;
}

/* Copy the payload, complete both transfers and free the message. */
static void complete(struct endpoint *endpoint, const struct receive *receive, struct message *message)
{
    size_t bytes = message->bytes < receive->bytes ? message->bytes : receive->bytes;
    if (bytes > 0)
        memcpy(receive->data, message->data, bytes);
    report(endpoint, receive->transfer, message->bytes > receive->bytes ? STATUS_FORMAT : STATUS_OK, bytes);
    if (message->transfer != nullptr)
        report(&endpoint->hub->endpoints[message->source], message->transfer, STATUS_OK, message->bytes);
    free(message);
}

static void receive_unlink(struct endpoint *endpoint, struct receive **link)
{
    struct receive *receive = *link;
    *link = receive->next;
    if (*link == nullptr)
        endpoint->posted_last = link;
}

/* Deliver a message to the first matching receive, or queue it as unexpected. */
static void arrive(struct endpoint *endpoint, struct message *message)
{
    for (struct receive **link = &endpoint->posted; *link != nullptr; link = &(*link)->next)
        if (matches(*link, message)) {
            struct receive *receive = *link;
            receive_unlink(endpoint, link);
            complete(endpoint, receive, message);
            free(receive);
            return;
        }
    list_append(&endpoint->unexpected, message);
}

/* True if no earlier message with the same (peer, tag) is in flight. */
static bool leads(const struct endpoint *endpoint, const struct message *message)
{
    for (const struct message *other = endpoint->flying.first; other != message; other = other->next)
        if (other->source == message->source && other->tag == message->tag)
            return false;
    return true;
}

/* Pick a random deliverable message, or NULL. */
static struct message **flying_pick(struct endpoint *endpoint)
{
    struct message **picked = nullptr;
    uint64_t candidates = 0;
    for (struct message **link = &endpoint->flying.first; *link != nullptr; link = &(*link)->next)
        if ((*link)->delay == 0 && leads(endpoint, *link) && draw(endpoint, ++candidates) == 0)
            picked = link;
    return picked;
}

/* Deliver a random number of messages, but at least one if possible, so that polling makes progress. */
static void flying_land(struct endpoint *endpoint)
{
    for (struct message *message = endpoint->flying.first; message != nullptr; message = message->next)
        if (message->delay > 0)
            message->delay--;
    for (;;) {
        struct message **link = flying_pick(endpoint);
        if (link == nullptr)
            return;
        arrive(endpoint, list_take(&endpoint->flying, link));
        if (draw(endpoint, DELIVER_STOP_IN) == 0)
            return;
    }
}

static enum status message_create(const struct endpoint *from, uint64_t tag, const void *data, size_t bytes,
                                  struct transfer *transfer, struct message **out)
{
    bool eager = bytes <= EAGER_LIMIT;
    void *block;
    TRY(memory_zeroed(&block, 1, sizeof(struct message) + (eager ? bytes : 0)));
    struct message *message = block;
    *message = (struct message){.source = from->transport.rank, .tag = tag, .bytes = bytes, .data = data};
    if (!eager)
        message->transfer = transfer;
    else if (bytes > 0)
        message->data = memcpy(message + 1, data, bytes);
    *out = message;
    return STATUS_OK;
}

static enum status check(const struct transport *transport, int peer, uint64_t tag)
{
    if (peer < TRANSPORT_ANY || peer >= transport->size)
        return fail(STATUS_USAGE, "loopback: peer %d of %d workers", peer, transport->size);
    if (tag >> TRANSPORT_TAG_BITS != 0)
        return fail(STATUS_USAGE, "loopback: tag %#llx has more than %d bits", (unsigned long long)tag,
                    TRANSPORT_TAG_BITS);
    return STATUS_OK;
}

static bool delays(const struct hub *hub)
{
    return hub->mode == LOOPBACK_DELAYED || hub->mode == LOOPBACK_HOSTS;
}

static bool refused(struct endpoint *endpoint)
{
    return delays(endpoint->hub) && draw(endpoint, REFUSE_ONE_IN) == 0;
}

static enum status post_send(struct endpoint *from, struct endpoint *to, uint64_t tag, const void *data, size_t bytes,
                             struct transfer *transfer)
{
    if (!to->open)
        return fail(STATUS_PEER_LOST, "loopback: worker %d has closed its endpoint", to->transport.rank);
    if (refused(from))
        return STATUS_AGAIN;
    struct message *message;
    TRY(message_create(from, tag, data, bytes, transfer, &message));
    if (bytes <= EAGER_LIMIT)
        report(from, transfer, STATUS_OK, bytes);
    if (from->hub->mode == LOOPBACK_IN_ORDER || from->hub->mode == LOOPBACK_NODE) {
        arrive(to, message);
        return STATUS_OK;
    }
    if (delays(from->hub))
        message->delay = (unsigned)draw(from, LONGEST_DELAY + 1);
    list_append(&to->flying, message);
    return STATUS_OK;
}

static enum status loopback_send(struct transport *transport, int peer, uint64_t tag, const void *data, size_t bytes,
                                 struct transfer *transfer)
{
    struct endpoint *from = endpoint_of(transport);
    TRY(check(transport, peer, tag));
    if (peer == TRANSPORT_ANY)
        return fail(STATUS_USAGE, "loopback: a send needs one peer");
    lock(from->hub);
    enum status status = post_send(from, &from->hub->endpoints[peer], tag, data, bytes, transfer);
    unlock(from->hub);
    return status;
}

static enum status post_receive(struct endpoint *endpoint, const struct receive *wanted)
{
    if (refused(endpoint))
        return STATUS_AGAIN;
    for (struct message **link = &endpoint->unexpected.first; *link != nullptr; link = &(*link)->next)
        if (matches(wanted, *link)) {
            complete(endpoint, wanted, list_take(&endpoint->unexpected, link));
            return STATUS_OK;
        }
    struct receive *receive;
    TRY(NEW(receive, 1));
    *receive = *wanted;
    *endpoint->posted_last = receive;
    endpoint->posted_last = &receive->next;
    return STATUS_OK;
}

static enum status loopback_receive(struct transport *transport, int peer, uint64_t tag, uint64_t ignore, void *data,
                                    size_t bytes, struct transfer *transfer)
{
    struct endpoint *endpoint = endpoint_of(transport);
    TRY(check(transport, peer, tag));
    const struct receive wanted = {
        .peer = peer, .tag = tag, .ignore = ignore, .data = data, .bytes = bytes, .transfer = transfer};
    lock(endpoint->hub);
    enum status status = post_receive(endpoint, &wanted);
    unlock(endpoint->hub);
    return status;
}

/* Set the error message for a failed transfer. */
static void explain(const struct endpoint *endpoint, const struct transfer *transfer)
{
    if (transfer->status == STATUS_FORMAT)
        (void)fail(STATUS_FORMAT, "loopback: worker %d received a message longer than the %zu bytes of its receive",
                   endpoint->transport.rank, transfer->bytes);
    else if (transfer->status == STATUS_INTERRUPTED)
        (void)fail(STATUS_INTERRUPTED, "loopback: receive cancelled");
    else if (transfer->status == STATUS_PEER_LOST)
        (void)fail(STATUS_PEER_LOST, "loopback: the receiver has closed its endpoint");
}

static enum status loopback_progress(struct transport *transport, struct transfer **done, size_t limit, size_t *count)
{
    struct endpoint *endpoint = endpoint_of(transport);
    size_t taken = 0;
    lock(endpoint->hub);
    flying_land(endpoint);
    while (taken < limit && endpoint->done != nullptr) {
        bool in_order = endpoint->hub->mode == LOOPBACK_IN_ORDER || endpoint->hub->mode == LOOPBACK_NODE;
        done[taken] = done_take(endpoint, in_order ? 0 : draw(endpoint, endpoint->done_count));
        explain(endpoint, done[taken++]);
    }
    unlock(endpoint->hub);
    *count = taken;
    return STATUS_OK;
}

static void loopback_wait(struct transport *, uint64_t ns, unsigned idle)
{
    if (idle < YIELD_ROUNDS)
        (void)sched_yield();
    else
        clock_sleep_ns(ns < SLEEP_NS ? ns : SLEEP_NS);
}

static void loopback_cancel(struct transport *transport, struct transfer *transfer)
{
    struct endpoint *endpoint = endpoint_of(transport);
    lock(endpoint->hub);
    for (struct receive **link = &endpoint->posted; *link != nullptr; link = &(*link)->next)
        if ((*link)->transfer == transfer) {
            struct receive *receive = *link;
            receive_unlink(endpoint, link);
            free(receive);
            report(endpoint, transfer, STATUS_INTERRUPTED, 0);
            break;
        }
    unlock(endpoint->hub);
}

static void loopback_describe(const struct transport *transport, struct text *text)
{
    static const char *const modes[] = {"in order", "shuffled", "delayed", "node memory", "several hosts"};
    const struct endpoint *endpoint = (const struct endpoint *)transport;
    text_addf(text, "loopback, %s", modes[endpoint->hub->mode]);
}

/* Drop the messages to a closing endpoint, and fail their pending sends. */
static void inbox_drop(struct endpoint *endpoint, struct message_list *list)
{
    while (list->first != nullptr) {
        struct message *message = list_take(list, &list->first);
        if (message->transfer != nullptr)
            report(&endpoint->hub->endpoints[message->source], message->transfer, STATUS_PEER_LOST, 0);
        free(message);
    }
}

/* Drop a closing endpoint's rendezvous sends, because their buffers may be freed. */
static void outbox_drop(const struct endpoint *from, struct message_list *list)
{
    struct message **link = &list->first;
    while (*link != nullptr) {
        if ((*link)->source == from->transport.rank && (*link)->transfer != nullptr)
            free(list_take(list, link));
        else
            link = &(*link)->next;
    }
}

static void endpoint_drop(struct endpoint *endpoint)
{
    struct hub *hub = endpoint->hub;
    for (int peer = 0; peer < hub->size; peer++) {
        outbox_drop(endpoint, &hub->endpoints[peer].flying);
        outbox_drop(endpoint, &hub->endpoints[peer].unexpected);
    }
    inbox_drop(endpoint, &endpoint->flying);
    inbox_drop(endpoint, &endpoint->unexpected);
    while (endpoint->posted != nullptr) {
        struct receive *receive = endpoint->posted;
        endpoint->posted = receive->next;
        free(receive);
    }
}

static void loopback_close(struct transport *transport)
{
    if (transport == nullptr)
        return;
    struct endpoint *endpoint = endpoint_of(transport);
    struct hub *hub = endpoint->hub;
    node_close(transport->node);
    transport->node = nullptr;
    lock(hub);
    endpoint->open = false;
    endpoint_drop(endpoint);
    int open = --hub->open;
    unlock(hub);
    if (open > 0)
        return;
    (void)pthread_mutex_destroy(&hub->mutex);
    free(hub);
}

static const struct transport_ops loopback_ops = {
    .close = loopback_close,
    .send = loopback_send,
    .receive = loopback_receive,
    .progress = loopback_progress,
    .wait = loopback_wait,
    .cancel = loopback_cancel,
    .describe = loopback_describe,
};

static void endpoint_init(struct hub *hub, int rank, uint64_t seed)
{
    struct endpoint *endpoint = &hub->endpoints[rank];
    endpoint->transport = (struct transport){
        .ops = &loopback_ops, .name = "loopback", .rank = rank, .size = hub->size, .eager_limit = EAGER_LIMIT};
    endpoint->hub = hub;
    endpoint->open = true;
    endpoint->key = rng_key(seed, "loopback", (uint64_t)rank, 0);
    endpoint->flying.last = &endpoint->flying.first;
    endpoint->unexpected.last = &endpoint->unexpected.first;
    endpoint->posted_last = &endpoint->posted;
}

/* Assign workers to nodes: blocks of 2, 1, 3, 2, 1, 3, ... for an even seed, else round-robin. */
static void place_workers(enum loopback_mode mode, uint64_t seed, int size, int *node_of)
{
    static const int sizes[] = {2, 1, 3};
    for (int rank = 0, node = 0, room = sizes[0]; rank < size && mode == LOOPBACK_HOSTS; rank++) {
        node_of[rank] = seed % 2 == 0 ? node : rank % (size / 3 + 1);
        if (--room == 0)
            room = sizes[++node % 3];
    }
}

static bool is_alone(const int *node_of, int rank, int size)
{
    int neighbours = 0;
    for (int other = 0; other < size; other++)
        neighbours += node_of[other] == node_of[rank];
    return neighbours == 1;
}

/* Create all blocks first, then attach them. */
static enum status nodes_attach(struct transport **transports, const int *node_of, int size,
                                struct node_address *addresses)
{
    for (int rank = 0; rank < size; rank++)
        if (!transports[rank]->mixed || !is_alone(node_of, rank, size))
            TRY(node_create(rank, size, node_of, true, &transports[rank]->node, &addresses[rank]));
    for (int rank = 0; rank < size; rank++) {
        if (transports[rank]->node != nullptr)
            TRY(node_attach(transports[rank]->node, addresses));
    }
    return STATUS_OK;
}

static enum status nodes_open(struct transport **transports, enum loopback_mode mode, uint64_t seed, int size)
{
    enum status status = STATUS_OK;
    void *node_of = nullptr, *addresses = nullptr;
    TRY(memory_zeroed(&node_of, (size_t)size, sizeof(int)));
    TRY_TO(done, memory_zeroed(&addresses, (size_t)size, sizeof(struct node_address)));
    place_workers(mode, seed, size, node_of);
    status = nodes_attach(transports, node_of, size, addresses);
done:
    free(node_of);
    free(addresses);
    return status;
}

enum status loopback_open(int size, enum loopback_mode mode, uint64_t seed, struct transport **transports)
{
    if (size < 1)
        return fail(STATUS_USAGE, "loopback: %d workers: at least one is needed", size);
    void *block;
    TRY(memory_zeroed(&block, 1, sizeof(struct hub) + (size_t)size * sizeof(struct endpoint)));
    struct hub *hub = block;
    int rc = pthread_mutex_init(&hub->mutex, nullptr);
    if (rc != 0) {
        free(hub);
        return fail(STATUS_INTERNAL, "loopback: mutex: %s", strerror(rc));
    }
    hub->mode = mode;
    hub->size = hub->open = size;
    for (int rank = 0; rank < size; rank++) {
        endpoint_init(hub, rank, seed);
        transports[rank] = &hub->endpoints[rank].transport;
        transports[rank]->mixed = mode == LOOPBACK_HOSTS;
    }
    if (mode != LOOPBACK_NODE && mode != LOOPBACK_HOSTS)
        return STATUS_OK;
    const enum status status = nodes_open(transports, mode, seed, size);
    if (status == STATUS_OK)
        return STATUS_OK;
    for (int rank = 0; rank < size; rank++)
        node_close(transports[rank]->node);
    (void)pthread_mutex_destroy(&hub->mutex);
    free(hub);
    return status;
}
