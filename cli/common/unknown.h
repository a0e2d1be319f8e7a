/* unknown.h - finds the options of a command line that its command lacks, and says where each one belongs. */
#ifndef CHORALE_CLI_UNKNOWN_H
#define CHORALE_CLI_UNKNOWN_H

#include "base/option.h"

/* Remove all unknown long options from argv, and append each one's remedy to `faults`. */
void unknown_options(const struct option *table, int *argc, char **argv, struct text *faults);

/* Append the names of the commands that have the option `key`. */
typedef void unknown_owners_fn(const char *key, struct text *names);
void unknown_set_owners(unknown_owners_fn *add);

#endif
