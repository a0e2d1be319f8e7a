/* counts.h - parses lists of worker counts, such as "2,3,5" or "1..64:x2". */
#ifndef CHORALE_CLI_COUNTS_H
#define CHORALE_CLI_COUNTS_H

#include <stddef.h>

#include "base/status.h"

/* Like list_counts(), with a message that names -n. */
enum status counts_parse(const char *text, int most, int **counts, size_t *count) MUST_CHECK;

#endif
