/* bench_records.c - see bench_records.h. */
#include "base/formats/bench_records.h"

#include "base/formats/table.h"

#define REMEDY "use the output of chorale bench --json or --format=csv"

enum column { ALLREDUCE, WORKERS, BYTES, TIME, WRONG, REFUSED, WIRE, DTYPE, INJECT, COLUMNS };

static const struct {
    const char *heading;
    bool is_required;
    bool has_numbers;
} columns[COLUMNS] = {
    [ALLREDUCE] = {.heading = "allreduce", .is_required = true},
    [WORKERS] = {.heading = "workers", .is_required = true, .has_numbers = true},
    [BYTES] = {.heading = "bytes", .is_required = true, .has_numbers = true},
    [TIME] = {.heading = "time_us", .is_required = true, .has_numbers = true},
    [WRONG] = {.heading = "wrong", .has_numbers = true},
    [REFUSED] = {.heading = "refused"},
    [WIRE] = {.heading = "wire"},
    [DTYPE] = {.heading = "dtype"},
    [INJECT] = {.heading = "inject"},
};

/* Where the rows below one header have their cells. */
struct header {
    size_t width;
    size_t position[COLUMNS]; /* `width` for a missing column */
};

/* Concatenated files repeat the header, possibly with different columns. */
static bool is_header(const struct table *table, const struct table_row *line)
{
    return line == table->row || table_column(line, columns[ALLREDUCE].heading) < line->cells;
}

static struct header read_header(const struct table_row *line)
{
    struct header header = {.width = line->cells};
    for (enum column column = 0; column < COLUMNS; column++)
        header.position[column] = table_column(line, columns[column].heading);
    return header;
}

static enum status check_header(const struct header *header)
{
    for (enum column column = 0; column < COLUMNS; column++)
        if (columns[column].is_required && header->position[column] == header->width)
            return fail(STATUS_FORMAT, "the column %s is missing: " REMEDY, columns[column].heading);
    return STATUS_OK;
}

/* Returns "" if the header or the line lacks the column. */
static const char *cell_of(const struct header *header, const struct table_row *line, enum column column)
{
    const size_t position = header->position[column];
    return position < header->width && position < line->cells ? line->cell[position] : "";
}

static void find_decimal_mark(struct table *table)
{
    struct header header = {0};
    for (const struct table_row *line = table->row; line < table->row + table->rows; line++) {
        if (is_header(table, line)) {
            header = read_header(line);
            continue;
        }
        for (enum column column = 0; column < COLUMNS; column++)
            if (columns[column].has_numbers)
                table_use(table, cell_of(&header, line, column));
    }
}

/* The last number of an incomplete row may have lost digits. Empty cells after the last column do no harm. */
static enum status check_width(const struct header *header, const struct table_row *line)
{
    size_t cells = line->cells;
    while (cells > header->width && line->cell[cells - 1][0] == '\0')
        cells--;
    if (cells == header->width)
        return STATUS_OK;
    return fail(STATUS_FORMAT, "%zu fields instead of the header's %zu: remove the line, or measure again", line->cells,
                header->width);
}

static enum status add_row(const struct table *table, const struct header *header, const struct table_row *line,
                           json_t *rows)
{
    TRY(check_width(header, line));
    const bool has_time = cell_of(header, line, TIME)[0] != '\0';
    const bool was_refused = cell_of(header, line, REFUSED)[0] != '\0';
    if (!has_time || was_refused)
        return STATUS_OK;

    json_t *row = JSON_EXTEND(json_object(), {RECORD_LINE, json_count(line->line)});
    if (json_array_append_new(rows, row) != 0)
        return fail(STATUS_NO_MEMORY, "no memory for the rows of a table");
    for (enum column column = 0; column < COLUMNS; column++) {
        const char *heading = columns[column].heading;
        const char *cell = cell_of(header, line, column);
        if (!columns[column].has_numbers)
            (void)json_object_set_new(row, heading, json_name(cell));
        else if (record_set_figure(row, heading, table, cell) < 0)
            return fail(STATUS_FORMAT, "%s: write it without thousands marks, and with another number of decimals",
                        status_message());
    }
    return STATUS_OK;
}

static enum status add_rows(struct table *table, const char *name, json_t *rows)
{
    struct header header = {0};
    find_decimal_mark(table);
    for (const struct table_row *line = table->row; line < table->row + table->rows; line++) {
        enum status status;
        if (is_header(table, line)) {
            header = read_header(line);
            status = check_header(&header);
        } else {
            status = add_row(table, &header, line, rows);
        }
        if (status < 0)
            return fail_context(status, "%s:%zu", name, line->line);
    }
    return STATUS_OK;
}

enum status records_of_bench(const char *text, const char *name, json_t **rows)
{
    json_error_t json_error;
    if (records_of_json(text, rows, &json_error))
        return STATUS_OK;

    struct table table;
    enum status status = table_parse(text, name, columns[ALLREDUCE].heading, &table);
    if (status >= 0)
        status = add_rows(&table, name, *rows);
    const bool is_broken_json = status < 0 && (text[0] == '{' || text[0] == '[');
    const bool lacks_header = status == STATUS_FORMAT && table.separator == 0;
    table_release(&table);
    if (is_broken_json)
        return fail(STATUS_FORMAT, "%s:%d: %s: " REMEDY, name, json_error.line, json_error.text);
    if (lacks_header)
        return fail(status, "%s: " REMEDY, status_message());
    return status;
}
