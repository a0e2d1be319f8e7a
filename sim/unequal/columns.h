/* columns.h - finds the header of a table of pairs, and the role of each column. Only files in sim/unequal/ use it.
 *
 * Units and errors are those of table.h. A message names the option that settles its doubt. */
#ifndef CHORALE_SIM_UNEQUAL_COLUMNS_H
#define CHORALE_SIM_UNEQUAL_COLUMNS_H

#include "base/formats/table.h"
#include "sim/unequal/table.h"

struct column {
    size_t index;          /* NO_COLUMN if the table lacks it */
    double unit;           /* of cells without their own; 0 if it is unknown */
    bool has_unit_heading; /* Its heading states a unit. */
};

/* In a matrix, ROLE_FROM is the column of the rows' names, and all later columns have the one role that is set. */
struct columns {
    struct column of[ROLES];
    struct column download; /* the rate of the opposite direction */
    size_t unknown[ROLES];  /* for a figure that the table lacks: a column of unknown numbers, or NO_COLUMN */
    int ways;               /* that a delay covers: 1 or 2 */
    bool is_matrix;
    bool is_transposed; /* The rows of the matrix are the receivers. */
};

/* What differs between the roles. */
extern const struct role_words {
    const char *key;      /* the option that names the column */
    const char *quantity; /* in messages */
    const char *example_unit;
    enum unit_kind unit_kind;
} role_words[ROLES];

/* This is a table_header_fn for lists with known headings, and for matrices. */
bool columns_are_known(const struct table_row *row, const struct table_row *next);
bool columns_head_matrix(const struct table_row *row, const struct table_row *next);
/* The table must be tidy, and have a row below its header. */
enum status columns_find(const struct table *table, const struct pairs_options *options, struct columns *columns);
/* Append a line for each column, which says how it is read. */
void columns_describe(const struct table *table, const struct columns *columns, struct text *text);
/* Return the words by which a message names the place for an option. */
const char *columns_line(const struct pairs_options *options);

#endif
