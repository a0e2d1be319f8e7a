/* sockets.h - finds the TCP sockets of a transport, to which libfabric gives no access.
 *
 * They are recognised by their addresses among the descriptors in /proc/self/fd. That costs two system calls per open
 * descriptor. Without /proc, none is found. The functions only read the struct, and any thread may call them. */
#ifndef CHORALE_COMM_SOCKETS_H
#define CHORALE_COMM_SOCKETS_H

#include <netinet/in.h>

#include "comm/transport/transport.h"

union socket_address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

/* The addresses on which the endpoints listen. Unused entries are zero. */
struct sockets {
    union socket_address own[CONNECTIONS_MOST];
    union socket_address *peer; /* by rank */
    int peers;
};

bool sockets_include(const struct sockets *sockets, int fd);
/* Let the present connections send keepalive probes, so that firewalls remember them. They keep Linux's limit of
 * about 15 minutes on retransmissions, because TCP_USER_TIMEOUT would also end the full sockets of a suspended job. */
void sockets_keep_alive(const struct sockets *sockets);
/* Return the seconds since any connection last received or delivered data, or INFINITY. Accepts NULL. */
double sockets_quiet_seconds(const struct sockets *sockets);

#endif
