/* fabric_internal.h - shared by fabric.c (messages), fabric_choose.c (choice of provider), fabric_open.c
 * (set-up) and fabric_load.c. */
#ifndef CHORALE_COMM_FABRIC_INTERNAL_H
#define CHORALE_COMM_FABRIC_INTERNAL_H

#include <rdma/fabric.h>
#include <rdma/fi_domain.h>
#include <rdma/fi_endpoint.h>
#include <rdma/fi_eq.h>

#include "comm/machine/host.h"
#include "comm/transport/node.h"
#include "comm/transport/transport.h"

#define FABRIC_NAME_BYTES 64

/* The exported functions that we need. All other fi_*() calls are inline functions of libfabric's headers. */
struct libfabric {
    __typeof__(fi_getinfo) *getinfo;
    __typeof__(fi_dupinfo) *dupinfo;
    __typeof__(fi_freeinfo) *freeinfo;
    __typeof__(fi_fabric) *fabric;
    __typeof__(fi_strerror) *strerror;
    __typeof__(fi_version) *version;
};

/* The table of the module that a self-contained wheel has in place of the host's libfabric. */
#define FABRIC_MODULE_VERSION 1
struct fabric_module {
    unsigned version;
    struct libfabric fi;
};

enum fabric_family {
    FAMILY_SHARED_MEMORY, /* one host, /dev/shm */
    FAMILY_IP,            /* sockets: an interface can be chosen */
    FAMILY_DEVICE         /* RDMA adapters: the provider picks the interface */
};

struct fabric_choice {
    const char *name;     /* the value of --transport */
    const char *provider; /* libfabric's name */
    enum fabric_family family;
    size_t eager_limit, segment;
    unsigned window, ahead;
    bool with_node; /* use our own shared memory (node.h) inside each node */
};

/* A summary of all workers' hosts. */
struct fabric_survey {
    int without_shm;  /* a worker that lacks the `shm` provider, or -1 */
    int limited;      /* a worker whose file size limit is too low for shm, or -1 */
    int elsewhere;    /* a worker that shares no memory with worker 0, or -1 */
    bool one_network; /* all workers reach each other on the loopback interface */
    bool all_net;     /* all workers have the `net` provider; false if the request rules out TCP */
    uint64_t shared_memory;
    char without[200]; /* why --transport=auto did not choose shm for a single-host job, or "" */
};

struct fabric {
    struct transport transport; /* must be first */
    struct libfabric fi;
    enum fabric_family family;
    bool crowded;                                             /* this host has more workers than cores */
    bool sleeps;                                              /* the completion queue supports blocking reads */
    bool cma;                                                 /* shm can use cross-memory attach (a single copy) */
    char name[FABRIC_NAME_BYTES], network[FABRIC_NAME_BYTES]; /* storage for the names in `transport` */
    char provider[FABRIC_NAME_BYTES], address[HOST_ADDRESS_BYTES];
    char interface[HOST_INTERFACE_BYTES]; /* the interface of `address`, or "" if unknown */
    char without[200];                    /* why --transport=auto did not choose shm, or "" */
    char nodes[64];                       /* workers per node with shm+tcp, such as "2+1+1+2"; truncated if too long */
    struct fi_info *info;
    struct fid_fabric *fabric;
    struct fid_domain *domain;
    struct fid_av *av;
    struct fid_cq *cq;
    struct fid_ep *endpoint;
    fi_addr_t *peers;                  /* by rank */
    struct fi_cq_tagged_entry stashed; /* a completion that wait() read, kept for progress() */
    bool stash_full;
};

extern const struct transport_ops fabric_ops;

/* Load libfabric for a job of this size, or return STATUS_UNAVAILABLE. */
enum status fabric_load(int workers, struct libfabric *fi) MUST_CHECK;

/* Call fi_getinfo() for a provider and an optional source address. Returns STATUS_UNAVAILABLE if nothing matches.
 * Release the list with fi_freeinfo(). */
enum status fabric_query(const struct libfabric *fi, const char *provider, const char *source,
                         struct fi_info **list) MUST_CHECK;

/* Load libfabric and choose the provider. This is collective, and all workers get the same result. */
enum status fabric_choose(const struct fabric_request *request, struct libfabric *fi, struct fabric_choice *choice,
                          struct fabric_survey *survey) MUST_CHECK;

#endif
