/* shape.h - recognises the header of a table of pairs, and distinguishes a list from a matrix. Only files in sim/unequal/ use
 * it. The functions are pure. */
#ifndef CHORALE_SIM_UNEQUAL_SHAPE_H
#define CHORALE_SIM_UNEQUAL_SHAPE_H

#include <stdint.h>

#include "base/formats/table.h"
#include "sim/unequal/table.h"

#define NO_COLUMN SIZE_MAX

/* True for a cell such as "N/A". */
bool shape_is_missing(const char *cell);
/* True for a word or an IP address, but not for a date. */
bool shape_is_name(const char *cell);
/* Return the index of the first cell that is not empty, or row->cells. */
size_t shape_first_filled(const struct table_row *row);

/* True if an option names the column of this role. */
bool shape_is_named(const struct pairs_options *options, enum role role);
/* Return the column that an option names by its heading or its number, or NO_COLUMN. */
size_t shape_named_column(const struct table_row *header, const char *name);

/* This is a table_header_fn for lists and matrices. Its context is a struct pairs_options. */
bool shape_is_header(const struct table_row *row, const struct table_row *next, const void *options);
/* This one recognises a list by its shape alone: words above two names and a figure. */
bool shape_may_be_header(const struct table_row *row, const struct table_row *next, const void *options);
/* This one recognises a matrix by its shape alone: a corner and headings above one name and figures. */
bool shape_may_head_matrix(const struct table_row *row, const struct table_row *next, const void *options);
/* True if a row below the header begins another table. A list may repeat its header, but a matrix may not. */
bool shape_begins_again(const struct table_row *row, const struct table_row *next, bool repeats_header);
bool shape_is_matrix(const struct table *table, const struct pairs_options *options);

#endif
