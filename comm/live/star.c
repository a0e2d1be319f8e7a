/* star.c - see star.h. Rank 0 sends a nonce. The worker replies with a hello, and rank 0 with its own HMAC. */
#define _GNU_SOURCE /* accept4() */
#include "comm/live/star.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/memory.h"
#include "comm/control/address.h"
#include "comm/control/control.h"

constexpr int STRANGERS = 16; /* connections without a hello that may be open, besides those of the workers */
constexpr int POLL_MS = 100;

/* Both HMACs cover the label and the rank. The label keeps them from being valid on the control channel. */
#define LABEL "star"
struct hello {
    unsigned char mac[AUTH_MAC_BYTES], nonce[AUTH_NONCE_BYTES];
    unsigned char rank[4];
};

static void sign(const struct star_key *key, enum auth_side side, const unsigned char *challenge,
                 const struct hello *hello, unsigned char mac[AUTH_MAC_BYTES])
{
    unsigned char data[sizeof LABEL + sizeof hello->rank] = LABEL;
    memcpy(data + sizeof LABEL, hello->rank, sizeof hello->rank);
    auth_mac(key->token, side, challenge, hello->nonce, data, sizeof data, mac);
}

/* ---- transfers ---- */

static bool may_retry(void)
{
    return errno == EAGAIN || errno == EINTR;
}

enum status star_send(int socket, const void *data, size_t bytes, double deadline)
{
    const uint64_t due = deadline_after(deadline);
    for (size_t done = 0; done < bytes;) {
        const ssize_t sent = send(socket, (const char *)data + done, bytes - done, MSG_NOSIGNAL);
        if (sent >= 0)
            done += (size_t)sent;
        else if (!may_retry())
            return fail(STATUS_PEER_LOST, "the connection was lost: %s", strerror(errno));
        else if (!address_wait(socket, POLLOUT, due))
            return fail(STATUS_TIMEOUT, "the other end has read nothing for %g s", deadline);
    }
    return STATUS_OK;
}

enum status star_receive(int socket, void *data, size_t bytes, double deadline)
{
    const uint64_t due = deadline_after(deadline);
    for (size_t done = 0; done < bytes;) {
        const ssize_t got = recv(socket, (char *)data + done, bytes - done, 0);
        if (got > 0)
            done += (size_t)got;
        else if (got == 0)
            return fail(STATUS_PEER_LOST, "the connection was closed");
        else if (!may_retry())
            return fail(STATUS_PEER_LOST, "the connection was lost: %s", strerror(errno));
        else if (!address_wait(socket, POLLIN, due))
            return fail(STATUS_TIMEOUT, "the other end has sent nothing for %g s", deadline);
    }
    return STATUS_OK;
}

/* ---- rank 0 ---- */

static int listen_on(const char *host, int port, int *listener)
{
    struct addrinfo *list;
    if (address_resolve(host, port, &list) < 0)
        return EADDRNOTAVAIL;
    const int error = address_listen(list, listener);
    freeaddrinfo(list);
    return error;
}

enum status star_listen(const char *host, int *listener, int *port)
{
    char address[ADDRESS_BYTES], bound[ADDRESS_HOST_BYTES];
    int error = listen_on(host != nullptr ? host : "::", *port, listener);
    if (error != 0 && host == nullptr)
        error = listen_on("0.0.0.0", *port, listener);
    if (error != 0)
        return fail(STATUS_IO, "listen on %s: %s", host != nullptr ? host : "all addresses", strerror(error));
    address_of(*listener, false, address);
    return address_split("the listening socket", address, bound, port);
}

/* A connection that has not proved itself yet. */
struct caller {
    unsigned char challenge[AUTH_NONCE_BYTES];
    struct hello hello;
    size_t have;
};

struct reception {
    const struct star_key *key;
    int workers, *hub;
    struct caller *caller;
    struct pollfd *watch; /* the callers' sockets, or -1; the listener follows them */
    size_t slots, next;
};

static void drop(struct reception *reception, size_t slot)
{
    if (reception->watch[slot].fd >= 0)
        (void)close(reception->watch[slot].fd);
    reception->watch[slot] = (struct pollfd){.fd = -1, .events = POLLIN};
}

