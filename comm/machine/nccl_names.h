/* nccl_names.h - NCCL's lists of names, as in NCCL_IB_HCA and NCCL_SOCKET_IFNAME (NCCL's user guide).
 *
 * A list such as "mlx5_0,mlx5_1:1" has prefixes of names, each with an optional port. A leading "^" negates it, and a
 * leading "=" or "^=" asks for exact names. The function is thread-safe. */
#ifndef CHORALE_COMM_MACHINE_NCCL_NAMES_H
#define CHORALE_COMM_MACHINE_NCCL_NAMES_H

/* Return true if the list allows this port of the device. Ports count from 1. */
bool nccl_names_allow(const char *list, const char *name, int port);

#endif
