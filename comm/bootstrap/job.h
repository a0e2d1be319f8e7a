/* job.h - job membership: ranks, bootstrap collectives and failure detection.
 *
 * A job is N workers, started by the local launcher (launch.h) or an external one such as mpirun
 * (bootstrap/environment.h). Each worker keeps an authenticated connection to the control server. That server is the
 * local launcher, or else a thread in rank 0. A background thread watches the connection, because libfabric does not
 * detect dead peers.
 *
 * Threads: call job_join() from the main thread, so that the worker can clean up if the launcher dies. Only one
 * thread at a time may call job_leave() and the collectives, such as job_allgather(). job_check(), job_abort() and the
 * queries are thread-safe.
 */
#ifndef CHORALE_COMM_JOB_H
#define CHORALE_COMM_JOB_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#include "algos/layout.h"
#include "base/status.h"
#include "comm/control/address.h"
#include "comm/control/auth.h"
#include "comm/control/rank_names.h"

struct job;

/* Called once, from the background thread, when the job fails elsewhere. This can happen just before job_join()
 * returns. `report` is true on the workers that should print the message:
 *   local launcher     rank 0, and only if the launcher itself has died
 *   external launcher  rank 0; if rank 0 has died, rank 1 and the lowest rank on each remaining host
 *
 * While rank 0 prints, the other workers' calls wait for it, for up to 3 seconds.
 * The callback should call job_remove_leftovers() and _exit(), and must not call job_destroy(). If it returns,
 * job_check() fails from then on, and the local launcher kills the process (launch.h). */
typedef void job_failed_fn(void *context, enum status status, const char *message, bool report);

/* Prints a warning. May be called from any thread, and must not block. `line` has no "chorale: " prefix. */
typedef void job_note_fn(void *context, const char *line);

/* A caller's key-value store. put() publishes a value under this worker's rank, and get() waits for one of `rank`. */
struct job_store {
    int rank, size;
    enum status (*put)(const void *context, const char *key, const char *value);
    enum status (*get)(const void *context, int rank, const char *key, double seconds, char *value, size_t bytes);
    const void *context;
};

constexpr int JOB_SITES_MOST = 64;
/* A site listens on consecutive ports, so that a firewall can let them through. */
enum job_port { JOB_ELECTION_PORT, JOB_CONTROL_PORT, JOB_STAR_PORT, JOB_DATA_PORT, JOB_PORT_COUNT };

/* Sites have no common launcher. They elect a generation (comm/election/election.h), and each generation is a job of its
 * own, whose rank 0 is the leader. */
struct job_generation {
    int rank, size;
    int sites;                                                       /* of the whole training */
    int site[JOB_SITES_MOST];                                        /* by rank */
    char host[ADDRESS_HOST_BYTES], leaders_host[ADDRESS_HOST_BYTES]; /* numeric */
    int port, leaders_port;                                          /* the first of JOB_PORT_COUNT */
    unsigned char token[AUTH_TOKEN_BYTES];
    int listener;     /* on rank 0: listens on JOB_CONTROL_PORT; job_join() takes ownership */
    int alarm;        /* the job fails with STATUS_PEER_LOST once this borrowed descriptor is readable */
    bool has_contact; /* job_join() sets this once the leader has answered on JOB_CONTROL_PORT */
};

struct job_options {
    double deadline; /* control-channel timeout in seconds; if <= 0, use CHORALE_DEADLINE (default 30) */
    /* If `failed` is NULL, the caller must poll job_check(), and the kernel kills the worker if its launcher dies. */
    job_failed_fn *failed;
    void *context;
    job_note_fn *note;     /* prints warnings, such as about a rejected connection; may be NULL */
    const char *interface; /* network interface for rank 0's server; NULL = default (bootstrap/join.h) */
    bool *reported;        /* optional output: true if job_join() failed and the server prints the error */
    int tolerate;          /* number of workers that may be missing at a time; see job_regroup() */
    bool frees_port;       /* rank 0 stops listening once all have joined, so that others can use MASTER_PORT */
    /* If this is set, the workers meet through it, and launchers are ignored. `tolerate` must then be 0. */
    const struct job_store *store;
    /* With a store: the workers' ranks in a larger job, for messages. The array must outlive the job. */
    struct rank_names names;
    /* If this is set, launchers and `tolerate` are ignored. It must outlive the job. */
    struct job_generation *generation;
};

/* Returns true if any launcher's environment variables are set, even incompletely. */
bool job_is_worker(void);
/* Returns true if the local launcher started this process. */
bool job_is_launched_here(void);
/* Detect a forgotten srun before running as a single worker. Returns STATUS_USAGE inside a Slurm batch script that
 * requested several tasks. */
