/* run.h - what a log of nccl-tests says about a run besides its times: its hosts, its GPU and its channels.
 *
 * A run belongs to the list of measurements whose rows point to it. The functions keep no state. */
#ifndef CHORALE_SIM_LOGS_RUN_H
#define CHORALE_SIM_LOGS_RUN_H

#include <stddef.h>
#include <stdint.h>

enum { HOST_NAME_BYTES = 64, GPU_NAME_BYTES = 96 };

struct logged_host {
    uint64_t hash;              /* of the whole name */
    char name[HOST_NAME_BYTES]; /* may be cut off; has only letters, digits and "._-" */
};

/* The channels that receive from another node, and not by sockets. Both counts are 0 without NCCL's debug lines. */
struct channels {
    int receiving;
    int without_gdr; /* Their data passes through host memory, for lack of GPUDirect RDMA. */
};

struct logged_run {
    struct logged_host *host; /* in the order of their names */
    size_t hosts;             /* 0 unless the log lists all ranks */
    uint64_t hosts_hash;      /* equal for equal sets of hosts */
    char gpu[GPU_NAME_BYTES]; /* empty if the log does not name it */
    struct channels channels;
};

struct logged_host logged_host_of(const char *name);
/* Sort the run's hosts, and set `hosts_hash`. */
void logged_run_sort_hosts(struct logged_run *run);
bool logged_run_has_host(const struct logged_run *run, const struct logged_host *host);
/* A name can be cut off, so it also matches a longer one that contains it. An empty name matches all. */
bool gpu_names_match(const char *a, const char *b);

#endif
