/* table_units.h - the words that are units in a table. The readers of times and of pairs both ask this file.
 *
 * The spellings are those of base/units.h. A unit's value is in seconds, bytes, or bytes per second, and is always
 * positive, so 0 stands for "no unit". The functions are pure. */
#ifndef CHORALE_BASE_TABLE_UNITS_H
#define CHORALE_BASE_TABLE_UNITS_H

#include <stddef.h>

enum unit_kind { UNIT_TIME, UNIT_SIZE, UNIT_BANDWIDTH };

/* Return the value of a word that stands where only a unit can, such as after a number. Returns 0 for a unit with two
 * meanings, and for a word that begins with a number. As in nccl-tests, "KB" is 1024 bytes, and a size without a unit
 * counts bytes, so the empty word is a unit of size. */
double unit_value(const char *word, enum unit_kind kind);
/* The same for a word among others, as in a heading. There, "min" is a minimum and "t" no terabyte. So a unit of time
 * is at most a second, and a unit of size has a "b". */
double unit_value_among_words(const char *word, enum unit_kind kind);
/* Return the usual units of a kind, the most common first. The list ends with NULL. */
const char *const *units_usual(enum unit_kind kind);

#endif
