/* nccl_network.h - compares the networks that NCCL has chosen on all workers with the adapters of their hosts. */
#ifndef CHORALE_CLI_WORKER_NCCL_NETWORK_H
#define CHORALE_CLI_WORKER_NCCL_NETWORK_H

#include "cli/worker/worker.h"

/* Collective, for a job of several nodes. `network` is this worker's (nccl_log.h). The library gets the different names
 * of all workers, as in "IB+Socket". `fallback` gets the cause and the fix if any worker's NCCL uses sockets beside an
 * active RDMA adapter, and else "". Both are equal on all workers. Fails only if the job or an allocation does. */
enum status nccl_network_judge(const struct worker *worker, const char *network, struct external_library *library,
                               char fallback[FALLBACK_BYTES]);

#endif
