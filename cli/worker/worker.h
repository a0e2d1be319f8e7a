/* worker.h - start-up and shutdown of commands that run on several workers (train, bench).
 *
 * Validate the options before launching workers, or each worker would find the same usage error. Then:
 *   if (worker_count(&options) > 1 && !job_is_worker())
 *       return worker_launch(...);
 *   status = worker_open(&options, ..., &worker);
 *   if (status == STATUS_OK)
 *       status = work(&worker);
 *   return worker_close(&worker, status);
 */
#ifndef CHORALE_CLI_WORKER_H
#define CHORALE_CLI_WORKER_H

#include "algos/layout.h"
#include "base/option.h"
#include "base/status.h"
#include "cli/worker/accelerator.h"
#include "cli/worker/placement.h"
#include "comm/bootstrap/fallbacks.h"
#include "comm/bootstrap/job.h"
#include "comm/bootstrap/launch.h"
#include "comm/collective/comm.h"
#include "comm/collective/external.h"
#include "comm/transport/inject.h"

constexpr int WORKERS_MOST = 1024; /* the launcher's limit */

/* Options of commands that start workers. -n is separate, because `chorale bench` defines its own -n. */
extern const struct option worker_count_option[]; /* -n */
extern const struct option worker_options[];      /* the "network" group, --bind and --seed */

struct worker {
    struct external_library *library; /* the MPI library if the worker joined through MPI, else NULL */
    struct job *job;
    struct device *device; /* NULL if the worker uses host memory */
    struct comm *comm;
    const struct transport *transport; /* `comm` owns it */
    struct layout layout;              /* the real node layout, or the one from --nodes */
    struct placement placement;
    struct fallbacks fallbacks;
    atomic_uint measured_connections; /* see struct fabric_request */
    struct inject *inject;            /* NULL without --inject */
    bool restarted;                   /* the process joined a running job */
    bool reported;                    /* joining failed and the launcher prints the error, so do not print it again */
};

/* Return the value of -n, or the count that --nodes implies, or else 0. */
int worker_count(const struct option_values *options);
/* Get the text of --connections, or else of CHORALE_CONNECTIONS, or NULL. An invalid one gives STATUS_USAGE. */
enum status worker_connections(const struct option_values *options, const char **connections);

/* Start `workers` copies of this command and wait for them. Prints any error and returns the exit code. */
int worker_launch(const struct option_values *options, int workers, int argc, char **argv);
/* Like worker_launch(), for workers that catch SIGTERM (termination.h) if `catch_sigterm` is set. */
int worker_launch_catching(const struct option_values *options, int workers, bool catch_sigterm, int argc, char **argv);
/* Like worker_launch(), but start the program in `request`. This function sets the deadline and warning callback. */
int worker_launch_request(const struct option_values *options, struct launch_request request);

enum {
    WORKER_PROGRESS = 1,   /* start a progress thread if the compute threads leave a core free */
    WORKER_COMPUTES = 4,   /* each worker needs cores for its --threads compute threads */
    WORKER_MPI_THREAD = 8, /* with WORKER_EXTERNAL: a second thread will call MPI_Allreduce */
    WORKER_EXTERNAL = 2    /* under mpiexec, join through MPI so that MPI_Allreduce is available */
};

/* Join the job, bind to CPUs, and open the device, transport and comm. Call worker_close() even after a failure.
 * `workers` is the value of -n and must match the job's size; 0 accepts any size. `wants` holds WORKER_* flags. A
 * process without a launcher runs as the only worker. Inside a multi-task batch job, running alone requires -n 1, to
 * catch a forgotten srun or mpirun. */
enum status worker_open(const struct option_values *options, int workers, unsigned wants,
                        const struct accelerator *accelerator, struct worker *worker);

/* Join the job's next generation and open a new comm. Call it if job_can_regroup() accepts an error, also one from
 * this function or from worker_open(). `worker->job` becomes NULL if the job cannot continue. */
enum status worker_regroup(const struct option_values *options, unsigned wants, const struct accelerator *accelerator,
                           struct worker *worker);

/* Leave the job, or abort it if `status` is an error. The error is printed once per job. Returns the exit code. */
int worker_close(struct worker *worker, enum status status);

#endif
