/* rank_names.c - see rank_names.h. */
#include "comm/control/rank_names.h"

#include <stdio.h>

int rank_in_job(struct rank_names names, int rank)
{
    const bool is_listed = rank >= 0 && rank < names.size;
    return is_listed ? names.job_ranks[rank] : rank;
}

struct rank_name rank_name(struct rank_names names, int rank)
{
    struct rank_name name;
    (void)snprintf(name.text, sizeof name.text, "%d", rank_in_job(names, rank));
    return name;
}

enum status rank_names_check(struct rank_names names)
{
    for (int rank = 0; rank < names.size; rank++) {
        const int job_rank = names.job_ranks[rank];
        bool is_repeated = false;
        for (int earlier = 0; earlier < rank; earlier++)
            is_repeated = is_repeated || names.job_ranks[earlier] == job_rank;
        if (job_rank < 0 || is_repeated)
            return fail(STATUS_USAGE, "job_ranks: %d is %s: list each member's rank in the job", job_rank,
                        is_repeated ? "repeated" : "negative");
    }
    return STATUS_OK;
}
