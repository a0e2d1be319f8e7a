/* cell.h - the numbers and units in the cells of a table. No function keeps state.
 *
 * Numbers may have decimal commas and thousands separators, so "1,500" and "1.500" have two meanings. Another cell in
 * use can show the decimal mark. Otherwise it is the comma between semicolons, and the point elsewhere, and a cell with
 * the other mark is an error. The whole numbers of the column then have the last word: beside 900, a quoted "1,400"
 * between commas is 1400, and a number that would be read as 1.4 is an error. */
#ifndef CHORALE_BASE_CELL_H
#define CHORALE_BASE_CELL_H

#include "base/status.h"

enum unit_kind { UNIT_TIME, UNIT_SIZE, UNIT_BANDWIDTH, UNIT_KINDS };

/* What is known about the decimal mark of one table. */
struct decimals {
    char mark;                   /* '.' or ',' if the user has named it, else 0 */
    char separator;              /* of the cells; locales that write a thousand as 1.000 use semicolons */
    bool has_points, has_commas; /* A cell in use is a number only with this decimal mark. */
};

/* What the other cells show about the numbers in one column. */
struct magnitude {
    double largest_whole; /* of the numbers without a mark; 0 if there is none */
};

/* Return the value of a unit of base/units.h in seconds, bytes, or bytes per second. Returns 0 for any other text, and
 * for a unit with two meanings. As in nccl-tests, "KB" is 1024 bytes. */
double unit_value(const char *word, enum unit_kind kind);

bool cell_is_missing(const char *cell); /* true for "", "-", "N/A" and the like */
bool cell_is_number(const char *cell);  /* with or without a unit; false for a date or an IP address */
/* Return the text that follows a cell's number, or NULL if the cell does not begin with one. */
const char *cell_unit(const char *cell);
/* True for a label such as "Total", "Mean:" or "Max". */
bool cell_is_summary(const char *cell);
/* Let a cell show the decimal mark, and its column's magnitude. Call this for all cells in use, before any is parsed. */
void decimals_learn(struct decimals *decimals, struct magnitude *column, const char *cell);
/* True if a cell with two meanings is read with a decimal comma only because semicolons separate the cells. */
bool decimals_assume_comma(const struct decimals *decimals, const char *cell);
/* Parse a cell such as "1234.5", "1,234.5" or "1.234,5 ms". *unit points into the cell, and may be empty. Returns
 * STATUS_FORMAT if it is no number, and STATUS_USAGE if it has two meanings. The caller adds the fix to the message. */
enum status cell_quantity(const struct decimals *decimals, struct magnitude column, const char *cell, double *value,
                          const char **unit);

#endif
