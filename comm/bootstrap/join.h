/* join.h - joining a job under an external launcher: rank 0 starts the control server and all workers connect.
 *
 * With a key-value store, rank 0 publishes a free port and a random number there. In a launcher's store (store.h), that
 * number is the token. Others may be able to read the caller's store, such as torch's, so the token is then derived from
 * the number and a secret (secret.h). Without a store, the address comes from the environment, and several hosts require
 * CHORALE_JOB_TOKEN. Rank 0 listens on:
 * - One host: loopback.
 * - With a store: the requested interface, else one of NCCL_SOCKET_IFNAME, else the address of the host name, else the
 *   first active interface.
 * - Without a store: the given address, or all interfaces if rank 0 resolves that name to loopback or a NAT address.
 */
#ifndef CHORALE_COMM_BOOTSTRAP_JOIN_H
#define CHORALE_COMM_BOOTSTRAP_JOIN_H

#include "base/status.h"
#include "comm/bootstrap/channel.h"
#include "comm/bootstrap/environment.h"
#include "comm/bootstrap/server.h"

struct joined {
    int rank, size;
    int local_rank;          /* -1: not known        */
    struct server *server;   /* only in rank 0 */
    struct channel *channel; /* NULL for a single worker */
};

/* Wait until all workers have joined. On failure nothing is left open. Returns STATUS_USAGE, STATUS_TIMEOUT,
 * STATUS_PEER_LOST, STATUS_IO or STATUS_UNAVAILABLE (no PMIx module, port in use). */
enum status join_hosted(const struct environment *env, const struct job_options *options, double deadline,
                        const char *host_name, struct joined *joined);

/* Open a listening socket for membership.h: rank 0's on the job's address, and the others' on a free port. `address`
 * receives the job's address and must hold ADDRESS_BYTES. */
enum status join_listen(const struct environment *env, const struct job_options *options, double deadline,
                        char *address, int *listener);

/* Encode the record that rank 0 publishes: token and address, or an error. `text` needs STORE_VALUE_BYTES. */
void join_record_encode(const char *address, const unsigned char token[AUTH_TOKEN_BYTES], char *text);
void join_record_encode_error(const char *why, char *text);
/* `address` must hold ADDRESS_BYTES. Returns STATUS_FORMAT for invalid text, STATUS_UNAVAILABLE for an error record. */
enum status join_record_decode(const char *text, struct rank_names names, char *address,
                               unsigned char token[AUTH_TOKEN_BYTES]);

#endif
