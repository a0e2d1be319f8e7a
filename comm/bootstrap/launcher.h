/* launcher.h - single-threaded state of the control server, shared by the local launcher and rank 0 (server.c).
 *
 * Fields named `due` are deadlines in clock_ns() time, or NEVER.
 */
#ifndef CHORALE_COMM_BOOTSTRAP_LAUNCHER_H
#define CHORALE_COMM_BOOTSTRAP_LAUNCHER_H

#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#include "base/memory.h"
#include "base/status.h"
#include "comm/bootstrap/label.h"
#include "comm/bootstrap/launch.h"
#include "comm/control/address.h"
#include "comm/control/connection.h"
#include "comm/control/control.h"
#include "comm/control/pattern.h"
#include "comm/control/rank_names.h"

#define NEVER UINT64_MAX

/* The limit on unauthenticated connections is this number plus the number of workers that have not joined yet. */
constexpr int EXTRA_CLIENTS = 16;

enum membership {
    MEMBER_STARTED, /* has not sent HELLO; arbitrary programs under `chorale run` never send it */
    MEMBER_JOINED,  /* has sent HELLO */
    MEMBER_LEFT     /* has sent GOODBYE */
};

struct member {
    pid_t pid;       /* also the id of the worker's process group; 0 = not started */
    long joined_pid; /* the process that sent HELLO (`pid` or a descendant); 0 until then */
    enum membership state;
    bool dead;
    int how, code;     /* si_code and si_status from waitid(), once dead */
    bool aborted;      /* has sent ABORT */
    bool arrived;      /* has entered the current collective */
    bool halting;      /* has sent HALT */
    bool saves;        /* has sent SAVES */
    bool terminated;   /* SIGTERM was sent to its process group */
    int missed_beats;  /* heartbeats without an answer                     */
    uint32_t activity; /* the phase that the worker last reported; see activity.h */
    uint64_t since;    /* when `activity` last changed */
    char *answer;      /* allocated text: the pending operations that the worker reported, or NULL */
    double timeout;    /* its timeout for collectives, in seconds */
    /* When a worker's connection closes, the launcher waits until this time for the process to exit. */
    uint64_t lost_due;
    char host[CONTROL_HOST_BYTES + 1];
    struct control_process process;        /* from HELLO */
    unsigned char welcome[AUTH_MAC_BYTES]; /* the HMAC to send in WELCOME */
    struct connection connection;
    struct label_source streams[2]; /* pipes from the worker's stdout and stderr, with --label */
};

/* A connection that has not authenticated yet. */
struct client {
    struct connection connection;
    uint64_t since, due; /* time of accept(), and deadline for HELLO */
    unsigned char nonce[AUTH_NONCE_BYTES];
    char address[ADDRESS_BYTES];
};

/* The current collective. Every pattern starts by gathering the contributions. */
struct gather {
    uint32_t sequence; /* number of the current or next collective */
    struct pattern pattern;
    int arrived;
    int first;      /* rank that arrived first */
    size_t bytes;   /* per worker */
    double timeout; /* shortest timeout of the workers that have arrived, in seconds */
    uint64_t due;
    struct blob *result; /* a GATHERED frame with all contributions; NULL between collectives */
};

enum certainty {
    VERDICT_NONE,
    VERDICT_TENTATIVE, /* a worker reported a lost peer or a timeout; the root cause may still show up */
    VERDICT_FINAL      /* the job is shutting down; later failures are ignored */
};

/* Why the job ends. */
struct verdict {
    enum certainty certainty;
    enum status status; /* sent to the workers */
    int rank;           /* the failed worker, or -1 */
    int exit_code;
    uint64_t due; /* when a tentative verdict becomes final */
    char message[CONTROL_TEXT_BYTES + 1];
};

/* A child process that ends the workers' descendants if the launcher is killed. */
struct guardian {
    pid_t pid; /* 0 = not started */
    int pipe;  /* write end; the guardian sees EOF when the launcher dies */
};

struct launcher {
    const struct launch_request *request; /* NULL if `hosted` */
    bool hosted;                          /* runs as a thread in rank 0; the workers are not child processes */
    job_note_fn *note;                    /* may be NULL */
    void *note_context;
    double deadline;
    int size;
    struct rank_names names;
    struct member *members;
    struct client *clients; /* size + EXTRA_CLIENTS slots */
    struct label_sink sinks[2];
    struct gather gather;
    struct verdict verdict;
    int halting;        /* workers that have sent HALT */
    uint64_t halt_step; /* the latest of their steps */
    bool asking;        /* collecting the workers' pending operations after a timeout */
    bool has_warned;    /* the warning about a long phase without a deadline was printed */
    uint64_t beat_due;
    uint64_t checked_at; /* when deadlines were last checked */
    int listener;
    int control_fd;  /* wakes the poll loop: a signalfd in the launcher, an eventfd in rank 0 */
    bool frees_port; /* see struct server_request */
    bool listener_ready, control_ready;
    /* The array for poll(). Closed descriptors are left out, because poll() accepts at most RLIMIT_NOFILE entries. */
    struct pollfd *watched;
    bool **ready; /* *ready[i] is set when poll() reports an event on watched[i] */
    nfds_t watching;
    struct region region; /* owns the arrays of this struct */
    struct guardian guardian;
    unsigned char token[CONTROL_TOKEN_BYTES];
    char host[CONTROL_HOST_BYTES + 1];
    char folder[200]; /* $TMPDIR */
    int joined;       /* workers that have sent HELLO */
    int rejected;
    bool welcomed;
    uint64_t join_due;
    uint64_t forwarded_at; /* when a signal was forwarded to workers that catch it, or 0 */
    int forwarded_signal;
    uint64_t requested_at;   /* like forwarded_at, for the first signal that is no warning */
    int signal;              /* first termination signal received, or 0 */
    bool kill_now;           /* a signal arrived during shutdown: kill at once */
    bool strays_terminated;  /* SIGTERM was sent to descendants outside the workers' groups */
    uint64_t shutdown_since; /* NEVER while the job runs */
    int restarts;            /* killed workers that were started again */
    bool gone;               /* every process of the job has ended    */
};

