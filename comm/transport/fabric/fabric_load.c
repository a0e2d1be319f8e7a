/* fabric_load.c - loads libfabric on demand, and prepares the process: environment variables and limits. */
#define _GNU_SOURCE /* dlvsym */
#include <dlfcn.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/module.h"
#include "comm/bootstrap/job.h"
#include "comm/control/auth.h"
#include "comm/machine/variables.h"
#include "comm/transport/fabric/fabric_internal.h"

#define LIBRARY "libfabric.so.1"
#define OLDEST FI_VERSION(1, 11)
constexpr int DEFAULT_UNIVERSE = 256; /* libfabric's default for FI_UNIVERSE_SIZE is at least this */
constexpr int SMALLEST_UNIVERSE = 16;

static const char *const key_variables[] = {"FI_OPX_UUID", "FI_PSM2_UUID", "FI_PSM3_UUID"};

void fabric_set_environment(void)
{
    /* Otherwise the PSM library replaces the handlers of SIGTERM, SIGINT, SIGSEGV and others when it is loaded. */
    variable_set_default("IPATH_NO_BACKTRACE", "1");
    /* If a socket is full, libfabric would buffer the data and report it as sent. The data would leave only in our
     * next libfabric call, so the peer would stall while we compute. */
    variable_set_default("FI_NET_STAGING_SBUF_SIZE", "0");
    variable_set_default("FI_TCP_STAGING_SBUF_SIZE", "0");
    /* The default of 256 receives is too small for the window of a long path: see fabric_receive_limit(). */
    variable_set_default("FI_NET_RX_SIZE", "2048");
    variable_set_default("FI_TCP_RX_SIZE", "2048");
    /* Before Linux 5.13 and rdma-core 35, efa otherwise aborts a process that forks, as a data loader does. */
    variable_set_default("FI_EFA_FORK_SAFE", "1");
    /* After a fork, cxi's adapter could otherwise keep using pages that now belong only to the child (fi_cxi(7)). */
    variable_set_default("CXI_FORK_SAFE", "1");
    variable_set_default("CXI_FORK_SAFE_HP", "1");
}

bool fabric_propose_key(char key[FABRIC_KEY_BYTES])
{
    unsigned char bytes[16] = {};
    for (size_t i = 0; i < countof(key_variables); i++) {
        const char *value = getenv(key_variables[i]);
        if (value != nullptr && value[0] != '\0')
            return snprintf(key, FABRIC_KEY_BYTES, "%s", value) > 0;
    }
    (void)auth_random(bytes, sizeof bytes); /* A constant key works too, except beside another job. */
    for (size_t i = 0; i < sizeof bytes; i++)
        key += snprintf(key, 4, "%s%02x", i == 4 || i == 6 || i == 8 || i == 10 ? "-" : "", bytes[i]);
    return false;
}

void fabric_set_key(const char *key)
{
    for (size_t i = 0; i < countof(key_variables); i++)
        variable_set_default(key_variables[i], key);
}

void fabric_raise_memlock(void)
{
    struct rlimit limit;
    if (getrlimit(RLIMIT_MEMLOCK, &limit) != 0)
        return;
    limit.rlim_cur = limit.rlim_max;
    (void)setrlimit(RLIMIT_MEMLOCK, &limit);
}

enum status fabric_name_memlock(enum status status)
{
    struct rlimit limit;
    char message[FABRIC_REASON_BYTES];
    if (getrlimit(RLIMIT_MEMLOCK, &limit) != 0 || limit.rlim_cur == RLIM_INFINITY)
        return status;
    (void)snprintf(message, sizeof message, "%s", status_message());
    return fail(status, "%s; locked memory is limited to %llu KiB: set `ulimit -l unlimited` on every host", message,
                (unsigned long long)limit.rlim_cur >> 10);
}

/* ofi_rxm multiplies its completion queue by FI_UNIVERSE_SIZE, and the default exceeds what some adapters have.
 * libfabric reads the variable only once, so it must cover the largest job that this process may join. */
static void set_universe(const struct job *job)
{
    char text[16];
    const int known = job_universe(job), workers = known > job_size(job) ? known : job_size(job);
    (void)snprintf(text, sizeof text, "%d", workers > SMALLEST_UNIVERSE ? workers : SMALLEST_UNIVERSE);
    if (known > 0 || workers > DEFAULT_UNIVERSE)
        variable_set_default("FI_UNIVERSE_SIZE", text);
}

/* Bind the symbol version that libfabric 1.11 has, so that no later library can change the structs that we read. */
static bool find(void *handle, const char *name, const char *version, void *function)
{
    void *address = nullptr;
#ifdef __GLIBC__
    address = dlvsym(handle, name, version);
#else
    (void)version;
#endif
    if (address == nullptr)
        address = dlsym(handle, name);
    memcpy(function, &address, sizeof address);
    return address != nullptr;
}

static bool load_bundled(struct libfabric *fi)
{
    const struct module_request request = {.what = "libfabric",
                                           .file = "chorale-libfabric",
                                           .symbol = "chorale_libfabric",
                                           .version = FABRIC_MODULE_VERSION,
                                           .cure = ""};
    const void *table = nullptr;
    if (module_load(&request, &table) < 0)
        return false;
    *fi = ((const struct fabric_module *)table)->fi;
    return true;
}

/* The host's library comes first, because it has the site's providers.
 * The library is never unloaded, because its providers keep threads and handlers. */
enum status fabric_load(const struct job *job, struct libfabric *fi)
{
    char why[151];
    if (job != nullptr)
        set_universe(job);
    fabric_set_environment();
    void *handle = dlopen(LIBRARY, RTLD_NOW | RTLD_LOCAL);
    if (handle == nullptr || !find(handle, "fi_getinfo", "FABRIC_1.3", &fi->getinfo) ||
        !find(handle, "fi_dupinfo", "FABRIC_1.3", &fi->dupinfo) ||
        !find(handle, "fi_freeinfo", "FABRIC_1.3", &fi->freeinfo) ||
        !find(handle, "fi_fabric", "FABRIC_1.1", &fi->fabric) ||
        !find(handle, "fi_strerror", "FABRIC_1.0", &fi->strerror) ||
        !find(handle, "fi_version", "FABRIC_1.0", &fi->version))
        (void)snprintf(why, sizeof why, "%s", dlerror());
    else if (fi->version() < OLDEST)
        (void)snprintf(why, sizeof why, "version %u.%u is older than %u.%u", FI_MAJOR(fi->version()),
                       FI_MINOR(fi->version()), (unsigned)FI_MAJOR(OLDEST), (unsigned)FI_MINOR(OLDEST));
    else {
        /* Otherwise the EFA provider of 1.11.0 aborts every fork() after fi_getinfo(), even without an adapter. */
        if (fi->version() == FI_VERSION(1, 11))
            variable_set_default("RDMAV_FORK_SAFE", "1");
        return STATUS_OK;
    }
    if (load_bundled(fi))
        return STATUS_OK;
    (void)fail(STATUS_UNAVAILABLE, "cannot load libfabric: %s: install it (Debian: libfabric1)", why);
    return STATUS_UNAVAILABLE;
}

enum status fabric_version(struct text *text)
{
    struct libfabric fi;
    TRY(fabric_load(nullptr, &fi));
    text_addf(text, "%u.%u", FI_MAJOR(fi.version()), FI_MINOR(fi.version()));
    return text_check(text);
}
