/* executor.h - runs the schedules of collectives. Private to comm/; callers hold the comm's lock.
 *
 * After an error the comm can only be closed. Closing frees all tasks, so error paths do not recycle them. */
#ifndef CHORALE_COMM_EXECUTOR_H
#define CHORALE_COMM_EXECUTOR_H

#include "comm/collective/calls.h"

#pragma GCC visibility push(hidden)

/* Start a collective and handle the messages that have already arrived for it. Call collective_link() first. */
enum status executor_start(struct collective *c);
/* Start all operations that are ready, and finish the collective if none remain. Sets *moved on progress. */
enum status executor_advance(struct collective *c, bool *moved);
/* Try to finish a run of the two-worker fast path without the progress loop, which takes twice as many instructions.
 * Waits only briefly, and leaves every unexpected message to that loop. */
void executor_finish_exchange(struct collective *c);
enum status executor_advance_all(struct calls *calls, bool *moved);
/* Resume the tasks and runs that wait for an engine. */
enum status executor_resume(struct calls *calls, struct engine *engine, bool *moved);
/* Detach all tasks from a collective that is about to be destroyed. Returns true if the transport or the engine might
 * still access the collective's memory. */
bool executor_clear(struct collective *c);

/* Handle a small message. Its payload must stay valid until executor_copy_transient(). */
enum status executor_arrived(struct calls *calls, const struct wire_header *header, const void *payload);
/* True if the message belongs to a collective that this worker has not started yet. */
bool executor_is_ahead(struct calls *calls, const struct wire_header *header);
/* Handle a completed TASK_RECEIVE or TASK_SEND. Takes ownership of the task. */
enum status executor_task_done(struct calls *calls, struct task *task);
/* Move received data that is not yet reduced into our own buffers. executor_copy_transient() does this to free the
 * message buffers, and executor_copy_borrowed() to free the senders' shared memory. */
enum status executor_copy_transient(struct calls *calls);
enum status executor_copy_borrowed(struct calls *calls);

#pragma GCC visibility pop

#endif
