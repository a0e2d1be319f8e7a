/* host.c - facts about this host. */
#define _GNU_SOURCE /* sched_getaffinity */
#include "comm/machine/host.h"

#include <errno.h>
#include <fcntl.h>
#include <ifaddrs.h>
#include <math.h>
#include <net/if.h>
#include <netdb.h>
#include <netinet/in.h>
#include <sched.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/file.h"
#include "base/hash.h"
#include "base/text.h"
#include "comm/machine/nccl_names.h"

#define SHARED_MEMORY "/dev/shm"
#define BOOT_ID "/proc/sys/kernel/random/boot_id"
constexpr int ENVIRONMENT_BYTES = 1 << 21; /* the usual ARG_MAX */

static uint64_t mix_link(uint64_t hash, const char *path)
{
    char target[128];
    ssize_t length = readlink(path, target, sizeof target);
    return length > 0 ? hash_bytes(hash, target, (size_t)length) : hash;
}

static uint64_t mix_name(uint64_t hash)
{
    char name[256] = {};
    return gethostname(name, sizeof name - 1) == 0 ? hash_bytes(hash, name, strlen(name)) : hash;
}

static uint64_t mix_given(uint64_t hash)
{
    static const char *const variables[] = {"CHORALE_NODE", "SLURM_NODEID"};
    for (size_t i = 0; i < countof(variables); i++) {
        const char *value = getenv(variables[i]);
        if (value != nullptr && value[0] != '\0')
            hash = hash_bytes(hash_bytes(hash, variables[i], strlen(variables[i])), value, strlen(value));
    }
    return hash;
}

/* If the boot id or a namespace cannot be read, the hashes are computed without it. */
void host_identify(struct host_identity *identity)
{
    char *boot = nullptr;
    size_t length = 0;
    struct stat folder;
    if (file_read(BOOT_ID, 1024, &boot, &length) == STATUS_OK && length > 0)
        identity->machine = hash_bytes(HASH_START, boot, length);
    else
        identity->machine = mix_given(mix_name(HASH_START));
    free(boot);
    uint64_t hash = mix_given(mix_name(identity->machine));
    identity->network = hash = mix_link(hash, "/proc/self/ns/net");
    hash = mix_link(hash, "/proc/self/ns/pid");
    if (stat(SHARED_MEMORY, &folder) == 0)
        hash = hash_bytes(hash, &folder.st_dev, sizeof folder.st_dev);
    identity->memory = hash;
}

#define EXITING 0x4ul           /* the kernel's PF_EXITING bit in the flags field of /proc/PID/stat */
#define KILLED (1ul << (9 - 1)) /* SIGKILL in the mask of pending signals */

bool host_process(long pid, struct host_process *process)
{
    char path[64], line[1024], *rest = nullptr;
    (void)snprintf(path, sizeof path, "/proc/%ld/stat", pid);
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return false;
    const ssize_t count = read(fd, line, sizeof line - 1);
    (void)close(fd);
    line[count > 0 ? count : 0] = '\0';
    const char *end = strrchr(line, ')'); /* skip the name in "PID (NAME) STATE PARENT GROUP ..." */
    if (end == nullptr || end[1] != ' ' || end[2] == '\0' || end[3] != ' ')
        return false;
    process->state = end[2];
    process->parent = strtol(end + 4, &rest, 10);
    process->group = strtol(rest, &rest, 10);
    unsigned long field[32] = {}; /* numbered as in proc(5) */
    for (int number = 6; number < 32; number++)
        field[number] = strtoul(rest, &rest, 10);
    process->dying = (field[9] & EXITING) != 0 || (field[31] & KILLED) != 0;
    return true;
}

bool host_process_has(long pid, const char *variable)
{
    char path[64], *all = nullptr;
    size_t length = 0;
    bool found = false;
    (void)snprintf(path, sizeof path, "/proc/%ld/environ", pid);
    if (file_read(path, ENVIRONMENT_BYTES, &all, &length) != STATUS_OK)
        return false;
    for (const char *at = all; at < all + length && !found; at += strlen(at) + 1)
        found = strncmp(at, variable, strlen(variable)) == 0;
    free(all);
    return found;
}

