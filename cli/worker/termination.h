/* termination.h - catches SIGTERM in a worker, so that training can save a checkpoint before the process ends.
 *
 * A second SIGTERM ends the process at once, unless it repeats the first one (LAUNCH_REPEAT_NS). The local launcher's
 * signals never count as a second one: it forwards SIGTERM with sigqueue(), and uses kill() to end a worker at once. */
#ifndef CHORALE_CLI_TERMINATION_H
#define CHORALE_CLI_TERMINATION_H

#include <stdbool.h>

enum { TERMINATED_EXIT_CODE = 143 };

/* Install the handler, unless SIGTERM is ignored. Later calls do nothing. Call signal_thread_start() first, so that
 * the handler interrupts no other code. */
void termination_catch(void);
bool termination_received(void);
/* End the process as an uncaught SIGTERM would. */
void termination_obey(void);

#endif
