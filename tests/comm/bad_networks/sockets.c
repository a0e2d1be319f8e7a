/* sockets.c - the seams for sockets, descriptors and names. All sockets are non-blocking. See network.h. */
#include <arpa/inet.h>
#include <errno.h>
#include <math.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "tests/comm/bad_networks/network.h"

/* glibc declares these only with _GNU_SOURCE, which changes the type of addresses, or with _FORTIFY_SOURCE. */
/* NOLINTBEGIN(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp) */
int accept4(int fd, struct sockaddr *address, socklen_t *bytes, int flags);
int __poll_chk(struct pollfd *watch, nfds_t count, int ms, size_t room);
ssize_t __recv_chk(int fd, void *data, size_t bytes, size_t room, int flags);
/* NOLINTEND(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp) */

enum {
    SEAM_OPEN = 16,
    SEAM_CLOSE,
    SEAM_LISTEN,
    SEAM_ACCEPT,
    SEAM_CONNECT,
    SEAM_SEND,
    SEAM_RECEIVE,
    SEAM_POLL,
    SEAM_EVENT
};
constexpr int FIRST_FD = 64; /* A real descriptor is lower, so its use here is a violation. */
enum { FIRST_EPHEMERAL = 40000, EPHEMERAL_PORTS = 20000, NAT_OFFSET = 100 };
constexpr uint32_t SUBNET = 0x7f000200; /* that of HOST_ADDRESS */

static int failure(int error)
{
    errno = error;
    return -1;
}

/* ---- descriptors ---- */

static struct file *file_of(int fd)
{
    if (fd < 0 || fd >= FILES_MOST || this_process()->file[fd] == nullptr)
        violation("site %d uses the closed descriptor %d", this_process()->site, fd);
    return this_process()->file[fd];
}

static int install(struct file *file)
{
    for (int fd = FIRST_FD; fd < FILES_MOST; fd++) {
        if (this_process()->file[fd] == nullptr) {
            this_process()->file[fd] = file;
            return fd;
        }
    }
    violation("site %d leaks descriptors", this_process()->site);
}

static int open_file(struct file file)
{
    pass_seam(SEAM_OPEN);
    file.own = (struct endpoint){this_process()->site, FIRST_EPHEMERAL + draw_below(EPHEMERAL_PORTS)};
    file.other = file.own;
    return install(memcpy(allocate(sizeof file), &file, sizeof file));
}

SEAM(int, close)(int fd)
{
    pass_seam(SEAM_CLOSE);
    network_close(file_of(fd));
    this_process()->file[fd] = nullptr;
    return 0;
}

/* ---- addresses ---- */

static struct endpoint endpoint_of(const struct sockaddr *address)
{
    struct sockaddr_in v4;
    memcpy(&v4, address, sizeof v4);
    return (struct endpoint){(int)(ntohl(v4.sin_addr.s_addr) - SUBNET) - 1, ntohs(v4.sin_port)};
}

static int write_address(struct endpoint end, struct sockaddr *address, socklen_t *bytes)
{
    const struct sockaddr_in v4 = {.sin_family = AF_INET,
                                   .sin_port = htons((uint16_t)end.port),
                                   .sin_addr.s_addr = htonl(SUBNET + (uint32_t)end.host + 1)};
    memcpy(address, &v4, sizeof v4);
    *bytes = sizeof v4;
    return 0;
}

SEAM(int, getsockname)(int fd, struct sockaddr *address, socklen_t *bytes)
{
    return write_address(file_of(fd)->own, address, bytes);
}

SEAM(int, getpeername)(int fd, struct sockaddr *address, socklen_t *bytes)
{
    struct endpoint other = file_of(fd)->other;
    if (other.port >= FIRST_EPHEMERAL && network.host[other.host].defect.is_behind_nat)
        other.host += NAT_OFFSET;
    return write_address(other, address, bytes);
}

