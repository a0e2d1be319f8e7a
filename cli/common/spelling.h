/* spelling.h - rewrites the text options of a command in their plain spelling.
 *
 * An option table knows the spellings of numbers and choices. Options such as --eval and --device mix words with
 * numbers or paths. They are rewritten here, once, so that their readers and the files of a run see one spelling. */
#ifndef CHORALE_CLI_SPELLING_H
#define CHORALE_CLI_SPELLING_H

#include "base/option.h"

/* Rewrite the options that are set. An invalid value stays as it is, so that its reader can report it.
 * Returns STATUS_USAGE for a bucket size that lacks its unit, such as --bucket=25. */
enum status spelling_rewrite(struct option_values *values);

#endif
