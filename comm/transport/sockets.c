/* sockets.c - see sockets.h. */
#define _GNU_SOURCE /* struct tcp_info */
#include "comm/transport/sockets.h"

#include <dirent.h>
#include <math.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>

#include "comm/control/address.h"

constexpr int PROBE_SECONDS = 20; /* Some NAT routers forget a connection after a minute. */

static bool is_among(const union socket_address *address, const union socket_address *list, int count)
{
    for (const union socket_address *other = list; other < list + count; other++) {
        const int family = address->any.sa_family == other->any.sa_family ? other->any.sa_family : AF_UNSPEC;
        if (family == AF_INET && address->v4.sin_port == other->v4.sin_port &&
            address->v4.sin_addr.s_addr == other->v4.sin_addr.s_addr)
            return true;
        if (family == AF_INET6 && address->v6.sin6_port == other->v6.sin6_port &&
            memcmp(address->v6.sin6_addr.s6_addr, other->v6.sin6_addr.s6_addr, sizeof(struct in6_addr)) == 0)
            return true;
    }
    return false;
}

bool sockets_include(const struct sockets *sockets, int fd)
{
    union socket_address address = {.v6.sin6_family = AF_UNSPEC};
    socklen_t bytes = sizeof address;
    if (getsockname(fd, &address.any, &bytes) != 0)
        return false;
    if (is_among(&address, sockets->own, CONNECTIONS_MOST))
        return true;
    bytes = sizeof address;
    return getpeername(fd, &address.any, &bytes) == 0 && is_among(&address, sockets->peer, sockets->peers);
}

static bool read_connection(const struct sockets *sockets, int fd, struct tcp_info *info)
{
    socklen_t bytes = sizeof *info;
    const bool is_ours = sockets_include(sockets, fd) && getsockopt(fd, IPPROTO_TCP, TCP_INFO, info, &bytes) == 0;
    return is_ours && info->tcpi_state == TCP_ESTABLISHED;
}

typedef void visit_fn(const struct sockets *sockets, int fd, void *context);

static void visit_descriptors(const struct sockets *sockets, visit_fn *visit, void *context)
{
    DIR *folder = opendir("/proc/self/fd");
    if (folder == nullptr)
        return;
    /* NOLINTNEXTLINE(concurrency-mt-unsafe): no other thread has this stream */
    for (const struct dirent *entry; (entry = readdir(folder)) != nullptr;)
        visit(sockets, (int)strtol(entry->d_name, nullptr, 10), context);
    (void)closedir(folder);
}

/* Each new connection can cause a scan, so a socket of an earlier scan must cost only one system call. */
static void keep_alive(const struct sockets *sockets, int fd, void *)
{
    struct tcp_info info;
    int is_on;
    socklen_t bytes = sizeof is_on;
    if (getsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &is_on, &bytes) == 0 && !is_on && read_connection(sockets, fd, &info))
        address_keep_alive(fd, PROBE_SECONDS);
}

void sockets_keep_alive(const struct sockets *sockets)
{
    visit_descriptors(sockets, keep_alive, nullptr);
}

/* Data sent into an outage gets no acknowledgements, and a keepalive probe gets one without any data. */
static void note_traffic(const struct sockets *sockets, int fd, void *context)
{
    double *quiet_ms = context;
    struct tcp_info info;
    if (!read_connection(sockets, fd, &info))
        return;
    *quiet_ms = fmin(*quiet_ms, info.tcpi_last_data_recv);
    if (info.tcpi_retransmits == 0)
        *quiet_ms = fmin(*quiet_ms, fmax(info.tcpi_last_data_sent, info.tcpi_last_ack_recv));
}

double sockets_quiet_seconds(const struct sockets *sockets)
{
    double quiet_ms = INFINITY;
    if (sockets != nullptr)
        visit_descriptors(sockets, note_traffic, &quiet_ms);
    return quiet_ms / 1e3;
}
