/* own_headings.c - see own_headings.h. */
#include "sim/logs/own_headings.h"

#include <stdio.h>
#include <string.h>

#include "base/list.h"
#include "base/names.h"
#include "sim/logs/time_headings.h"

#define BETWEEN_WORDS " _-.,/()[]"

enum { UNIT_BYTES = 24, COLUMNS_SHOWN = 12 };

static bool is_unit(const char *word, enum time_role role)
{
    return time_unit(word, role) > 0;
}

/* True if the text after a cell's number is a unit of this role, which is a size or a time. */
static bool is_unit_of_cell(const char *rest, enum time_role role)
{
    return rest[0] != '\0' && unit_value(rest, role == TIMES_SIZE ? UNIT_SIZE : UNIT_TIME) > 0;
}

/* True for a unit of bytes or bits, such as "MiB" or "Gbit". */
static bool is_amount(const char *word)
{
    char per_second[UNIT_BYTES + sizeof "/s"];
    (void)snprintf(per_second, sizeof per_second, "%s/s", word);
    return is_unit(word, TIMES_SIZE) || (word[0] != '\0' && unit_value(per_second, UNIT_BANDWIDTH) > 0);
}

/* Copy the word of a heading that is a unit of this role. A rate such as "GB/s" has none, and two count as none. */
static bool find_unit(const char *heading, enum time_role role, char unit[UNIT_BYTES])
{
    bool has_amount = false;
    unit[0] = '\0';
    for (const char *at = heading; *at != '\0'; at += strspn(at, BETWEEN_WORDS)) {
        char word[UNIT_BYTES];
        const size_t length = strcspn(at, BETWEEN_WORDS);
        (void)snprintf(word, sizeof word, "%.*s", (int)length, at);
        if (has_amount && is_unit(word, TIMES_TIME))
            return false;
        has_amount |= is_amount(word);
        const bool is_wanted = is_unit(word, role) && at != table_counted_unit(heading);
        if (is_wanted && unit[0] != '\0' && time_unit(unit, role) != time_unit(word, role))
            return false;
        if (is_wanted)
            (void)snprintf(unit, UNIT_BYTES, "%s", word);
        at += length;
    }
    return unit[0] != '\0';
}

/* True for a number, a size or a time. "8 GPUs" can be a heading. */
static bool is_figure(const char *cell)
{
    const char *rest = table_unit(cell);
    return rest != NULL && (*rest == '\0' || is_unit_of_cell(rest, TIMES_SIZE) || is_unit_of_cell(rest, TIMES_TIME));
}

static bool heads_numbers(const struct table_row *row, const struct table_row *next, const void *context)
{
    size_t headed_numbers = 0;
    (void)context;
    if (next->cells != row->cells)
        return false;
    for (size_t i = 0; i < row->cells; i++) {
        if (is_figure(row->cell[i]))
            return false;
        headed_numbers += row->cell[i][0] != '\0' && table_unit(next->cell[i]) != NULL;
    }
    return headed_numbers >= 2;
}

static enum status find_table(const char *text, struct table *table)
{
    const enum status status = table_parse_by(text, "the table", heads_numbers, NULL, table);
    if (table->separator == 0 || (status >= 0 && table->rows < 2))
        return fail(STATUS_FORMAT, "--headings needs a table with a header directly above its numbers: write a CSV, "
                                   "or leave the option out");
    return status;
}

static bool is_as_wide(const struct table_row *row, const struct table_row *next, const void *context)
{
    const struct table_row *header = context;
    size_t filled = 0;
    (void)next;
    for (size_t i = 0; i < row->cells; i++)
        filled += row->cell[i][0] != '\0';
    return filled >= 2 && row->cells >= header->cells;
}

/* A row of units or a repeated header can be mistaken for the header. The rows above it would then be lost. */
static enum status check_title(const char *text, const struct table *table)
{
    struct table earlier;
    const bool is_found = table_parse_by(text, "", is_as_wide, table->row, &earlier) >= 0 && earlier.rows > 0;
    const size_t first_line = is_found ? earlier.row->line : table->row->line;
    table_release(&earlier);
    if (first_line >= table->row->line)
        return STATUS_OK;
    return fail(STATUS_FORMAT,
                "both line %zu and line %zu can be the header: begin with one header that includes the units, directly "
                "above a row with all its numbers",
                first_line, table->row->line);
}

/* ---- renaming ---- */

static enum status find_column(const struct table_row *header, const char *name, size_t *column)
{
    long long number = 0;
    const bool is_numbered = parse_int(name, &number) >= 0 && number >= 1;
    *column = is_numbered ? (size_t)number - 1 : table_column(header, name);
    if (*column < header->cells && name[0] != '\0')
        return STATUS_OK;
    return fail(STATUS_USAGE, "\"%.60s\" in --headings names no column: give a heading, or a number from 1 to %zu",
                name, header->cells);
}

