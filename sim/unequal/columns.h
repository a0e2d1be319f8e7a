/* columns.h - decides which column of a table of pairs has which role. Only files in sim/unequal/ use it.
 *
 * Units and errors are those of table.h. A message names the option that answers its question. */
#ifndef CHORALE_SIM_UNEQUAL_COLUMNS_H
#define CHORALE_SIM_UNEQUAL_COLUMNS_H

#include "sim/unequal/heading.h"
#include "sim/unequal/shape.h"

#define USUAL_LINE "the line \"table\""
/* This is part of a format. Its argument is columns_line(). */
#define OTHER_HEADINGS                                                                                                 \
    "write one row per pair, with a cell for each end and each number, below a header such as from,to,rtt_ms,gbit_s "  \
    "(or one_way_ms); if only the headings of your CSV differ, describe them in %s, like from=1 to=2 "                 \
    "delay=3 delay-unit=ms delays=round-trip rate=4 rate-unit=Mbit/s"

extern const char *const role_keys[ROLES]; /* the options that name the columns */

/* In a matrix, ROLE_FROM is the column of the rows' names, and all later columns have the one role that is set. */
struct columns {
    size_t index[ROLES];
    double unit[ROLES];        /* of cells without their own; 0 if it is unknown */
    size_t units_index[ROLES]; /* the column that has the units of a role, or NO_COLUMN */
    size_t download;           /* the column of the opposite direction's rate, or NO_COLUMN */
    double download_unit;
    const char *likely_unit[ROLES]; /* what messages propose for a cell without a unit */
    const char *line;               /* columns_line() */
    int ways;
    bool is_matrix;
    bool is_transposed; /* The rows of the matrix are the receivers. */
    bool are_tentative; /* The failure was a question, and these are the columns after its first answer. */
};

enum status columns_find(const struct table *table, const struct pairs_options *options,
                         struct columns *columns) MUST_CHECK;
/* Return the words by which a message names the place for an option. */
const char *columns_line(const struct pairs_options *options);
/* Return the word for ROLE_DELAY or ROLE_RATE in a message. */
const char *columns_quantity(enum role role);
/* True if the column has a role. */
bool columns_is_taken(const struct columns *columns, size_t column);

#endif
