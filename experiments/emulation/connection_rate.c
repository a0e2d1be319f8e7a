/* connection_rate.c - limits each TCP connection of a program, as a cloud does. hosts.sh preloads this library.
 *
 * CHORALE_HOSTS_PACING is the payload rate in bytes per second. The kernel paces each socket, so no qdisc is needed, and
 * an accepted socket inherits the rate of its listener. Connections within a host are limited too. A statically linked
 * program escapes the limit. */
#define _GNU_SOURCE /* syscall */
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

static unsigned long bytes_per_s;

__attribute__((constructor)) static void read_rate(void)
{
    const char *text = getenv("CHORALE_HOSTS_PACING");
    bytes_per_s = text != nullptr ? strtoul(text, nullptr, 10) : 0;
}

int socket(int domain, int type, int protocol)
{
    const int fd = (int)syscall(SYS_socket, domain, type, protocol);
    if (fd < 0 || bytes_per_s == 0 || (domain != AF_INET && domain != AF_INET6))
        return fd;
    if (setsockopt(fd, SOL_SOCKET, SO_MAX_PACING_RATE, &bytes_per_s, sizeof bytes_per_s) == 0)
        return fd;
    (void)close(fd); /* An unlimited socket would falsify the experiment. */
    return -1;
}
