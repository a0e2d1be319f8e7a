/* table.c - see table.h. */
#include "base/formats/table.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/formats/csv.h"
#include "base/formats/heading.h"
#include "base/lines.h"
#include "base/names.h"

constexpr int TITLE_LINES = 100;

/* A position in the text. The rows that it reads live in the table's memory. */
struct cursor {
    const char *at;
    size_t line;
    struct table *table;
};

static bool is_digit(char c)
{
    return c >= '0' && c <= '9';
}

/* ---- rows ---- */

enum status table_blame(const struct table *table, size_t line, enum status status)
{
    if (table->name == nullptr)
        return fail_context(status, "line %zu", line);
    return fail_context(status, "%s:%zu", table->name, line);
}

enum status table_insert_cell(struct table *table, struct table_row *row, size_t column, const char *text)
{
    char **cell = nullptr;
    TRY(NEW_IN(&table->memory, cell, row->cells + 1));
    TRY(NEW_IN(&table->memory, cell[column], strlen(text) + 1));
    memcpy(cell[column], text, strlen(text) + 1);
    for (size_t i = 0; i < row->cells; i++)
        cell[i < column ? i : i + 1] = row->cell[i];
    row->cell = cell;
    row->cells++;
    return STATUS_OK;
}

size_t table_column(const struct table_row *row, const char *name)
{
    for (size_t i = row->cells; i-- > 0;)
        if (name_same(row->cell[i], name))
            return i;
    return NO_COLUMN;
}

enum status table_named_column(const struct table_row *header, const char *name, size_t *column)
{
    long long number = 0;
    if (parse_int(name, &number) >= 0 && number >= 1 && (size_t)number <= header->cells) {
        *column = (size_t)number - 1;
        return STATUS_OK;
    }
    const struct heading wanted = heading_read(name);
    size_t matches = 0;
    for (size_t i = 0; i < header->cells && strcmp(wanted.words, " ") != 0; i++) {
        const struct heading heading = heading_read(header->cell[i]);
        if (strcmp(heading.words, wanted.words) == 0 || name_same(header->cell[i], name)) {
            *column = i;
            matches++;
        }
    }
    if (matches == 1)
        return STATUS_OK;
    return fail(STATUS_FORMAT, "\"%.60s\" names %s: give a heading, or a number from 1 to %zu", name,
                matches == 0 ? "no column" : "several columns", header->cells);
}

size_t table_numbers(const struct table_row *row)
{
    size_t count = 0;
    for (size_t i = 0; i < row->cells; i++)
        count += cell_is_number(row->cell[i]);
    return count;
}

bool table_rows_are_equal(const struct table_row *a, const struct table_row *b)
{
    for (size_t i = 0; i < a->cells && i < b->cells; i++)
        if (strcmp(a->cell[i], b->cell[i]) != 0)
            return false;
    return a->cells == b->cells;
}

static size_t count_filled(const struct table_row *row)
{
    size_t count = 0;
    for (size_t i = 0; i < row->cells; i++)
        count += row->cell[i][0] != '\0';
    return count;
}

/* A title can have a label and a number, as in "GPUs,8". */
static bool is_data(const struct table_row *row)
{
    const size_t numbers = table_numbers(row);
    return numbers >= 2 || (numbers == 1 && count_filled(row) >= 3);
}

static bool is_unit(const char *cell)
{
    const struct heading heading = heading_read(cell);
    const bool has_unit =
        heading.has_unit[UNIT_TIME] || heading.has_unit[UNIT_SIZE] || heading.has_unit[UNIT_BANDWIDTH];
    return has_unit && heading.name[0] == '\0';
}

static bool has_units_and_no_numbers(const struct table_row *row)
{
    bool has_unit = false;
    for (size_t i = 0; i < row->cells; i++) {
        if (strpbrk(row->cell[i], "0123456789") != nullptr)
            return false;
        has_unit = has_unit || is_unit(row->cell[i]);
    }
    return has_unit;
}

