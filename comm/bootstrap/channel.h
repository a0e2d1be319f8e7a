/* channel.h - a worker's connection to the control server, and the thread that watches it.
 *
 * The thread reads frames and replies to heartbeats; callers send their own frames. The server enforces timeouts,
 * because it knows which worker is missing. The worker's own timeout only detects a stopped server. That timeout
 * is CHANNEL_GRACE seconds longer than the server's, and restarts with every frame received.
 */
#ifndef CHORALE_COMM_BOOTSTRAP_CHANNEL_H
#define CHORALE_COMM_BOOTSTRAP_CHANNEL_H

#include <stddef.h>
#include <sys/types.h>

#include "base/status.h"
#include "comm/bootstrap/job.h"
#include "comm/control/control.h"
#include "comm/control/pattern.h"

struct channel;

struct channel_request {
    const char *address; /* "HOST:PORT" (address.h) */
    bool hosted;         /* the server runs in rank 0, not in the local launcher */
    bool listens;        /* the server has started, so connecting is not retried */
    unsigned char token[CONTROL_TOKEN_BYTES];
    int rank, size;
    double deadline;                   /* seconds */
    const struct job_options *options; /* options->failed is called only if channel_open() succeeds */
    pid_t parent;                      /* pid of the launcher, whose exit ends the job; 0 = none */
    bool *reported;                    /* optional; set to true if the server prints channel_open()'s error */
};

/* Connect, authenticate and wait until all workers have joined. The server can start late, so connecting is retried. At
 * the deadline, returns STATUS_TIMEOUT with the error message of the last attempt. */
enum status channel_open(const struct channel_request *request, struct channel **channel);
/* Implements job_allgather() and the other collectives. `result` may be `mine`. */
enum status channel_collect(struct channel *channel, struct pattern pattern, const void *mine, size_t bytes,
                            void *result);
enum status channel_saves_on_signal(struct channel *channel);
/* Implements job_halts(). */
enum status channel_halts(struct channel *channel, uint64_t step, bool wanted, bool *halts);
/* Write the IP address of this end or the server's, unless the connection is lost. */
void channel_host(const struct channel *channel, bool other_end, char *text, size_t bytes);
const unsigned char *channel_token(const struct channel *channel);
double channel_round_trip(const struct channel *channel); /* see address_round_trip() */
enum status channel_goodbye(struct channel *channel);
/* Set whether this worker prints the error if rank 0's server is lost. Initially only rank 1 does. Thread-safe. */
void channel_set_reporter(struct channel *channel, bool report);
/* Returns true if the `failed` callback has been or is about to be called. Thread-safe. */
bool channel_has_reported(struct channel *channel);
/* Keep the `failed` callback from being called. Returns false if it is too late for that. Thread-safe. */
bool channel_claim_report(struct channel *channel);
/* Report an error to the server. Returns false if delivery fails; the caller must then print status_message(). */
bool channel_abort(struct channel *channel, enum status status, const char *text);
/* Implements job_fail(). */
enum status channel_agree(struct channel *channel, enum status status, const char *text);
/* The next five functions implement their job_*() counterparts (job.h). channel_enter() returns the old phase. */
bool channel_wants_pending(struct channel *channel);
enum job_phase channel_enter(struct channel *channel, enum job_phase phase);
bool channel_extends_deadline(struct channel *channel);
void channel_send_pending(struct channel *channel, const char *text);
enum status channel_check(struct channel *channel);
/* Stop the thread and close the connection. Accepts NULL. Must not be called from the `failed` callback. */
void channel_close(struct channel *channel);
void channel_disown(const struct channel *channel); /* see job_disown() */

#endif
