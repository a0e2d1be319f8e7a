/* suggest.h - finds the name in the catalogue that a user probably meant. */
#ifndef CHORALE_ALGOS_SUGGEST_H
#define CHORALE_ALGOS_SUGGEST_H

#include "base/text.h"

/* Return the one of `names` that is closest to `typed`, or NULL if none is close or memory is short. `typed` may be
 * misspelt, and its words may be shortened, reordered, too few or too many, as in "ring-allreduce".
 * The names are separated by spaces. This function splits them in place, and the result points into them. */
const char *suggest_name(const char *typed, struct text *names);

#endif