bool table_heads_numbers(const struct table_row *row, const struct table_row *next)
{
    const bool has_words = count_filled(row) >= 2 && table_numbers(row) == 0;
    const bool heads_units = has_units_and_no_numbers(next) && count_filled(row) >= count_filled(next);
    return has_words && next->cells == row->cells && (is_data(next) || heads_units);
}

/* ---- splitting ---- */

/* Markdown and databases draw such a line below the header. */
static bool is_rule(const char *line)
{
    const size_t length = strcspn(line, "\n");
    return strspn(line, "-=+:| \t\r\x1f") == length && strcspn(line, "-=") < length;
}

static void skip_line(struct cursor *cursor)
{
    cursor->at += strcspn(cursor->at, "\n");
    if (*cursor->at == '\n')
        cursor->at++;
    cursor->line++;
}

/* Markdown writes a bold cell as **210**. */
static char *strip_bold(char *cell)
{
    const size_t length = strlen(cell), mark = strlen("**");
    if (length <= 2 * mark || strncmp(cell, "**", mark) != 0 || strcmp(cell + length - mark, "**") != 0)
        return cell;
    cell[length - mark] = '\0';
    return cell + mark;
}

/* Return true if nothing but empty cells remains of a line. */
static bool is_blank(const char *line, char separator)
{
    const char *end = line + strspn(line, (char[]){' ', separator, '\0'});
    return *end == '\0' || *end == '\n' || (*end == '\r' && end[1] == '\n');
}

static enum status add_cell(struct table *table, const struct text *field, struct table_row *row, size_t *capacity)
{
    static char empty[] = ""; /* No code writes to a cell without text. */
    char *cell = empty;
    if (field->length > 0) {
        TRY(NEW_IN(&table->memory, cell, field->length + 1));
        memcpy(cell, text_string(field), field->length);
        cell = strip_bold(name_trim(cell));
    }
    TRY(GROW_IN(&table->memory, row->cell, *capacity, row->cells + 1));
    row->cell[row->cells++] = cell;
    return STATUS_OK;
}

static enum status read_cells(struct cursor *cursor, struct text *field, struct table_row *row)
{
    const char separator = cursor->table->separator;
    size_t capacity = 0;
    for (bool is_last = false; !is_last;) {
        if (row->cells == TABLE_MOST_COLUMNS) {
            if (!is_blank(cursor->at, separator))
                return fail(STATUS_FORMAT, "more than %d columns: remove those that you do not need",
                            TABLE_MOST_COLUMNS);
            cursor->at += strcspn(cursor->at, "\n");
            cursor->at += *cursor->at == '\n';
            return STATUS_OK;
        }
        cursor->at += strspn(cursor->at, " ");
        TRY(csv_next(&cursor->at, separator, field, &is_last));
        TRY(add_cell(cursor->table, field, row, &capacity));
    }
    return STATUS_OK;
}

/* Read the row at the cursor. A comment, a rule and a row of empty cells get no cells. */
static enum status read_row(struct cursor *cursor, struct table_row *row)
{
    struct table *table = cursor->table;
    const char *begin = cursor->at + strspn(cursor->at, " ");
    *row = (struct table_row){.line = cursor->line};
    if (*begin == '#' || is_blank(begin, table->separator) || is_rule(begin)) {
        skip_line(cursor);
        return STATUS_OK;
    }
    struct text field = {};
    const enum status status = read_cells(cursor, &field, row);
    text_release(&field);
    TRY(status);
    for (; begin < cursor->at; begin++)
        cursor->line += *begin == '\n';
    table->cells += row->cells;
    if (table->cells > TABLE_MOST_CELLS)
        return fail(STATUS_FORMAT, "more than %d cells, empty ones included: remove rows or columns", TABLE_MOST_CELLS);
    if (count_filled(row) == 0)
        row->cells = 0;
    return STATUS_OK;
}

