/* notes.h - reports how a table of pairs was read. Only files in sim/unequal/ use it.
 *
 * The functions append whole lines to the caller's texts, and keep no state. */
#ifndef CHORALE_SIM_UNEQUAL_NOTES_H
#define CHORALE_SIM_UNEQUAL_NOTES_H

#include "sim/unequal/rows.h"

/* Describe each column of the file `name`, count the skipped rows, and warn of columns that may be misunderstood. */
void notes_add(const struct pairs_reading *reading, const char *name, struct pairs_notes *notes);
/* Warn if a site from `first_new` on has almost the name of an earlier one. */
void notes_add_similar_sites(const struct unequal *pairs, int first_new, struct text *text);

#endif
