/* nccl_ranks.h - reads the list of ranks that nccl-tests prints before a run, for nccl_tests.c.
 *
 * A line is "Rank 3 Group 0 Pid 17 on HOST device 3 [0000:07:00] NAME". Old versions print only the bus, as in [0x07].
 * Published logs often lack some of these lines. */
#ifndef CHORALE_SIM_LOGS_NCCL_RANKS_H
#define CHORALE_SIM_LOGS_NCCL_RANKS_H

#include <stddef.h>
#include <stdint.h>

#include "sim/logs/readers.h"

/* One line of the list. */
struct nccl_rank {
    bool is_first;      /* This is rank 0. */
    int ranks_at_least; /* the rank + 1 */
    struct logged_host host;
    uint64_t gpu;         /* the hash of the host's name, the bus and the device's number */
    bool has_pci_address; /* The line has a whole address, which tells the GPUs of a host apart. */
    int name_at;          /* the index of the word where the GPU's name begins */
};

/* The latest list. Start with {0}, and call nccl_ranks_release(). */
struct nccl_ranks {
    struct logged_host *host; /* the distinct hosts */
    size_t hosts;
    size_t capacity;
    int lines;
    int count;               /* the highest rank + 1 */
    int on_first_host;       /* the ranks on host[0] */
    uint64_t first_gpu;      /* the hash of the first line's GPU */
    bool gpus_are_distinct;  /* The GPUs of host[0] can be told apart. */
    bool first_gpu_repeats;  /* A later line names the first line's GPU again. */
    bool is_followed_by_row; /* Any further rank belongs to the next run. */
};

/* Return true if the line has the form of a line of the list. */
bool nccl_rank_is_line(const struct log_line *line);
/* Read a line of that form. Returns false if its rank is no number, or out of range. */
bool nccl_rank_parse(const struct log_line *line, struct nccl_rank *rank);
/* Store the GPU's name in list->gpu and list->conditions. Returns STATUS_REFUSED if an earlier run had another GPU. */
enum status nccl_rank_note_gpu(const struct nccl_rank *rank, const struct log_line *line, struct measurements *list);

/* Return STATUS_REFUSED if the rank shows that each host ran the benchmark alone. */
enum status nccl_ranks_check_one_job(const struct nccl_ranks *ranks, const struct nccl_rank *rank, size_t line_number);
/* Empty the list for a run whose first line is `first`. That line must still be added. */
void nccl_ranks_restart(struct nccl_ranks *ranks, const struct nccl_rank *first);
enum status nccl_ranks_add(struct nccl_ranks *ranks, const struct nccl_rank *rank);
/* Return true if no line is missing up to the highest rank. */
bool nccl_ranks_are_gapless(const struct nccl_ranks *ranks);
/* Find the nodes of a run of `workers`. Returns false, and leaves *nodes, if the list does not tell. */
bool nccl_ranks_find_nodes(const struct nccl_ranks *ranks, int workers, int *nodes);
/* Copy the hosts into `run`, with memory of `region`. A list that lacks some of the `workers` gives none. */
enum status nccl_ranks_copy_hosts(const struct nccl_ranks *ranks, int workers, struct region *region,
                                  struct logged_run *run);
void nccl_ranks_release(struct nccl_ranks *ranks);

#endif
