/* rdma.h - this host's RDMA adapters, as the kernel lists them in /sys/class/infiniband and /sys/class/cxi.
 *
 * SYSFS_PATH replaces /sys, as it does for libibverbs. */
#ifndef CHORALE_COMM_RDMA_H
#define CHORALE_COMM_RDMA_H

#include "base/memory.h"
#include "comm/machine/topology.h"

enum rdma_kind { RDMA_VERBS /* also Omni-Path */, RDMA_EFA, RDMA_SLINGSHOT };

struct rdma_device {
    char name[64]; /* such as "mlx5_0" or "cxi0" */
    enum rdma_kind kind;
    bool active;       /* one of its ports is active */
    int port;          /* the first active one, from 1; 0 = none */
    double bits_per_s; /* of the first active port, which is the one that libfabric describes; 0 = unknown */
    struct topology_pci pci;
};

/* List the adapters by name, those of Slingshot first. `region` owns the result. A host without the folders has none.
 * Thread-safe. */
enum status rdma_devices(struct region *region, struct rdma_device **devices, size_t *count);
/* True if the IP interface, such as "ib0" or "hsn0", belongs to this adapter. Thread-safe. */
bool rdma_has_interface(const char *device, const char *interface);

#endif
