/* csv.h - RFC 4180 rows: fields with comma, quote or newline are quoted; numbers ignore the locale. */
#ifndef CHORALE_BASE_CSV_H
#define CHORALE_BASE_CSV_H

#include "base/status.h"
#include "base/text.h"

/* Append a field to `row`, adding a comma if needed. NULL is an empty field. An empty first field is written as "". */
void csv_add(struct text *row, const char *field);
void csv_add_real(struct text *row, double value, int digits); /* nan and inf become an empty field */
void csv_add_size(struct text *row, size_t value);
void csv_end(struct text *row); /* appends "\n" */

/* Read the next field into *field, removing quotes, and advance the cursor *at. *last becomes true for the last field
 * of a row. Returns STATUS_FORMAT for an unclosed quote or a missing separator. */
enum status csv_next(const char **at, char separator, struct text *field, bool *last);

#endif
