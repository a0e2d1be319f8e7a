/* records.h - rows of measured times, as an array of JSON objects, and the access to their members.
 *
 * The rows come from JSON or from a table (table.h). Release an array of rows with json_decref(), even after a
 * failure. No function keeps state. */
#ifndef CHORALE_BASE_RECORDS_H
#define CHORALE_BASE_RECORDS_H

#include "base/formats/json.h"

struct table;

#define RECORD_LINE "#line" /* A row may have this member, with the number of its line in the file. */

/* ---- reading a row ---- */

/* `names` lists a member's possible names as "a|b". A missing, null or empty member gives NULL or NaN. */
bool record_is_called(const char *key, const char *names); /* unlike name_choose(), without its slow synonyms */
const json_t *record_member(const json_t *row, const char *names);
const char *record_word(const json_t *row, const char *names);
double record_number(const json_t *row, const char *names); /* 2, 2.0 and "2" are the same number */
/* Both fail with STATUS_FORMAT and quote the member. record_whole() does so unless it is a whole number in the range. */
enum status record_refuse(const json_t *row, const char *names, const char *expected);
enum status record_whole(const json_t *row, const char *names, int least, double most, double *value);
/* Prefix the latest error with `name`, and with the line or the number of row `index`. Returns STATUS_FORMAT. */
enum status records_blame(const json_t *rows, size_t index, const char *name);

/* ---- making rows ---- */

/* Read an array of objects, or an object whose member "rows" is one. *rows is NULL for JSON without rows, which jansson
 * treats as an empty array. If the text is not JSON, return false with an empty array. `where` may be NULL. */
bool records_of_json(const char *text, json_t **rows, json_error_t *where);
/* Make a row for each row of data in a tidy table, with its headings as keys, and with RECORD_LINE. In a column for which
 * `has_figures` holds, a plain number becomes a JSON number, and a number with a unit gets a decimal point. All other
 * cells stay texts. Returns STATUS_USAGE for an ambiguous number, with a message that names no fix. */
enum status records_of_table(struct table *table, bool (*has_figures)(const char *heading), json_t *rows);

#endif
