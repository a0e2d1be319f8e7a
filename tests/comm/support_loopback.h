/* support_loopback.h - a transport for several workers in one process. */
#ifndef CHORALE_TESTS_COMM_SUPPORT_LOOPBACK_H
#define CHORALE_TESTS_COMM_SUPPORT_LOOPBACK_H

#include "comm/transport/transport.h"

enum loopback_mode {
    LOOPBACK_IN_ORDER,
    LOOPBACK_SHUFFLED, /* messages with different (peer, tag) overtake each other at random */
    LOOPBACK_DELAYED,  /* shuffled, and held back for a random number of polls */
    LOOPBACK_NODE,     /* in order, with shared memory between all workers */
    LOOPBACK_HOSTS     /* several nodes, delayed between them; block layout for even seeds, else round-robin */
};

/* Create `size` endpoints, each usable from its own thread. Close each with ops->close(). */
enum status loopback_open(int size, enum loopback_mode mode, uint64_t seed, struct transport **transports);

#endif
