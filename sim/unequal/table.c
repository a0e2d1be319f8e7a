/* table.c - finds a table of pairs in a text, and reads it (table.h). */
#include "sim/unequal/table.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/formats/aligned.h"
#include "sim/unequal/heading.h"
#include "sim/unequal/labels.h"
#include "sim/unequal/notes.h"

/* ---- preparing the rows ---- */

/* Above a figure, any word can be a unit, such as the "km" of an ignored column. Above a name, "us-east" is none. */
static bool holds_only_units(const struct table_row *row, const struct table_row *below)
{
    size_t units = 0;
    for (size_t i = 0; i < row->cells; i++) {
        const struct heading heading = heading_read(row->cell[i]);
        const bool is_unit = heading.unit[ROLE_DELAY] > 0 || heading.unit[ROLE_RATE] > 0;
        const bool is_above_name = i < below->cells && shape_is_name(below->cell[i]);
        const bool is_bare_unit =
            heading_unit(row->cell[i], ROLE_DELAY) > 0 || heading_unit(row->cell[i], ROLE_RATE) > 0;
        const bool is_name = is_above_name && shape_is_name(row->cell[i]) && !is_bare_unit;
        if (table_unit(row->cell[i]) != NULL || is_name)
            return false;
        units += is_unit;
    }
    return units > 0;
}

/* A spreadsheet can have the units in a row below the header. They become part of the headings. */
static enum status join_units(struct table *table)
{
    struct table_row *header = table->row;
    if (table->rows < 3 || header[1].cells > header->cells || !holds_only_units(&header[1], &header[2]))
        return STATUS_OK;
    const bool may_be_shifted = table->separator == ALIGNED_SEPARATOR[0] && header[1].cells < header->cells;
    if (may_be_shifted || table_repeats_header(header, &header[1]))
        return STATUS_OK;
    for (size_t i = 0; i < header[1].cells; i++) {
        const char *heading = header->cell[i];
        const size_t bytes = strlen(heading) + strlen(header[1].cell[i]) + 2;
        if (shape_is_missing(header[1].cell[i]))
            continue;
        TRY(NEW_IN(&table->memory, header->cell[i], bytes));
        (void)snprintf(header->cell[i], bytes, "%s %s", heading, header[1].cell[i]);
    }
    table->rows--;
    memmove(header + 1, header + 2, (table->rows - 1) * sizeof *header);
    return STATUS_OK;
}

/* "~8" is as good as any measured 8. */
static void remove_tildes(struct table *table)
{
    for (struct table_row *row = table->row + 1; row < table->row + table->rows; row++)
        for (char **cell = row->cell; cell < row->cell + row->cells; cell++)
            if (**cell == '~' && table_unit(*cell + 1) != NULL)
                *cell += 1 + strspn(*cell + 1, " ");
}

/* Rows with one cell above the second header are its title. */
static void cut_off_second_table(struct pairs_reading *reading)
{
    struct table *table = &reading->table;
    for (size_t i = 2; i + 1 < table->rows; i++) {
        const struct table_row *row = &table->row[i];
        if (!shape_begins_again(row, row + 1, table_repeats_header(table->row, row)))
            continue;
        (void)fail(STATUS_FORMAT, "a second table begins: give it its own file, and write a line \"table FILE\" for "
                                  "each file into a platform file; name "
                                  "its values like rtt_ms or mbit_s, in a heading or in the corner of a matrix");
        objections_add(&reading->objections, OBJECTION_SECOND_TABLE, row->line);
        table->rows = i;
        while (table->rows > 2 && table->row[table->rows - 1].cells == 1)
            table->rows--;
        return;
    }
}

/* ---- the table ---- */

/* A matrix is recognised by the name of its first row. If that is mistyped, fail, and leave the matrix in `table`. */
static enum status reject_mistyped_matrix(const char *text, const char *name, struct table *table)
{
    size_t line = 0;
    table_release(table);
    const bool has_shape = table_parse_by(text, name, shape_may_head_matrix, NULL, table) >= 0;
    if (has_shape && labels_check(table, &line) < 0)
        return fail_context(STATUS_FORMAT, "%s:%zu", name, line);
    table_release(table);
    return STATUS_OK;
}

