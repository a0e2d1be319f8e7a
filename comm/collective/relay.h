/* relay.h - a ring allreduce of two workers on one node, in pieces that stay in the cache. Private to comm/.
 *
 * Each worker copies a piece of the half that it sends into a slot of a shared buffer. The peer adds its own values,
 * and writes the sums into its output and back into the slot. The owner then takes the sums out and puts the next
 * piece in. Every visit to a slot both reads and writes it. So a cache line moves between the cores twice, not four
 * times as with one buffer per direction. The vectors pass through the cache once.
 *
 * The messages, their bytes and the order of additions are those of the schedule. A buffer of one segment is cut into
 * `window` slots. Callers hold the comm's lock. */
#ifndef CHORALE_COMM_RELAY_H
#define CHORALE_COMM_RELAY_H

#include "comm/collective/calls.h"

#pragma GCC visibility push(hidden)

/* Set c->relay.possible if the collective can run as a relay. Both workers get the same answer. */
enum status relay_plan(struct collective *c);
/* Start a run. It becomes a relay if either worker has `wanted` set. Otherwise c->relay.state turns to RELAY_OFF when
 * the peer's first message arrives, and the caller interprets the schedule. */
enum status relay_start(struct collective *c, bool wanted);
/* Handle a message of this run while c->relay.state is not RELAY_OFF. The caller has checked its hash. */
enum status relay_arrived(struct collective *c, const struct wire_header *header, const void *payload);
bool relay_is_complete(const struct collective *c);
void relay_release(struct collective *c); /* recycles the buffer of an unfinished run */

#pragma GCC visibility pop

#endif
