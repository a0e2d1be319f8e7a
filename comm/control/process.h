/* process.h - process calls that glibc wraps only from versions 2.32 to 2.36 on. They work with 2.28, and in any thread. */
#ifndef CHORALE_COMM_BOOTSTRAP_PROCESS_H
#define CHORALE_COMM_BOOTSTRAP_PROCESS_H

#include <sys/types.h>

/* Return a pidfd, which the caller closes. Returns -1 if the process is gone, or before Linux 5.3. */
int process_open(pid_t pid);

/* Send a signal through `pidfd`, which is safe from the reuse of `pid`. If `pidfd` is -1, send it to `pid`. */
void process_signal(int pidfd, pid_t pid, int signal);

/* Close every descriptor except `kept`. Async-signal-safe. */
void process_close_others(int kept);

/* Return a name such as "SIGKILL", or NULL for a real-time signal. */
const char *process_signal_name(int signal);

#endif
