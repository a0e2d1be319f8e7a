/* rows.c - see rows.h. */
#include "sim/unequal/rows.h"

#include <string.h>

#include "base/names.h"
#include "sim/unequal/heading.h"
#include "sim/unequal/site_name.h"

/* The cells of one direction of a pair. */
struct entry {
    const char *cell[ROLES];        /* "" for a figure that the table lacks */
    double unit[ROLES];             /* of a cell without its own */
    const char *stated_unit[ROLES]; /* the cell in a column of units, or NULL */
    size_t line;
};

/* ---- cells ---- */

static enum status reject_own_unit(const struct columns *columns, const char *cell, const char *own_unit,
                                   enum role role)
{
    const char *quantity = columns_quantity(role);
    if (strpbrk(own_unit, "0123456789") != NULL)
        return fail(STATUS_FORMAT,
                    "the %s \"%.60s\" has several numbers: keep one in each such cell, and give a %s its own %s",
                    quantity, cell, columns_quantity(role == ROLE_RATE ? ROLE_DELAY : ROLE_RATE),
                    columns->is_matrix ? "table, with a corner such as rtt_ms or mbit_s" : "column");
    const struct unit_offer offer = heading_offer_units(own_unit, role);
    return fail(STATUS_FORMAT, "the %s \"%.60s\" has no clear unit: write each such cell like 12 %s", quantity, cell,
                offer.is_mentioned ? offer.first : columns->likely_unit[role]);
}

/* `own_unit` is the text after the cell's number. */
static enum status find_unit(const struct columns *columns, const struct entry *entry, const char *own_unit,
                             enum role role, double *unit)
{
    const char *cell = entry->cell[role];
    if (own_unit[0] != '\0') {
        *unit = heading_unit(own_unit, role);
        return *unit > 0 ? STATUS_OK : reject_own_unit(columns, cell, own_unit, role);
    }
    *unit = entry->unit[role];
    if (*unit == 0)
        return fail(STATUS_FORMAT, "the %s \"%s\" has no clear unit: add one such as %s-unit=%s to %s",
                    columns_quantity(role), cell, role_keys[role], columns->likely_unit[role], columns->line);
    const double stated = entry->stated_unit[role] != NULL ? heading_unit(entry->stated_unit[role], role) : 0;
    if (stated > 0 && stated != *unit)
        return fail(STATUS_FORMAT,
                    "the %s \"%s\" has another unit in a column of its own: write each such cell like 12 %s",
                    columns_quantity(role), cell, entry->stated_unit[role]);
    return STATUS_OK;
}

/* Returns STATUS_USAGE for a number with two meanings. */
static enum status parse_figure(const struct pairs_reading *reading, const struct entry *entry, enum role role,
                                double *value)
{
    const char *cell = entry->cell[role];
    const char *quantity = columns_quantity(role);
    const char *otherwise = role == ROLE_RATE ? ", or leave the cell empty" : "";
    const char *own_unit = NULL;
    double unit = 0;
    const enum status status = table_quantity(&reading->table, cell, value, &own_unit);
    if (status == STATUS_USAGE)
        return fail(status, "%s: add decimal=point or decimal=comma to %s", status_message(), reading->columns.line);
    if (status < 0)
        return fail(STATUS_FORMAT, "the %s \"%.60s\" is not a number: write one number in each such cell%s", quantity,
                    cell, otherwise);
    TRY(find_unit(&reading->columns, entry, own_unit, role, &unit));
    *value *= unit;
    const bool in_bounds =
        role == ROLE_RATE ? *value >= 1 && *value <= FASTEST_RATE : *value >= 0 && *value <= LONGEST_LATENCY;
    const bool may_fit_another_unit = reading->columns.are_tentative && *value > 0;
    if (!in_bounds && !may_fit_another_unit)
        return fail(STATUS_FORMAT, "the %s \"%s\" is out of bounds: correct it%s", quantity, cell, otherwise);
    return STATUS_OK;
}

/* A refused figure counts as 1, so that its pair is not also reported as lacking one. */
static double read_figure(struct pairs_reading *reading, const struct entry *entry, enum role role)
{
    double value = 0;
    const enum status status = parse_figure(reading, entry, role, &value);
    if (status >= 0)
        return value;
    const enum objection_kind of_role = role == ROLE_RATE ? OBJECTION_RATE : OBJECTION_DELAY;
    objections_add(&reading->objections, status == STATUS_USAGE ? OBJECTION_DECIMAL : of_role, entry->line);
    return 1;
}

