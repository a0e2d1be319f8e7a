/* server.h - the control server as a thread in rank 0, for jobs under an external launcher.
 *
 * A connection that closes without GOODBYE counts as a dead worker. On failure rank 0 is notified last, because its
 * callback prints the error and exits, which ends this thread.
 */
#ifndef CHORALE_COMM_BOOTSTRAP_SERVER_H
#define CHORALE_COMM_BOOTSTRAP_SERVER_H

#include "base/status.h"
#include "comm/bootstrap/job.h"
#include "comm/control/auth.h"

struct server;

struct server_request {
    int listener; /* non-blocking listening socket; server_open() takes ownership, even on failure */
    int size;
    struct rank_names names; /* must outlive the server */
    unsigned char token[AUTH_TOKEN_BYTES];
    double deadline;   /* seconds allowed between the first and the last worker's join */
    job_note_fn *note; /* prints warnings; called from the server's thread; may be NULL */
    void *context;
    bool frees_port; /* close the listener before the workers learn that all have joined */
    /* NULL, or a socket or -1 for each rank. A worker other than rank 0 is lost if it has none, or if its socket ends
     * before it has joined. server_open() takes ownership of the sockets, even on failure. */
    const int *lifeline;
};

/* Raise RLIMIT_NOFILE to fit so many sockets. If that fails, socket() or accept() reports the error later. */
void server_reserve_files(int sockets);

enum status server_open(const struct server_request *request, struct server **server);
/* Wait up to a second until the other workers know of the failure. Returns the job's error, or NULL on timeout. */
const char *server_settle(struct server *server);
/* Wait, up to the deadline, until all workers have left or know of a failure. Then free the server. The caller must
 * have closed rank 0's channel before this call. Accepts NULL. */
void server_close(struct server *server);
void server_disown(const struct server *server); /* see job_disown() */

#endif