bool host_may_write(uint64_t bytes)
{
    struct rlimit limit;
    return getrlimit(RLIMIT_FSIZE, &limit) != 0 || limit.rlim_cur >= bytes;
}

uint64_t host_shared_memory(void)
{
    struct statvfs space;
    if (access(SHARED_MEMORY, W_OK | X_OK) != 0 || statvfs(SHARED_MEMORY, &space) != 0)
        return 0;
    return (uint64_t)space.f_bavail * space.f_frsize;
}

/* Returns the number after `key` in a file, times `unit`. Returns `missing` if no number is found there. */
static uint64_t number_in(const char *path, const char *key, uint64_t unit, uint64_t missing)
{
    char *text = nullptr;
    size_t length = 0;
    if (file_read(path, 65536, &text, &length) < 0)
        return missing;
    const char *at = strstr(text, key);
    char *end = nullptr;
    const unsigned long long number = at != nullptr ? strtoull(at + strlen(key), &end, 10) : 0;
    const bool found = at != nullptr && end != at + strlen(key);
    free(text);
    return found ? number * unit : missing;
}

/* ---- control groups ---- */

/* A cgroup hierarchy. `key` is the text that identifies its line in /proc/self/cgroup. `root` is its mount point. */
struct hierarchy {
    const char *key, *root;
};

/* Returns the tightest limit of this process's cgroup and its visible ancestors. */
static double least_above(const char *lines, const struct hierarchy *hierarchy, double (*granted)(const char *folder))
{
    char folder[4300];
    double least = INFINITY;
    const char *group = strstr(lines, hierarchy->key);
    if (group == nullptr)
        return least;
    group += strlen(hierarchy->key);
    (void)snprintf(folder, sizeof folder, "%s%.*s", hierarchy->root, (int)strcspn(group, "\n"), group);
    while (strstr(folder, "..") == nullptr && strlen(folder) >= strlen(hierarchy->root)) {
        least = fmin(least, granted(folder));
        *strrchr(folder, '/') = '\0';
    }
    return least;
}

/* Returns the tightest limit in any of the hierarchies, or INFINITY. */
static double least_granted(const struct hierarchy *hierarchies, size_t count, double (*granted)(const char *folder))
{
    char *lines = nullptr;
    size_t length = 0;
    double least = INFINITY;
    for (size_t i = 0; i < count; i++) /* a container can have its limits directly at the mount point */
        least = fmin(least, granted(hierarchies[i].root));
    if (file_read("/proc/self/cgroup", 65536, &lines, &length) < 0)
        return least;
    for (size_t i = 0; i < count; i++)
        least = fmin(least, least_above(lines, &hierarchies[i], granted));
    free(lines);
    return least;
}

/* ---- memory ---- */

static uint64_t group_number(const char *folder, const char *name, const char *key, uint64_t missing)
{
    char path[4400];
    (void)snprintf(path, sizeof path, "%s/%s", folder, name);
    return number_in(path, key, 1, missing);
}

/* Returns the bytes that a cgroup (v2 or v1) can still allocate. Inactive page cache counts as free. */
static double room_in(const char *folder)
{
    uint64_t limit = group_number(folder, "memory.max", "", UINT64_MAX), used, cached;
    if (limit != UINT64_MAX) {
        used = group_number(folder, "memory.current", "", 0);
        cached = group_number(folder, "memory.stat", "inactive_file ", 0);
    } else {
        limit = group_number(folder, "memory.limit_in_bytes", "", UINT64_MAX);
        used = group_number(folder, "memory.usage_in_bytes", "", 0);
        cached = group_number(folder, "memory.stat", "total_inactive_file ", 0);
    }
    const uint64_t firm = used > cached ? used - cached : 0;
    return limit == UINT64_MAX ? INFINITY : limit > firm ? (double)(limit - firm) : 0;
}

uint64_t host_memory_available(void)
{
    static const struct hierarchy hierarchies[] = {{"0::", "/sys/fs/cgroup"}, {":memory:", "/sys/fs/cgroup/memory"}};
    const uint64_t host = number_in("/proc/meminfo", "MemAvailable:", 1024, UINT64_MAX);
    const double room = least_granted(hierarchies, countof(hierarchies), room_in);
    const uint64_t least = room < (double)host ? (uint64_t)room : host;
    if (least == UINT64_MAX)
        return 0;
    return least > 0 ? least : 1; /* report 1 byte if memory is exhausted, because 0 means unknown */
}

