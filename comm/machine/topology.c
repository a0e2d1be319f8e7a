/* topology.c - reading the CPU topology and dividing cores among workers. */
#include "comm/machine/topology.h"

#include <stddef.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"

#ifdef CHORALE_HWLOC
#include <hwloc.h>
#endif

static void add_core(struct topology *topology, const struct topology_core *core)
{
    if (host_cpus_count(&core->cpus) > 0)
        topology->core[topology->cores++] = *core;
}

#ifdef CHORALE_HWLOC

const char *topology_library(void)
{
    return CHORALE_HWLOC;
}

static void read_core(struct topology *topology, hwloc_topology_t machine, hwloc_obj_t object,
                      const struct host_cpus *allowed)
{
    struct topology_core core = {.socket = 0};
    const hwloc_obj_t package = hwloc_get_ancestor_obj_by_type(machine, HWLOC_OBJ_PACKAGE, object);
    core.socket = package != nullptr ? (int)package->logical_index : 0;
    core.numa = hwloc_bitmap_first(object->nodeset);
    for (int cpu = hwloc_bitmap_first(object->cpuset); cpu >= 0 && cpu < HOST_CPUS;
         cpu = hwloc_bitmap_next(object->cpuset, cpu))
        if (host_cpus_has(allowed, (unsigned)cpu))
            host_cpus_add(&core.cpus, (unsigned)cpu);
    add_core(topology, &core);
}

/* Point HWLOC_PLUGINS_PATH at a folder without plugins, so that hwloc does not load OpenCL, X11 and the like. */
static int load_machine(hwloc_topology_t *machine)
{
    static const char variable[] = "HWLOC_PLUGINS_PATH";
    const char *was = getenv(variable); /* NOLINT(concurrency-mt-unsafe): see the header */
    if (was == nullptr && setenv(variable, "/", 1) != 0)
        return -1;
    const int failed = hwloc_topology_init(machine);
    if (was == nullptr)
        (void)unsetenv(variable);
    if (failed == 0 && hwloc_topology_load(*machine) == 0)
        return 0;
    if (failed == 0)
        hwloc_topology_destroy(*machine);
    return -1;
}

static void read_cores(struct topology *topology, const struct host_cpus *allowed)
{
    hwloc_topology_t machine;
    hwloc_obj_t object = nullptr;
    if (load_machine(&machine) != 0)
        return;
    const bool cores = hwloc_get_nbobjs_by_type(machine, HWLOC_OBJ_CORE) > 0;
    while ((object = hwloc_get_next_obj_by_type(machine, cores ? HWLOC_OBJ_CORE : HWLOC_OBJ_PU, object)) != nullptr)
        if (topology->cores < HOST_CPUS)
            read_core(topology, machine, object, allowed);
    hwloc_topology_destroy(machine);
}

static bool meets(hwloc_obj_t object, const struct host_cpus *cpus)
{
    for (int cpu = hwloc_bitmap_first(object->cpuset); cpu >= 0 && cpu < HOST_CPUS;
         cpu = hwloc_bitmap_next(object->cpuset, cpu))
        if (host_cpus_has(cpus, (unsigned)cpu))
            return true;
    return false;
}

static uint8_t distance_of(hwloc_topology_t machine, const struct host_cpus *cpus, const struct topology_pci *pci)
{
    hwloc_obj_t object =
        pci->known ? hwloc_get_pcidev_by_busid(machine, pci->domain, pci->bus, pci->device, pci->function) : nullptr;
    if (object == nullptr || meets(object = hwloc_get_non_io_ancestor_obj(machine, object), cpus))
        return TOPOLOGY_NEAR;
    object = hwloc_get_ancestor_obj_by_type(machine, HWLOC_OBJ_PACKAGE, object);
    return object != nullptr && meets(object, cpus) ? TOPOLOGY_SAME_SOCKET : TOPOLOGY_FAR;
}

/* Libraries call this too, so it cannot use load_machine(). hwloc's plugins stay idle unless OS devices are wanted. */
void topology_distances(const struct host_cpus *cpus, const struct topology_pci *devices, int count, uint8_t *distance)
{
    hwloc_topology_t machine;
    memset(distance, TOPOLOGY_NEAR, (size_t)count);
    if (hwloc_topology_init(&machine) != 0)
        return;
#if HWLOC_API_VERSION >= 0x20000
    (void)hwloc_topology_set_type_filter(machine, HWLOC_OBJ_PCI_DEVICE, HWLOC_TYPE_FILTER_KEEP_ALL);
    (void)hwloc_topology_set_flags(machine, HWLOC_TOPOLOGY_FLAG_WHOLE_SYSTEM); /* also the CPUs outside our cgroup */
#endif
    if (hwloc_topology_load(machine) == 0)
        for (int i = 0; i < count; i++)
            distance[i] = distance_of(machine, cpus, &devices[i]);
    hwloc_topology_destroy(machine);
}

