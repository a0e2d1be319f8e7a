/* transport.c - stands in for libfabric: tagged messages over the simulated connections of a site's data port.
 *
 * As with libfabric, a connection opens with its first message, and a send to an unreachable peer returns STATUS_AGAIN for
 * ever. Everything above struct transport is the product's own code. */
#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "comm/bootstrap/job.h"
#include "comm/transport/sockets.h"
#include "tests/comm/bad_networks/network.h"

int accept4(int fd, struct sockaddr *address, socklen_t *bytes, int flags);

enum { INBOUND_MOST = 4 * SITES_MOST, TRANSFERS_MOST = 256, EAGER_BYTES = 256, SEGMENT_BYTES = 512 };
constexpr int MODEL_BYTES_LEAST = 100; /* Shorter messages only control the exchange. */
constexpr int WAITS_AT_ONCE = 32;      /* This many short waits become one, which saves time. */

struct frame {
    uint64_t generation, tag, bytes;
    int64_t source;
};

struct arrival {
    struct frame frame;
    size_t have; /* of the frame and the data */
    char *data;
};

struct posted {
    struct transfer *transfer;
    int peer;
    uint64_t tag, ignore;
    void *data;
    size_t bytes;
};

struct place {
    char host[64];
    int port;
    int has_failed;
};

struct stand_in {
    struct transport transport;
    struct sockets sockets; /* only leads sockets_quiet_seconds() here */
    uint64_t generation;
    struct place place[SITES_MOST];
    int outbound[SITES_MOST];
    struct pollfd watch[1 + INBOUND_MOST]; /* the listener comes first */
    struct arrival reading[1 + INBOUND_MOST];
    nfds_t watching;
    bool is_tested, has_news;
    struct arrival unmatched[TRANSFERS_MOST];
    struct posted posted[TRANSFERS_MOST];
    struct transfer *done[TRANSFERS_MOST];
    int unmatched_count, posted_count, done_count;
};

static int next_index(int *count)
{
    if (*count == TRANSFERS_MOST)
        violation("site %d has too many transfers", this_process()->site);
    return (*count)++;
}

static void remove_at(void *array, size_t size, int *count, int index)
{
    char *at = (char *)array + (size_t)index * size;
    memmove(at, at + size, (size_t)(--*count - index) * size);
}

static void complete(struct stand_in *self, struct transfer *transfer, enum status status, size_t bytes)
{
    transfer->status = status;
    transfer->bytes = bytes;
    self->done[next_index(&self->done_count)] = transfer;
}

/* ---- sending ---- */

static struct file *connection_to(struct stand_in *self, int peer)
{
    struct addrinfo *list;
    if (self->outbound[peer] == 0) {
        if (address_resolve(self->place[peer].host, self->place[peer].port, &list) < 0)
            violation("%s", status_message());
        (void)address_begin_connect(list, &self->outbound[peer]);
        freeaddrinfo(list);
    }
    return this_process()->file[self->outbound[peer]];
}

static enum status send_message(struct transport *transport, int peer, uint64_t tag, const void *data, size_t bytes,
                                struct transfer *transfer)
{
    struct stand_in *self = (struct stand_in *)transport;
    const struct frame frame = {self->generation, tag, bytes, transport->rank};
    struct file *socket = connection_to(self, peer);
    if (!socket->is_connected)
        return STATUS_AGAIN;
    if (send(self->outbound[peer], &frame, sizeof frame, 0) < 0) {
        complete(self, transfer, fail(STATUS_PEER_LOST, "tcp: the connection is broken"), 0);
        return STATUS_OK;
    }
    network_send(socket, data, bytes, self->is_tested && bytes >= MODEL_BYTES_LEAST);
    complete(self, transfer, STATUS_OK, bytes);
    return STATUS_OK;
}

/* ---- receiving ---- */

