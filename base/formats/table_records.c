/* table_records.c - see table_records.h. */
#include "base/formats/table_records.h"

#include <string.h>

#include "base/names.h"

#define NAME "the table" /* in messages */

/* A header, and the rows up to the next one. */
struct section {
    const struct table_row *header;
    const struct table_row *first, *end; /* the rows */
    bool may_have_unnamed_cell;          /* These two are the answer of records_style.lacks_heading. */
    size_t unnamed_column;
};

/* ---- sections ---- */

static bool begins_with_digit(const char *cell)
{
    return cell[0] >= '0' && cell[0] <= '9';
}

static bool has_only_words(const struct table_row *line)
{
    for (size_t i = 0; i < line->cells; i++)
        if (line->cell[i][0] == '\0' || begins_with_digit(line->cell[i]))
            return false;
    return true;
}

/* A further header is a row of several words above a row of its width. */
static bool is_further_header(const struct table *table, const struct table_row *line, struct records_style style)
{
    const bool may_be_units = line == table->row + 1;
    const bool is_last = line + 1 == table->row + table->rows;
    if (may_be_units || is_last || line->cells < 2 || !has_only_words(line))
        return false;
    const size_t cells_below = line[1].cells;
    size_t column;
    return cells_below == line->cells || (cells_below == line->cells + 1 && style.lacks_heading(line, &column));
}

static struct section section_at(const struct table *table, const struct table_row *header, struct records_style style)
{
    struct section section = {.header = header, .first = header + 1, .end = header + 1};
    section.may_have_unnamed_cell = style.lacks_heading(header, &section.unnamed_column);
    while (section.end < table->row + table->rows && !is_further_header(table, section.end, style))
        section.end++;
    return section;
}

static bool has_unnamed_cell(const struct section *section, const struct table_row *line)
{
    return section->may_have_unnamed_cell && line->cells == section->header->cells + 1;
}

/* Return the line's cell that belongs to a heading, or NULL if the line is too short. */
static const char *cell_below(const struct section *section, const struct table_row *line, size_t column)
{
    if (column >= line->cells)
        return NULL;
    const bool is_shifted = has_unnamed_cell(section, line) && column >= section->unnamed_column;
    return line->cell[is_shifted ? column + 1 : column];
}

/* A number after the last column may be the decimals of the one before it, split off at a decimal comma. It counts as
 * an unnamed column if that number already has a decimal point, and the line is as wide as the first row. */
static enum status check_width(const struct section *section, const struct table_row *line)
{
    const size_t columns = section->header->cells;
    const bool has_further_number = line->cells > columns && begins_with_digit(line->cell[columns]);
    if (!has_further_number || has_unnamed_cell(section, line))
        return STATUS_OK;
    const bool has_usual_width = line->cells == section->first->cells;
    const bool is_last_number_whole = strchr(line->cell[columns - 1], '.') != NULL;
    if (has_usual_width && is_last_number_whole)
        return STATUS_OK;
    return fail(STATUS_FORMAT,
                "line %zu has more cells than the header: name all columns, and quote numbers with commas", line->line);
}

/* ---- cells ---- */

static void find_decimal_mark(struct table *table, const struct section *section, struct records_style style)
{
    for (size_t column = 0; column < section->header->cells; column++) {
        if (!style.has_figures(section->header->cell[column]))
            continue;
        for (const struct table_row *line = section->first; line < section->end; line++) {
            const char *cell = cell_below(section, line, column);
            if (cell != NULL)
                table_use(table, cell);
        }
    }
}

static enum status set_figure(json_t *row, const char *heading, const struct table *table, const char *cell)
{
    if (json_object_get(row, heading) != NULL)
        (void)json_object_set_new(row, RECORD_REPEATED, json_name(heading));
    return record_set_figure(row, heading, table, cell);
}

/* In a column without figures, only a plain number with a decimal point becomes a JSON number. */
static void set_other(json_t *row, const char *heading, const char *cell)
{
    double value = 0;
    const bool is_number = parse_real(cell, &value) == STATUS_OK;
    (void)json_object_set_new(row, heading, is_number ? json_number(value) : json_name(cell));
}

