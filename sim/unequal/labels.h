/* labels.h - finds a row of a matrix whose name differs from its column's. Only files in sim/unequal/ use it. */
#ifndef CHORALE_SIM_UNEQUAL_LABELS_H
#define CHORALE_SIM_UNEQUAL_LABELS_H

#include "base/formats/table.h"

/* If some row names a column, but another's name seems mistyped, return STATUS_FORMAT and set *line to that row's. */
enum status labels_check(const struct table *table, size_t *line) MUST_CHECK;

#endif