/* Slots are used in turn, so a silent stranger loses its slot long after any worker has answered. */
static enum status greet(struct reception *reception, int listener)
{
    const int socket = accept4(listener, nullptr, nullptr, SOCK_CLOEXEC | SOCK_NONBLOCK);
    if (socket < 0 && (errno == EMFILE || errno == ENFILE))
        return fail(STATUS_IO, "accept: %s: raise ulimit -n", strerror(errno));
    if (socket < 0)
        return STATUS_OK;
    const size_t slot = reception->next;
    reception->next = slot + 1 < reception->slots ? slot + 1 : 0;
    struct caller *caller = &reception->caller[slot];
    drop(reception, slot);
    reception->watch[slot].fd = socket;
    caller->have = 0;
    address_tune(socket, reception->key->deadline);
    TRY(auth_random(caller->challenge, sizeof caller->challenge));
    if (star_send(socket, caller->challenge, sizeof caller->challenge, reception->key->deadline) < 0)
        drop(reception, slot);
    return STATUS_OK;
}

/* Returns true if the caller is a worker that was missing, and has got the reply. */
static bool admit(const struct reception *reception, const struct caller *caller, int socket)
{
    const uint32_t rank = control_get_u32(caller->hello.rank);
    unsigned char mac[AUTH_MAC_BYTES];
    sign(reception->key, AUTH_WORKER, caller->challenge, &caller->hello, mac);
    if (!auth_equal(mac, caller->hello.mac) || rank >= (uint32_t)reception->workers || reception->hub[rank] >= 0)
        return false;
    sign(reception->key, AUTH_SERVER, caller->challenge, &caller->hello, mac);
    if (star_send(socket, mac, sizeof mac, reception->key->deadline) < 0)
        return false;
    reception->hub[rank] = socket;
    return true;
}

static void read_hello(struct reception *reception, size_t slot)
{
    struct caller *caller = &reception->caller[slot];
    const int socket = reception->watch[slot].fd;
    const ssize_t got = recv(socket, (char *)&caller->hello + caller->have, sizeof caller->hello - caller->have, 0);
    if (got < 0 && may_retry())
        return;
    caller->have += got > 0 ? (size_t)got : 0;
    if (got > 0 && caller->have < sizeof caller->hello)
        return;
    if (got > 0 && admit(reception, caller, socket))
        reception->watch[slot].fd = -1;
    else
        drop(reception, slot);
}

static int first_missing(const struct reception *reception)
{
    for (int rank = 0; rank < reception->workers; rank++)
        if (reception->hub[rank] < 0)
            return rank;
    return -1;
}

static enum status receive_workers(struct reception *reception, int listener)
{
    const uint64_t due = deadline_after(reception->key->deadline);
    while (first_missing(reception) >= 0) {
        if (reception->key->job != nullptr)
            TRY(job_check(reception->key->job));
        if (deadline_passed(due))
            return fail(STATUS_TIMEOUT, "rank %d has not connected within %g s: let it reach all ports of rank 0",
                        first_missing(reception), reception->key->deadline);
        if (poll(reception->watch, reception->slots + 1, POLL_MS) <= 0)
            continue;
        for (size_t slot = 0; slot < reception->slots; slot++)
            if (reception->watch[slot].revents != 0)
                read_hello(reception, slot);
        if (reception->watch[reception->slots].revents != 0)
            TRY(greet(reception, listener));
    }
    return STATUS_OK;
}

enum status star_accept(int listener, const struct star_key *key, int workers, int *hub)
{
    struct reception reception = {.key = key, .workers = workers, .slots = (size_t)workers + STRANGERS};
    struct region memory = {};
    enum status status;
    reception.hub = hub;
    TRY_TO(done, NEW_IN(&memory, reception.caller, reception.slots));
    TRY_TO(done, NEW_IN(&memory, reception.watch, reception.slots + 1));
    for (size_t slot = 0; slot <= reception.slots; slot++)
        reception.watch[slot] = (struct pollfd){.fd = slot < reception.slots ? -1 : listener, .events = POLLIN};
    status = receive_workers(&reception, listener);
    for (size_t slot = 0; slot < reception.slots; slot++)
        drop(&reception, slot);
done:
    region_release(&memory);
    return status;
}

/* ---- the other workers ---- */

