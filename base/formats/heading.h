/* heading.h - the words and the unit of a column's heading, such as "avgRttMs", "Size (KiB)" or "bits_per_second".
 *
 * The readers of tables decide what the words mean. Units are those of cell.h. The functions are pure. */
#ifndef CHORALE_BASE_HEADING_H
#define CHORALE_BASE_HEADING_H

#include "base/formats/cell.h"

constexpr int HEADING_BYTES = 256; /* A longer heading has neither words nor units. */

struct heading {
    char words[2 * HEADING_BYTES + 2]; /* in lower case and between blanks, as in " avg rtt ms "; a slash is a word */
    char name[HEADING_BYTES];          /* the words without the units, as in "avgrtt" */
    bool has_unit[UNIT_KINDS];
    double unit[UNIT_KINDS]; /* 0 if there is none, if there are two, or if it has two meanings */
};

struct heading heading_read(const char *text);
/* Return the position of the first word or phrase of a list such as "rtt|round trip" within `words`, or NULL. */
const char *heading_find(const struct heading *heading, const char *phrases);
bool heading_has(const struct heading *heading, const char *phrases);

#endif
