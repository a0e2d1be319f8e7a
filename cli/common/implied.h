/* implied.h - options that a command line states without their names. */
#ifndef CHORALE_CLI_IMPLIED_H
#define CHORALE_CLI_IMPLIED_H

#include "base/option.h"

/* Store the positional words of `argv` as --allreduce, as in chorale explain ring. Both arrays end with NULL, and
 * `words` has pointers of `argv`. Returns STATUS_USAGE if a word is no method or may mean something else, or if
 * --allreduce is set too. */
enum status implied_method(struct option_values *values, char **argv, char **words);

/* Make the worker count of --nodes the default of -n, which still counts as not given. `values` must come from
 * option_values_join(). An invalid layout is left to the command. All calls share one count, so use one thread. */
enum status implied_workers(struct option_values *values);

#endif