static enum status find_table(const char *text, const char *name, const struct pairs_options *options,
                              struct table *table)
{
    enum status status = table_parse_by(text, name, shape_is_header, options, table);
    if (status == STATUS_FORMAT && table->separator == 0) {
        table_release(table);
        status = table_parse_by(text, name, shape_may_be_header, options, table);
    }
    if (status == STATUS_FORMAT && table->separator == 0)
        TRY(reject_mistyped_matrix(text, name, table));
    const bool has_header = table->separator != 0 && (status < 0 || table->rows > 0);
    if (!has_header && (status >= 0 || status == STATUS_FORMAT))
        return fail(STATUS_FORMAT,
                    "%s:1: the columns from and to are missing, and it is no square matrix (JSON, YAML and LaTeX are "
                    "not read): " OTHER_HEADINGS,
                    name, columns_line(options));
    TRY(status);
    table->decimal = options->decimal;
    remove_tildes(table);
    return join_units(table);
}

/* Return false if an objection may have kept a delay out of `unequal`. */
static bool read_pairs(struct pairs_reading *reading, const struct pairs_options *options, struct unequal *unequal)
{
    const size_t header_line = reading->table.row->line;
    cut_off_second_table(reading);
    if (columns_find(&reading->table, options, &reading->columns) < 0) {
        objections_add(&reading->objections, OBJECTION_COLUMNS, header_line);
        if (!reading->columns.are_tentative)
            return false;
    }
    rows_read(reading);
    if (reading->pairs->pairs > 0 && unequal_merge(unequal, reading->pairs) < 0) {
        objections_add(&reading->objections, OBJECTION_TABLE, header_line);
        return false;
    }
    const bool has_delays = reading->columns.index[ROLE_DELAY] != NO_COLUMN;
    const bool has_second_table = reading->objections.of[OBJECTION_SECOND_TABLE].lines > 0;
    return has_delays ? !reading->has_unread_rows : !has_second_table;
}

/* A matrix need not be square, so a doubtful name alone rejects nothing. But it can be the cause of other faults. */
static void check_labels(struct pairs_reading *reading, const char *name, struct pairs_notes *notes)
{
    size_t line = 0;
    if (labels_check(&reading->table, &line) >= 0)
        return;
    if (objections_exist(&reading->objections))
        objections_add(&reading->objections, OBJECTION_LABEL, line);
    else
        text_addf(&notes->warnings, "%s:%zu: %s\n", name, line, status_message());
}

enum status unequal_parse_table(const char *text, const char *name, const struct pairs_options *options,
                                struct unequal *unequal, struct pairs_notes *notes)
{
    struct pairs_reading reading = {.pairs = NULL};
    const int known_sites = unequal->sites;
    bool has_all_delays = false;
    enum status status;
    TRY(NEW(reading.pairs, 1));
    *reading.pairs = *unequal;
    reading.pairs->pairs = 0;
    TRY_TO(done, find_table(text, name, options, &reading.table));
    has_all_delays = read_pairs(&reading, options, unequal);
    check_labels(&reading, name, notes);
    TRY_TO(done, objections_report(&reading.objections, name));
    notes_add(&reading, name, notes);
    notes_add_similar_sites(unequal, known_sites, &notes->warnings);
done:
    notes->has_unread_delays |= !has_all_delays;
    table_release(&reading.table);
    free(reading.pairs);
    return status;
}

bool unequal_is_table(const char *text)
{
    struct table table;
    (void)find_table(text, "", &(struct pairs_options){0}, &table);
    const bool has_header = table.separator != 0;
    table_release(&table);
    return has_header;
}

void pairs_notes_release(struct pairs_notes *notes)
{
    text_release(&notes->reading);
    text_release(&notes->warnings);
    notes->has_unread_delays = false;
}