/* Return true if the line at the cursor is a header, and then pass it. numpy.savetxt() writes a header as a comment. */
static bool read_header(struct cursor *cursor, struct table_row *header)
{
    struct table *table = cursor->table;
    struct cursor past = *cursor;
    struct table_row next = {};
    const bool is_comment = *past.at == '#';
    const bool is_indented = *past.at == ' ';
    past.at += is_comment;
    if (read_row(&past, header) < 0 || header->cells < 2)
        return false;
    struct cursor below = past;
    if (is_comment && *below.at == '#')
        return false;
    while (next.cells == 0 && *below.at != '\0')
        if (read_row(&below, &next) < 0)
            break; /* read_rows() reports the fault. */

    /* Blanks cannot show the empty heading above the names of a matrix, or above the index that pandas prints. */
    const bool is_aligned = table->separator == TABLE_ALIGNED;
    const bool lacks_corner = is_aligned && is_indented && next.cells == header->cells + 1 &&
                              (!cell_is_number(next.cell[0]) || strcmp(next.cell[0], "0") == 0);
    if (lacks_corner && table_insert_cell(table, header, 0, "") < 0)
        return false;
    /* Comments and titles are words between blanks too, so the next row must confirm such a header. */
    const bool is_confirmed = table_numbers(&next) > 0 || (is_aligned && has_units_and_no_numbers(&next));
    if (((is_comment || is_aligned) && !is_confirmed) || (is_aligned && next.cells != header->cells))
        return false;
    if (!table->is_header(header, &next))
        return false;
    *cursor = past;
    return true;
}

/* The header was overlooked, or sorted among the rows, if a line of the title is as wide and could belong to the table. */
static enum status read_title(struct cursor cursor, const struct table_row *header)
{
    struct table *table = cursor.table;
    for (; cursor.line < header->line; skip_line(&cursor)) {
        struct cursor trial = cursor;
        struct table_row row;
        const bool is_wide =
            read_row(&trial, &row) >= 0 && row.cells == header->cells && count_filled(&row) >= count_filled(header);
        if (is_wide && (is_data(&row) || table->is_header == table_heads_numbers)) {
            (void)fail(STATUS_FORMAT,
                       "this row stands above the header in line %zu: begin with one header, directly above a row with "
                       "all its numbers, or put # before a title",
                       header->line);
            return table_blame(table, cursor.line, STATUS_FORMAT);
        }
        const size_t length = strcspn(cursor.at, "\n");
        if (strspn(cursor.at, " \t\r,;\"") >= length || is_rule(cursor.at))
            continue;
        TRY(NEW_IN(&table->memory, table->title, length + 1));
        memcpy(table->title, cursor.at, length);
    }
    return STATUS_OK;
}

static enum status read_rows(struct cursor *cursor, struct table_row row)
{
    struct table *table = cursor->table;
    for (;;) {
        TRY(GROW_IN(&table->memory, table->row, table->capacity, table->rows + 1));
        if (row.cells > 0)
            table->row[table->rows++] = row;
        if (*cursor->at == '\0')
            return STATUS_OK;
        if (table->is_commented && *cursor->at == '#' && read_header(cursor, &row))
            continue;
        const enum status status = read_row(cursor, &row);
        if (status < 0)
            return table_blame(table, row.line, status);
    }
}

/* A bar at the start of every line is a border, so the first column follows it. */
static void remove_border(struct table *table)
{
    for (size_t i = 0; i < table->rows; i++)
        if (table->row[i].cells > 1 && table->row[i].cell[0][0] != '\0')
            return;
    for (struct table_row *row = table->row; row < table->row + table->rows; row++) {
        if (row->cells > 1) {
            row->cell++;
            row->cells--;
        }
    }
}