static bool match(struct stand_in *self, const struct posted *posted, const struct arrival *arrival)
{
    const bool is_from_peer = posted->peer == TRANSPORT_ANY || posted->peer == arrival->frame.source;
    if (!is_from_peer || ((posted->tag ^ arrival->frame.tag) & ~posted->ignore) != 0)
        return false;
    if (arrival->frame.bytes > posted->bytes)
        violation("site %d gets a message that is longer than its buffer", this_process()->site);
    memcpy(posted->data, arrival->data, arrival->frame.bytes);
    free(arrival->data);
    complete(self, posted->transfer, STATUS_OK, arrival->frame.bytes);
    return true;
}

static enum status receive_message(struct transport *transport, int peer, uint64_t tag, uint64_t ignore, void *data,
                                   size_t bytes, struct transfer *transfer)
{
    struct stand_in *self = (struct stand_in *)transport;
    const struct posted posted = {transfer, peer, tag, ignore, data, bytes};
    for (int i = 0; i < self->unmatched_count; i++) {
        if (match(self, &posted, &self->unmatched[i])) {
            remove_at(self->unmatched, sizeof self->unmatched[0], &self->unmatched_count, i);
            return STATUS_OK;
        }
    }
    self->posted[next_index(&self->posted_count)] = posted;
    return STATUS_OK;
}

static void take_arrival(struct stand_in *self, const struct arrival *arrival)
{
    for (int i = 0; i < self->posted_count; i++) {
        if (match(self, &self->posted[i], arrival)) {
            remove_at(self->posted, sizeof self->posted[0], &self->posted_count, i);
            return;
        }
    }
    self->unmatched[next_index(&self->unmatched_count)] = *arrival;
}

/* Returns true once the message is whole. */
static bool read_more(struct file *socket, struct arrival *arrival)
{
    const size_t head = sizeof arrival->frame;
    if (arrival->have < head)
        arrival->have += network_receive(socket, (char *)&arrival->frame + arrival->have, head - arrival->have);
    if (arrival->have < head)
        return false;
    if (arrival->data == nullptr)
        arrival->data = allocate(arrival->frame.bytes + 1);
    const size_t got = arrival->have - head;
    arrival->have += network_receive(socket, arrival->data + got, arrival->frame.bytes - got);
    return arrival->have == head + arrival->frame.bytes;
}

static void read_connection(struct stand_in *self, nfds_t index)
{
    struct file *socket = this_process()->file[self->watch[index].fd];
    for (struct arrival *arrival = &self->reading[index]; read_more(socket, arrival);) {
        if (arrival->frame.generation == self->generation)
            take_arrival(self, arrival);
        *arrival = (struct arrival){.have = 0};
    }
    if (socket->has_eof || socket->error != 0) {
        (void)close(self->watch[index].fd);
        self->watch[index].fd = -1;
    }
}

static void read_all(struct stand_in *self)
{
    for (int fd; self->watching <= INBOUND_MOST && (fd = accept4(self->watch[0].fd, nullptr, nullptr, 0)) >= 0;)
        self->watch[self->watching++] = (struct pollfd){.fd = fd, .events = POLLIN};
    for (nfds_t i = 1; i < self->watching; i++)
        if (self->watch[i].fd >= 0)
            read_connection(self, i);
}

static enum status progress(struct transport *transport, struct transfer **done, size_t limit, size_t *count)
{
    struct stand_in *self = (struct stand_in *)transport;
    if (self->has_news)
        read_all(self);
    self->has_news = false;
    for (*count = 0; *count < limit && self->done_count > 0; ++*count) {
        done[*count] = self->done[0];
        remove_at(self->done, sizeof(struct transfer *), &self->done_count, 0);
    }
    return STATUS_OK;
}

static void wait_for_news(struct transport *transport, uint64_t ns, unsigned idle)
{
    struct stand_in *self = (struct stand_in *)transport;
    if (idle % WAITS_AT_ONCE == 1)
        self->has_news = poll(self->watch, self->watching, (int)(WAITS_AT_ONCE * ns / 1000000)) > 0;
}

