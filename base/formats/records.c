/* records.c - see records.h. */
#include "base/formats/records.h"

#include <math.h>
#include <stdio.h>
#include <string.h>

#include "base/formats/table.h"
#include "base/names.h"

enum { NAME_BYTES = 64, EXACT_DIGITS = 17 };

/* ---- reading a row ---- */

bool record_is_called(const char *key, const char *names)
{
    while (*names != '\0') {
        char name[NAME_BYTES] = "";
        const size_t length = strcspn(names, "|");
        memcpy(name, names, length < sizeof name ? length : sizeof name - 1);
        if (name_same(key, name))
            return true;
        names += length;
        if (*names == '|')
            names++;
    }
    return false;
}

static bool is_empty(const json_t *value)
{
    return json_is_null(value) || (json_is_string(value) && json_string_length(value) == 0);
}

const json_t *record_member(const json_t *row, const char *names)
{
    const char *key;
    json_t *value;
    json_object_foreach((json_t *)row, key, value)
    {
        if (record_is_called(key, names) && !is_empty(value))
            return value;
    }
    return nullptr;
}

const char *record_word(const json_t *row, const char *names)
{
    return json_string_value(record_member(row, names));
}

double record_number(const json_t *row, const char *names)
{
    const json_t *value = record_member(row, names);
    if (json_is_number(value))
        return json_number_value(value);
    double number = NAN;
    const bool is_parsed = json_is_string(value) && parse_real(json_string_value(value), &number) == STATUS_OK;
    return is_parsed && isfinite(number) ? number : (double)NAN;
}

enum status record_refuse(const json_t *row, const char *names, const char *expected)
{
    const int first_name_length = (int)strcspn(names, "|");
    const char *word = record_word(row, names);
    const double number = record_number(row, names);
    char digits[32] = "";
    if (!isnan(number))
        (void)snprintf(digits, sizeof digits, "%.15g", number);
    return fail(STATUS_FORMAT, "%.*s is \"%.60s\": expected %s: correct or remove the row", first_name_length, names,
                word != nullptr ? word : digits, expected);
}

enum status record_whole(const json_t *row, const char *names, int least, double most, double *value)
{
    *value = record_number(row, names);
    const bool is_in_range = *value >= least && *value <= most;
    if (is_in_range && floor(*value) == *value)
        return STATUS_OK;
    char expected[64];
    (void)snprintf(expected, sizeof expected, "a whole number from %d to %.0f", least, most);
    return record_refuse(row, names, expected);
}

enum status records_blame(const json_t *rows, size_t index, const char *name)
{
    const json_t *row = json_array_get(rows, index);
    const size_t line = (size_t)json_integer_value(json_object_get(row, RECORD_LINE));
    if (line > 0)
        return fail_context(STATUS_FORMAT, "%s:%zu", name, line);
    return fail_context(STATUS_FORMAT, "%s: row %zu", name, index + 1);
}

/* ---- making rows ---- */

bool records_of_json(const char *text, json_t **rows, json_error_t *where)
{
    json_t *document = json_loads(text, 0, where);
    if (document == nullptr) {
        *rows = json_array();
        return false;
    }
    *rows = json_incref(json_is_array(document) ? document : json_object_get(document, "rows"));
    json_decref(document);
    return true;
}

static json_t *quantity_as_text(double value, const char *unit)
{
    struct text text = {};
    text_add_real(&text, value, EXACT_DIGITS);
    text_add(&text, unit);
    json_t *member = json_name(text_string(&text));
    text_release(&text);
    return member;
}

static enum status set_figure(json_t *row, const char *key, const struct decimals *decimals, struct magnitude column,
                              const char *cell)
{
    const char *unit = nullptr;
    double value = 0;
    const enum status status = cell_quantity(decimals, column, cell, &value, &unit);
    if (status == STATUS_USAGE)
        return fail_context(status, "%s", key);
    if (status >= 0)
        (void)json_object_set_new_nocheck(row, key, *unit == '\0' ? json_number(value) : quantity_as_text(value, unit));
    return STATUS_OK;
}

/* Return the end of the rows below a header. */
static const struct table_row *end_of(const struct table *table, const struct table_row *header)
{
    const struct table_row *row = header;
    while (row < table->row + table->rows && row->header == header)
        row++;
    return row;
}

/* Append the rows below a header with their cells as texts, and let their figures show the decimal mark. */
static enum status add_texts(struct table *table, const struct table_row *header, bool (*has_figures)(const char *),
                             json_t *rows)
{
    const struct table_row *end = end_of(table, header);
    for (const struct table_row *line = header + 1; line < end; line++) {
        json_t *row = JSON_EXTEND(json_object(), {RECORD_LINE, json_count(line->line)});
        if (json_array_append_new(rows, row) != 0)
            return fail(STATUS_NO_MEMORY, "no memory for the rows of a table");
        for (size_t column = 0; column < header->cells; column++)
            (void)json_object_set_new_nocheck(row, header->cell[column], json_name(line->cell[column]));
    }
    for (size_t column = 0; column < header->cells; column++)
        if (has_figures(header->cell[column]))
            for (const struct table_row *line = header + 1; line < end; line++)
                decimals_learn(&table->decimals, &(struct magnitude){}, line->cell[column]);
    return STATUS_OK;
}

/* The rows below the header begin at index `first` of `rows`. */
static enum status set_figures(const struct table *table, const struct table_row *header, size_t column, json_t *rows,
                               size_t first)
{
    const struct table_row *end = end_of(table, header);
    struct magnitude magnitude = {};
    for (const struct table_row *line = header + 1; line < end; line++)
        decimals_learn(&(struct decimals){}, &magnitude, line->cell[column]);
    for (const struct table_row *line = header + 1; line < end; line++)
        if (set_figure(json_array_get(rows, first++), header->cell[column], &table->decimals, magnitude,
                       line->cell[column]) < 0)
            return table_blame(table, line->line, STATUS_USAGE);
    return STATUS_OK;
}

enum status records_of_table(struct table *table, bool (*has_figures)(const char *heading), json_t *rows)
{
    const struct table_row *end = table->row + table->rows;
    size_t first = json_array_size(rows);
    for (const struct table_row *header = table->row; header < end; header = end_of(table, header))
        TRY(add_texts(table, header, has_figures, rows));
    for (const struct table_row *header = table->row; header < end; header = end_of(table, header)) {
        for (size_t column = 0; column < header->cells; column++)
            if (has_figures(header->cell[column]))
                TRY(set_figures(table, header, column, rows, first));
        first += (size_t)(end_of(table, header) - header - 1);
    }
    return STATUS_OK;
}