static enum status split_at(const char *text, const char *separators, struct table *table)
{
    const struct cursor start = {.at = text, .line = 1, .table = table};
    for (struct cursor cursor = start; *cursor.at != '\0' && cursor.line <= TITLE_LINES; skip_line(&cursor)) {
        table->is_commented = *cursor.at == '#';
        for (const char *separator = separators; *separator != '\0'; separator++) {
            struct table_row header;
            table->separator = *separator;
            if (read_header(&cursor, &header)) {
                table->decimals.separator = *separator;
                TRY(read_title(start, &header));
                return read_rows(&cursor, header);
            }
            region_release(&table->memory);
            table->cells = 0;
        }
    }
    table->separator = 0;
    return STATUS_AGAIN;
}

/* Replace the gaps between aligned cells with TABLE_ALIGNED, in place. A single blank separates two numbers, and never
 * separates a unit in brackets from its heading. Elsewhere it separates if `splits_words` is set. */
static void mark_gaps(char *text, bool splits_words)
{
    char *out = text;
    char previous = '\n';
    bool is_quoted = false;
    for (const char *at = text; *at != '\0'; previous = out[-1]) {
        const size_t gap = strspn(at, " \t");
        if (gap == 0) {
            is_quoted = *at != '\n' && is_quoted != (*at == '"');
            *out++ = *at++;
            continue;
        }
        const char next = at[gap];
        const bool is_margin = previous == '\n' || previous == '#' || strchr("\r\n", next) != nullptr;
        const bool splits = (is_digit(previous) && is_digit(next)) || (splits_words && strchr("([", next) == nullptr);
        const bool separates = !is_margin && !is_quoted && (gap > 1 || *at == '\t' || splits);
        *out++ = separates ? TABLE_ALIGNED : ' ';
        at += gap;
    }
    *out = '\0';
}

enum status table_split(const char *text, table_header_fn *is_header, struct table *table)
{
    char *copy = nullptr;
    TRY(memory_string(&copy, text));
    lines_mend_ends(copy);
    table->is_header = is_header;
    /* The comma comes last, because headings such as "Ping, ms" and numbers contain it. */
    enum status status = split_at(copy, "\t;|,", table);
    for (int pass = 0; pass < 2 && status == STATUS_AGAIN; pass++) {
        mark_gaps(copy, pass > 0);
        status = split_at(copy, (char[]){TABLE_ALIGNED, '\0'}, table);
    }
    if (status == STATUS_OK && table->separator == '|')
        remove_border(table);
    free(copy);
    return status;
}

void table_release(struct table *table)
{
    region_release(&table->memory);
    *table = (struct table){};
}

/* ---- tidying ---- */

/* Units stand above numbers, whereas a site called "us" stands above other names. */
static bool holds_units(const struct table_row *row, const struct table_row *header, const struct table_row *below)
{
    if (row->cells > header->cells || !has_units_and_no_numbers(row))
        return false;
    for (size_t i = 0; i < row->cells && i < below->cells; i++)
        if (is_unit(row->cell[i]) && cell_unit(below->cell[i]) == nullptr && !cell_is_missing(below->cell[i]))
            return false;
    return true;
}

static enum status join_units(struct table *table, struct table_row *header, const struct table_row *units)
{
    char **cell = nullptr;
    TRY(NEW_IN(&table->memory, cell, header->cells));
    for (size_t i = 0; i < header->cells; i++) {
        cell[i] = header->cell[i];
        if (i >= units->cells || !is_unit(units->cell[i]))
            continue;
        const size_t bytes = strlen(header->cell[i]) + strlen(units->cell[i]) + sizeof ", ";
        TRY(NEW_IN(&table->memory, cell[i], bytes));
        (void)snprintf(cell[i], bytes, "%s, %s", header->cell[i], units->cell[i]);
    }
    header->cell = cell;
    return STATUS_OK;
}

/* A row that was saved with another separator has its numbers within one cell. */
static bool is_remark(const struct table_row *row)
{
    for (size_t i = 0; i < row->cells; i++) {
        if (cell_unit(row->cell[i]) != nullptr)
            return false;
        for (const char *at = row->cell[i]; *at != '\0'; at++)
            if (strchr("\t;|,", *at) != nullptr && is_digit(at[1]))
                return false;
    }
    return true;
}

