/* topology.h - CPU topology, distances to PCI devices, and the binding of workers to cores.
 *
 * In a build without hwloc, every CPU counts as one core and all cores as one socket.
 */
#ifndef CHORALE_COMM_TOPOLOGY_H
#define CHORALE_COMM_TOPOLOGY_H

#include "base/status.h"
#include "comm/machine/host.h"

struct topology_core {
    struct host_cpus cpus; /* the core's hardware threads, within the affinity mask */
    int socket, numa;      /* renumbered from 0 within this topology */
};

struct topology {
    int cores, sockets, numas;
    struct topology_core *core; /* in hwloc's logical order */
};

/* hwloc's version ("2.9.0"), or NULL. */
const char *topology_library(void);

/* Find the cores that have a CPU in `allowed`. A CPU unknown to hwloc counts as one core. This function calls setenv(),
 * so other threads must not call getenv() meanwhile. Release the result with topology_release(). */
enum status topology_read(const struct host_cpus *allowed, struct topology *topology);
void topology_release(struct topology *topology);

struct topology_pci {
    bool known;
    unsigned domain, bus, device, function;
};

enum { TOPOLOGY_NEAR, TOPOLOGY_SAME_SOCKET, TOPOLOGY_FAR };

/* Set the distance from the nearest of `cpus` to each device. A device that hwloc cannot place counts as TOPOLOGY_NEAR.
 * Thread-safe. */
void topology_distances(const struct host_cpus *cpus, const struct topology_pci *devices, int count, uint8_t *distance);

enum bind {
    BIND_AUTO,  /* BIND_CORE or BIND_NONE, as chosen by bind_plan() */
    BIND_NONE,  /* keep the inherited affinity mask */
    BIND_CORE,  /* divide all cores among the workers */
    BIND_SOCKET /* bind each worker to a whole socket; workers can share a socket */
};

struct bind_request {
    enum bind bind;
    int rank, size; /* this worker's index among the local workers that share its affinity mask, and their number */
    int threads;    /* compute threads per worker */
    double quota;   /* from host_cpu_quota() */
    bool bound;     /* the local workers already have different affinity masks */
    bool by_openmp; /* OpenMP's environment variables already bind threads */
};

/* Choose the worker's CPUs. If the worker should stay unbound, *cpus is empty and *why holds the reason. BIND_AUTO
 * binds only jobs that need more than half of the cores, without oversubscribing them. Smaller jobs stay unbound,
 * because two of them on one host would pick the same cores. BIND_AUTO never overrides a binding made by the launcher
 * or OpenMP. BIND_CORE fails with STATUS_REFUSED if workers outnumber cores. */
enum status bind_plan(const struct bind_request *request, const struct topology *topology, struct host_cpus *cpus,
                      const char **why);

/* Returns the default number of threads per worker: `min(cores, quota) / sharers`, but at least 1. */
int bind_threads(const struct topology *topology, int sharers, double quota);

#endif