SEAM(int, getaddrinfo)(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **list)
{
    struct result {
        struct addrinfo head;
        struct sockaddr address;
    };
    struct in_addr numeric;
    const bool is_numeric = inet_pton(AF_INET, name, &numeric) == 1;
    const int host = is_numeric ? (int)(ntohl(numeric.s_addr) - SUBNET) - 1 : name[strcspn(name, "0123456789")] - '0';
    (void)hints;
    if (host < 0 || host >= SITES_MOST)
        return EAI_NONAME;
    if (!is_numeric && network.host[host].lookup_s > 0) {
        thread_sleep(network.host[host].lookup_s);
        return EAI_AGAIN;
    }
    struct result *result = allocate(sizeof *result);
    result->head = (struct addrinfo){.ai_family = AF_INET, .ai_addr = &result->address};
    *list = &result->head;
    return write_address((struct endpoint){host, (int)strtol(service, nullptr, 10)}, &result->address,
                         &result->head.ai_addrlen);
}

SEAM(void, freeaddrinfo)(struct addrinfo *list)
{
    free(list);
}

/* ---- connections ---- */

SEAM(int, socket)(int family, int type, int protocol)
{
    (void)family, (void)type, (void)protocol;
    return open_file((struct file){.kind = FILE_SOCKET});
}

SEAM(int, socketpair)(int family, int type, int protocol, int fd[2])
{
    (void)family, (void)type, (void)protocol;
    fd[0] = open_file((struct file){.kind = FILE_SOCKET});
    fd[1] = open_file((struct file){.is_connected = true, .peer = file_of(fd[0])});
    file_of(fd[0])->peer = file_of(fd[1]);
    file_of(fd[0])->is_connected = true;
    return 0;
}

SEAM(int, setsockopt)(int fd, int level, int option, const void *value, socklen_t bytes)
{
    (void)bytes;
    if (level == IPPROTO_TCP && option == TCP_USER_TIMEOUT)
        file_of(fd)->user_timeout_s = *(const int *)value / 1e3;
    if (level == SOL_SOCKET && option == SO_KEEPALIVE)
        network_keep_alive(file_of(fd));
    return 0;
}

SEAM(int, getsockopt)(int fd, int level, int option, void *value, socklen_t *bytes)
{
    if (level != SOL_SOCKET || option != SO_ERROR)
        return failure(ENOPROTOOPT);
    *(int *)value = file_of(fd)->error;
    *bytes = sizeof(int);
    return 0;
}

SEAM(int, bind)(int fd, const struct sockaddr *address, socklen_t bytes)
{
    (void)bytes;
    if (endpoint_of(address).host != this_process()->site)
        return failure(EADDRNOTAVAIL);
    file_of(fd)->own = endpoint_of(address);
    return 0;
}

SEAM(int, listen)(int fd, int backlog)
{
    (void)backlog;
    pass_seam(SEAM_LISTEN);
    return network_listen(file_of(fd)) ? 0 : failure(EADDRINUSE);
}

SEAM(int, accept4)(int fd, struct sockaddr *address, socklen_t *bytes, int flags)
{
    (void)flags;
    pass_seam(SEAM_ACCEPT);
    struct file *socket = network_accept(file_of(fd));
    if (socket != nullptr && address != nullptr)
        (void)write_address(socket->other, address, bytes);
    return socket != nullptr ? install(socket) : failure(EAGAIN);
}

SEAM(int, connect)(int fd, const struct sockaddr *address, socklen_t bytes)
{
    (void)bytes;
    pass_seam(SEAM_CONNECT);
    file_of(fd)->other = endpoint_of(address);
    network_connect(file_of(fd));
    return failure(EINPROGRESS);
}

SEAM(int, shutdown)(int fd, int how)
{
    (void)how;
    pass_seam(SEAM_CLOSE);
    network_shut_down(file_of(fd));
    return 0;
}

SEAM(ssize_t, send)(int fd, const void *data, size_t bytes, int flags)
{
    (void)flags;
    pass_seam(SEAM_SEND);
    struct file *socket = file_of(fd);
    if (socket->error != 0 || !socket->is_connected)
        return failure(socket->error != 0 ? socket->error : EAGAIN);
    network_send(socket, data, bytes, false);
    return (ssize_t)bytes;
}

