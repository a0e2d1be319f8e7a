/* together.h - small collectives over the job's control channel. They have the limits and errors of job_reduce(). */
#ifndef CHORALE_COMM_BOOTSTRAP_TOGETHER_H
#define CHORALE_COMM_BOOTSTRAP_TOGETHER_H

#include <stddef.h>

#include "base/status.h"
#include "comm/bootstrap/job.h"

/* Sum in place. The terms are added in rank order, so all workers get the same bits. */
enum status together_sum(struct job *job, double *values, size_t count);
enum status together_max(struct job *job, double *values, size_t count);
/* Set *rank to the lowest rank whose data differs from rank 0's, or to -1 if all are equal. */
enum status together_equal(struct job *job, const void *data, size_t bytes, int *rank);
/* Set *rank to the lowest rank whose condition is true, or to -1. */
enum status together_first(struct job *job, bool condition, int *rank);
/* If `mine` is an error on any worker, all workers return the status and message of the lowest failing rank. *rank
 * receives that rank, or -1 if no worker failed or the communication itself failed. */
enum status together_first_failure(struct job *job, enum status mine, int *rank);

#endif