/* A new heading replaces the old one, whose unit must not get lost. */
static enum status check_units(const struct table_row *header, char *const *renamed)
{
    struct text entries = {0};
    for (size_t i = 0; i < header->cells; i++) {
        const enum time_role role = time_role_of(renamed[i]);
        const bool is_renamed = renamed[i] != header->cell[i];
        char unit[UNIT_BYTES];
        if (is_renamed && find_unit(header->cell[i], role, unit) && time_unit_differs(unit, renamed[i]))
            text_addf(&entries, "%s%s_%s=%zu", entries.length > 0 ? "," : "", role == TIMES_SIZE ? "size" : "time",
                      unit, i + 1);
    }
    enum status status = text_check(&entries);
    if (entries.length > 0)
        status =
            fail(STATUS_USAGE, "--headings lacks a unit of the table's header: write %s in it, or correct the header",
                 text_string(&entries));
    text_release(&entries);
    return status;
}

/* `renamed` begins as a copy of the header's cells. */
static enum status rename_column(struct table *table, const char *entry, char **renamed)
{
    static char unused[] = "";
    const struct table_row *header = table->row;
    const size_t length = strcspn(entry, "=");
    char *heading = NULL;
    size_t column = 0;
    TRY(NEW_IN(&table->memory, heading, length + 1));
    memcpy(heading, entry, length);
    const enum time_role role = time_role_of(heading);
    if (role == TIMES_NO_ROLE || entry[length] == '\0')
        return fail(
            STATUS_USAGE,
            "--headings=%.60s: write a meaning and its column, as in bytes=1, size_mib=1, time_ms=2, workers=3, "
            "nodes=4, workers_per_node=5 or allreduce=6",
            entry);
    TRY(find_column(header, entry + length + 1, &column));
    for (size_t i = 0; i < header->cells; i++) {
        const bool is_replaced = i == column || time_role_of(renamed[i]) == role;
        const bool has_entry = renamed[i] != header->cell[i] && renamed[i] != unused;
        if (is_replaced && has_entry)
            return fail(STATUS_USAGE, "%.60s in --headings repeats a column or a meaning: correct it", entry);
        if (is_replaced)
            renamed[i] = i == column ? heading : unused;
    }
    return STATUS_OK;
}

static enum status rename_columns(struct table *table, const struct text_list *entries)
{
    const struct table_row header = table->row[0];
    char **renamed = NULL;
    TRY(NEW_IN(&table->memory, renamed, header.cells));
    memcpy(renamed, header.cell, header.cells * sizeof *renamed);
    for (size_t i = 0; i < entries->count; i++)
        TRY(rename_column(table, entries->item[i], renamed));
    TRY(check_units(&header, renamed));
    for (struct table_row *row = table->row; row < table->row + table->rows; row++)
        if (table_repeats_header(&header, row))
            *row = (struct table_row){.cell = renamed, .cells = header.cells, .line = row->line};
    return STATUS_OK;
}

/* In aligned columns, an empty cell would move the later ones under the wrong headings. */
static enum status check_widths(const struct table *table)
{
    for (const struct table_row *row = table->row; row < table->row + table->rows; row++)
        if (!table_row_fits(table, row))
            return fail(STATUS_FORMAT, "line %zu has %zu cell%s, but the header has %zu: complete or remove such lines",
                        row->line, row->cells, plural(row->cells), table->row->cells);
    return STATUS_OK;
}

static enum status find_whole_table(const char *text, struct table *table)
{
    TRY(find_table(text, table));
    TRY(check_title(text, table));
    return check_widths(table);
}

bool own_headings_apply_to(const char *text)
{
    struct table table;
    const bool is_accepted = find_whole_table(text, &table) >= 0;
    table_release(&table);
    return is_accepted;
}

enum status own_headings_parse(const char *text, const char *headings, struct table *table)
{
    struct text_list entries;
    TRY(find_whole_table(text, table));
    if (list_split(headings, &entries) < 0)
        return fail_context(STATUS_USAGE, "--headings");
    const enum status status = rename_columns(table, &entries);
    list_release(&entries);
    return status;
}

/* ---- asking ---- */

/* True if the column shows a unit of this role, in its heading or in its first cell. A size without one is in bytes.
 * The cell overrules the heading, because the first heading of a grid often describes the other columns. */
static bool shows_role(const struct table *table, size_t column, enum time_role role)
{
    const char *heading = table->row[0].cell[column];
    const char *own_unit = table_unit(table->row[1].cell[column]);
    char unit[UNIT_BYTES];
    if (own_unit == NULL)
        return false;
    if (own_unit[0] != '\0')
        return is_unit_of_cell(own_unit, role);
    return find_unit(heading, role, unit) || (role == TIMES_SIZE && time_role_of(heading) == role);
}

/* A column that shows both roles, such as "ms per MiB", is neither. */
static bool is_candidate(const struct table *table, size_t column, enum time_role role)
{
    const enum time_role other = role == TIMES_SIZE ? TIMES_TIME : TIMES_SIZE;
    return shows_role(table, column, role) && !shows_role(table, column, other);
}

