/* rank_names.h - the numbers by which messages name workers.
 *
 * A group that meets through a caller's store can be a part of a larger job. Its members count from 0, but users know
 * them by their ranks in that job. So a message never prints a rank as an integer. It prints rank_name(...).text with
 * "%s", and tests/python/test_job_ranks.py checks the sources for that. All functions are thread-safe. */
#ifndef CHORALE_COMM_CONTROL_RANK_NAMES_H
#define CHORALE_COMM_CONTROL_RANK_NAMES_H

#include "base/status.h"

/* A view of an array that belongs to someone else. If it is all zero, the group is the whole job. */
struct rank_names {
    const int *job_ranks; /* by rank in the group */
    int size;
};

struct rank_name {
    char text[sizeof "-2147483648"];
};

/* Return a member's rank in the job. A number that is no member's rank stays as it is. */
int rank_in_job(struct rank_names names, int rank);
/* Return the same as a decimal text, which lives until the end of the caller's expression. */
struct rank_name rank_name(struct rank_names names, int rank);
/* Return STATUS_USAGE if a job rank is negative or repeated. */
enum status rank_names_check(struct rank_names names);

#endif