/* ---- CPUs ---- */

bool host_cpus_has(const struct host_cpus *cpus, unsigned cpu)
{
    return cpu < HOST_CPUS && (cpus->word[cpu / 64] >> (cpu % 64) & 1) != 0;
}

void host_cpus_add(struct host_cpus *cpus, unsigned cpu)
{
    cpus->word[cpu / 64] |= UINT64_C(1) << (cpu % 64);
}

void host_cpus_allowed(struct host_cpus *cpus)
{
    cpu_set_t set;
    *cpus = (struct host_cpus){{0}};
    if (sched_getaffinity(0, sizeof set, &set) != 0)
        return;
    for (unsigned i = 0; i < HOST_CPUS && i < CPU_SETSIZE; i++)
        if (CPU_ISSET(i, &set))
            host_cpus_add(cpus, i);
}

enum status host_bind(const struct host_cpus *cpus)
{
    cpu_set_t set;
    CPU_ZERO(&set);
    for (unsigned i = 0; i < HOST_CPUS && i < CPU_SETSIZE; i++)
        if (host_cpus_has(cpus, i))
            CPU_SET(i, &set);
    if (sched_setaffinity(0, sizeof set, &set) == 0)
        return STATUS_OK;
    struct text text = {};
    host_cpus_describe(cpus, &text);
    const enum status status = fail(STATUS_UNAVAILABLE, "bind to CPUs %s: %s", text_string(&text), strerror(errno));
    text_release(&text);
    return status;
}

int host_cpus_count(const struct host_cpus *cpus)
{
    int count = 0;
    for (size_t i = 0; i < HOST_CPUS / 64; i++)
        count += __builtin_popcountll(cpus->word[i]);
    return count;
}

bool host_cpus_equal(const struct host_cpus *a, const struct host_cpus *b)
{
    return memcmp(a, b, sizeof *a) == 0;
}

void host_cpus_join(struct host_cpus *into, const struct host_cpus *from)
{
    for (size_t i = 0; i < HOST_CPUS / 64; i++)
        into->word[i] |= from->word[i];
}

void host_cpus_describe(const struct host_cpus *cpus, struct text *text)
{
    const char *comma = "";
    for (unsigned i = 0; i < HOST_CPUS; i++) {
        const unsigned first = i;
        if (!host_cpus_has(cpus, i))
            continue;
        while (host_cpus_has(cpus, i + 1))
            i++;
        text_addf(text, "%s%u", comma, first);
        if (i > first)
            text_addf(text, "-%u", i);
        comma = ",";
    }
}

/* Returns a cgroup's quota in CPUs. Unlimited is written as "max" in v2 and as -1 in v1. */
static double quota_in(const char *folder)
{
    char path[4400], *text = nullptr, *end = nullptr;
    size_t length = 0;
    double quota = 0, period = 0;
    (void)snprintf(path, sizeof path, "%s/cpu.max", folder);
    if (file_read(path, 256, &text, &length) == STATUS_OK) {
        quota = strtod(text, &end);
        period = strtod(end, nullptr);
        free(text);
    } else {
        const uint64_t units = group_number(folder, "cpu.cfs_quota_us", "", 0);
        quota = units < INT64_MAX ? (double)units : 0;
        period = (double)group_number(folder, "cpu.cfs_period_us", "", 0);
    }
    return quota > 0 && period > 0 ? quota / period : INFINITY;
}

double host_cpu_quota(void)
{
    static const struct hierarchy hierarchies[] = {
        {"0::", "/sys/fs/cgroup"}, {":cpu:", "/sys/fs/cgroup/cpu"}, {":cpu,cpuacct:", "/sys/fs/cgroup/cpu"}};
    const double least = least_granted(hierarchies, countof(hierarchies), quota_in);
    return isinf(least) ? 0 : least;
}

int host_cores(void)
{
    struct host_cpus cpus;
    host_cpus_allowed(&cpus);
    const long online = sysconf(_SC_NPROCESSORS_ONLN);
    const double quota = host_cpu_quota();
    int cores = host_cpus_count(&cpus);
    if (cores == 0)
        cores = online > 0 ? (int)online : 1;
    return quota > 0 && quota < cores ? (int)ceil(quota) : cores;
}

