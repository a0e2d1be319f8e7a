/* rdma.h - this host's RDMA adapters, as the kernel lists them in /sys/class/infiniband.
 *
 * SYSFS_PATH replaces /sys, as it does for libibverbs. */
#ifndef CHORALE_COMM_RDMA_H
#define CHORALE_COMM_RDMA_H

#include "base/memory.h"
#include "comm/machine/topology.h"

struct rdma_device {
    char name[64];     /* such as "mlx5_0" */
    bool active;       /* one of its ports is active */
    int port;          /* the first active one, from 1; 0 = none */
    double bits_per_s; /* of the first active port, which is the one that libfabric describes; 0 = unknown */
    struct topology_pci pci;
};

/* List the adapters by name. `region` owns the result. A host without the folder has none. Thread-safe. */
enum status rdma_devices(struct region *region, struct rdma_device **devices, size_t *count) MUST_CHECK;
/* True if the IP interface, such as "ib0", belongs to this adapter. Thread-safe. */
bool rdma_has_interface(const char *device, const char *interface);

#endif
