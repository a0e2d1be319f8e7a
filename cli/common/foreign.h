/* foreign.h - recognizes options of nccl-tests, OSU, mpirun, torchrun and PyTorch's examples. */
#ifndef CHORALE_CLI_FOREIGN_H
#define CHORALE_CLI_FOREIGN_H

#include "base/option.h"

/* Handle other tools' options in argv. Remove those that request what chorale does anyway, such as nccl-tests' -g 1.
 * Remove the rest too, and all unknown long options, and append each one's cure to `faults`. */
void foreign_options(const struct option *table, int *argc, char **argv, struct text *faults);

/* Return the value of an option such as --algo, which was meant as --method, or NULL. It points into argv. */
const char *foreign_methods(const struct option *table, int argc, char **argv);

/* Append the names of the commands that have the option `key`. */
typedef void foreign_owners_fn(const char *key, struct text *names);
void foreign_set_owners(foreign_owners_fn *add);

#endif
