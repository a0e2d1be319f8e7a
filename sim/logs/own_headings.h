/* own_headings.h - reads a table of times with unknown headings, or proposes meanings for them.
 *
 * Such a table is recognised by its shape: a row of words above a row with two numbers. The functions keep no state. */
#ifndef CHORALE_SIM_LOGS_OWN_HEADINGS_H
#define CHORALE_SIM_LOGS_OWN_HEADINGS_H

#include "base/formats/table.h"

/* Parse a table, and rename its columns. `headings` is a list such as "size_mib=2,time_ms=Dauer". Each entry has a known
 * heading, and the heading or the number of the column that gets it. Other columns with the same role lose theirs.
 * Call table_release() even after a failure. */
enum status own_headings_parse(const char *text, const char *headings, struct table *table) MUST_CHECK;
/* True if own_headings_parse() accepts the text, so that a message may propose --headings for it. */
bool own_headings_apply_to(const char *text);
/* For a text that gave no times. If it has the shape of a table, fail with STATUS_FORMAT, and propose its headings. */
enum status own_headings_ask(const char *text) MUST_CHECK;

#endif