enum status star_connect(const char *host, int port, const struct star_key *key, int rank, int *socket)
{
    unsigned char challenge[AUTH_NONCE_BYTES], reply[AUTH_MAC_BYTES], expected[AUTH_MAC_BYTES];
    struct hello hello;
    struct addrinfo *list;
    *socket = -1;
    TRY(address_resolve(host, port, &list));
    const int error = address_connect(list, deadline_after(key->deadline), socket);
    freeaddrinfo(list);
    if (error != 0)
        return fail(STATUS_IO, "connect to port %d of %s: %s: let the workers reach all ports of rank 0", port, host,
                    strerror(error));
    address_tune(*socket, key->deadline);
    TRY(star_receive(*socket, challenge, sizeof challenge, key->deadline));
    TRY(auth_random(hello.nonce, sizeof hello.nonce));
    control_put_u32(hello.rank, (uint32_t)rank);
    sign(key, AUTH_WORKER, challenge, &hello, hello.mac);
    sign(key, AUTH_SERVER, challenge, &hello, expected);
    TRY(star_send(*socket, &hello, sizeof hello, key->deadline));
    const enum status status = star_receive(*socket, reply, sizeof reply, key->deadline);
    if (status == STATUS_PEER_LOST || (status >= 0 && !auth_equal(reply, expected)))
        return fail(STATUS_REFUSED, "port %d of %s does not belong to this job (different token)", port, host);
    return status;
}

/* ---- a job ---- */

/* The address at which a worker has reached the control server, which runs on the host of rank 0. */
struct server_address {
    char text[64];
};

/* If that fails, accept() reports the error. */
static void reserve_files(int more)
{
    struct rlimit files;
    if (getrlimit(RLIMIT_NOFILE, &files) != 0)
        return;
    files.rlim_cur = files.rlim_max - files.rlim_cur > (rlim_t)more ? files.rlim_cur + (rlim_t)more : files.rlim_max;
    (void)setrlimit(RLIMIT_NOFILE, &files);
}

/* Workers can know rank 0 by different addresses, or by one that belongs to a router. */
static enum status listen_for(const struct server_address *known, int workers, int *listener, int *port)
{
    bool agree = true;
    for (int rank = 2; rank < workers; rank++)
        agree = agree && strcmp(known[rank].text, known[1].text) == 0;
    reserve_files(workers + STRANGERS);
    if (agree && star_listen(known[1].text, listener, port) >= 0)
        return STATUS_OK;
    return star_listen(nullptr, listener, port);
}

static enum status connect_others(struct job *job, struct star *star)
{
    struct star_key key = {.deadline = job_deadline(job), .job = job};
    struct server_address own, server = {""}, *known;
    int listener = -1, port = job_port(job, JOB_STAR_PORT);
    enum status status;
    if (!job_token(job, key.token))
        return fail(STATUS_REFUSED, "a job that MPI has started has no token: use another --transport");
    job_control_addresses(job, own.text, server.text, sizeof server.text);
    TRY(NEW(known, (size_t)star->workers));
    TRY_TO(done, job_gather(job, &server, sizeof server, known));
    if (star->hub != nullptr)
        TRY_TO(done, listen_for(known, star->workers, &listener, &port));
    TRY_TO(done, job_broadcast(job, 0, &port, sizeof port));
    status = star->hub != nullptr ? star_accept(listener, &key, star->workers, star->hub)
                                  : star_connect(server.text, port, &key, job_rank(job), &star->own);
    star->lacks_contact = star->own < 0;
done:
    if (listener >= 0)
        (void)close(listener);
    free(known);
    return status;
}

static enum status open_hub(struct star *star)
{
    int pair[2];
    TRY(NEW(star->hub, (size_t)star->workers));
    for (int rank = 0; rank < star->workers; rank++)
        star->hub[rank] = -1;
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, pair) != 0)
        return fail(STATUS_IO, "socketpair: %s", strerror(errno));
    star->own = pair[0];
    star->hub[0] = pair[1];
    return STATUS_OK;
}

enum status star_open(struct job *job, struct star *star)
{
    *star = (struct star){.own = -1, .workers = job_size(job)};
    if (job_rank(job) == 0)
        TRY(open_hub(star));
    return star->workers > 1 ? connect_others(job, star) : STATUS_OK;
}

void star_close(struct star *star)
{
    for (int rank = 0; star->hub != nullptr && rank < star->workers; rank++)
        if (star->hub[rank] >= 0)
            (void)close(star->hub[rank]);
    if (star->own >= 0)
        (void)close(star->own);
    free(star->hub);
    *star = (struct star){.own = -1};
}
