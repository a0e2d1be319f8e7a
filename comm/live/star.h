/* star.h - one TCP connection from each worker to rank 0, beside the control channel, for a thread of rank 0.
 *
 * Both ends prove that they know the job's token, as on the control channel (control/auth.h). Later traffic is neither
 * encrypted nor authenticated. Rank 0 listens on job_port() of the control server's address, and only until all workers
 * have connected. It drops other connections. All sockets are non-blocking, and deadlines are in seconds.
 * One thread at a time may send on a socket, and one may receive. */
#ifndef CHORALE_COMM_BOOTSTRAP_STAR_H
#define CHORALE_COMM_BOOTSTRAP_STAR_H

#include "comm/bootstrap/job.h"
#include "comm/control/auth.h"

struct star {
    int own;  /* this worker's end */
    int *hub; /* rank 0's end of each worker's connection, its own included; NULL on the other workers */
    int workers;
    bool lacks_contact; /* star_open() has failed because this worker could not connect to rank 0 */
};

/* Collective. Returns STATUS_REFUSED in an adopted job, which has no token. Call star_close() even after a failure. */
enum status star_open(struct job *job, struct star *star);
void star_close(struct star *star);

/* Transfer exactly `bytes`. Both return STATUS_PEER_LOST if the connection ends, or STATUS_TIMEOUT. */
enum status star_send(int socket, const void *data, size_t bytes, double deadline);
enum status star_receive(int socket, void *data, size_t bytes, double deadline);

/* ---- the two sides of star_open() ---- */

struct star_key {
    unsigned char token[AUTH_TOKEN_BYTES];
    double deadline;
    struct job *job; /* its failure ends star_accept(); may be NULL */
};

/* Listen on a numeric address, at *port, or at a free port if that is 0. If `host` is NULL, listen on all addresses. */
enum status star_listen(const char *host, int *listener, int *port);
/* Fill each hub[rank] that is -1. Returns STATUS_TIMEOUT with the first missing rank. The caller closes all sockets. */
enum status star_accept(int listener, const struct star_key *key, int workers, int *hub);
/* Returns STATUS_REFUSED if the other end has another token. The caller closes *socket unless it is -1. */
enum status star_connect(const char *host, int port, const struct star_key *key, int rank, int *socket);

#endif
