/* fabric_inventory.h - this host's adapters for one provider: which of them a job may use, and why not the others. */
#ifndef CHORALE_COMM_FABRIC_INVENTORY_H
#define CHORALE_COMM_FABRIC_INVENTORY_H

#include "base/memory.h"
#include "comm/machine/topology.h"
#include "comm/transport/fabric/fabric_internal.h"

/* How far an entry got in the selection. Each value but the last is a reason to leave it out. */
enum fate {
    FATE_HIDDEN,
    FATE_UNSUPPORTED,
    FATE_DOWN,
    FATE_EXCLUDED,
    FATE_SLOWER,
    FATE_OTHER_ADDRESS,
    FATE_SPARE,
    FATE_FAILED,
    FATE_USED
};

/* An entry of libfabric's list. verbs has one for each address of a device. */
struct adapter {
    const struct fi_info *info;           /* NULL for a device that only the kernel lists */
    const char *domain, *device;          /* such as "rdmap0s6-rdm" and "rdmap0s6" */
    char interface[HOST_INTERFACE_BYTES]; /* the interface of its IP address, or "" */
    enum fabric_addressing addressing;
    double bits_per_s; /* 0 = unknown; INFINITY = of a kind that is newer than libfabric */
    struct topology_pci pci;
    int port;          /* its first active port; 0 = unknown */
    bool is_slingshot; /* by the kernel's list */
    bool unwanted;     /* NCCL_IB_HCA leaves it out */
    bool usable;       /* libfabric offers it in a mode that we support, its link is not down, and it is not excluded */
    enum fate fate;
};

struct inventory {
    struct fi_info *list; /* libfabric's answer; NULL if it has no adapter for the provider */
    struct adapter *entry;
    size_t entries;
    const char *names; /* the user's choice of adapters, as in "mlx5_0,ib1", or NULL */
    bool spreads;      /* workers may use different adapters: FABRIC_SPREADS */
    struct adapter *chosen[FABRIC_ADAPTERS];
    int count;
    double bits_per_s; /* of the fastest chosen adapter */
    struct region memory;
};

/* Fill a zeroed inventory whose `spreads` is set. Call inventory_release() even after a failure. */
enum status inventory_read(const struct libfabric *fi, const char *provider, struct inventory *inventory);
/* Like inventory_read() for a libfabric that offers nothing. Release only `memory`. */
enum status inventory_read_kernel(struct inventory *inventory);
void inventory_release(const struct libfabric *fi, struct inventory *inventory);
/* True if `names` lists a usable adapter. NULL stands for all names. */
bool inventory_has(const struct inventory *inventory, const char *names);
/* True if the user's choice allows the adapter, by `names` and by NCCL_IB_HCA. */
bool inventory_wants(const struct inventory *inventory, const struct adapter *adapter);
/* True if libfabric lists an adapter whose link is not down. */
bool inventory_has_link(const struct inventory *inventory);
/* Exclude the adapters that a value of NCCL_IB_HCA leaves out (nccl_names.h). A value that is NULL or empty, or that
 * would leave no adapter, changes nothing. */
void inventory_follow_nccl(struct inventory *inventory, const char *value);
/* Choose among the adapters with this kind of address: those in `names`, else the fastest. Their fate is FATE_SPARE. */
void inventory_choose(struct inventory *inventory, enum fabric_addressing addressing);
/* Append the devices that are not FATE_USED, as in "a+b: reason; c: reason". Those that `names` omits are skipped. */
void inventory_explain(const struct inventory *inventory, struct text *text);
/* Append each usable device's domain: one per line, or `for_people` as in " mlx5_0 (ib0) mlx5_1". */
void inventory_list(const struct inventory *inventory, bool for_people, struct text *text);

/* ---- fabric_idle.c ---- */

/* Describe the adapters that are left out, once the fates are final. `workers` use this host's chosen adapters. */
void idle_describe(const struct inventory *inventory, int workers, struct fabric_idle *idle);
/* Collective. Append the different notes of all hosts, and set *loss to the first that any of them has. */
enum status idle_gather(struct job *job, const struct fabric_idle *mine, struct text *notes, enum fabric_loss *loss);

#endif