/* Append an entry of --headings. It repeats the unit of the heading, as check_units() demands. */
static void add_entry(const struct table *table, size_t column, enum time_role role, struct text *text)
{
    char unit[UNIT_BYTES];
    text_add(text, role == TIMES_SIZE ? "size" : "time");
    if (find_unit(table->row[0].cell[column], role, unit))
        text_addf(text, "_%s", unit);
    text_addf(text, "=%zu", column + 1);
}

static size_t column_of(const struct table_row *header, enum time_role role)
{
    size_t column = 0;
    while (column < header->cells && time_role_of(header->cell[column]) != role)
        column++;
    return column;
}

/* Append an entry of --headings, and return the number of columns that show such a unit. Only one is proposed. */
static size_t propose(const struct table *table, enum time_role role, struct text *text)
{
    const size_t known = column_of(table->row, role);
    if (known < table->row->cells && is_candidate(table, known, role)) {
        add_entry(table, known, role, text);
        return 1;
    }
    size_t candidates = 0;
    size_t last = 0;
    for (size_t column = 0; column < table->row->cells; column++) {
        if (is_candidate(table, column, role)) {
            candidates++;
            last = column;
        }
    }
    if (candidates == 1)
        add_entry(table, last, role, text);
    else
        text_add(text, role == TIMES_SIZE ? "size_UNIT=COLUMN" : "time_UNIT=COLUMN");
    return candidates;
}

static void add_columns(const struct table_row *header, struct text *text)
{
    const char *before = "; the columns are";
    for (size_t i = 0; i < header->cells && i < COLUMNS_SHOWN; i++) {
        const char *heading = header->cell[i];
        if (heading[0] == '\0')
            continue;
        text_addf(text, "%s %zu \"%.*s\"", before, i + 1, (int)strcspn(heading, "\n"), heading);
        before = ",";
    }
}

/* Any two of the three counts give the layout. */
static void add_missing_counts(const struct table_row *header, struct text *text)
{
    int counts = 0;
    for (enum time_role role = TIMES_WORKERS; role <= TIMES_PER_NODE; role++)
        counts += column_of(header, role) < header->cells;
    if (counts == 0)
        text_add(text, "; add workers=COLUMN to it or pass -n, and add nodes=COLUMN or pass --node-workers");
    else if (counts == 1 && column_of(header, TIMES_PER_NODE) < header->cells)
        text_add(text, "; add workers=COLUMN or nodes=COLUMN to it");
    else if (counts == 1)
        text_addf(text, "; add %s=COLUMN to it, or pass --node-workers",
                  column_of(header, TIMES_NODES) < header->cells ? "workers" : "nodes");
}

/* A mean with its deviation, or a range, is no time. */
static void add_crowded_cell(const struct table *table, struct text *text)
{
    for (size_t i = 0; i < table->row->cells; i++) {
        const char *heading = table->row[0].cell[i];
        const char *rest = table_unit(table->row[1].cell[i]);
        char unit[UNIT_BYTES];
        const bool is_time = time_role_of(heading) == TIMES_TIME || find_unit(heading, TIMES_TIME, unit);
        if (is_time && rest != NULL && strpbrk(rest, "0123456789") != NULL) {
            text_addf(text, "; also, keep only one number in each cell of column %zu", i + 1);
            return;
        }
    }
}

static enum status ask(const char *contents, const struct table *table)
{
    struct text text = {0};
    text_add(&text, "the size and the time of an allreduce need known headings and units: if each row is one "
                    "measurement, pass --headings=");
    const size_t sizes = propose(table, TIMES_SIZE, &text);
    text_add(&text, ",");
    const size_t times = propose(table, TIMES_TIME, &text);
    text_add(&text, " (each number is a column)");
    if (sizes != 1)
        text_add(&text, "; the size's UNIT is B, KiB, MiB or GiB");
    if (times != 1)
        text_add(&text, "; the time's UNIT is us, ms or s");
    add_missing_counts(table->row, &text);
    if (sizes == 0)
        text_add(&text, "; convert other sizes, such as elements or decimal megabytes, to bytes");
    if (times != 1)
        text_add(&text, "; for any other layout, write a CSV with one measurement per row and "
                        "the columns bytes, time_us, nodes and workers");
    add_crowded_cell(table, &text);
    for (size_t i = 0; i < table->row->cells; i++)
        if (record_is_called(table->row->cell[i], "size_unit|time_unit|" HEADINGS_UNIT))
            text_addf(&text, "; also, move the units of column %zu into the cells of their numbers", i + 1);
    if (check_widths(table) < 0)
        text_addf(&text, "; also, %s", status_message());
    if (check_title(contents, table) < 0)
        text_addf(&text, "; also, %s", status_message());
    add_columns(table->row, &text);
    (void)fail(STATUS_FORMAT, "%s", text_string(&text));
    text_release(&text);
    return STATUS_FORMAT;
}

enum status own_headings_ask(const char *text)
{
    struct table table;
    const bool is_table = find_table(text, &table) >= 0 && table.row[1].cells == table.row[0].cells;
    const bool is_mostly_table = is_table && 2 * table_misfits(&table) < table.rows;
    const enum status status = is_mostly_table ? ask(text, &table) : STATUS_OK;
    table_release(&table);
    return status;
}
