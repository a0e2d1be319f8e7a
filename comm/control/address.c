/* address.c - listening and connecting. */
#define _GNU_SOURCE /* TCP_USER_TIMEOUT */
#include "comm/control/address.h"

#include <errno.h>
#include <limits.h>
#include <math.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/rng.h"
#include "base/text.h"

/* A host that loses power or network access sends no FIN. TCP keepalive detects such a host. */
enum { PROBE_SECONDS = 1, PROBES_MOST = 127, PATIENCE_LEAST_S = 5 };
enum { LISTEN_TRIES = 8, LISTEN_PAUSE_MOST_NS = 1000000 };

enum status address_print(const char *host, int port, char *address)
{
    const bool colons = strchr(host, ':') != nullptr;
    if (strlen(host) >= ADDRESS_HOST_BYTES)
        return fail(STATUS_USAGE, "address %.60s...: too long", host);
    (void)snprintf(address, ADDRESS_BYTES, colons ? "[%s]:%d" : "%s:%d", host, port);
    return STATUS_OK;
}

enum status address_split(const char *what, const char *address, char *host, int *port)
{
    const char *colon = strrchr(address, ':');
    long long number = 0;
    size_t length = colon != nullptr ? (size_t)(colon - address) : 0;
    if (length == 0 || parse_int(colon + 1, &number) != STATUS_OK || number < 1 || number > 65535)
        return fail(STATUS_USAGE, "%s=%.80s: expected HOST:PORT with a port from 1 to 65535", what, address);
    if (address[0] == '[' && address[length - 1] == ']') {
        address++;
        length -= 2;
    }
    if (length == 0 || length >= ADDRESS_HOST_BYTES)
        return fail(STATUS_USAGE, "%s=%.80s: expected HOST:PORT", what, address);
    memcpy(host, address, length);
    host[length] = '\0';
    *port = (int)number;
    return STATUS_OK;
}

void address_of(int fd, bool other_end, char *address)
{
    struct sockaddr_storage name;
    socklen_t bytes = sizeof name;
    char host[ADDRESS_HOST_BYTES], port[16];
    struct sockaddr *where = (struct sockaddr *)&name;
    (void)snprintf(address, ADDRESS_BYTES, "?");
    if ((other_end ? getpeername(fd, where, &bytes) : getsockname(fd, where, &bytes)) != 0 ||
        getnameinfo(where, bytes, host, sizeof host, port, sizeof port, NI_NUMERICHOST | NI_NUMERICSERV) != 0)
        return;
    (void)snprintf(address, ADDRESS_BYTES, strchr(host, ':') != nullptr ? "[%s]:%s" : "%s:%s", host, port);
}

enum status address_resolve(const char *host, int port, struct addrinfo **list)
{
    const struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_NUMERICSERV};
    char service[16];
    (void)snprintf(service, sizeof service, "%d", port);
    const int error = getaddrinfo(host, service, &hints, list);
    if (error != 0)
        return fail(STATUS_UNAVAILABLE, "host %.200s: %s", host,
                    error == EAI_SYSTEM ? strerror(errno) : gai_strerror(error));
    return STATUS_OK;
}

bool address_is_loopback(const struct sockaddr *address)
{
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
    if (address->sa_family == AF_INET) {
        memcpy(&v4, address, sizeof v4);
        return ntohl(v4.sin_addr.s_addr) >> 24 == 127;
    }
    if (address->sa_family != AF_INET6)
        return false;
    memcpy(&v6, address, sizeof v6);
    return IN6_IS_ADDR_LOOPBACK(&v6.sin6_addr) ||
           (IN6_IS_ADDR_V4MAPPED(&v6.sin6_addr) && v6.sin6_addr.s6_addr[12] == 127);
}

static int bind_socket(const struct addrinfo *address, int *out)
{
    const int on = 1, off = 0;
    int fd = socket(address->ai_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0)
        return errno;
    /* Allow binding while an earlier job's connections to this port are in TIME_WAIT. */
    (void)setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    if (address->ai_family == AF_INET6) /* accept IPv4 on "::" as well */
        (void)setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &off, sizeof off);
    if (bind(fd, address->ai_addr, address->ai_addrlen) != 0) {
        const int error = errno;
        close(fd);
        return error;
    }
    *out = fd;
    return 0;
}

/* If two sockets of one port begin to listen at the same moment, Linux can refuse both. Each then tries again after a
 * random pause. Once one of them listens, the other cannot bind. */
