/* aligned.h - marks the cells of a table whose columns are aligned by blanks, as `column -t` and pandas print them.
 *
 * table.c reads the result like a CSV. The functions keep no state. A text has this grammar:
 *
 *     line   = [gap] ["#" [gap]] [cell {gap cell}] [gap] "\n"
 *     cell   = word {" " word}
 *     word   = a run of characters without a gap; after an opening quote, the run includes all up to the closing one
 *     gap    = a run of spaces, tabs and carriage returns
 *     number = a word of only digits, points and commas
 *
 * The grammar leaves open whether a gap lies within a cell or between two cells. The first rule that applies decides:
 *
 *     1. Any gap other than a single space separates.                        paris  tokyo
 *     2. A single space between two numbers separates.                       210 400
 *     3. A single space before "(" or "[" joins.                             RTT (ms)
 *     4. A single space between a number and a unit joins.                   210 ms
 *     5. Any other single space separates if `least_blanks` is 1,            from to
 *        and joins if it is 2.                                               New York
 *
 * Blanks cannot show an empty cell, with one exception for the corner of a matrix and the heading of an index. A line
 * gets an empty first cell if it begins at or after the end of the next line's first cell. A tab counts as 8 columns
 * for that. The exception does not apply if the line's first word has a backslash, as the corner "from\to" does, if the
 * line is a comment, or if the next line has "#" in its first column. */
#ifndef CHORALE_BASE_ALIGNED_H
#define CHORALE_BASE_ALIGNED_H

#include "base/text.h"

#define ALIGNED_SEPARATOR "\x1f"

/* Append `text`, with ALIGNED_SEPARATOR in place of each gap that separates cells, and without the gaps at the ends of
 * its lines. `least_blanks` is 1 or 2. Lines must end in '\n', and keep their numbers. */
void aligned_separate(const char *text, size_t least_blanks, struct text *separated);
/* True if the first word is a unit of time, bandwidth or size. No word with a digit is one, and no single letter but
 * "s", because "B" is more likely the name of a site than a byte. */
bool aligned_is_unit(const char *word);

#endif