/* --- members.c --- */

/* Call members_release() even if this fails. */
enum status members_init(struct launcher *launcher, int size, double deadline);
void members_release(struct launcher *launcher); /* also closes `listener` and `control_fd` */
/* Add a descriptor to the next members_poll(), which sets *ready. A negative descriptor is never ready. */
void members_watch(struct launcher *launcher, int fd, short events, bool *ready);
/* Poll all sockets and watched descriptors, at most until `due` or the next deadline of the control channel. */
void members_poll(struct launcher *launcher, uint64_t due);
/* Read and write the sockets that are ready, and accept new connections. */
void members_serve(struct launcher *launcher);
/* Continue the handshake of an unauthenticated connection. */
void members_read_client(struct launcher *launcher, int index);
/* Handle a worker's frames. Call this function after the worker's death too, to read a final ABORT. */
void members_read(struct launcher *launcher, int rank);
/* Handle expired deadlines and send heartbeats. */
void members_check_deadlines(struct launcher *launcher);
/* Send STOP with the job's error to the connected workers with `low <= rank < high`. */
void members_stop(struct launcher *launcher, int low, int high);

/* --- collect.c --- */

/* Add a worker's COLLECT frame to the current collective, and answer all workers once it is complete.
 * A call that does not match the others' fails the job. Returns false if the frame is malformed. */
bool collect_frame(struct launcher *launcher, int rank, const struct control_frame *frame);

/* --- heartbeat.c --- */

/* After a timeout, request the pending operations of all workers. */
void heartbeat_diagnose(struct launcher *launcher);
/* Handle an ANSWER frame. May return STATUS_FORMAT or STATUS_NO_MEMORY. */
enum status heartbeat_answer(struct launcher *launcher, int rank, const struct control_frame *frame);
/* Send heartbeats when due. After a timeout, write a report file. The job's error then names the file and the rank that
 * probably caused the timeout. */
void heartbeat_check(struct launcher *launcher);
/* If a local worker is stopped (SIGSTOP), append its rank to `text` and return true. */
bool heartbeat_add_stopped(const struct launcher *launcher, struct text *text);

/* --- shutdown.c --- */

/* Record why the job ends. The first VERDICT_FINAL reason is kept. `rank` is the failed worker, or -1. */
void verdict_set(struct launcher *launcher, enum certainty certainty, enum status status, int rank, int exit_code,
                 const char *format, ...) __attribute__((format(printf, 6, 7)));
/* Record a failure of the server itself, with status_message() as the reason. */
void verdict_failed(struct launcher *launcher, enum status status);
/* Check for workers that have exited, and fail the job if one of them failed. */
void shutdown_check_exits(struct launcher *launcher);
/* If the worker was killed and should start again, reap it and return true. */
bool shutdown_reap_for_restart(struct launcher *launcher, int rank);
/* Returns true if /proc shows that the worker is exiting, so the caller should wait for the exit status. Returns false
 * once `due` is more than one second in the past. */
bool shutdown_is_exiting(const struct launcher *launcher, int rank, uint64_t due);
/* Handle SIGINT, SIGTERM, SIGHUP or one of LAUNCH_WARNINGS. */
void shutdown_signal(struct launcher *launcher, int signal);
/* Advance the shutdown. Sets launcher->gone when it is complete. */
void shutdown_step(struct launcher *launcher);
uint64_t shutdown_next_deadline(const struct launcher *launcher);
/* Returns true if any process of the job is alive. Also clears the stored ids of empty process groups, because the
 * kernel can reuse those ids. */
bool shutdown_any_alive(struct launcher *launcher);
/* Send the signal to every process of the job. */
void shutdown_signal_all(const struct launcher *launcher, int signal);
/* Reap the workers and remove their files from /dev/shm. */
void shutdown_reap(struct launcher *launcher);

/* --- guardian.c --- */

/* Call before starting the first worker, so that no worker ever runs without the guardian. */
enum status guardian_start(struct launcher *launcher);
/* Send a worker's process group id to the guardian. The caller must ignore SIGPIPE, in case the guardian has died. */
void guardian_add(const struct guardian *guardian, int rank, pid_t pid);
void guardian_end(struct guardian *guardian); /* kills the guardian, not the workers */

#endif
