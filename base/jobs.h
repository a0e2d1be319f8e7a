/* jobs.h - runs independent jobs in forked processes, so that a crash loses only one result.
 *
 * A job is a pure function of its number and of the caller's memory at the time of jobs_run(). It writes a fixed-size
 * result into shared memory. Results are delivered in job order. A process that dies is replaced. */
#ifndef CHORALE_BASE_JOBS_H
#define CHORALE_BASE_JOBS_H

#include <stddef.h>

#include "base/status.h"

struct jobs {
    size_t count;
    int processes;       /* concurrent processes, >= 1 */
    size_t result_bytes; /* size of each job's result buffer; the buffer is initially zeroed */
    void *context;
    /* Runs one job in a child process. run() must not print or exit, and need not free memory. */
    void (*run)(void *context, size_t job, void *result);
    /* The parent calls done() for each result, in job order. `death` describes the crash if the job crashed, and is
     * NULL on success. If done() returns an error, jobs_run() stops all jobs and returns that error. */
    enum status (*done)(void *context, size_t job, const void *result, const char *death);
};

/* Run all jobs and wait for all children. Children do not flush stdio buffers. Returns any error from done(). Returns
 * STATUS_NO_MEMORY or STATUS_IO if shared memory, a pipe or a process cannot be created. */
enum status jobs_run(const struct jobs *jobs);
/* True if `death` means that something ended the process from outside, such as a resource limit or kill(1). */
bool jobs_cut_short(const char *death);

#endif
