/* nccl_algo.h - follows the value of NCCL_ALGO through a log of nccl-tests, for nccl_tests.c.
 *
 * A line such as "NCCL_ALGO=Ring" holds for the rest of the file. In a command or in NCCL's debug line, the value holds
 * for one run. */
#ifndef CHORALE_SIM_LOGS_NCCL_ALGO_H
#define CHORALE_SIM_LOGS_NCCL_ALGO_H

#include "sim/logs/readers.h"

struct nccl_algo {
    const char *library; /* the entry of measured_libraries that the next row belongs to */
    bool for_one_run;    /* The latest value ends with its run. */
    bool awaits_row;     /* A value was set, and no row has followed it yet. */
};

/* Return the state at the start of a file, where NCCL chooses the algorithm. */
struct nccl_algo nccl_algo_default(void);
/* Take the value from a line that sets or unsets NCCL_ALGO. Other lines change nothing. */
void nccl_algo_read(struct nccl_algo *algo, const struct log_line *line);
/* Call this for each row. */
void nccl_algo_note_row(struct nccl_algo *algo);
/* Call this for the title, the heading and the summary of a run. It drops a value whose run is over. */
void nccl_algo_note_boundary(struct nccl_algo *algo, bool is_summary);

#endif
