/* bench_records.c - see bench_records.h. */
#include "base/formats/bench_records.h"

#include <stdcountof.h>

#include "base/formats/table.h"

#define REMEDY "use the output of chorale bench --json or --format=csv"

static bool is_header(const struct table_row *row, const struct table_row *)
{
    return table_column(row, "allreduce") != NO_COLUMN;
}

static bool has_figures(const char *heading)
{
    return record_is_called(heading, "workers|bytes|time_us|wrong");
}

static enum status check_headers(const struct table *table)
{
    static const char *const required[] = {"workers", "bytes", "time_us"};
    for (const struct table_row *row = table->row; row < table->row + table->rows; row++)
        for (size_t i = 0; row->header == row && i < countof(required); i++)
            if (table_column(row, required[i]) == NO_COLUMN)
                return fail(STATUS_FORMAT, "%s:%zu: the column %s is missing: " REMEDY, table->name, row->line,
                            required[i]);
    return STATUS_OK;
}

static enum status read_table(const char *text, struct table *table, json_t *rows)
{
    enum status status = table_split(text, is_header, table);
    if (status == STATUS_AGAIN)
        return fail(STATUS_FORMAT, "%s:1: the column allreduce is missing: " REMEDY, table->name);
    TRY(status);
    TRY(table_tidy(table));
    TRY(check_headers(table));
    status = records_of_table(table, has_figures, rows);
    if (status == STATUS_USAGE)
        return fail(STATUS_FORMAT, "%s: write it without thousands marks, and with another number of decimals",
                    status_message());
    return status;
}

enum status records_of_bench(const char *text, const char *name, json_t **rows)
{
    json_error_t json_error;
    if (records_of_json(text, rows, &json_error))
        return STATUS_OK;

    struct table table = {.name = name};
    const enum status status = read_table(text, &table, *rows);
    table_release(&table);
    const bool is_broken_json = status < 0 && (text[0] == '{' || text[0] == '[');
    if (is_broken_json)
        return fail(STATUS_FORMAT, "%s:%d: %s: " REMEDY, name, json_error.line, json_error.text);
    return status;
}
