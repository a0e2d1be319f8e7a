/* nccl_channels.h - counts the channels between nodes in NCCL's debug lines, for nccl_tests.c.
 *
 * A line ends in "[receive] via NET/IB/0/GDRDMA", or lacks the last part. Only receiving channels count, because NCCL
 * sends without GPUDirect RDMA by design on some healthy nodes. Sockets never have it, and do not count either.
 *
 * NCCL prints these lines before a run's list of ranks, after it, or between its rows. So they belong to the next row.
 *
 * Source: src/transport/net.cc and ncclTopoCheckGdr() of github.com/NVIDIA/nccl. */
#ifndef CHORALE_SIM_LOGS_NCCL_CHANNELS_H
#define CHORALE_SIM_LOGS_NCCL_CHANNELS_H

#include "sim/logs/readers.h"

/* Start with {0}. */
struct nccl_channels {
    struct channels of_rows; /* those of the current run, up to its latest row */
    struct channels pending; /* those that no row has followed yet */
};

/* Count the line's channel, if it has one. */
void nccl_channels_read(struct nccl_channels *channels, const struct log_line *line);
/* Call this for each row. */
void nccl_channels_note_row(struct nccl_channels *channels);
/* Call this between runs. `drops_pending` says that the pending channels may be those of the run that has ended. */
void nccl_channels_restart(struct nccl_channels *channels, bool drops_pending);

#endif
