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
    return NULL;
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
                word != NULL ? word : digits, expected);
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
    if (document == NULL) {
        *rows = json_array();
        return false;
    }
    *rows = json_incref(json_is_array(document) ? document : json_object_get(document, "rows"));
    json_decref(document);
    return true;
}

static json_t *quantity_as_text(double value, const char *unit)
{
    struct text text = {0};
    text_add_real(&text, value, EXACT_DIGITS);
    text_add(&text, unit);
    json_t *member = json_name(text_string(&text));
    text_release(&text);
    return member;
}

enum status record_set_figure(json_t *row, const char *key, const struct table *table, const char *cell)
{
    const char *unit = NULL;
    double value = 0;
    const enum status status = table_quantity(table, cell, &value, &unit);
    if (status == STATUS_USAGE)
        return fail_context(status, "%s", key);

    json_t *member;
    if (status < 0)
        member = json_name(cell);
    else if (*unit == '\0')
        member = json_number(value);
    else
        member = quantity_as_text(value, unit);
    (void)json_object_set_new(row, key, member);
    return STATUS_OK;
}