static struct link read_link(struct pairs_reading *reading, const struct entry *entry)
{
    struct link link = {.latency_s = -1};
    if (!shape_is_missing(entry->cell[ROLE_DELAY]))
        link.latency_s = read_figure(reading, entry, ROLE_DELAY) / reading->columns.ways;
    if (!shape_is_missing(entry->cell[ROLE_RATE]))
        link.seconds_per_byte = 1 / read_figure(reading, entry, ROLE_RATE);
    return link;
}

/* ---- entries ---- */

bool rows_is_summary(const char *name)
{
    return name_choose(name, "average|avg|mean|median|min|max|sum|total|grand total", NULL) >= 0;
}

static bool is_summary(const struct pairs_reading *reading, const struct entry *entry)
{
    return reading->columns.is_matrix &&
           (rows_is_summary(entry->cell[ROLE_FROM]) || rows_is_summary(entry->cell[ROLE_TO]));
}

/* The links within a site or a node have their own lines, so the figures from a place to itself are not in use. */
static void use_entry(struct pairs_reading *reading, const struct entry *entry)
{
    const bool has_mark =
        strpbrk(entry->cell[ROLE_DELAY], ".,") != NULL || strpbrk(entry->cell[ROLE_RATE], ".,") != NULL;
    if (!has_mark || is_summary(reading, entry) || site_names_are_same(entry->cell[ROLE_FROM], entry->cell[ROLE_TO]))
        return;
    table_use(&reading->table, entry->cell[ROLE_DELAY]);
    table_use(&reading->table, entry->cell[ROLE_RATE]);
}

static void leave_unread(struct pairs_reading *reading, enum objection_kind kind, size_t line)
{
    objections_add(&reading->objections, kind, line);
    reading->has_unread_rows = true;
}

static bool is_past_limit(const struct pairs_reading *reading)
{
    return reading->objections.of[OBJECTION_LIMIT].lines > 0;
}

static bool find_ends(struct pairs_reading *reading, const char *from, const char *to, size_t line, int end[static 2])
{
    if (from[0] == '\0' || to[0] == '\0') {
        (void)fail(STATUS_FORMAT, "the sender or the receiver is empty: name both in each row, or remove the row");
        leave_unread(reading, OBJECTION_EMPTY_END, line);
        return false;
    }
    if (unequal_find_ends(reading->pairs, from, to, !reading->pairs->has_site_lines, end) < 0) {
        const bool is_full = !reading->pairs->has_site_lines && reading->pairs->sites == SITES_MOST;
        leave_unread(reading, is_full ? OBJECTION_LIMIT : OBJECTION_END, line);
        return false;
    }
    return true;
}

static void add_pair(struct pairs_reading *reading, const int end[static 2], struct link link, size_t line)
{
    if (unequal_add_pair(reading->pairs, end[0], end[1], link) >= 0)
        return;
    const bool is_repeated = unequal_pair(reading->pairs, end[0], end[1]) != NULL;
    if (is_repeated)
        objections_add(&reading->objections, OBJECTION_PAIR, line);
    else
        leave_unread(reading, OBJECTION_LIMIT, line);
}

static void add_entry(struct pairs_reading *reading, const struct entry *entry)
{
    const char *from = entry->cell[ROLE_FROM], *to = entry->cell[ROLE_TO];
    int end[2] = {0};
    if (is_summary(reading, entry)) {
        reading->dropped[DROP_SUMMARY]++;
        return;
    }
    if (from[0] != '\0' && site_names_are_same(from, to)) {
        reading->dropped[DROP_SELF]++;
        return;
    }
    if (shape_is_missing(entry->cell[ROLE_DELAY]) && shape_is_missing(entry->cell[ROLE_RATE])) {
        reading->dropped[DROP_EMPTY]++;
        return;
    }
    const struct link link = read_link(reading, entry);
    if (!find_ends(reading, from, to, entry->line, end))
        return;
    if (end[0] == end[1])
        reading->dropped[DROP_SELF]++;
    else
        add_pair(reading, end, link, entry->line);
}

/* ---- rows ---- */

typedef void entry_fn(struct pairs_reading *reading, const struct entry *entry);

static struct entry empty_entry(const struct columns *columns, const struct table_row *row)
{
    struct entry entry = {.cell = {"", "", "", ""}, .line = row->line};
    memcpy(entry.unit, columns->unit, sizeof entry.unit);
    return entry;
}

