/* text.h - a growable string, with number formatting that ignores the locale.
 *
 * A zeroed `struct text` is empty and valid. The first failed allocation sets `failed`; later calls do nothing,
 * so a caller may build a whole text and check once with text_check().
 */
#ifndef CHORALE_BASE_TEXT_H
#define CHORALE_BASE_TEXT_H

#include <stddef.h>

#include "base/status.h"

struct text {
    char *data;    /* always terminated by NUL when not NULL */
    size_t length; /* bytes, without the NUL                 */
    size_t capacity;
    bool failed;
};

void text_add(struct text *text, const char *string);
void text_add_bytes(struct text *text, const char *bytes, size_t length);
/* Append like printf(). Use text_add_real() for floating-point values, because %g, %f and %e depend on the locale. */
void text_addf(struct text *text, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* Append the shortest decimal form with at most `digits` significant digits; 17 digits round-trip exactly. Examples:
 * 0.1, 5, 1e+20, nan, inf, -inf. */
void text_add_real(struct text *text, double value, int digits);
/* Append the value with a fixed number of decimals, e.g. 12.50. */
void text_add_fixed(struct text *text, double value, int decimals);
/* Append the value as one word for a POSIX shell, with quotes if it needs them. */
void text_add_shell_word(struct text *text, const char *value);
const char *text_string(const struct text *text); /* never NULL */
enum status text_check(const struct text *text);
void text_clear(struct text *text); /* empties, keeps the memory */
void text_release(struct text *text);

/* The plural suffix for "%d worker%s": "" if count is 1, else "s". */
const char *plural(size_t count);

/* Parse the whole string as a decimal number or inf. Returns STATUS_FORMAT for white space, hexadecimal, nan or
 * overflow. All parse functions leave their output unchanged on failure. */
enum status parse_real(const char *string, double *value);
enum status parse_int(const char *string, long long *value);
/* Parse a byte count with an optional K, M, G or T (1K = 1KB = 1KiB = 1024), such as "8", "64M" or "1.5 kB". This and
 * parse_quantity() follow the rules of units.h for spellings and errors. */
enum status parse_size(const char *string, size_t *bytes);
/* Parse a number with a unit, such as "1.9us", "56Gbit/s" or "4KiB", and convert it to the unit `dimension`.
 * `dimension` must be "s", "B/s", "s/B", "B", "images/s" or "". A missing or wrong unit returns STATUS_FORMAT. */
enum status parse_quantity(const char *string, const char *dimension, double *value);

/* Return the candidate closest to `word` by edit distance, for a "did you mean" hint. Returns NULL if no candidate is
 * similar enough. */
const char *nearest_spelling(const char *word, const char *const *candidates, size_t count);
/* Fail with STATUS_USAGE and "unknown WHAT NAME", followed by the nearest spelling and all known names. */
enum status fail_unknown(const char *what, const char *name, const char *const *known, size_t count);

#endif
