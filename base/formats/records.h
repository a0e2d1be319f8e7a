/* records.h - reads rows of measured times from JSON or from a table (table.h), as an array of JSON objects.
 *
 * JSON input is an array of objects, or an object whose member "rows" is one. Release *rows with json_decref(), even
 * after a failure. It is NULL for JSON without rows, which jansson treats as an empty array. No function keeps state. */
#ifndef CHORALE_BASE_RECORDS_H
#define CHORALE_BASE_RECORDS_H

#include <stdbool.h>

#include "base/formats/json.h"

struct table;

/* If two columns of figures have one heading, a row keeps the last. This member then names the heading. */
#define RECORD_REPEATED "#repeated"

/* Read the JSON or the CSV of chorale bench. A CSV needs the columns allreduce, workers, bytes and time_us, and keeps
 * only these and wrong, wire, dtype and inject. Its header may repeat, and rows without a time or with `refused` are
 * dropped. Returns STATUS_FORMAT for other text and for truncated rows. Messages begin with `name`. */
enum status records_of_bench(const char *text, const char *name, json_t **rows) MUST_CHECK;
/* How to read the numbers of a table. */
struct records_style {
    bool (*has_figures)(const char *heading); /* Only these columns may have decimal commas and thousands marks. */
    char decimal;                             /* as in struct table */
};
/* Read JSON, or all columns of any table that has the column bytes or size. Other text gives no rows. Returns
 * STATUS_USAGE for an ambiguous number, with a message that names no cure. */
enum status records_of_table(const char *text, struct records_style style, json_t **rows) MUST_CHECK;
/* The same for a table that the caller has parsed. */
enum status records_of_cells(struct table *table, struct records_style style, json_t **rows) MUST_CHECK;
/* Prefix the latest error with `name`, and with the line or the number of row `index`. Returns STATUS_FORMAT. */
enum status records_blame(const json_t *rows, size_t index, const char *name);

/* `names` lists a member's possible names as "a|b". A missing, null or empty member gives NULL or NaN. */
bool record_is_called(const char *key, const char *names); /* unlike name_choose(), without its slow synonyms */
const json_t *record_member(const json_t *row, const char *names);
const char *record_word(const json_t *row, const char *names);
double record_number(const json_t *row, const char *names); /* 2, 2.0 and "2" are the same number */
/* Both fail with STATUS_FORMAT and quote the member. record_whole() does so unless it is a whole number in the range. */
enum status record_refuse(const json_t *row, const char *names, const char *expected);
enum status record_whole(const json_t *row, const char *names, int least, double most, double *value) MUST_CHECK;

#endif