/* The section's rows begin at `first_index` of `rows`. Going by columns, each heading is interpreted only once. */
static enum status fill_column(const struct table *table, const struct section *section, size_t column,
                               struct records_style style, json_t *rows, size_t first_index)
{
    const char *heading = section->header->cell[column];
    const bool has_figures = style.has_figures(heading);
    for (const struct table_row *line = section->first; line < section->end; line++) {
        json_t *row = json_array_get(rows, first_index + (size_t)(line - section->first));
        const char *cell = cell_below(section, line, column);
        if (cell == NULL)
            continue;
        if (!has_figures)
            set_other(row, heading, cell);
        else if (set_figure(row, heading, table, cell) < 0)
            return fail_context(STATUS_USAGE, "line %zu", line->line);
    }
    return STATUS_OK;
}

static enum status add_section(const struct table *table, const struct section *section, struct records_style style,
                               json_t *rows)
{
    const size_t first_index = json_array_size(rows);
    for (const struct table_row *line = section->first; line < section->end; line++) {
        TRY(check_width(section, line));
        if (json_array_append_new(rows, json_object()) != 0)
            return fail(STATUS_NO_MEMORY, "no memory for the rows of a table");
    }
    for (size_t column = 0; column < section->header->cells; column++)
        TRY(fill_column(table, section, column, style, rows, first_index));
    return STATUS_OK;
}

/* All sections share one decimal mark, so it is found before any number is read. */
static enum status add_rows(struct table *table, struct records_style style, json_t *rows)
{
    const struct table_row *end = table->row + table->rows;
    struct section section;
    table->decimal = style.decimal;
    for (const struct table_row *header = table->row; header < end; header = section.end) {
        section = section_at(table, header, style);
        find_decimal_mark(table, &section, style);
    }
    for (const struct table_row *header = table->row; header < end; header = section.end) {
        section = section_at(table, header, style);
        TRY(add_section(table, &section, style, rows));
    }
    return STATUS_OK;
}

enum status records_of_cells(struct table *table, struct records_style style, json_t **rows)
{
    *rows = json_array();
    return add_rows(table, style, *rows);
}

/* ---- finding the table ---- */

/* Returns STATUS_AGAIN if no header with separators has one of the headings. */
static enum status add_separated_rows(const char *text, const char *headings, struct records_style style, json_t *rows)
{
    struct table table;
    enum status status = table_parse(text, NAME, headings, &table);
    if (table.separator == 0)
        status = STATUS_AGAIN;
    else if (status >= 0)
        status = add_rows(&table, style, rows);
    table_release(&table);
    return status;
}

/* Benchmarks of other collectives print aligned columns too, but below a title or with the header in a comment. So an
 * aligned table counts only if the text has nothing else. */
static bool is_whole_text(const struct table *table, const char *text)
{
    const bool begins_with_header = table->rows > 0 && table->row[0].line == 1;
    const bool begins_with_comment = text[name_blanks(text)] == '#';
    return begins_with_header && !begins_with_comment && table_misfits(table) == 0;
}

static enum status add_aligned_rows(const char *text, const char *const *key_headings, struct records_style style,
                                    json_t *rows)
{
    struct text any_heading = {0};
    for (const char *const *headings = key_headings; *headings != NULL; headings++)
        text_addf(&any_heading, "%s%s", any_heading.length > 0 ? "|" : "", *headings);
    struct table table;
    const bool is_table = table_parse_aligned(text, NAME, text_string(&any_heading), &table) >= 0;
    enum status status = text_check(&any_heading);
    if (status >= 0 && is_table && is_whole_text(&table, text))
        status = add_rows(&table, style, rows);
    table_release(&table);
    text_release(&any_heading);
    return status;
}

enum status records_of_table(const char *text, const char *const *key_headings, struct records_style style,
                             json_t **rows)
{
    if (records_of_json(text, rows, NULL))
        return STATUS_OK;
    for (const char *const *headings = key_headings; *headings != NULL; headings++) {
        const enum status status = add_separated_rows(text, *headings, style, *rows);
        if (status != STATUS_AGAIN)
            return status;
    }
    return add_aligned_rows(text, key_headings, style, *rows);
}
