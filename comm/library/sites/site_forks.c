/* site_forks.c - a forked process, such as a data loader, closes its copies of the sites' sockets.
 *
 * The copies would hide the site's death, and keep its next generation from listening. The sockets change with each
 * generation, and some are libfabric's, so the child finds them by their ports. */
#include <dirent.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "comm/library/sites/site.h"

/* Fork handlers have no argument. */
static struct {
    pthread_once_t once;
    pthread_mutex_t lock;
    LIST_HEAD(, chorale_site) sites;
} process = {.once = PTHREAD_ONCE_INIT, .lock = PTHREAD_MUTEX_INITIALIZER};

/* Returns 0 unless `fd` is an internet socket with such an end. */
static int port_of(int fd, bool other_end)
{
    union {
        struct sockaddr any;
        struct sockaddr_in v4;
        struct sockaddr_in6 v6;
    } address = {.v6.sin6_family = AF_UNSPEC};
    socklen_t length = sizeof address;
    if ((other_end ? getpeername : getsockname)(fd, &address.any, &length) != 0)
        return 0;
    if (address.any.sa_family == AF_INET)
        return ntohs(address.v4.sin_port);
    return address.any.sa_family == AF_INET6 ? ntohs(address.v6.sin6_port) : 0;
}

static bool is_among(int port, int first)
{
    return first > 0 && port >= first && port < first + JOB_PORT_COUNT;
}

static bool belongs_to_a_site(int fd)
{
    for (chorale_site *site = LIST_FIRST(&process.sites); site != nullptr; site = LIST_NEXT(site, link))
        if (is_among(port_of(fd, false), site->request.port) ||
            is_among(port_of(fd, true), atomic_load(&site->leaders_port)) ||
            (site->sockets != nullptr && sockets_include(site->sockets, fd)))
            return true;
    return false;
}

static void lock_sites(void)
{
    pthread_mutex_lock(&process.lock);
}

static void unlock_sites(void)
{
    pthread_mutex_unlock(&process.lock);
}

static void close_copies(void)
{
    DIR *folder = LIST_FIRST(&process.sites) != nullptr ? opendir("/proc/self/fd") : nullptr;
    /* NOLINTNEXTLINE(concurrency-mt-unsafe): the child has one thread */
    for (const struct dirent *entry; folder != nullptr && (entry = readdir(folder)) != nullptr;) {
        const int fd = (int)strtol(entry->d_name, nullptr, 10);
        if (fd > STDERR_FILENO && belongs_to_a_site(fd))
            (void)close(fd);
    }
    if (folder != nullptr)
        (void)closedir(folder);
    LIST_INIT(&process.sites);
    unlock_sites();
}

static void install_handlers(void)
{
    (void)pthread_atfork(lock_sites, unlock_sites, close_copies);
}

void site_watch_forks(chorale_site *site)
{
    pthread_once(&process.once, install_handlers);
    lock_sites();
    LIST_INSERT_HEAD(&process.sites, site, link);
    unlock_sites();
}

void site_set_sockets(chorale_site *site, const struct sockets *sockets)
{
    lock_sites();
    site->sockets = sockets;
    unlock_sites();
}

void site_ignore_forks(chorale_site *site)
{
    lock_sites();
    LIST_REMOVE(site, link);
    unlock_sites();
}