enum status job_check_alone(void);
/* Read CHORALE_DEADLINE into *seconds (0 if unset). Returns STATUS_USAGE if it is set but not a positive number. */
enum status job_environment_deadline(double *seconds);

/* Join the job described by the environment and wait for all workers. Without a launcher, create a job of one worker
 * that has no socket or thread. `options` may be NULL. A failed join does not call options->failed. It returns
 * STATUS_USAGE (invalid environment), STATUS_TIMEOUT, STATUS_PEER_LOST or STATUS_IO. Free with job_destroy(). */
enum status job_join(const struct job_options *options, struct job **job);

/* A rank, a size and an allgather function, used to start a job from MPI or to start NCCL from a job. An allgather of 0
 * bytes must act as a barrier. */
struct job_manager {
    int rank, size;
    enum status (*allgather)(void *context, const void *mine, size_t bytes, void *all);
    void *context;
    /* Both or neither may be NULL; the other collectives then use `allgather`. The root of both is rank 0. */
    enum status (*gather)(void *context, const void *mine, size_t bytes, void *all);
    enum status (*broadcast)(void *context, void *data, size_t bytes);
};
/* Create a job on top of MPI; collective. Failure detection is left to mpiexec: job_check() always succeeds,
 * job_abort() does nothing, and `failed` is never called. Free with job_destroy(). */
enum status job_adopt(const struct job_manager *manager, const struct job_options *options, struct job **job);

int job_rank(const struct job *job);
int job_size(const struct job *job);
/* The workers' names in messages: options->names. */
struct rank_names job_names(const struct job *job);
/* Rank and size among the workers of this machine. If the launcher's local ranks are missing or not unique, they are
 * assigned in rank order. */
int job_local_rank(const struct job *job);
int job_local_size(const struct job *job);
/* Rank and size among the local workers that have the same CPU affinity mask. */
int job_share_rank(const struct job *job);
int job_share_size(const struct job *job);
/* Returns true if this machine has more workers than CPUs, so that spinning would slow down other workers. */
bool job_is_crowded(const struct job *job);
/* The node of each worker; workers of one node can share memory (host.h). The job owns the layout. */
const struct layout *job_layout(const struct job *job);
const char *job_host(const struct job *job); /* host name, for messages and results */
double job_deadline(const struct job *job);  /* seconds */
/* The size of the largest job that this process can be expected to join, or 0 if that is unknown. */
int job_universe(const struct job *job);
/* The numeric IP addresses of this worker's end of the control connection and of the server's, or "" without one. */
void job_control_addresses(const struct job *job, char *own, char *server, size_t bytes);
/* Copy the 16 bytes of the job's token (control/auth.h). Returns false without a control connection. */
bool job_token(const struct job *job, unsigned char *token);
/* The shortest round trip of that connection so far, in seconds, or INFINITY without one. */
double job_round_trip(const struct job *job);

/* Gather `bytes` (at most 64 KiB) from every worker, in rank order. Returns STATUS_MISMATCH if the sizes differ or a
 * worker has left, and STATUS_PEER_LOST if one has died. Returns STATUS_TIMEOUT and ends the job if a worker misses the
 * deadline, which starts when the first one arrives.
 * The server sends all contributions, compressed, to each worker. So clear their unused bytes. Use this only to set up,
 * and the next three for anything that repeats. */
enum status job_allgather(struct job *job, const void *mine, size_t bytes, void *all);
/* These have the limits and errors of job_allgather(), but their traffic grows only linearly with the job's size.
 * job_gather() fills `all` on rank 0 only, and the other workers may pass NULL. In an adopted job it is no barrier. */
enum status job_gather(struct job *job, const void *mine, size_t bytes, void *all);
enum status job_broadcast(struct job *job, int root, void *data, size_t bytes);
/* Replace the first `sums` values by their sums over the workers, and the next `maxima` by their maxima. Terms are added
 * in rank order, and all workers get the same bits. A maximum ignores NaNs, unless all workers pass one. */
enum status job_reduce(struct job *job, double *values, size_t sums, size_t maxima);
/* Returns STATUS_MISMATCH unless all workers pass the same sites. This calls job_allgather(). */
enum status job_agree_on_sites(struct job *job, const struct layout *layout);
enum status job_barrier(struct job *job);

/* End a loop early on all workers, which need not be in lockstep. Every worker calls this after each step, with rising
 * consecutive numbers. Once `wanted` is true on any worker, *halts is true on all for the same `step`: the first one that
 * no worker has passed. That happens once per generation. Until then the call sends nothing and never waits.
 * An adopted job has no control channel for this, so its workers must all pass the same `wanted`. */
