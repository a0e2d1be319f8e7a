/* launch.h - the local launcher: starts N workers on this host, monitors them and cleans up.
 *
 * Each worker gets its own process group. The job fails when a worker is killed, exits with an error, or exits without
 * job_leave() while others need it. The workers are notified at once; their groups get SIGTERM after 1 s and SIGKILL
 * after 1.5 s. Their files in /dev/shm are removed. If the launcher itself is killed, the workers exit.
 */
#ifndef CHORALE_COMM_LAUNCH_H
#define CHORALE_COMM_LAUNCH_H

#include "base/status.h"
#include "comm/bootstrap/job.h"

/* A SIGTERM this soon after the first one is the same request. For example, timeout(1) signals a process and then its
 * group, and Slurm signals both the workers and an mpirun that forwards the signal. */
constexpr uint64_t LAUNCH_REPEAT_NS = 1000000000;

/* Schedulers send these some time before a limit: Slurm, Grid Engine and LSF on request or by default, and the kernel
 * for the soft limit of CPU time. They can repeat, and SIGTERM can follow, so they never count as a second signal. */
#define LAUNCH_WARNINGS SIGUSR1, SIGUSR2, SIGURG, SIGXCPU
bool launch_is_warning(int signal); /* async-signal-safe */

#define LAUNCH_STOPPING "stopping after this step: press Ctrl-C again to quit without saving"

struct launch_request {
    int workers;       /* 1 .. 1024 */
    char *const *argv; /* the command, NULL-terminated; argv[0] is searched in PATH unless it holds a slash */
    bool label;        /* put "[rank] " before each line that a worker writes to stdout or stderr           */
    double deadline;   /* seconds allowed between the first and the last worker's join; <= 0 means 30 */
    bool must_join;    /* exiting without job_join() is a failure, even with code 0 */
    job_note_fn *note; /* prints warnings; may be NULL */
    void *context;     /* passed to `note` */
    /* The workers' job_options.tolerate. If positive, the job succeeds when all but so many workers exit with 0. */
    int tolerate;
    int restarts; /* with `tolerate`: how often in all a killed worker is started again; excludes `label` */
    /* The workers catch SIGTERM, leave the job and exit with 143. The launcher then forwards its first SIGINT, SIGTERM,
     * SIGHUP or warning with sigqueue(), as a SIGTERM whose value is the original signal, and waits for them. */
    bool forwards_sigterm;
};

/* `exit_code` is 0 on success. If a worker fails, it is the first failed worker's code (1 if killed). SIGINT, SIGTERM
 * or SIGHUP to the launcher results in 128 + the signal number. A closed output pipe results in 141. */
struct launch_result {
    int exit_code;
    char message[1024]; /* one line without the "chorale: " prefix; empty for exit codes 0 and 141 */
};

/* Run the job and return when all its processes have exited. Not reentrant: it changes signal handling meanwhile.
 * SIGINT, SIGTERM and SIGHUP (unless ignored) end the job gracefully; a second signal sends SIGKILL to the workers.
 * LAUNCH_WARNINGS do the same if the workers save, and are otherwise passed on to them. SIGTSTP suspends the job.
 * Rank 0 inherits stdin unless that is a terminal; the other workers read /dev/null. Workers get RANK, WORLD_SIZE,
 * LOCAL_RANK, LOCAL_WORLD_SIZE, MASTER_ADDR, MASTER_PORT, CHORALE_CONTROL and CHORALE_TOKEN. A positive `deadline`
 * becomes their CHORALE_DEADLINE.
 * Without `must_join`, they also get the other variables of torchrun (docs/values.md).
 * Fails only if the job cannot start: STATUS_USAGE, STATUS_UNAVAILABLE (resource limit), STATUS_IO,
 * STATUS_NO_MEMORY. */
enum status launch_local(const struct launch_request *request, struct launch_result *result);

#endif
