/* host.h - queries about this host: identity, processes, CPUs, memory and network interfaces. */
#ifndef CHORALE_COMM_HOST_H
#define CHORALE_COMM_HOST_H

#include <stdint.h>

#include "base/status.h"
#include "base/text.h"

/* Workers compare these hashes to find out whether they share a host. Workers with different values of CHORALE_NODE or
 * SLURM_NODEID always get different `memory` and `network` hashes. */
struct host_identity {
    uint64_t memory;  /* equal for processes that share /dev/shm and a pid namespace */
    uint64_t network; /* equal for processes that share a loopback interface */
    uint64_t machine; /* equal for processes that share a kernel, even across containers */
};
void host_identify(struct host_identity *identity);

/* Fields of /proc/PID/stat. host_process() returns false if the process does not exist or is hidden. */
struct host_process {
    char state; /* 'T': stopped, 'Z' and 'X': dead */
    bool dying; /* the process is exiting or has a pending SIGKILL */
    long parent, group;
};
bool host_process(long pid, struct host_process *process);
/* Returns true if the process's initial environment is readable and has an entry that starts with `variable`. */
bool host_process_has(long pid, const char *variable);

/* A set of CPUs (hardware threads), indexed as in the kernel. */
constexpr int HOST_CPUS = 1024;
struct host_cpus {
    uint64_t word[HOST_CPUS / 64];
};
/* Get the calling thread's affinity mask. The set is empty if the machine has more than HOST_CPUS. */
void host_cpus_allowed(struct host_cpus *cpus);
/* Bind the calling thread, and threads that it starts later, to `cpus`. Returns STATUS_UNAVAILABLE on failure. */
enum status host_bind(const struct host_cpus *cpus);
bool host_cpus_has(const struct host_cpus *cpus, unsigned cpu);
void host_cpus_add(struct host_cpus *cpus, unsigned cpu); /* cpu < HOST_CPUS */
int host_cpus_count(const struct host_cpus *cpus);
bool host_cpus_equal(const struct host_cpus *a, const struct host_cpus *b);
void host_cpus_join(struct host_cpus *into, const struct host_cpus *from);
void host_cpus_describe(const struct host_cpus *cpus, struct text *text); /* "0-3,8" */
/* The tightest cgroup CPU quota (v1 or v2) of this process, in CPUs; 0 = unlimited. */
double host_cpu_quota(void);
int host_cores(void); /* CPUs in the affinity mask, capped by the quota; at least 1 */

/* Returns true if `ulimit -f` allows a file of this size. The limit also applies to shared memory. */
bool host_may_write(uint64_t bytes);
uint64_t host_shared_memory(void); /* free bytes in /dev/shm; 0 if it is missing or not writable */
/* Bytes that can be allocated without swapping, within the limits of the container (cgroup v1 and v2); 0: unknown. */
uint64_t host_memory_available(void);

constexpr int HOST_ADDRESS_BYTES = 64; /* enough for any numeric address */

/* Get an interface's address, preferring IPv4. On STATUS_USAGE the message lists the available interfaces. */
enum status host_interface_address(const char *interface, char address[HOST_ADDRESS_BYTES]);

/* Find the interface that has this address. Returns false and an empty name if no interface has it. */
constexpr int HOST_INTERFACE_BYTES = 32;
bool host_address_interface(const char *address, char interface[HOST_INTERFACE_BYTES]);

/* Get the first active non-loopback interface's address, preferring IPv4. Returns STATUS_UNAVAILABLE if none exists. */
enum status host_outward_address(char address[HOST_ADDRESS_BYTES]);
/* The same among the interfaces that NCCL_SOCKET_IFNAME allows. Returns false if it is unset, or allows none of them. */
bool host_nccl_address(char address[HOST_ADDRESS_BYTES]);

#endif
