/* hosts.h - compares the runs of one library and layout on different hosts, for nccl_mpi.c.
 *
 * Such runs may differ without contradicting each other: some hosts, or the links between them, are slow. The function
 * keeps no state. */
#ifndef CHORALE_SIM_FIT_HOSTS_H
#define CHORALE_SIM_FIT_HOSTS_H

#include "sim/platform/measured.h"

struct hosts_verdict {
    /* The hosts can explain why the rows disagree. That needs the hosts of all rows, and one kind of GPU. The runs on
     * equal hosts must agree, and no hosts may be much faster at some sizes and much slower at others. */
    bool explain_differences;
    struct slow_hosts slow;
};

/* Judge rows of one library and layout, in the order of measurement_compare(). Append a line on each of the slowest sets
 * of hosts to `report`. Remove the sizes that only slow hosts have measured, which would look like dips, if two sizes
 * remain. Fails only if memory runs out. */
enum status hosts_compare(struct measurement *row, size_t *count, struct hosts_verdict *verdict, struct text *report);

#endif
