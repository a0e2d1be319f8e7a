/* records.c - see records.h. */
#include "base/formats/records.h"

#include <math.h>
#include <string.h>

#include "base/formats/table.h"
#include "base/names.h"

#define CURE "use the output of chorale bench --json or --format=csv"
#define LINE "#line" /* the member that holds a CSV row's line number */

/* Columns 0 to 3 are required. Columns 1 to 4 hold numbers. */
enum { TIME = 3, WRONG, REFUSED, COLUMNS = 9 };
static const char *const columns[COLUMNS] = {"allreduce", "workers", "bytes", "time_us", "wrong",
                                             "refused",   "wire",    "dtype", "inject"};

bool record_is_called(const char *key, const char *names)
{
    for (; *names != '\0'; names += *names == '|') {
        char name[64] = "";
        const size_t length = strcspn(names, "|");
        memcpy(name, names, length < sizeof name ? length : sizeof name - 1);
        if (name_same(key, name))
            return true;
        names += length;
    }
    return false;
}

const json_t *record_member(const json_t *row, const char *names)
{
    const char *key;
    json_t *value;
    json_object_foreach((json_t *)row, key, value)
    {
        if (record_is_called(key, names) && !json_is_null(value) &&
            (!json_is_string(value) || json_string_length(value) > 0))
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
    double number = NAN;
    if (json_is_string(value) && parse_real(json_string_value(value), &number) == STATUS_OK && isfinite(number))
        return number;
    return json_is_number(value) ? json_number_value(value) : (double)NAN;
}

enum status record_refuse(const json_t *row, const char *names, const char *expected)
{
    const char *word = record_word(row, names);
    char number[32] = "";
    if (!isnan(record_number(row, names)))
        (void)snprintf(number, sizeof number, "%.15g", record_number(row, names));
    return fail(STATUS_FORMAT, "%.*s is \"%.60s\": expected %s: correct or remove the row", (int)strcspn(names, "|"),
                names, word != NULL ? word : number, expected);
}

enum status record_whole(const json_t *row, const char *names, int least, double most, double *value)
{
    char expected[64];
    *value = record_number(row, names);
    if (*value >= least && *value <= most && floor(*value) == *value)
        return STATUS_OK;
    (void)snprintf(expected, sizeof expected, "a whole number from %d to %.0f", least, most);
    return record_refuse(row, names, expected);
}

enum status records_blame(const json_t *rows, size_t index, const char *name)
{
    const size_t line = (size_t)json_integer_value(json_object_get(json_array_get(rows, index), LINE));
    return fail_context(STATUS_FORMAT, line > 0 ? "%s:%zu" : "%s: row %zu", name, line > 0 ? line : index + 1);
}

/* Returns false, and an empty array, if the text is not JSON. */
static bool read_json(const char *text, json_t **rows, json_error_t *where)
{
    json_t *document = json_loads(text, 0, where);
    const bool valid = document != NULL;
    *rows = valid ? json_incref(json_is_array(document) ? document : json_object_get(document, "rows")) : json_array();
    json_decref(document);
    return valid;
}

/* A number becomes a JSON number. One with a unit stays a text, but in the plain spelling. Returns STATUS_USAGE for an
 * ambiguous number. */
static enum status add_figure(const struct table *table, const char *key, const char *cell, json_t *row)
{
    struct text plain = {0};
    const char *unit = NULL;
    double value = 0;
    const enum status status = table_quantity(table, cell, &value, &unit);
    if (status == STATUS_USAGE)
        return fail_context(status, "%s", key);
    if (status >= 0 && *unit != '\0') {
        text_add_real(&plain, value, 17);
        text_add(&plain, unit);
        cell = text_string(&plain);
    }
    (void)json_object_set_new(row, key, status >= 0 && *unit == '\0' ? json_number(value) : json_name(cell));
    text_release(&plain);
    return STATUS_OK;
}

/* Outside the figures, only a plain number is one. */
static void add_other(const char *key, const char *cell, json_t *row)
{
    double value = 0;
    const bool is_number = parse_real(cell, &value) == STATUS_OK;
    (void)json_object_set_new(row, key, is_number ? json_number(value) : json_name(cell));
}

static enum status add_bench_row(const struct table *table, const struct table_row *line, size_t width,
                                 const size_t *position, json_t *rows)
{
    size_t cells = line->cells;
    while (cells > width && line->cell[cells - 1][0] == '\0')
        cells--;
    if (cells != width) /* The last number of an incomplete row may have lost digits. */
        return fail(STATUS_FORMAT, "%zu fields instead of the header's %zu: remove the line, or measure again",
                    line->cells, width);
    if (line->cell[position[TIME]][0] == '\0' ||
        (position[REFUSED] < width && line->cell[position[REFUSED]][0] != '\0'))
        return STATUS_OK;
    json_t *row = JSON_EXTEND(json_object(), {LINE, json_count(line->line)});
    if (json_array_append_new(rows, row) != 0)
        return fail(STATUS_NO_MEMORY, "no memory for the rows of a table");
    for (int c = 0; c < COLUMNS; c++) {
        const char *cell = position[c] < width ? line->cell[position[c]] : "";
        if (c == 0 || c > WRONG)
            (void)json_object_set_new(row, columns[c], json_name(cell));
        else if (add_figure(table, columns[c], cell, row) < 0)
            return fail(STATUS_FORMAT, "%s: write it without thousands marks, and with another number of decimals",
                        status_message());
    }
    return STATUS_OK;
}

static void use_bench_figures(struct table *table)
{
    const struct table_row *head = table->row;
    for (const struct table_row *line = head + 1; line < table->row + table->rows; line++) {
        if (table_column(line, columns[0]) < line->cells)
            head = line;
        for (int c = 1; c <= WRONG; c++) {
            const size_t position = table_column(head, columns[c]);
            if (position < head->cells && position < line->cells)
                table_use(table, line->cell[position]);
        }
    }
}

static enum status add_bench_rows(struct table *table, const char *name, json_t *rows)
{
    size_t position[COLUMNS] = {0}, width = 0;
    use_bench_figures(table);
    for (const struct table_row *line = table->row; line < table->row + table->rows; line++) {
        /* Concatenated files repeat the header, possibly with different columns. */
        const bool header = line == table->row || table_column(line, columns[0]) < line->cells;
        width = header ? line->cells : width;
        for (int c = 0; header && c < COLUMNS; c++) {
            position[c] = table_column(line, columns[c]);
            if (c <= TIME && position[c] == width)
                return fail(STATUS_FORMAT, "%s:%zu: the column %s is missing: " CURE, name, line->line, columns[c]);
        }
        const enum status status = header ? STATUS_OK : add_bench_row(table, line, width, position, rows);
        if (status < 0)
            return fail_context(status == STATUS_USAGE ? STATUS_FORMAT : status, "%s:%zu", name, line->line);
    }
    return STATUS_OK;
}

enum status records_of_bench(const char *text, const char *name, json_t **rows)
{
    struct table table;
    json_error_t where;
    if (read_json(text, rows, &where))
        return STATUS_OK;
    enum status status = table_parse(text, name, columns[0], &table);
    if (status >= 0)
        status = add_bench_rows(&table, name, *rows);
    if (status < 0 && (text[0] == '{' || text[0] == '['))
        status = fail(STATUS_FORMAT, "%s:%d: %s: " CURE, name, where.line, where.text);
    else if (status == STATUS_FORMAT && table.separator == 0)
        status = fail(status, "%s: " CURE, status_message());
    table_release(&table);
    return status;
}

static bool is_numeric(const char *cell)
{
    return cell[0] >= '0' && cell[0] <= '9';
}

/* Concatenated tables repeat the header, possibly with other columns. Words directly below the first one are units. */
static bool is_header(const struct table *table, const struct table_row *head, const struct table_row *line)
{
    bool words = line->cells > 1 && line + 1 < table->row + table->rows && line[1].cells >= line->cells &&
                 (line > head + 1 || head > table->row);
    for (size_t k = 0; k < line->cells; k++)
        words = words && line->cell[k][0] != '\0' && !is_numeric(line->cell[k]);
    return words && line[1].cells <= line->cells + (table_column(line, "rankspernode") < line->cells);
}

/* rccl-tests writes the nodes before the ranks, and leaves them out of its header. */
static bool has_unnamed_nodes(const struct table_row *head, const struct table_row *line)
{
    return line->cells == head->cells + 1 && table_column(head, "rankspernode") < head->cells;
}

/* Return the cell below a heading. */
static const char *cell_below(const struct table_row *head, const struct table_row *line, size_t column)
{
    const bool is_shifted = has_unnamed_nodes(head, line) && column >= table_column(head, "ranks");
    return line->cell[column + is_shifted];
}

/* Further cells are unnamed columns if all rows have them, and no comma can have split the last number. */
static enum status check_width(const struct table_row *head, const struct table_row *line)
{
    const bool has_further_number = line->cells > head->cells && is_numeric(line->cell[head->cells]);
    if (!has_further_number || has_unnamed_nodes(head, line))
        return STATUS_OK;
    if (line->cells == head[1].cells && strchr(line->cell[head->cells - 1], '.') != NULL)
        return STATUS_OK;
    return fail(STATUS_FORMAT,
                "line %zu has more cells than the header: name all columns, and quote numbers with commas", line->line);
}

/* The rows from a header up to the next one. */
struct section {
    const struct table_row *head, *end;
};

static struct section section_at(const struct table *table, const struct table_row *head)
{
    struct section section = {.head = head, .end = head + 1};
    while (section.end < table->row + table->rows && !is_header(table, head, section.end))
        section.end++;
    return section;
}

static void use_figures(struct table *table, struct section section, struct records_style style)
{
    for (size_t k = 0; k < section.head->cells; k++) {
        if (!style.has_figures(section.head->cell[k]))
            continue;
        for (const struct table_row *line = section.head + 1; line < section.end; line++)
            if (k < line->cells)
                table_use(table, cell_below(section.head, line, k));
    }
}

static enum status add_column(const struct table *table, struct section section, size_t column, bool has_figures,
                              json_t *rows)
{
    const char *key = section.head->cell[column];
    size_t index = json_array_size(rows) - (size_t)(section.end - section.head - 1);
    for (const struct table_row *line = section.head + 1; line < section.end; line++) {
        json_t *row = json_array_get(rows, index++);
        if (column >= line->cells)
            continue;
        const char *cell = cell_below(section.head, line, column);
        if (has_figures && json_object_get(row, key) != NULL)
            (void)json_object_set_new(row, RECORD_REPEATED, json_name(key));
        if (!has_figures)
            add_other(key, cell, row);
        else if (add_figure(table, key, cell, row) < 0)
            return fail_context(STATUS_USAGE, "line %zu", line->line);
    }
    return STATUS_OK;
}

static enum status add_section(const struct table *table, struct section section, struct records_style style,
                               json_t *rows)
{
    for (const struct table_row *line = section.head + 1; line < section.end; line++) {
        TRY(check_width(section.head, line));
        if (json_array_append_new(rows, json_object()) != 0)
            return fail(STATUS_NO_MEMORY, "no memory for the rows of a table");
    }
    for (size_t k = 0; k < section.head->cells; k++)
        TRY(add_column(table, section, k, style.has_figures(section.head->cell[k]), rows));
    return STATUS_OK;
}

static enum status add_table_rows(struct table *table, struct records_style style, json_t *rows)
{
    const struct table_row *end = table->row + table->rows;
    table->decimal = style.decimal;
    for (const struct table_row *head = table->row; head < end; head = section_at(table, head).end)
        use_figures(table, section_at(table, head), style);
    for (const struct table_row *head = table->row; head < end; head = section_at(table, head).end)
        TRY(add_section(table, section_at(table, head), style, rows));
    return STATUS_OK;
}

enum status records_of_cells(struct table *table, struct records_style style, json_t **rows)
{
    *rows = json_array();
    return add_table_rows(table, style, *rows);
}

#define WITH_UNITS(name)                                                                                               \
    name "_b|" name "_bytes|" name "_kb|" name "_kib|" name "_mb|" name "_mib|" name "_gb|" name "_gib"
#define OTHER_SIZES                                                                                                    \
    "size|nbytes|message_size|msg_size|payload|" WITH_UNITS("size") "|" WITH_UNITS("message_size") "|" WITH_UNITS(     \
        "msg_size") "|" WITH_UNITS("payload")

/* Benchmarks of other collectives print aligned columns too, but below a title or in a comment. */
static enum status add_aligned_rows(const char *text, struct records_style style, json_t *rows)
{
    struct table table;
    const bool is_table = table_parse_aligned(text, "the table", "bytes|" OTHER_SIZES, &table) >= 0 && table.rows > 0;
    const bool begins_with_header = is_table && table.row->line == 1 && text[name_blanks(text)] != '#';
    const bool is_plain = begins_with_header && table_misfits(&table) == 0;
    const enum status status = is_plain ? add_table_rows(&table, style, rows) : STATUS_OK;
    table_release(&table);
    return status;
}

enum status records_of_table(const char *text, struct records_style style, json_t **rows)
{
    static const char *const sizes[] = {"bytes", OTHER_SIZES};
    enum status status = STATUS_OK;
    bool found = read_json(text, rows, NULL);
    for (size_t k = 0; k < sizeof sizes / sizeof *sizes && !found; k++) {
        struct table table;
        status = table_parse(text, "the table", sizes[k], &table);
        found = table.separator != 0;
        status = !found ? STATUS_OK : status < 0 ? status : add_table_rows(&table, style, *rows);
        table_release(&table);
    }
    return found ? status : add_aligned_rows(text, style, *rows);
}
