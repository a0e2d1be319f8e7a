/* address.h - TCP sockets of the control channel. An address is "HOST:PORT", with IPv6 in brackets: "[::1]:4711". */
#ifndef CHORALE_COMM_BOOTSTRAP_ADDRESS_H
#define CHORALE_COMM_BOOTSTRAP_ADDRESS_H

#include <netdb.h>
#include <poll.h>
#include <stdint.h>
#include <sys/socket.h>

#include "base/status.h"

enum { ADDRESS_HOST_BYTES = 256, ADDRESS_BYTES = ADDRESS_HOST_BYTES + 16 };

/* Format an address into a buffer of ADDRESS_BYTES. */
enum status address_print(const char *host, int port, char *address);
/* Split "HOST:PORT" and strip IPv6 brackets. `host` must hold ADDRESS_HOST_BYTES. `what` prefixes error messages. */
enum status address_split(const char *what, const char *address, char *host, int *port);
/* Format a socket's peer or local address, or "?" on failure. */
void address_of(int fd, bool other_end, char *address);

/* Release *list with freeaddrinfo(). Returns STATUS_UNAVAILABLE if the name does not resolve. */
enum status address_resolve(const char *host, int port, struct addrinfo **list);
bool address_is_loopback(const struct sockaddr *address);

/* Open a non-blocking listening socket. Returns 0 or an errno value. */
int address_listen(const struct addrinfo *address, int *fd);

/* Try each address once, until `deadline`. Returns 0 and stores a non-blocking socket, or returns an errno value. */
int address_connect(const struct addrinfo *list, uint64_t deadline, int *fd);
/* Begin to connect, without a wait. Returns 0 and stores a non-blocking socket, or returns an errno value. */
int address_begin_connect(const struct addrinfo *address, int *fd);
/* Write the numeric address of this host from which it would reach `address`. Nothing is sent. `host` must hold
 * ADDRESS_HOST_BYTES. Returns false if there is no route. */
bool address_towards(const struct addrinfo *address, char *host);
/* Probe an idle connection at this interval, as often as Linux allows. */
void address_keep_alive(int fd, int probe_s);
/* Enable TCP_NODELAY and keepalive. Reads fail once the peer has been unreachable for the deadline, or for 5 seconds if
 * that is longer. A socket of address_connect() begins with those 5 seconds. */
void address_tune(int fd, double deadline_s);
/* Return the shortest round trip that the kernel has seen on a TCP connection, in seconds, or INFINITY if it cannot tell. */
double address_round_trip(int fd);
/* Wait for poll() `events` or an error on the socket. Returns false once the deadline has passed. */
bool address_wait(int fd, short events, uint64_t deadline);

#endif
