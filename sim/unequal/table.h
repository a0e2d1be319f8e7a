/* table.h - reads the delays and rates of pairs from a CSV, with one row per pair or as a square matrix.
 *
 * docs/formats.md and table.c have the rules. Errors in a file are STATUS_FORMAT. The functions keep no state. */
#ifndef CHORALE_SIM_UNEQUAL_TABLE_H
#define CHORALE_SIM_UNEQUAL_TABLE_H

#include "sim/unequal/unequal.h"

enum role { ROLE_FROM, ROLE_TO, ROLE_DELAY, ROLE_RATE, ROLES };

/* What the line `table` says. With {0}, the table must speak for itself. */
struct pairs_options {
    const char *column[ROLES]; /* a heading, a number from 1, or "none"; NULL or empty if the rules decide */
    double unit[ROLES];        /* of a delay in seconds, or of a rate in bytes per second; 0 if it is not given */
    int ways;                  /* 1 or 2 ways that a delay covers; 0 if it is not given */
    char decimal;              /* as in struct decimals */
    const char *line;          /* how messages name the place for further options; NULL for the usual line */
};

/* Each text gets whole lines. The caller releases both. */
struct pairs_notes {
    struct text reading;  /* how each column was understood */
    struct text warnings; /* skipped rows, and assumptions */
};

/* Read the current line, `table FILE`. A relative FILE is in the folder of the file lines->name. */
enum status unequal_read_table(const struct lines *lines, struct unequal *unequal, struct pairs_notes *notes);
/* Add the pairs of a CSV. After a failure, `unequal` may have some of them. */
enum status unequal_parse_table(const char *text, const char *name, const struct pairs_options *options,
                                struct unequal *unequal, struct pairs_notes *notes);
/* True if the text has the header of a table of pairs, or its shape. */
bool unequal_is_table(const char *text);
void pairs_notes_release(struct pairs_notes *notes);

#endif
