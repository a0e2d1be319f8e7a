/* table.h - reads tables as programs and spreadsheets save them. docs/values.md lists the accepted forms.
 *
 * The header is the first row with a given column. Rows above it are a title. The header also shows whether commas,
 * semicolons or tabs separate the cells. Empty rows and lines that begin with '#' are skipped, but the header
 * may begin with '#' if a row with a number follows it directly. */
#ifndef CHORALE_BASE_TABLE_H
#define CHORALE_BASE_TABLE_H

#include <stddef.h>

#include "base/memory.h"
#include "base/status.h"

struct table_row {
    char **cell; /* without quotes and surrounding blanks */
    size_t cells;
    size_t line; /* from 1 */
};

struct table {
    struct table_row *row; /* row[0] is the header */
    size_t rows, capacity;
    char separator;
    char decimal; /* '.' or ',' if the numbers in the table agree on one, else 0 */
    struct region memory;
};

/* `name` is the file's name for messages. Returns STATUS_FORMAT if no row has the cell `column`, which may list
 * names as "a|b", or for a misplaced quote.
 * Call table_release() even after a failure. */
enum status table_parse(const char *text, const char *name, const char *column, struct table *table) MUST_CHECK;
void table_release(struct table *table);

/* Return the index of the last cell that is a spelling of `column`, or row->cells. */
size_t table_column(const struct table_row *row, const char *column);
/* Parse a cell such as "1234.5", "1,234.5" or "1.234,5". Returns STATUS_FORMAT if it is no number. Returns STATUS_USAGE
 * for "1,234" if the table does not show what its comma means. */
enum status table_number(const struct table *table, const char *cell, double *value) MUST_CHECK;

#endif
