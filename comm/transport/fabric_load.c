/* fabric_load.c - loads libfabric on demand, and sets its environment variables first. */
#define _GNU_SOURCE /* environ, MAP_ANONYMOUS */
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/module.h"
#include "comm/transport/fabric_internal.h"

#define LIBRARY "libfabric.so.1"
#define OLDEST FI_VERSION(1, 11)
#define DEFAULT_UNIVERSE 256 /* libfabric's default for FI_UNIVERSE_SIZE */

/* Like setenv(name, value, 0), but safe while other threads call getenv(). setenv() may free the list that they are
 * reading. This function publishes a longer copy instead, which lasts as long as the process. */
static void set_default(const char *name, const char *value)
{
    while (getenv(name) == NULL) {
        char **old = __atomic_load_n(&environ, __ATOMIC_ACQUIRE);
        size_t count = 0;
        while (old != NULL && old[count] != NULL)
            count++;
        const size_t length = strlen(name) + strlen(value) + sizeof "=", bytes = (count + 2) * sizeof *old + length;
        char **list = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        if (list == MAP_FAILED)
            return; /* Loading libfabric will fail too, and report it. */
        for (size_t i = 0; i < count; i++)
            list[i] = old[i];
        list[count] = (char *)(list + count + 2);
        (void)snprintf(list[count], length, "%s=%s", name, value);
        if (__atomic_compare_exchange_n(&environ, &old, list, false, __ATOMIC_RELEASE, __ATOMIC_RELAXED))
            return;
        (void)munmap(list, bytes);
    }
}

void fabric_set_environment(void)
{
    /* Otherwise the PSM library replaces the handlers of SIGTERM, SIGINT, SIGSEGV and others when it is loaded. */
    set_default("IPATH_NO_BACKTRACE", "1");
    /* If a socket is full, libfabric would buffer the data and report it as sent. The data would leave only in our
     * next libfabric call, so the peer would stall while we compute. */
    set_default("FI_NET_STAGING_SBUF_SIZE", "0");
    set_default("FI_TCP_STAGING_SBUF_SIZE", "0");
}

static bool find(void *handle, const char *name, void *function)
{
    void *address = dlsym(handle, name);
    memcpy(function, &address, sizeof address);
    return address != NULL;
}

static bool load_bundled(struct libfabric *fi)
{
    const struct module_request request = {.what = "libfabric",
                                           .file = "chorale-libfabric",
                                           .symbol = "chorale_libfabric",
                                           .version = FABRIC_MODULE_VERSION,
                                           .cure = ""};
    const void *table = NULL;
    if (module_load(&request, &table) < 0)
        return false;
    *fi = ((const struct fabric_module *)table)->fi;
    return true;
}

/* The host's library comes first, because it has the site's providers.
 * The library is never unloaded, because its providers keep threads and handlers. */
enum status fabric_load(int workers, struct libfabric *fi)
{
    char universe[16], why[151];
    (void)snprintf(universe, sizeof universe, "%d", workers);
    if (workers > DEFAULT_UNIVERSE)
        set_default("FI_UNIVERSE_SIZE", universe);
    fabric_set_environment();
    void *handle = dlopen(LIBRARY, RTLD_NOW | RTLD_LOCAL);
    if (handle == NULL || !find(handle, "fi_getinfo", &fi->getinfo) || !find(handle, "fi_dupinfo", &fi->dupinfo) ||
        !find(handle, "fi_freeinfo", &fi->freeinfo) || !find(handle, "fi_fabric", &fi->fabric) ||
        !find(handle, "fi_strerror", &fi->strerror) || !find(handle, "fi_version", &fi->version))
        (void)snprintf(why, sizeof why, "%s", dlerror());
    else if (fi->version() < OLDEST)
        (void)snprintf(why, sizeof why, "version %u.%u is older than %u.%u", FI_MAJOR(fi->version()),
                       FI_MINOR(fi->version()), (unsigned)FI_MAJOR(OLDEST), (unsigned)FI_MINOR(OLDEST));
    else
        return STATUS_OK;
    if (load_bundled(fi))
        return STATUS_OK;
    (void)fail(STATUS_UNAVAILABLE, "cannot load libfabric: %s: install it (Debian: libfabric1)", why);
    return STATUS_UNAVAILABLE;
}

enum status fabric_version(struct text *text)
{
    struct libfabric fi;
    TRY(fabric_load(1, &fi));
    text_addf(text, "%u.%u", FI_MAJOR(fi.version()), FI_MINOR(fi.version()));
    return text_check(text);
}
