/* units.h - numbers and units as people type them. docs/values.md lists the spellings.
 *
 * Use these functions, parse_size() and parse_quantity() for everything that a user writes. parse_int() and
 * parse_real() are strict, for formats that programs write.
 *
 * Blanks and quotes around a value are ignored. Text that is not a value returns STATUS_FORMAT. Text with two possible
 * meanings returns STATUS_USAGE, and the message names both. Outputs are unchanged on failure. All functions are
 * thread-safe and ignore the locale. */
#ifndef CHORALE_BASE_UNITS_H
#define CHORALE_BASE_UNITS_H

#include <stddef.h>

#include "base/status.h"
#include "base/text.h"

/* Parse "0.1", "1e-3", "1_000", "25.6M" or "90%", which is 0.9. */
enum status units_number(const char *text, double *value);
/* Parse a whole number, such as "1000", "1e3", "1k" or "7B". */
enum status units_whole(const char *text, long long *value);
/* Parse a time. A number without a unit means seconds. */
enum status units_seconds(const char *text, double *seconds);
/* Parse a size as parse_size() does, but neither round it nor check its range. */
enum status units_bytes(const char *text, double *bytes);
/* Parse a percentage: "90" and "90%" are both 90. */
enum status units_percent(const char *text, double *percent);

/* Rewrite "1,5us" as "1.5us" and "25,557,032" as "25557032", in place. Use it only where a comma cannot separate
 * values. "1,500" has both meanings and stays as it is. */
void units_resolve_commas(char *text);

/* Append a byte count with the largest of K, M and G that divides it, e.g. 64M for 67108864. */
void units_add_size(struct text *text, size_t bytes);

#endif
