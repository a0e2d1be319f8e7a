/* table.c - see table.h. */
#include "base/formats/table.h"

#include <stdlib.h>
#include <string.h>

#include "base/formats/csv.h"
#include "base/lines.h"
#include "base/names.h"

#define DIGITS "0123456789"

enum { TITLE_LINES = 100, NUMBER_BYTES = 128 };

struct reader {
    const char *at;
    size_t line;
    struct text field;
    char **cell; /* the cells of the current row */
    size_t capacity;
    struct table *table;
    const char *column;
    bool commented; /* the first header begins with '#', so further ones may too */
};

/* ---- cells ---- */

static enum status read_cell(struct reader *reader, char **cell, bool *last)
{
    reader->at += strspn(reader->at, " ");
    TRY(csv_next(&reader->at, reader->table->separator, &reader->field, last));
    TRY(NEW_IN(&reader->table->memory, *cell, reader->field.length + 1));
    memcpy(*cell, text_string(&reader->field), reader->field.length);
    *cell = name_trim(*cell);
    return STATUS_OK;
}

/* Read the row at reader->at. A row without content gets 0 cells. The next call overwrites row->cell. */
static enum status read_row(struct reader *reader, struct table_row *row)
{
    const char *begin = reader->at;
    bool empty = true, last = *begin == '#';
    *row = (struct table_row){.line = reader->line};
    if (last) {
        reader->at += strcspn(begin, "\n");
        reader->at += *reader->at != '\0';
    }
    for (; !last; row->cells++) {
        TRY(GROW(reader->cell, reader->capacity, row->cells + 1));
        TRY(read_cell(reader, &reader->cell[row->cells], &last));
        empty = empty && reader->cell[row->cells][0] == '\0';
    }
    for (; begin < reader->at; begin++)
        reader->line += *begin == '\n';
    row->cell = reader->cell;
    row->cells = empty ? 0 : row->cells;
    return STATUS_OK;
}

size_t table_column(const struct table_row *row, const char *column)
{
    for (size_t i = row->cells; i-- > 0;)
        if (name_same(row->cell[i], column))
            return i;
    return row->cells;
}

/* Return the separator with which `line` has the cell `column` among others, or 0. */
static char separator_of(struct reader *reader, const char *line)
{
    for (const char *separator = ",;\t|"; *separator != '\0'; separator++) {
        bool last = false, found = false;
        size_t cells = 0;
        for (const char *at = line; !last; cells++) {
            at += strspn(at, " ");
            if (csv_next(&at, *separator, &reader->field, &last) < 0)
                break;
            if (reader->field.length == 0)
                continue;
            reader->field.data[strcspn(reader->field.data, "([")] = '\0'; /* A unit may follow. */
            found = found || name_choose(name_trim(reader->field.data), reader->column, NULL) >= 0;
        }
        if (found && cells > 1)
            return *separator;
    }
    return 0;
}

/* The same for a line that begins with '#'. It is a header, as numpy.savetxt writes it, if the next line has a number. */
static char commented_separator(struct reader *reader)
{
    const char separator = separator_of(reader, reader->at + 1), ends[] = {'\n', separator, '\0'};
    if (separator == '\t' && reader->table->separator == 0 && reader->line > 1)
        return 0; /* It heads a printed table, whose title may name another collective. */
    for (const char *at = strchr(reader->at, '\n'); separator != 0 && at != NULL && at[1] != '#';) {
        at += 1 + strspn(at + 1, " ");
        if (strspn(at, DIGITS) > 0)
            return separator;
        at += strcspn(at, ends);
        at = *at == separator ? at : NULL;
    }
    return 0;
}

static enum status find_header(struct reader *reader, const char *name)
{
    for (; *reader->at != '\0' && reader->line <= TITLE_LINES; reader->line++) {
        reader->commented = *reader->at == '#';
        reader->table->separator = reader->commented ? commented_separator(reader) : separator_of(reader, reader->at);
        if (reader->table->separator != 0)
            return STATUS_OK;
        reader->at += strcspn(reader->at, "\n");
        reader->at += *reader->at != '\0';
    }
    return fail(STATUS_FORMAT, "%s:1: the column %s is missing, or no commas, semicolons or tabs separate the columns",
                name, reader->column);
}