/* Returns false unless the entry has an address of `family`. */
static bool address_text(const struct ifaddrs *entry, int family, char text[HOST_ADDRESS_BYTES])
{
    const socklen_t length = family == AF_INET ? sizeof(struct sockaddr_in) : sizeof(struct sockaddr_in6);
    return entry->ifa_addr != nullptr && entry->ifa_addr->sa_family == family &&
           getnameinfo(entry->ifa_addr, length, text, HOST_ADDRESS_BYTES, nullptr, 0, NI_NUMERICHOST) == 0;
}

static bool find_address(const struct ifaddrs *list, const char *interface, int family, char *text)
{
    for (; list != nullptr; list = list->ifa_next)
        if (strcmp(list->ifa_name, interface) == 0 && address_text(list, family, text))
            return true;
    return false;
}

static enum status unknown_interface(const struct ifaddrs *list, const char *interface)
{
    struct text names = {};
    for (; list != nullptr; list = list->ifa_next)
        if (list->ifa_addr != nullptr && list->ifa_addr->sa_family == AF_INET)
            text_addf(&names, " %s", list->ifa_name);
    enum status status = fail(STATUS_USAGE, "interface %s: not found, or it has no address; this host has:%s",
                              interface, text_string(&names));
    text_release(&names);
    return status;
}

enum status host_interface_address(const char *interface, char address[HOST_ADDRESS_BYTES])
{
    struct ifaddrs *list;
    if (getifaddrs(&list) != 0)
        return fail(STATUS_IO, "cannot list the network interfaces: %s", strerror(errno));
    enum status status = STATUS_OK;
    if (!find_address(list, interface, AF_INET, address) && !find_address(list, interface, AF_INET6, address))
        status = unknown_interface(list, interface);
    freeifaddrs(list);
    return status;
}

bool host_address_interface(const char *address, char interface[HOST_INTERFACE_BYTES])
{
    struct ifaddrs *list = nullptr;
    char text[HOST_ADDRESS_BYTES];
    interface[0] = '\0';
    if (getifaddrs(&list) != 0)
        return false;
    for (const struct ifaddrs *at = list; at != nullptr && interface[0] == '\0'; at = at->ifa_next) {
        if (!address_text(at, AF_INET, text) && !address_text(at, AF_INET6, text))
            continue;
        text[strcspn(text, "%")] = '\0';
        if (strcmp(text, address) == 0)
            (void)snprintf(interface, HOST_INTERFACE_BYTES, "%s", at->ifa_name);
    }
    freeifaddrs(list);
    return interface[0] != '\0';
}

/* `names` is NULL, or a list in NCCL's syntax. */
static bool find_outward(const struct ifaddrs *list, const char *names, int family, char *address)
{
    for (; list != nullptr; list = list->ifa_next) {
        const bool is_outward = (list->ifa_flags & IFF_UP) != 0 && (list->ifa_flags & IFF_LOOPBACK) == 0;
        const bool is_allowed = names == nullptr || nccl_names_allow(names, list->ifa_name, 1);
        if (is_outward && is_allowed && find_address(list, list->ifa_name, family, address) &&
            strchr(address, '%') == nullptr) /* not link-local */
            return true;
    }
    return false;
}

static enum status outward_address(const char *names, char address[HOST_ADDRESS_BYTES])
{
    struct ifaddrs *list;
    if (getifaddrs(&list) != 0)
        return fail(STATUS_IO, "interfaces: %s", strerror(errno));
    const bool found = find_outward(list, names, AF_INET, address) || find_outward(list, names, AF_INET6, address);
    freeifaddrs(list);
    return found ? STATUS_OK : fail(STATUS_UNAVAILABLE, "interfaces: only loopback has an address");
}

enum status host_outward_address(char address[HOST_ADDRESS_BYTES])
{
    return outward_address(nullptr, address);
}

bool host_nccl_address(char address[HOST_ADDRESS_BYTES])
{
    const char *names = getenv("NCCL_SOCKET_IFNAME");
    return names != nullptr && names[0] != '\0' && outward_address(names, address) == STATUS_OK;
}
