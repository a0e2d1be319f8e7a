/* signal_thread.h - keeps signal handlers off the threads that compute.
 *
 * Some of oneDNN's matrix kernels point the stack pointer at a workspace on the heap. A handler that interrupts such a
 * kernel writes its frame below that workspace, and so corrupts the heap. This applies to every handler, including
 * those of libfabric and MPI. A process that computes therefore receives its signals in one thread that does nothing
 * else. Handlers and default actions stay as they are. */
#ifndef CHORALE_CLI_SIGNAL_THREAD_H
#define CHORALE_CLI_SIGNAL_THREAD_H

#include "base/status.h"

/* Block all signals that come from outside in the calling thread, and start the thread that receives them until the
 * process ends. Call this once, before any other thread starts, because threads inherit the mask. A child of fork()
 * gets the former mask back. Returns STATUS_UNAVAILABLE if the thread cannot start. */
enum status signal_thread_start(void);

/* Like raise(), which has no effect while the calling thread blocks the signal. The signal then stays unblocked in this
 * thread, so use this only to end the process. Async-signal-safe. */
void signal_raise_unblocked(int number);

#endif
