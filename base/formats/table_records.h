/* table_records.h - reads all columns of a table (table.h) as the rows of records.h, whose keys are the headings.
 *
 * The caller says what the headings mean, so this file knows none. Concatenated tables may repeat the header, even with
 * other columns. The functions keep no state. */
#ifndef CHORALE_BASE_TABLE_RECORDS_H
#define CHORALE_BASE_TABLE_RECORDS_H

#include "base/formats/records.h"
#include "base/formats/table.h"

/* If two columns of figures have one heading, a row keeps the last. This member then names the heading. */
#define RECORD_REPEATED "#repeated"

/* What the caller knows about its tables. */
struct records_style {
    /* True if the numbers of this column are used. Only they may have decimal commas and thousands marks. */
    bool (*has_figures)(const char *heading);
    /* True if the rows below this header may have one cell for which it has no heading. That cell is skipped. It stands
     * before that of the heading *column, which is header->cells if it is the last one. */
    bool (*lacks_heading)(const struct table_row *header, size_t *column);
    char decimal; /* as in struct table */
};

/* Read JSON, or a table whose header has one of the cells `key_headings`. Each entry lists names as "a|b", the earlier
 * entries are tried first, and NULL ends them. Other text gives no rows. Returns STATUS_USAGE for an ambiguous number,
 * with a message that names no remedy. */
enum status records_of_table(const char *text, const char *const *key_headings, struct records_style style,
                             json_t **rows) MUST_CHECK;
/* The same for a table that the caller has parsed. */
enum status records_of_cells(struct table *table, struct records_style style, json_t **rows) MUST_CHECK;

#endif