static void visit_list_row(struct pairs_reading *reading, const struct table_row *row, entry_fn *visit)
{
    const struct columns *columns = &reading->columns;
    struct entry entry = empty_entry(columns, row);
    for (int role = 0; role < ROLES; role++)
        if (columns->index[role] != NO_COLUMN)
            entry.cell[role] = row->cell[columns->index[role]];
    for (enum role role = ROLE_DELAY; role < ROLES; role++)
        if (columns->units_index[role] != NO_COLUMN)
            entry.stated_unit[role] = row->cell[columns->units_index[role]];
    visit(reading, &entry);
    const bool has_download = columns->download != NO_COLUMN && !shape_is_missing(row->cell[columns->download]);
    if (!has_download || site_names_are_same(entry.cell[ROLE_FROM], entry.cell[ROLE_TO]))
        return;
    struct entry back = entry;
    back.cell[ROLE_FROM] = entry.cell[ROLE_TO];
    back.cell[ROLE_TO] = entry.cell[ROLE_FROM];
    back.cell[ROLE_RATE] = row->cell[columns->download];
    back.unit[ROLE_RATE] = columns->download_unit;
    visit(reading, &back);
}

static void visit_matrix_row(struct pairs_reading *reading, const struct table_row *row, entry_fn *visit)
{
    const struct columns *columns = &reading->columns;
    const struct table_row *header = reading->table.row;
    const enum role figure = columns->index[ROLE_DELAY] != NO_COLUMN ? ROLE_DELAY : ROLE_RATE;
    for (size_t column = columns->index[figure]; column < header->cells; column++) {
        if (header->cell[column][0] == '\0' && row->cell[column][0] == '\0') /* A separator ends each line. */
            continue;
        struct entry entry = empty_entry(columns, row);
        entry.cell[columns->is_transposed ? ROLE_TO : ROLE_FROM] = row->cell[columns->index[ROLE_FROM]];
        entry.cell[columns->is_transposed ? ROLE_FROM : ROLE_TO] = header->cell[column];
        entry.cell[figure] = row->cell[column];
        visit(reading, &entry);
    }
}

static void visit_rows(struct pairs_reading *reading, entry_fn *visit)
{
    const struct table *table = &reading->table;
    for (size_t i = 1; i < table->rows && !is_past_limit(reading); i++)
        (reading->columns.is_matrix ? visit_matrix_row : visit_list_row)(reading, &table->row[i], visit);
}

/* In a row of another width, the figures may stand under the wrong headings. */
static void keep_rows_of_data(struct pairs_reading *reading)
{
    struct table *table = &reading->table;
    const struct table_row *header = table->row;
    size_t kept = 1;
    for (const struct table_row *row = header + 1; row < header + table->rows; row++) {
        if (table_repeats_header(header, row)) {
            reading->dropped[DROP_HEADER]++;
        } else if (row->cells == 1 && row->cell[0][0] == '(') {
            reading->dropped[DROP_REMARK]++;
        } else if (table_row_fits(table, row)) {
            table->row[kept++] = *row;
        } else {
            (void)fail(STATUS_FORMAT,
                       "the row has %zu cell%s, but the header has %zu: remove the row, or write - for a missing "
                       "value and quote a cell that has a separator",
                       row->cells, plural(row->cells), header->cells);
            leave_unread(reading, OBJECTION_WIDTH, row->line);
        }
    }
    table->rows = kept;
}

/* The sites of a matrix have the order of its header, whichever cells are filled. */
static void add_matrix_sites(struct pairs_reading *reading)
{
    const struct table_row *header = reading->table.row;
    int end[2];
    for (size_t i = reading->columns.index[ROLE_FROM] + 1; i < header->cells && !is_past_limit(reading); i++)
        if (header->cell[i][0] != '\0' && !rows_is_summary(header->cell[i]))
            (void)find_ends(reading, header->cell[i], header->cell[i], header->line, end);
}

static enum status check_pairs(const struct unequal *pairs)
{
    if (pairs->pairs == 0)
        return fail(STATUS_FORMAT, "the table has no pair: add rows, or remove it");
    const int last = pairs->pairs_of_nodes ? pairs->pair[pairs->pairs - 1].from : 0;
    if (last > 2 && pairs->pair[0].from == 1 && pairs->pairs == (long long)last * (last - 1))
        return fail(STATUS_FORMAT, "the table has all pairs of the nodes 1 to %d: number them from 0", last);
    return STATUS_OK;
}

void rows_read(struct pairs_reading *reading)
{
    keep_rows_of_data(reading);
    if (reading->columns.is_matrix)
        add_matrix_sites(reading);
    visit_rows(reading, use_entry);
    visit_rows(reading, add_entry);
    if (!reading->has_unread_rows && check_pairs(reading->pairs) < 0)
        objections_add(&reading->objections, OBJECTION_TABLE, reading->table.row->line);
}