/* The label of a row of totals has no name beside it, whereas a host called max has its partner there. */
static bool looks_like_summary(const struct table_row *row)
{
    size_t label = 0;
    while (label < row->cells && row->cell[label][0] == '\0')
        label++;
    if (label == row->cells)
        return false;
    const char *beside = label + 1 < row->cells ? row->cell[label + 1] : "";
    if (cell_is_summary(row->cell[label]))
        return cell_is_missing(beside) || cell_unit(beside) != nullptr || cell_is_summary(beside) ||
               name_same(beside, "all");
    if (beside[0] != '\0' && strcmp(beside, "-") != 0)
        return false;
    const struct heading words = heading_read(row->cell[label]); /* such as "Paris Total" */
    return heading_has(&words, "total|subtotal|sum|average|mean");
}

/* A column may also consist of such words, as one of operations does. Then they begin in the first row. */
static bool is_summary(const struct table_row *row, const struct table_row *first)
{
    return looks_like_summary(row) && !looks_like_summary(first);
}

/* Return the number of cells up to the last one that is not empty. */
static size_t width_of(const struct table_row *row)
{
    size_t width = row->cells;
    while (width > 0 && row->cell[width - 1][0] == '\0')
        width--;
    return width;
}

/* A decimal comma without quotes, or a further tab, moves the later numbers under other headings. */
static enum status check_cells(const struct table *table, const struct table_row *header, const struct table_row *row)
{
    const bool may_shift = table->separator == ',' || table->separator == '\t';
    if (row->cells < width_of(header) || width_of(row) > header->cells)
        return fail(
            STATUS_FORMAT,
            "the row has %zu cell%s, but the header has %zu: remove the row, or write - for a missing value and "
            "quote a cell that has a separator",
            row->cells, plural(row->cells), width_of(header));
    bool follows_heading = false;
    for (size_t i = 0; may_shift && i < width_of(row); i++) {
        if (follows_heading && header->cell[i][0] == '\0' && cell_is_number(row->cell[i]))
            return fail(STATUS_FORMAT,
                        "\"%.60s\" has no heading: name column %zu, and quote a cell that has a separator",
                        row->cell[i], i + 1);
        follows_heading |= header->cell[i][0] != '\0';
    }
    return STATUS_OK;
}

static bool is_further_header(const struct table *table, const struct table_row *first, const struct table_row *row)
{
    if (table_rows_are_equal(first, row))
        return true;
    const bool has_next = row + 1 < table->row + table->rows;
    const bool knows_headings = table->is_header != table_heads_numbers;
    return has_next && knows_headings && table_numbers(row) == 0 && table->is_header(row, row + 1);
}

enum status table_tidy(struct table *table)
{
    const struct table_row first = table->row[0];
    const struct table_row *end = table->row + table->rows;
    struct table_row *header = table->row, *kept = table->row;
    struct table_row whole = first; /* the latest header, with the empty cells at its end */
    for (const struct table_row *row = table->row; row < end; row++) {
        if (is_further_header(table, &first, row)) {
            whole = *row;
            header = kept;
            *header = *row;
            const bool has_units = row + 2 < end && holds_units(row + 1, &whole, row + 2);
            const bool may_be_shifted = has_units && table->separator == TABLE_ALIGNED && row[1].cells < whole.cells;
            if (has_units && !may_be_shifted)
                TRY(join_units(table, header, ++row));
        } else if (kept > header + 1 && is_summary(row, header + 1)) {
            table->summaries++;
            continue;
        } else if (check_cells(table, &whole, row) >= 0) {
            *kept = *row;
        } else if (is_remark(row) && !has_units_and_no_numbers(row)) {
            table->remarks++;
            continue;
        } else {
            return table_blame(table, row->line, check_cells(table, &whole, row));
        }
        kept->cells = width_of(&whole);
        kept->header = header;
        kept++;
    }
    table->rows = (size_t)(kept - table->row);
    return STATUS_OK;
}
