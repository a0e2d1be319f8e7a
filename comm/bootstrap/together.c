/* together.c - see together.h. */
#include "comm/bootstrap/together.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"

enum status together_broadcast(struct job *job, int root, void *data, size_t bytes)
{
    char *all;
    TRY(NEW(all, (size_t)job_size(job) * bytes));
    const enum status status = job_allgather(job, data, bytes, all);
    if (status >= 0)
        memcpy(data, all + (size_t)root * bytes, bytes);
    free(all);
    return status;
}

enum status together_sum(struct job *job, double *values, size_t count)
{
    double *all;
    TRY(NEW(all, (size_t)job_size(job) * count));
    const enum status status = job_allgather(job, values, count * sizeof *values, all);
    memset(values, 0, count * sizeof *values);
    for (size_t i = 0; i < (size_t)job_size(job) * count; i++)
        values[i % count] += all[i];
    free(all);
    return status;
}

/* Find the lowest rank whose data differs from `reference`, or from rank 0's data if `reference` is NULL. */
static enum status first_unlike(struct job *job, const void *data, size_t bytes, const void *reference, int *rank)
{
    char *all;
    *rank = -1;
    TRY(NEW(all, (size_t)job_size(job) * bytes));
    const enum status status = job_allgather(job, data, bytes, all);
    for (int r = 0; status >= 0 && *rank < 0 && r < job_size(job); r++)
        if (memcmp(all + (size_t)r * bytes, reference != NULL ? reference : all, bytes) != 0)
            *rank = r;
    free(all);
    return status;
}

enum status together_equal(struct job *job, const void *data, size_t bytes, int *rank)
{
    return first_unlike(job, data, bytes, NULL, rank);
}

enum status together_first(struct job *job, bool condition, int *rank)
{
    return first_unlike(job, &condition, sizeof condition, &(bool){false}, rank);
}

enum status together_first_failure(struct job *job, enum status mine, int *rank)
{
    struct {
        enum status status;
        char message[1024];
    } failure = {.status = mine};
    int first = *rank = -1;
    (void)snprintf(failure.message, sizeof failure.message, "%s", status_message());
    TRY(together_first(job, mine < 0, &first));
    if (first < 0)
        return STATUS_OK;
    TRY(together_broadcast(job, first, &failure, sizeof failure));
    *rank = first;
    return fail(failure.status, "%s", failure.message);
}
