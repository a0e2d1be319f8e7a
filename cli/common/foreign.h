/* foreign.h - recognizes options of nccl-tests, OSU, mpirun, torchrun and PyTorch's examples. */
#ifndef CHORALE_CLI_FOREIGN_H
#define CHORALE_CLI_FOREIGN_H

#include "base/option.h"

/* Handle other tools' options in argv. Remove those that request what chorale does anyway, such as nccl-tests' -g 1.
 * Remove the rest too, and all unknown long options, and append each one's remedy to `faults`. */
void foreign_options(const struct option *table, int *argc, char **argv, struct text *faults);

/* Return the value of an option such as --algo, which was meant as --method, or NULL. It points into argv. */
const char *foreign_methods(const struct option *table, int argc, char **argv);

enum foreign_role {
    FOREIGN_PLAIN,
    FOREIGN_MEGABYTES,  /* the value is a size in MB without its unit */
    FOREIGN_NODE_COUNT, /* the value is the first number of --nodes=NODESxWORKERS */
    FOREIGN_PER_NODE    /* the value is the second number */
};

/* What an unknown option probably means. */
struct foreign_meaning {
    char option[64];   /* the replacement, such as "--batch", "-n" or "--format=csv"; "" if none is likely */
    const char *value; /* the value within the word; NULL if the word has none */
    enum foreign_role role;
};
/* Return the meaning of argv[index]. A word that needs no correction has no replacement. */
struct foreign_meaning foreign_meaning(const struct option *table, int argc, char **argv, int index);

/* Append the names of the commands that have the option `key`. */
typedef void foreign_owners_fn(const char *key, struct text *names);
void foreign_set_owners(foreign_owners_fn *add);

#endif