int address_listen(const struct addrinfo *address, int *out)
{
    const uint64_t key = rng_key(clock_ns(), "listen", (uint64_t)getpid(), 0);
    for (uint64_t turn = 1;; turn++) {
        int fd = -1;
        int error = bind_socket(address, &fd);
        if (error != 0)
            return error;
        if (listen(fd, SOMAXCONN) == 0) {
            *out = fd;
            return 0;
        }
        error = errno;
        close(fd);
        if (error != EADDRINUSE || turn == LISTEN_TRIES)
            return error;
        clock_sleep_ns(rng_below(key, turn, LISTEN_PAUSE_MOST_NS));
    }
}

/* Errors are ignored, because a connection also works without these options. */
void address_keep_alive(int fd, int probe_s)
{
    const int on = 1, probes = PROBES_MOST;
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &probe_s, sizeof probe_s);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &probe_s, sizeof probe_s);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPCNT, &probes, sizeof probes);
    (void)setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on);
}

/* TCP_USER_TIMEOUT overrides the number of probes (tcp(7)). */
void address_tune(int fd, double deadline_s)
{
    const int on = 1;
    const int patience_ms = (int)fmin(1e3 * fmax(deadline_s, PATIENCE_LEAST_S), INT_MAX);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &patience_ms, sizeof patience_ms);
    address_keep_alive(fd, PROBE_SECONDS);
}

double address_round_trip(int fd)
{
    constexpr int MIN_RTT =
        37; /* the place of tcpi_min_rtt, which Linux has since 4.6 and glibc's struct tcp_info lacks */
    uint32_t info[MIN_RTT + 1];
    socklen_t bytes = sizeof info;
    const bool known = getsockopt(fd, IPPROTO_TCP, TCP_INFO, info, &bytes) == 0 && bytes == sizeof info;
    return known && info[MIN_RTT] != UINT32_MAX ? info[MIN_RTT] * 1e-6 : (double)INFINITY;
}

/* Detect a socket that has connected to itself. This happens if the kernel picks the target port as source port. */
static bool connected_to_itself(int fd)
{
    char here[ADDRESS_BYTES], there[ADDRESS_BYTES];
    address_of(fd, false, here);
    address_of(fd, true, there);
    return strcmp(here, there) == 0;
}

bool address_wait(int fd, short events, uint64_t deadline)
{
    struct pollfd ready = {.fd = fd, .events = events};
    do {
        const uint64_t left_ms = deadline_left_ns(deadline) / 1000000u;
        if (poll(&ready, 1, left_ms < 1000 ? (int)left_ms + 1 : 1000) > 0)
            return true;
    } while (!deadline_passed(deadline));
    return false;
}

static int connect_socket(int fd, const struct addrinfo *address, uint64_t deadline)
{
    if (connect(fd, address->ai_addr, address->ai_addrlen) == 0)
        return 0;
    if (errno != EINPROGRESS && errno != EINTR)
        return errno;
    if (!address_wait(fd, POLLOUT, deadline))
        return ETIMEDOUT;
    int error = 0;
    socklen_t bytes = sizeof error;
    return getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &bytes) == 0 ? error : errno;
}

int address_begin_connect(const struct addrinfo *address, int *out)
{
    const int fd = socket(address->ai_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0)
        return errno;
    if (connect(fd, address->ai_addr, address->ai_addrlen) != 0 && errno != EINPROGRESS) {
        const int error = errno;
        close(fd);
        return error;
    }
    *out = fd;
    return 0;
}

bool address_towards(const struct addrinfo *address, char *host)
{
    char own[ADDRESS_BYTES] = "";
    const int fd = socket(address->ai_family, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return false;
    if (connect(fd, address->ai_addr, address->ai_addrlen) == 0)
        address_of(fd, false, own);
    close(fd);
    return address_split("this host", own, host, &(int){0}) == STATUS_OK;
}

int address_connect(const struct addrinfo *list, uint64_t deadline, int *out)
{
    int error = EADDRNOTAVAIL;
    for (; list != nullptr; list = list->ai_next) {
        int fd = socket(list->ai_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
        if (fd < 0) {
            error = errno;
            continue;
        }
        address_tune(fd, 0); /* An address that does not answer must leave time for the next. */
        error = connect_socket(fd, list, deadline);
        if (error == 0 && connected_to_itself(fd))
            error = ECONNREFUSED;
        if (error == 0) {
            *out = fd;
            return 0;
        }
        close(fd);
    }
    return error;
}
