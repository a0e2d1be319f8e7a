/* suspension.h - stops this process's clock while the process is suspended, so that no measured time includes a pause.
 *
 * SIGSTOP, Ctrl-Z, scontrol suspend and a frozen cgroup stop all threads, and a frozen cgroup sends no signal. So a thread
 * watches its own short sleeps. A long computation or a slow link does not delay it, and the kernel reports how long it
 * has waited for a core. Any other delay of over 0.25 s is a suspension.
 *
 * The clock also loses the time between its last reading and the suspension, which is at most 50 ms. */
#ifndef CHORALE_BASE_SUSPENSION_H
#define CHORALE_BASE_SUSPENSION_H

#include <stdint.h>

#include "base/status.h"

/* Start the thread, which blocks all signals and lasts until the process ends. Until then, and in a child of fork(),
 * suspensions go unnoticed. Call this once, and only from a program. Returns STATUS_UNAVAILABLE if the thread cannot
 * start. */
enum status suspension_watch(void);

/* Return clock_system_ns() without the suspensions. This is clock_ns(). It can wait for the thread, so a signal handler
 * must not call it. */
uint64_t suspension_clock_ns(void);
/* Return the sum of all suspensions that have ended. */
uint64_t suspension_total_ns(void);
/* Return the time for which the thread has waited for a core. */
uint64_t suspension_watch_wait_ns(void);

#endif