static enum status read_rows(struct reader *reader, const char *name)
{
    struct table *table = reader->table;
    while (*reader->at != '\0') {
        struct table_row row;
        reader->at += reader->commented && *reader->at == '#' && commented_separator(reader) != 0;
        const enum status status = read_row(reader, &row);
        if (status < 0)
            return fail_context(status, "%s:%zu", name, row.line);
        if (row.cells == 0)
            continue;
        TRY(NEW_IN(&table->memory, row.cell, row.cells));
        memcpy(row.cell, reader->cell, row.cells * sizeof(char *));
        TRY(GROW_IN(&table->memory, table->row, table->capacity, table->rows + 1));
        table->row[table->rows++] = row;
    }
    return STATUS_OK;
}

/* ---- numbers ---- */

/* Copy `cell` with a decimal point in place of `decimal`, and without the marks between groups of three digits. Returns
 * false if a mark stands elsewhere. */
static bool without_marks(const char *cell, char decimal, char plain[NUMBER_BYTES])
{
    const char group = decimal == '.' ? ',' : '.';
    const char *digits = cell + (*cell == '-' || *cell == '+');
    const size_t leading = strspn(digits, DIGITS);
    const char *at = digits + leading;
    size_t length = (size_t)(at - cell);
    if (strlen(cell) >= NUMBER_BYTES)
        return false;
    memcpy(plain, cell, length);
    while (leading >= 1 && leading <= 3 && *digits != '0') {
        const size_t mark = *at == group || *at == '\'' ? 1 : name_blanks(at);
        if (mark == 0 || strspn(at + mark, DIGITS) != 3)
            break;
        memcpy(plain + length, at + mark, 3);
        length += 3;
        at += mark + 3;
    }
    memcpy(plain + length, at, strlen(at) + 1);
    if (*at == decimal)
        plain[length] = '.';
    return strchr(at, group) == NULL;
}

static bool number_with(const char *cell, char decimal, double *value)
{
    char plain[NUMBER_BYTES];
    return without_marks(cell, decimal, plain) && parse_real(plain, value) == STATUS_OK;
}

/* Find the decimal mark from the cells that are a number with only one of the two. */
static char decimal_of(const struct table *table)
{
    bool points = false, commas = false;
    double value;
    for (const struct table_row *row = table->row; row < table->row + table->rows; row++) {
        for (size_t i = 0; i < row->cells; i++) {
            const char *cell = row->cell[i];
            if (strchr(cell, ',') == NULL && (points || strchr(cell, '.') == NULL))
                continue;
            const bool point = number_with(cell, '.', &value), comma = number_with(cell, ',', &value);
            points = points || (point && !comma);
            commas = commas || (comma && !point);
        }
    }
    return (char)(points == commas ? 0 : points ? '.' : ',');
}

enum status table_number(const struct table *table, const char *cell, double *value)
{
    double with_point = 0, with_comma = 0;
    const bool point = number_with(cell, '.', &with_point), comma = number_with(cell, ',', &with_comma);
    if (!point && !comma)
        return fail(STATUS_FORMAT, "\"%s\" is not a number", cell);
    char decimal = table->decimal;
    if (point != comma || strchr(cell, ',') == NULL)
        decimal = (char)(point && !(comma && decimal == ',') ? '.' : ',');
    if (decimal == 0 && table->separator != ';')
        return fail(STATUS_USAGE, "\"%s\" is ambiguous: the comma can mark decimals or thousands: write it without one",
                    cell);
    *value = decimal == '.' ? with_point : with_comma;
    return STATUS_OK;
}

/* ---- the table ---- */

enum status table_parse(const char *text, const char *name, const char *column, struct table *table)
{
    struct reader reader = {.line = 1, .table = table, .column = column};
    char *copy = NULL;
    *table = (struct table){0};
    TRY(memory_string(&copy, text));
    lines_mend_ends(copy);
    reader.at = copy;
    enum status status = find_header(&reader, name);
    if (status >= 0)
        status = read_rows(&reader, name);
    if (status >= 0)
        table->decimal = decimal_of(table);
    text_release(&reader.field);
    free(reader.cell);
    free(copy);
    return status;
}

void table_release(struct table *table)
{
    region_release(&table->memory);
    *table = (struct table){0};
}
