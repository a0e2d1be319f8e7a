/* table.h - reads tables as programs and spreadsheets save them. docs/values.md lists the accepted forms.
 *
 * The header is the first row that its reader recognises. Rows above it are a title. The header also shows whether commas,
 * semicolons, tabs or bars separate the cells. Empty rows, rules of dashes and lines that begin with '#' are skipped. The header may
 * begin with '#' if a row with a number follows it directly.
 *
 * Only the columns that a reader uses decide how numbers are written. No function keeps state. */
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
    char *title; /* the last line of text above the header, or NULL; only table_parse_by() sets it */
    char separator;
    /* The caller may set this to '.' or ',' if the user has named the decimal mark. No cell then overrules it. */
    char decimal;
    bool has_points, has_commas; /* A cell in use is a number only with this decimal mark. */
    struct region memory;
};

/* `name` is the file's name for messages. Returns STATUS_FORMAT if no row has the cell `column`, which may list
 * names as "a|b", or for a misplaced quote.
 * Call table_release() even after a failure. */
enum status table_parse(const char *text, const char *name, const char *column, struct table *table) MUST_CHECK;
/* The same for columns that are aligned by blanks (aligned.h). Either each blank separates two cells, or only wider gaps
 * do. The reading with fewer rows of the wrong width counts. */
enum status table_parse_aligned(const char *text, const char *name, const char *column, struct table *table) MUST_CHECK;
/* Return true if `row` is the header. `next` is the row below it, and has no cells at the end of the text. */
typedef bool table_header_fn(const struct table_row *row, const struct table_row *next, const void *context);
/* Like table_parse(), but `is_header` recognises the header, and the columns may also be aligned. If no row is the
 * header, `separator` stays 0. */
enum status table_parse_by(const char *text, const char *name, table_header_fn *is_header, const void *context,
                           struct table *table) MUST_CHECK;
void table_release(struct table *table);

/* True if the row has as many cells as the header. Further empty ones do not count. */
bool table_row_fits(const struct table *table, const struct table_row *row);
/* True if the row begins with all cells of the header. */
bool table_repeats_header(const struct table_row *header, const struct table_row *row);
/* Return the number of rows that do not fit. */
size_t table_misfits(const struct table *table);
/* Return the index of the last cell that is a spelling of `column`, or row->cells. */
size_t table_column(const struct table_row *row, const char *column);
/* Let a cell show the table's decimal mark. Call this for all cells in use, before any of them is parsed. */
void table_use(struct table *table, const char *cell);
/* Parse a cell such as "1234.5", "1,234.5" or "1.234,5". Returns STATUS_FORMAT if it is no number. Returns STATUS_USAGE
 * if it has two meanings, and no cell in use shows the decimal mark. Between semicolons, that applies to "1.234", and
 * elsewhere to "1,234". The caller adds the cure to the message. */
enum status table_number(const struct table *table, const char *cell, double *value) MUST_CHECK;
/* The same for a cell that may end in a unit, such as "1,5 ms". *unit points into the cell, and may be empty. */
enum status table_quantity(const struct table *table, const char *cell, double *value, const char **unit) MUST_CHECK;
/* Return the text that follows a cell's number, or NULL if the cell does not begin with one. */
const char *table_unit(const char *cell);
/* In "rate (100 Mbit/s)", the number may be a factor or a remark, so the unit is not that of the cells. Return the text
 * that follows such a number in a heading's first brackets, or NULL. The number 1 leaves no doubt. */
const char *table_counted_unit(const char *heading);

#endif