static void cancel(struct transport *transport, struct transfer *transfer)
{
    struct stand_in *self = (struct stand_in *)transport;
    for (int i = 0; i < self->posted_count; i++) {
        if (self->posted[i].transfer == transfer) {
            remove_at(self->posted, sizeof self->posted[0], &self->posted_count, i);
            complete(self, transfer, STATUS_INTERRUPTED, 0);
        }
    }
}

/* ---- open, close ---- */

static void close_transport(struct transport *transport)
{
    struct stand_in *self = (struct stand_in *)transport;
    for (nfds_t i = 0; i < self->watching; i++)
        if (self->watch[i].fd >= 0)
            (void)close(self->watch[i].fd);
    for (int peer = 0; peer < transport->size; peer++)
        if (self->outbound[peer] != 0)
            (void)close(self->outbound[peer]);
    free(self);
}

static enum status open_endpoint(struct stand_in *self, const struct fabric_request *request)
{
    struct place own = {.port = job_port(request->job, JOB_DATA_PORT)};
    struct addrinfo *list;
    (void)job_site_host(request->job, own.host, sizeof own.host);
    TRY(address_resolve(own.host, own.port, &list));
    self->watch[self->watching++] = (struct pollfd){.fd = -1, .events = POLLIN};
    own.has_failed =
        network.host[this_process()->site].defect.lacks_transport || address_listen(list, &self->watch[0].fd) != 0;
    freeaddrinfo(list);
    *request->fails_here = own.has_failed;
    TRY(job_allgather(request->job, &own, sizeof own, self->place));
    for (int rank = 0; rank < self->transport.size; rank++)
        if (self->place[rank].has_failed)
            return fail(STATUS_UNAVAILABLE, "worker %d: tcp: cannot open an endpoint", rank);
    return request->probe(request->context, &self->transport);
}

SEAM(enum status, fabric_open)(const struct fabric_request *request, struct transport **transport)
{
    static const struct transport_ops ops = {.close = close_transport,
                                             .send = send_message,
                                             .receive = receive_message,
                                             .progress = progress,
                                             .wait = wait_for_news,
                                             .cancel = cancel,
                                             .describe = nullptr};
    struct stand_in *self = allocate(sizeof *self);
    unsigned char token[AUTH_TOKEN_BYTES];
    self->transport = (struct transport){.ops = &ops,
                                         .name = "tcp",
                                         .rank = job_rank(request->job),
                                         .size = job_size(request->job),
                                         .eager_limit = EAGER_BYTES,
                                         .segment = SEGMENT_BYTES,
                                         .sockets = &self->sockets};
    (void)job_token(request->job, token);
    memcpy(&self->generation, token, sizeof self->generation);
    const enum status status = open_endpoint(self, request);
    self->is_tested = true;
    if (status < 0)
        close_transport(&self->transport);
    else
        *transport = &self->transport;
    return status;
}

SEAM(double, sockets_quiet_seconds)(const struct sockets *sockets)
{
    double moved_s = -INFINITY;
    if (sockets == nullptr)
        return INFINITY;
    const struct stand_in *self = (const void *)((const char *)sockets - offsetof(struct stand_in, sockets));
    for (nfds_t i = 1; i < self->watching; i++)
        if (self->watch[i].fd >= 0)
            moved_s = fmax(moved_s, this_process()->file[self->watch[i].fd]->moved_s);
    for (int peer = 0; peer < self->transport.size; peer++)
        if (self->outbound[peer] != 0)
            moved_s = fmax(moved_s, this_process()->file[self->outbound[peer]]->moved_s);
    return now_s() - moved_s;
}

SEAM(void, fabric_set_environment)(void)
{
}

SEAM(enum status, fabric_version)(struct text *text)
{
    text_add(text, "none");
    return STATUS_OK;
}