enum status job_halts(struct job *job, uint64_t step, bool wanted, bool *halts);
/* Tell the local launcher that this worker behaves as launch_request.forwards_sigterm describes. */
enum status job_saves_on_signal(struct job *job);
bool job_is_adopted(const struct job *job);

/* Returns the job's failure, or STATUS_OK. Costs one atomic load; call it in wait loops. */
enum status job_check(struct job *job);
/* Like job_check(), but wait a second for a failure. Call this after a symptom, such as a broken connection. */
enum status job_await_cause(struct job *job);

/* A worker's current activity. No deadline fits the phases after JOB_COMPUTES. Other workers therefore do not time out
 * while one worker is in such a phase; a long wait only causes a warning. */
enum job_phase {
    JOB_COMPUTES,      /* in step with the other workers */
    JOB_PRINTS,        /* A pager can block the output. */
    JOB_FILES,         /* reads or writes files, such as checkpoints */
    JOB_DATA,          /* waits for training data, or for a long transfer that keeps moving */
    JOB_COMPUTES_ALONE /* does long work for the whole job, such as fitting a platform */
};
/* Set this worker's phase. Use the thread that calls job_allgather(). Outside JOB_COMPUTES, this worker must not wait
 * for others except in the job's collectives, because such a wait would never time out. It may if it leaves the phase
 * by itself as soon as nothing moves. */
void job_enter(struct job *job, enum job_phase phase);
/* While any worker is outside JOB_COMPUTES, this returns true once per heartbeat. The caller must then restart its
 * timeout. */
bool job_extends_deadline(struct job *job);

/* After a timeout the server requests every worker's pending operations. Returns true once per request. */
bool job_wants_pending(struct job *job);
/* Send this worker's pending operations (at most 16 KiB) for the timeout report file. Call it when job_wants_pending()
 * returns true, and before job_abort() with STATUS_TIMEOUT. */
void job_send_pending(struct job *job, const char *text);

/* Abort the job. `message` must be one line that starts with "rank R on HOST: ". The caller must exit within a second.
 * Returns true if the launcher or rank 0 prints the error; if false, the caller must print status_message(). The call
 * waits up to 3 seconds for rank 0 to answer, and 3 more for it to print. For STATUS_PEER_LOST and STATUS_TIMEOUT, the
 * printed error names any dead or unresponsive workers that the control server finds. */
bool job_abort(struct job *job, enum status status, const char *message);
/* Like job_abort(), for a worker that keeps running and has no `failed` callback. Waits up to 3 seconds for the cause
 * that the server sends to all workers, and returns that error. Thread-safe. */
enum status job_fail(struct job *job, enum status status, const char *message);

/* Generations. With options->tolerate, a dead or hung worker does not trigger `failed`. Waits return an error instead,
 * and the survivors form the job's next generation (bootstrap/membership.h). Rank 0 always runs the control server.
 * Ranks, size and layout describe the current generation. A worker's number is its rank in generation 0. */

/* Returns true if the job tolerates lost workers, and a loss explains the error `status`. Keeps status_message(). */
bool job_can_regroup(struct job *job, enum status status);
/* Form the next generation from the survivors and any restarted workers. Close the comm first. Returns
 * STATUS_PEER_LOST if too many are missing, and sets *options->reported if another worker prints that. After a
 * failure, only job_destroy() is allowed. */
enum status job_regroup(struct job *job);
/* Returns true now and then while a restarted worker waits for job_regroup(). Call it often; only rank 0 gets true. */
bool job_has_joiner(struct job *job);
int job_generation(const struct job *job);
int job_full_size(const struct job *job); /* the size of generation 0 */
/* Returns the worker's number, which rises with the rank, except among sites. */
int job_worker(const struct job *job, int rank);
int job_port(const struct job *job, enum job_port which); /* returns 0 if any free port will do */
/* Among sites, write the numeric address at which the others reach this one. Returns false in any other job. */
bool job_site_host(const struct job *job, char *host, size_t room);

/* Every worker must call this before it exits; otherwise even exit code 0 counts as a failure. The call waits for the
 * server's acknowledgement, but not for other workers. Failures are still detected until job_destroy(). */
enum status job_leave(struct job *job);
void job_destroy(struct job *job); /* accepts NULL */
/* Call this in the child after fork(), and never use the job there again. It closes the child's copies of the control
 * sockets, which would hide the parent's death. Async-signal-safe. */
void job_disown(const struct job *job);

/* Remove /dev/shm/PID:UID:*, the files of libfabric's shm provider. Thread-safe, but not async-signal-safe. */
void job_remove_leftovers(long pid);
/* Remove this user's shm provider files that no process has open, and return their number. The provider fails if a
 * stale file is named after the current pid, which is common in containers. */
int job_remove_stale(void);

#endif
