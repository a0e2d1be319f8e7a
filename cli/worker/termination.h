/* termination.h - catches SIGTERM, SIGINT, SIGHUP and LAUNCH_WARNINGS in a worker, so that training can save before
 * the process ends.
 *
 * A second signal ends the process at once, unless it repeats the first one (LAUNCH_REPEAT_NS). Warnings and the local
 * launcher's signals are not counted. It forwards a signal with sigqueue(), and uses kill() to end a worker at once. */
#ifndef CHORALE_CLI_TERMINATION_H
#define CHORALE_CLI_TERMINATION_H

/* Install the handler for each of the signals that is not ignored. Later calls do nothing. Call signal_thread_start()
 * first, so that the handler interrupts no other code. */
void termination_catch(void);
int termination_received(void); /* the number of the first signal, or 0 */
/* End the process as the uncaught signal would. */
void termination_obey(void);
/* The exit code after a signal has stopped the job, whether or not it was sent to this process. */
int termination_exit_code(void);

#endif
