/* scratch.h - the scratch memory of collectives. Private to comm/collective/.
 *
 * An allreduce owns its scratch memory. Gossip has a collective for each turn of its graph, and a random graph or a
 * meeting creates a new one every time. So these borrow memory from their communicator while they run. */
#ifndef CHORALE_COMM_SCRATCH_H
#define CHORALE_COMM_SCRATCH_H

#include "comm/collective/comm_internal.h"

#pragma GCC visibility push(hidden)

/* These two work on the collective's side, host or device. They take the communicator's lock. */
enum status scratch_allocate(const struct collective *c, size_t bytes, void **memory);
void scratch_free(const struct collective *c, void *memory);

/* Point c->work.scratch to c->lent_bytes bytes that no running collective uses. Call this without the lock, just before the
 * start. It does nothing if c->lent_bytes is 0. */
enum status scratch_borrow(struct collective *c);
/* Forget a collective that is being destroyed. Memory that is still `in_use` is never lent again. Needs the lock. */
void scratch_return(const struct collective *c, bool in_use);
/* Free the list of loans. comm_close() frees their memory with all other buffers. */
void scratch_close(struct comm *comm);

#pragma GCC visibility pop

#endif