#else

const char *topology_library(void)
{
    return nullptr;
}

void topology_distances(const struct host_cpus *, const struct topology_pci *, int count, uint8_t *distance)
{
    memset(distance, TOPOLOGY_NEAR, (size_t)count);
}

#endif

static void add_rest(struct topology *topology, const struct host_cpus *allowed)
{
    struct host_cpus known = {{0}};
    for (int i = 0; i < topology->cores; i++)
        host_cpus_join(&known, &topology->core[i].cpus);
    for (unsigned cpu = 0; cpu < HOST_CPUS && topology->cores < HOST_CPUS; cpu++) {
        struct topology_core core = {.socket = 0};
        if (host_cpus_has(allowed, cpu) && !host_cpus_has(&known, cpu))
            host_cpus_add(&core.cpus, cpu);
        add_core(topology, &core);
    }
}

/* Renumber the cores' socket or NUMA ids (at byte offset `field`) as 0, 1, 2 ... Returns the number of distinct ids. */
static int renumber(struct topology *topology, size_t field)
{
    int count = 0;
    int was[HOST_CPUS];
    for (int i = 0; i < topology->cores; i++) {
        int *number = (int *)(void *)((char *)&topology->core[i] + field);
        int k = 0;
        while (k < count && was[k] != *number)
            k++;
        if (k == count)
            was[count++] = *number;
        *number = k;
    }
    return count;
}

enum status topology_read(const struct host_cpus *allowed, struct topology *topology)
{
    *topology = (struct topology){.cores = 0};
    TRY(NEW(topology->core, HOST_CPUS));
#ifdef CHORALE_HWLOC
    read_cores(topology, allowed);
#endif
    add_rest(topology, allowed);
    topology->sockets = renumber(topology, offsetof(struct topology_core, socket));
    topology->numas = renumber(topology, offsetof(struct topology_core, numa));
    return STATUS_OK;
}

void topology_release(struct topology *topology)
{
    free(topology->core);
    *topology = (struct topology){.core = nullptr};
}

static const char *why_not(const struct bind_request *request, const struct topology *topology)
{
    const int wanted = request->size * request->threads;
    if (request->by_openmp)
        return "OpenMP's variables place threads";
    if (request->bound)
        return "bound by the launcher";
    if (request->size == 1)
        return "alone";
    if (wanted > topology->cores)
        return "fewer cores than threads";
    if (request->quota > 0 && request->quota < wanted)
        return "CPU quota is below the thread count";
    if (2 * wanted <= topology->cores)
        return "half of the cores or more are free";
    return nullptr;
}

static void assign_cores(const struct bind_request *request, const struct topology *topology, struct host_cpus *cpus)
{
    const int first = request->rank * topology->cores / request->size;
    const int end = (request->rank + 1) * topology->cores / request->size;
    for (int i = first; i < end; i++)
        host_cpus_join(cpus, &topology->core[i].cpus);
}

static void assign_socket(const struct bind_request *request, const struct topology *topology, struct host_cpus *cpus)
{
    const int socket = request->rank * topology->sockets / request->size;
    for (int i = 0; i < topology->cores; i++)
        if (topology->core[i].socket == socket)
            host_cpus_join(cpus, &topology->core[i].cpus);
}

enum status bind_plan(const struct bind_request *request, const struct topology *topology, struct host_cpus *cpus,
                      const char **why)
{
    *cpus = (struct host_cpus){{0}};
    *why = "disabled by --bind=none";
    if (request->bind == BIND_NONE)
        return STATUS_OK;
    *why = "the machine has too many CPUs";
    if (topology->cores == 0)
        return STATUS_OK;
    *why = request->bind == BIND_AUTO ? why_not(request, topology) : nullptr;
    if (*why != nullptr)
        return STATUS_OK;
    if (request->bind == BIND_SOCKET) {
        assign_socket(request, topology, cpus);
        return STATUS_OK;
    }
    if (request->size > topology->cores)
        return fail(STATUS_REFUSED, "--bind=core: %d workers share %d core%s: use --bind=none or fewer workers",
                    request->size, topology->cores, plural((size_t)topology->cores));
    assign_cores(request, topology, cpus);
    return STATUS_OK;
}

int bind_threads(const struct topology *topology, int sharers, double quota)
{
    const int cores = topology->cores > 0 ? topology->cores : host_cores();
    const double time = quota > 0 && quota < cores ? quota : cores;
    const int share = (int)(time / sharers);
    return share > 1 ? share : 1;
}
