/* table.h - reads a table as programs and spreadsheets save it.
 *
 * The header is the first row that the caller recognises, and the lines above it are a title. The header shows whether
 * tabs, semicolons, bars, commas or blanks separate the cells. Empty rows, rules of dashes and lines that begin with
 * '#' are skipped, but the header may begin with '#'. No function keeps state outside the table.
 *
 * Where blanks separate the cells, "-" marks an empty cell, and a cell may contain a blank if two blanks separate
 * all cells. The units may stand in a row below the header. */
#ifndef CHORALE_BASE_TABLE_H
#define CHORALE_BASE_TABLE_H

#include <stddef.h>
#include <stdint.h>

#include "base/formats/cell.h"
#include "base/memory.h"

enum { TABLE_MOST_COLUMNS = 1024, TABLE_MOST_CELLS = 4 << 20 }; /* Further empty columns do not count. */
#define NO_COLUMN SIZE_MAX
#define TABLE_ALIGNED '\x1f' /* the separator of a table whose columns are aligned by blanks */

struct table_row {
    char **cell; /* without quotes and surrounding blanks */
    size_t cells;
    size_t line;                    /* from 1 */
    const struct table_row *header; /* set by table_tidy(); a header points to itself */
};

/* Return true if `row` is a header. `next` is the row below it, and has no cells at the end of the text. */
typedef bool table_header_fn(const struct table_row *row, const struct table_row *next);

/* Start with {.name = ...}, and call table_release() even after a failure. */
struct table {
    const char *name;      /* of the file; with NULL, messages name only the line */
    struct table_row *row; /* row[0] is the header */
    size_t rows, capacity;
    char *title; /* the last line of text above the header, or NULL */
    char separator;
    bool is_commented;         /* The header begins with '#'. */
    size_t remarks, summaries; /* rows that table_tidy() has dropped */
    size_t cells;              /* in all rows */
    struct decimals decimals;
    table_header_fn *is_header;
    struct region memory;
};

/* Find the header, and split the rows from there on. Returns STATUS_AGAIN if no row is a header, and the call may then
 * be repeated with another function. Returns STATUS_FORMAT for a misplaced quote, for data above the header, and beyond
 * the limits. */
enum status table_split(const char *text, table_header_fn *is_header, struct table *table);
/* This table_header_fn is for unknown headings. It recognises a row of words above a row of numbers. */
bool table_heads_numbers(const struct table_row *row, const struct table_row *next);
/* Find the further headers of concatenated tables, move a row of units into the header above it, and drop remarks
 * and rows of totals. Each row then has the cells of its header. Returns STATUS_FORMAT for a row of data that has another width. */
enum status table_tidy(struct table *table);
void table_release(struct table *table);

enum status table_insert_cell(struct table *table, struct table_row *row, size_t column, const char *text);
/* Return the last column whose cell is a spelling of `name`, or NO_COLUMN. */
size_t table_column(const struct table_row *row, const char *name);
/* Find the column that a user names by its heading, or by its number from 1. Returns STATUS_FORMAT if there is none. */
enum status table_named_column(const struct table_row *header, const char *name, size_t *column);
size_t table_numbers(const struct table_row *row); /* counts the cells for which cell_is_number() holds */
bool table_rows_are_equal(const struct table_row *a, const struct table_row *b);
/* Prefix the latest error with the table's name and this line. Returns `status`. */
enum status table_blame(const struct table *table, size_t line, enum status status);

#endif
