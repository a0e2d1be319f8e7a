/* foreign.h - recognizes options of nccl-tests, OSU, mpirun, torchrun and PyTorch's examples. */
#ifndef CHORALE_CLI_FOREIGN_H
#define CHORALE_CLI_FOREIGN_H

#include "base/option.h"

/* Handle other tools' options in argv. Remove those that request what chorale does anyway, such as nccl-tests' -g 1.
 * Reject the rest with STATUS_USAGE, and suggest chorale's equivalent in the error message. */
enum status foreign_options(const struct option *table, int *argc, char **argv) MUST_CHECK;

#endif