/* A stream can end a read anywhere. */
SEAM(ssize_t, recv)(int fd, void *data, size_t bytes, int flags)
{
    (void)flags;
    pass_seam(SEAM_RECEIVE);
    struct file *socket = file_of(fd);
    const size_t most = draw_chance(0.05) ? 1 + (size_t)draw_below(64) : bytes;
    const size_t got = network_receive(socket, data, most < bytes ? most : bytes);
    if (got > 0 || socket->has_eof)
        return (ssize_t)got;
    return failure(socket->error != 0 ? socket->error : EAGAIN);
}

SEAM(ssize_t, __recv_chk)(int fd, void *data, size_t bytes, size_t room, int flags)
{
    (void)room;
    return __wrap_recv(fd, data, bytes, flags);
}

/* ---- waiting ---- */

static short events_of(const struct file *file, short wanted)
{
    const bool is_readable =
        file->incoming.first != nullptr || file->has_eof || file->backlog != nullptr || file->counter > 0;
    const int ready = (is_readable ? POLLIN : 0) | (file->is_connected ? POLLOUT : 0);
    return (short)((ready & wanted) | (file->error != 0 ? POLLERR : 0));
}

static int count_ready(struct pollfd *watch, nfds_t count)
{
    int ready = 0;
    for (nfds_t i = 0; i < count; i++) {
        watch[i].revents = 0;
        if (watch[i].fd < 0)
            continue;
        struct file *file = file_of(watch[i].fd);
        file->waiter = this_thread();
        watch[i].revents = events_of(file, watch[i].events);
        ready += watch[i].revents != 0;
    }
    return ready;
}

SEAM(int, poll)(struct pollfd *watch, nfds_t count, int ms)
{
    pass_seam(SEAM_POLL);
    const double until_s = ms < 0 ? (double)INFINITY : now_s() + ms / 1e3;
    for (;; thread_wait(until_s)) {
        const int ready = count_ready(watch, count);
        if (ready > 0 || now_s() >= until_s)
            return ready;
    }
}

SEAM(int, __poll_chk)(struct pollfd *watch, nfds_t count, int ms, size_t room)
{
    (void)room;
    return __wrap_poll(watch, count, ms);
}

SEAM(int, eventfd)(unsigned count, int flags)
{
    (void)flags;
    return open_file((struct file){.kind = FILE_EVENT, .counter = count});
}

SEAM(int, eventfd_write)(int fd, eventfd_t value)
{
    pass_seam(SEAM_EVENT);
    file_of(fd)->counter += value;
    thread_wake(file_of(fd)->waiter);
    return 0;
}

SEAM(int, eventfd_read)(int fd, eventfd_t *value)
{
    pass_seam(SEAM_EVENT);
    *value = file_of(fd)->counter;
    file_of(fd)->counter = 0;
    return *value > 0 ? 0 : failure(EAGAIN);
}

SEAM(int, epoll_create1)(int flags)
{
    (void)flags;
    return open_file((struct file){.kind = FILE_EPOLL});
}

SEAM(int, epoll_ctl)(int epoll, int operation, int fd, struct epoll_event *event)
{
    struct file *file = file_of(epoll);
    if (operation != EPOLL_CTL_ADD || file->watching == WATCHED_MOST)
        return failure(EINVAL);
    file->watched[file->watching] = fd;
    file->watched_data[file->watching++] = event->data.u32;
    return 0;
}

SEAM(int, epoll_wait)(int epoll, struct epoll_event *ready, int room, int ms)
{
    const struct file *file = file_of(epoll);
    const int watching = file->watching;
    struct pollfd watch[WATCHED_MOST];
    int count = 0;
    for (int i = 0; i < watching; i++)
        watch[i] = (struct pollfd){.fd = file->watched[i], .events = POLLIN};
    (void)__wrap_poll(watch, (nfds_t)watching, ms);
    for (int i = 0; i < watching && count < room; i++)
        if (watch[i].revents != 0)
            ready[count++] = (struct epoll_event){.events = EPOLLIN, .data.u32 = file->watched_data[i]};
    return count;
}
