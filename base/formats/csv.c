/* csv.c - RFC 4180 rows, written and read. */
#include "base/formats/csv.h"

#include <math.h>
#include <string.h>

static bool at_row_start(const struct text *row)
{
    return row->length == 0 || row->data[row->length - 1] == '\n';
}

static void add_quoted(struct text *row, const char *field)
{
    text_add(row, "\"");
    for (const char *quote; (quote = strchr(field, '"')) != nullptr; field = quote + 1) {
        text_add_bytes(row, field, (size_t)(quote - field));
        text_add(row, "\"\"");
    }
    text_add(row, field);
    text_add(row, "\"");
}

void csv_add(struct text *row, const char *field)
{
    if (field == nullptr)
        field = "";
    bool first = at_row_start(row);
    if (!first)
        text_add(row, ",");
    /* Write an empty first field as "". The next call adds a comma only if the row already contains text. */
    if (strpbrk(field, ",\"\r\n") != nullptr || (first && field[0] == '\0'))
        add_quoted(row, field);
    else
        text_add(row, field);
}

void csv_add_real(struct text *row, double value, int digits)
{
    struct text field = {};
    if (isfinite(value))
        text_add_real(&field, value, digits);
    if (field.failed)
        row->failed = true;
    csv_add(row, text_string(&field));
    text_release(&field);
}

void csv_add_size(struct text *row, size_t value)
{
    if (!at_row_start(row))
        text_add(row, ",");
    text_addf(row, "%zu", value);
}

void csv_end(struct text *row)
{
    text_add(row, "\n");
}

/* Read a quoted field. *at must point just after the opening quote, and is advanced past the closing quote. */
static enum status read_quoted(const char **at, struct text *field)
{
    for (;;) {
        const char *quote = strchr(*at, '"');
        if (quote == nullptr)
            return fail(STATUS_FORMAT, "a quote is not closed");
        text_add_bytes(field, *at, (size_t)(quote - *at));
        *at = quote + 1;
        if (**at != '"')
            return STATUS_OK;
        text_add(field, "\""); /* a doubled quote is an escaped quote */
        (*at)++;
    }
}

enum status csv_next(const char **at, char separator, struct text *field, bool *last)
{
    const char stops[] = {separator, '\r', '\n', '\0'};
    text_clear(field);
    if (**at == '"') {
        (*at)++;
        TRY(read_quoted(at, field));
        *at += strspn(*at, " ");
    } else {
        const size_t length = strcspn(*at, stops);
        text_add_bytes(field, *at, length);
        *at += length;
    }
    TRY(text_check(field));
    const bool ends = **at == '\0' || **at == '\n' || (**at == '\r' && (*at)[1] == '\n');
    if (!ends && **at != separator)
        return fail(STATUS_FORMAT, "\"%s\" is followed by neither a %s nor the end of the line", text_string(field),
                    separator == ',' ? "comma" : "separator");
    *last = ends;
    if (**at == '\r')
        (*at)++;
    if (**at != '\0')
        (*at)++;
    return STATUS_OK;
}
