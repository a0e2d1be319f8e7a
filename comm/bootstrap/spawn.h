/* spawn.h - starting one worker process, and the environment that it gets. */
#ifndef CHORALE_COMM_BOOTSTRAP_SPAWN_H
#define CHORALE_COMM_BOOTSTRAP_SPAWN_H

#include <signal.h>
#include <sys/resource.h>
#include <sys/types.h>

#include "base/status.h"

struct spawn_job {
    int rank, size;
    int control_port, master_port;
    const char *token;
    double deadline;    /* the user's choice in seconds, or 0, which leaves each program its own default */
    bool like_torchrun; /* Set all of torchrun's variables, not only ranks and addresses. */
};

struct spawn_request {
    char *const *argv;
    const struct spawn_job *job; /* passed in environment variables */
    int in, out, err;            /* become descriptors 0, 1 and 2 */
    const sigset_t *mask;        /* the worker's signal mask */
    const struct rlimit *files;  /* the worker's limit on open files */
};

/* Start argv[0] in a new process group with default signal actions, and return after the exec. The kernel kills the
 * worker when the calling thread exits. Returns STATUS_USAGE (no such command), STATUS_UNAVAILABLE (too many processes
 * or open files) or STATUS_IO. */
enum status spawn_worker(const struct spawn_request *request, pid_t *pid);

#endif
