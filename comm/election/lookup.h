/* lookup.h - resolves one "HOST:PORT" on a thread of its own, because getaddrinfo() can block for many seconds.
 * One thread at a time may use a lookup. */
#ifndef CHORALE_COMM_ELECTION_LOOKUP_H
#define CHORALE_COMM_ELECTION_LOOKUP_H

#include "comm/control/address.h"

constexpr int LOOKUP_ADDRESSES = 4; /* Further addresses of a name are ignored. */

struct lookup_result {
    int count; /* 0 if the name does not resolve */
    char address[LOOKUP_ADDRESSES][ADDRESS_BYTES];
};

struct lookup;

/* Returns NULL if no thread can be started. */
struct lookup *lookup_begin(const char *address);
/* Return the numeric addresses, or NULL while the lookup runs. They are valid until lookup_release(). */
const struct lookup_result *lookup_result(struct lookup *lookup);
/* This does not wait for a lookup that still runs. It accepts NULL. */
void lookup_release(struct lookup *lookup);

#endif
