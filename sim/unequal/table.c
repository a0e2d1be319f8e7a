/* table.c - turns the rows of a table into pairs (table.h).
 *
 * Senders and receivers are node numbers from 0, or names of sites, which are numbered in the order of appearance.
 * Rows without values, rows of totals, and rows from a place to itself are skipped with a warning. Two bandwidths named
 * upload and download are those of the two directions. A minimum, maximum or percentile counts only if no other column
 * gives that quantity.
 *
 * A matrix holds either delays or bandwidths. Its top left cell is the heading of all its numbers, and the title
 * above it supplies what that cell leaves open. Rows are senders, unless the top left cell reads "to/from".
 * Summaries are skipped. */
#include "sim/unequal/table.h"

#include <stdlib.h>
#include <string.h>

#include "base/formats/heading.h"
#include "base/formats/records.h"
#include "sim/unequal/columns.h"
#include "sim/unequal/site_name.h"

enum skip { SKIP_SELF, SKIP_EMPTY, SKIP_SUMMARY, SKIPS };

struct reading {
    struct table table;
    struct columns columns;
    const struct pairs_options *options;
    struct unequal *pairs; /* the platform's sites, but only this table's pairs */
    struct magnitude magnitude[ROLES];
    size_t skipped[SKIPS];
    const char *assumed_comma; /* a cell for which decimals_assume_comma() holds, or NULL */
};

/* The cells of one direction of a pair. */
struct entry {
    const struct table_row *row;
    const char *cell[ROLES]; /* "" for a figure that the table lacks */
    const struct column *column[ROLES];
};

/* ---- entries ---- */

/* A column such as "unit" may belong to another figure, so it never sets the unit. But it must not contradict one that
 * only an option gives. */
static enum status check_column_of_units(const struct entry *entry, enum role role)
{
    const struct column *column = entry->column[role];
    for (size_t i = 0; !column->has_unit_heading && i < entry->row->cells; i++) {
        const double stated = unit_value(entry->row->cell[i], role_words[role].unit_kind);
        if (stated == 0 || stated == column->unit)
            continue;
        const struct heading heading = heading_read(entry->row->header->cell[i]);
        if (heading_has(&heading, "unit|units"))
            return fail(STATUS_FORMAT, "the %s \"%.60s\" has another unit in a column of its own: write it like 12 %s",
                        role_words[role].quantity, entry->cell[role], entry->row->cell[i]);
    }
    return STATUS_OK;
}

static enum status read_figure(const struct reading *reading, const struct entry *entry, enum role role, double *value)
{
    const struct role_words *words = &role_words[role];
    const char *cell = entry->cell[role], *own_unit = nullptr, *line = columns_line(reading->options);
    const enum status status =
        cell_quantity(&reading->table.decimals, reading->magnitude[role], cell, value, &own_unit);
    if (status == STATUS_USAGE)
        return fail(STATUS_FORMAT, "%s: add decimal=point or decimal=comma to %s", status_message(), line);
    const bool has_own_unit = status >= 0 && *own_unit != '\0';
    const double unit = has_own_unit ? unit_value(own_unit, words->unit_kind) : entry->column[role]->unit;
    if (status < 0 || (has_own_unit && unit == 0))
        return fail(STATUS_FORMAT, "the %s \"%.60s\" is not one number with a clear unit: write it like 12 %s, or as -",
                    words->quantity, cell, words->example_unit);
    if (unit == 0)
        return fail(STATUS_FORMAT, "the %s \"%.60s\" has no clear unit: add yours, like %s-unit=%s, to %s",
                    words->quantity, cell, words->key, words->example_unit, line);
    if (!has_own_unit)
        TRY(check_column_of_units(entry, role));
    *value *= unit;
    const bool is_in_bounds =
        role == ROLE_RATE ? *value >= 1 && *value <= FASTEST_RATE : *value >= 0 && *value <= LONGEST_LATENCY;
    if (!is_in_bounds)
        return fail(STATUS_FORMAT, "the %s \"%.60s\" is out of bounds: correct it, or write -", words->quantity, cell);
    return STATUS_OK;
}

static enum status read_link(const struct reading *reading, const struct entry *entry, struct link *link)
{
    double value = 0;
    *link = (struct link){.latency_s = -1};
    if (!cell_is_missing(entry->cell[ROLE_DELAY])) {
        TRY(read_figure(reading, entry, ROLE_DELAY, &value));
        link->latency_s = value / reading->columns.ways;
    }
    if (!cell_is_missing(entry->cell[ROLE_RATE])) {
        TRY(read_figure(reading, entry, ROLE_RATE, &value));
        link->seconds_per_byte = 1 / value;
    }
    return STATUS_OK;
}

static bool names_no_place(const char *name)
{
    return name[strspn(name, "-?")] == '\0' ||
           (cell_is_missing(name) && (unsigned char)name[0] > 127); /* a long dash */
}

static enum status find_ends(struct reading *reading, const char *from, const char *to, int end[static 2])
{
    if (names_no_place(from) || names_no_place(to))
        return fail(STATUS_FORMAT, "the sender or the receiver is empty: name both in each row, or remove the row");
    return unequal_find_ends(reading->pairs, from, to, !reading->pairs->has_site_lines, end);
}

static enum status skip(struct reading *reading, enum skip reason)
{
    reading->skipped[reason]++;
    return STATUS_OK;
}

/* A remark below the table may stand in any column. */
static bool lacks_value(const struct entry *entry, enum role role)
{
    const char *cell = entry->cell[role];
    const bool has_no_ends = entry->cell[ROLE_FROM][0] == '\0' && entry->cell[ROLE_TO][0] == '\0';
    const bool is_remark =
        has_no_ends && cell_unit(cell) == nullptr && !heading_read(cell).has_unit[role_words[role].unit_kind];
    return is_remark || cell_is_missing(cell);
}

static bool is_in_earlier_row(const struct reading *reading, const struct table_row *row, const char *name)
{
    const struct column *of = reading->columns.of;
    for (const struct table_row *earlier = reading->table.row + 1; earlier < row; earlier++)
        if (site_names_are_same(earlier->cell[of[ROLE_FROM].index], name) ||
            site_names_are_same(earlier->cell[of[ROLE_TO].index], name))
            return true;
    return false;
}

/* table_tidy() knows the usual labels at the start of a row. In any language, the last row of a list is a summary if it
 * lacks an end, and the other one is no place of the table. */
static bool is_summary(const struct reading *reading, const struct entry *entry)
{
    const char *from = entry->cell[ROLE_FROM], *to = entry->cell[ROLE_TO];
    const struct table *table = &reading->table;
    if (reading->columns.is_matrix)
        return cell_is_summary(from) || cell_is_summary(to);
    if (record_is_called(from, "total|sum|average|mean") || record_is_called(to, "total|sum|average|mean"))
        return true;
    const bool is_last = table->rows > 2 && entry->row == table->row + table->rows - 1;
    if (!is_last || (!names_no_place(from) && !names_no_place(to)))
        return false;
    const char *label = names_no_place(from) ? to : from;
    return names_no_place(label) || !is_in_earlier_row(reading, entry->row, label);
}

static void note_assumed_comma(struct reading *reading, const struct entry *entry)
{
    for (enum role role = ROLE_DELAY; role < ROLES && reading->assumed_comma == nullptr; role++)
        if (decimals_assume_comma(&reading->table.decimals, entry->cell[role]))
            reading->assumed_comma = entry->cell[role];
}

/* The links within a site or a node have their own lines, so the figures from a place to itself are not in use. */
static enum status add_entry(struct reading *reading, const struct entry *entry)
{
    const char *from = entry->cell[ROLE_FROM], *to = entry->cell[ROLE_TO];
    struct link link;
    int end[2] = {};
    if (!names_no_place(from) && site_names_are_same(from, to))
        return skip(reading, SKIP_SELF);
    if (lacks_value(entry, ROLE_DELAY) && lacks_value(entry, ROLE_RATE))
        return skip(reading, SKIP_EMPTY);
    if (is_summary(reading, entry))
        return skip(reading, SKIP_SUMMARY);
    TRY(read_link(reading, entry, &link));
    note_assumed_comma(reading, entry);
    TRY(find_ends(reading, from, to, end));
    return end[0] == end[1] ? skip(reading, SKIP_SELF) : unequal_add_pair(reading->pairs, end[0], end[1], link);
}

static enum status learn_decimals(struct reading *reading, const struct entry *entry)
{
    for (enum role role = ROLE_DELAY; role < ROLES && !is_summary(reading, entry); role++)
        decimals_learn(&reading->table.decimals, &reading->magnitude[role], entry->cell[role]);
    return STATUS_OK;
}

/* ---- rows ---- */

typedef enum status entry_fn(struct reading *reading, const struct entry *entry);

static struct entry entry_of(const struct columns *columns, const struct table_row *row)
{
    struct entry entry = {.row = row};
    for (enum role role = 0; role < ROLES; role++) {
        const size_t index = columns->of[role].index;
        entry.column[role] = &columns->of[role];
        entry.cell[role] = index != NO_COLUMN ? row->cell[index] : "";
    }
    return entry;
}

static enum status visit_list_row(struct reading *reading, const struct table_row *row, entry_fn *visit)
{
    const struct column *download = &reading->columns.download;
    const struct entry entry = entry_of(&reading->columns, row);
    TRY(visit(reading, &entry));
    const bool has_download = download->index != NO_COLUMN && !cell_is_missing(row->cell[download->index]);
    if (!has_download || site_names_are_same(entry.cell[ROLE_FROM], entry.cell[ROLE_TO]))
        return STATUS_OK;
    struct entry back = entry;
    back.cell[ROLE_FROM] = entry.cell[ROLE_TO];
    back.cell[ROLE_TO] = entry.cell[ROLE_FROM];
    back.cell[ROLE_RATE] = row->cell[download->index];
    back.column[ROLE_RATE] = download;
    return visit(reading, &back);
}

static enum status visit_matrix_row(struct reading *reading, const struct table_row *row, entry_fn *visit)
{
    const struct columns *columns = &reading->columns;
    const enum role figure = columns->of[ROLE_DELAY].index != NO_COLUMN ? ROLE_DELAY : ROLE_RATE;
    struct entry entry = entry_of(columns, row);
    entry.cell[columns->is_transposed ? ROLE_TO : ROLE_FROM] = row->cell[columns->of[ROLE_FROM].index];
    for (size_t column = columns->of[figure].index; column < row->cells; column++) {
        entry.cell[columns->is_transposed ? ROLE_FROM : ROLE_TO] = row->header->cell[column];
        entry.cell[figure] = row->cell[column];
        TRY(visit(reading, &entry));
    }
    return STATUS_OK;
}

static enum status visit_rows(struct reading *reading, entry_fn *visit)
{
    const struct table *table = &reading->table;
    for (const struct table_row *row = table->row; row < table->row + table->rows; row++) {
        if (row->header == row)
            continue;
        const enum status status =
            (reading->columns.is_matrix ? visit_matrix_row : visit_list_row)(reading, row, visit);
        if (status < 0)
            return table_blame(table, row->line, status);
    }
    return STATUS_OK;
}

/* A list may repeat its header. A matrix may not, because another title could give it another meaning. */
static enum status check_one_table(const struct table *table)
{
    const bool is_list = !columns_head_matrix(table->row, table->row + 1);
    for (const struct table_row *row = table->row + 1; row < table->row + table->rows; row++) {
        if (row->header != row || (is_list && table_rows_are_equal(row, table->row)))
            continue;
        (void)fail(STATUS_FORMAT, "a second table begins: give it its own file, and write a line \"table FILE\" for "
                                  "each file into a platform file");
        return table_blame(table, row->line, STATUS_FORMAT);
    }
    return STATUS_OK;
}

/* ---- the sites ---- */

static void add_table_name(const struct reading *reading, struct text *note)
{
    const char *name = reading->table.name;
    text_addf(note, "\"%.*s\": ", (int)strcspn(name, "\r\n"), name);
}

static bool is_place(const char *name)
{
    return name[0] != '\0' && !cell_is_summary(name);
}

/* The sites of a matrix have the order of its header, whichever cells are filled. */
static enum status add_matrix_sites(struct reading *reading)
{
    const struct table_row *header = reading->table.row;
    int end[2];
    for (size_t i = reading->columns.of[ROLE_FROM].index + 1; i < header->cells; i++)
        if (is_place(header->cell[i]))
            TRY(find_ends(reading, header->cell[i], header->cell[i], end));
    return STATUS_OK;
}

static bool has_row(const struct reading *reading, const char *name)
{
    const struct table *table = &reading->table;
    for (size_t i = 1; i < table->rows; i++)
        if (site_names_are_same(table->row[i].cell[reading->columns.of[ROLE_FROM].index], name))
            return true;
    return false;
}

static bool has_column(const struct reading *reading, const char *name)
{
    const struct table_row *header = reading->table.row;
    for (size_t i = reading->columns.of[ROLE_FROM].index + 1; i < header->cells; i++)
        if (site_names_are_same(header->cell[i], name))
            return true;
    return false;
}

/* A triangle gives each pair of its sites in exactly one direction. */
static bool is_triangle(const struct unequal *pairs)
{
    long long mirrored = 0;
    for (int i = 0; i < pairs->pairs; i++)
        mirrored += pairs->pair[i].mirrored;
    return pairs->pairs == (long long)pairs->sites * (pairs->sites - 1) && 2 * mirrored == pairs->pairs;
}

/* A mistyped name would silently become a site. It has a row without a column, and leaves a column without a row. Only
 * a lower triangle has both by design. A matrix that just lacks rows, or just columns, gets a warning. */
static enum status check_square(const struct reading *reading, int first_new, struct text *warnings)
{
    const char *first_column = reading->table.row->cell[reading->columns.of[ROLE_FROM].index + 1];
    const char *without_row = nullptr, *without_column = nullptr;
    for (int site = reading->pairs->sites; site-- > first_new;) {
        const char *name = reading->pairs->site[site].name;
        without_row = has_row(reading, name) ? without_row : name;
        without_column = has_column(reading, name) ? without_column : name;
    }
    const bool omits_empty_parts =
        is_triangle(reading->pairs) && (without_column == nullptr || !has_row(reading, first_column));
    if (omits_empty_parts || (without_row == nullptr && without_column == nullptr))
        return STATUS_OK;
    if (without_row != nullptr && without_column != nullptr)
        return fail(
            STATUS_FORMAT,
            "\"%s\" has a column but no row, and \"%s\" a row but no column: spell both alike, or add the empty "
            "row and column if they are two sites",
            without_row, without_column);
    add_table_name(reading, warnings);
    text_addf(warnings, "\"%s\" has no %s, but counts as a site\n",
              without_row != nullptr ? without_row : without_column, without_row != nullptr ? "row" : "column");
    return STATUS_OK;
}

/* "us-east-1" and "us-east1" can be two clouds, or one site with a typing error. A pair of them shows that they are two. */
static enum status check_similar_sites(const struct unequal *pairs, int first_new, const char *line)
{
    char key[SITE_KEY_BYTES], other[SITE_KEY_BYTES];
    for (int site = first_new; site < pairs->sites; site++) {
        site_key(pairs->site[site].name, key);
        for (int earlier = 0; earlier < site; earlier++) {
            site_key(pairs->site[earlier].name, other);
            if (site_keys_resemble(key, other) && unequal_pair(pairs, earlier, site) == nullptr)
                return fail(STATUS_FORMAT,
                            "%s and %s may be one site: spell them alike, or, if they are two, list all sites like "
                            "\"site %s nodes=1\" above %s",
                            pairs->site[earlier].name, pairs->site[site].name, pairs->site[site].name, line);
        }
    }
    return STATUS_OK;
}

static enum status check_pairs(const struct reading *reading, int first_new, struct text *warnings)
{
    const struct unequal *pairs = reading->pairs;
    if (pairs->pairs == 0)
        return fail(STATUS_FORMAT, "the table has no pair: add rows, or remove it");
    const int last = pairs->pairs_of_nodes ? pairs->pair[pairs->pairs - 1].from : 0;
    if (last > 2 && pairs->pair[0].from == 1 && pairs->pairs == (long long)last * (last - 1))
        return fail(STATUS_FORMAT, "the table has all pairs of the nodes 1 to %d: number them from 0", last);
    if (reading->columns.is_matrix)
        TRY(check_square(reading, first_new, warnings));
    return check_similar_sites(pairs, first_new, columns_line(reading->options));
}

/* ---- the table ---- */

static enum status split(const char *text, struct table *table)
{
    const enum status status = table_split(text, columns_are_known, table);
    return status == STATUS_AGAIN ? table_split(text, table_heads_numbers, table) : status;
}

static enum status find_table(const char *text, struct table *table)
{
    const enum status status = split(text, table);
    if (status == STATUS_AGAIN)
        return fail(STATUS_FORMAT,
                    "%s:1: no table was found: write one row per pair below a header such as from,to,rtt_ms,gbit_s, or "
                    "a square matrix",
                    table->name);
    TRY(status);
    TRY(table_tidy(table));
    if (table->rows < 2)
        return fail(STATUS_FORMAT, "%s: the table has no pair: add rows, or remove it", table->name);
    return check_one_table(table);
}

/* Every matrix has a diagonal, and many have an empty half. */
static void note_skipped(const struct reading *reading, struct pairs_notes *notes)
{
    static const char *const reasons[SKIPS] = {[SKIP_SELF] = "from a place to itself",
                                               [SKIP_EMPTY] = "without values",
                                               [SKIP_SUMMARY] = "with a total or a mean"};
    const bool is_matrix = reading->columns.is_matrix;
    /* table_tidy() drops whole rows, and a matrix counts cells. */
    const size_t per_row = is_matrix ? reading->table.row->cells - reading->columns.of[ROLE_FROM].index - 1 : 1;
    const size_t dropped[SKIPS] = {
        [SKIP_EMPTY] = is_matrix ? 0 : reading->table.remarks, [SKIP_SUMMARY] = reading->table.summaries * per_row};
    for (enum skip reason = 0; reason < SKIPS; reason++) {
        const size_t count = reading->skipped[reason] + dropped[reason];
        struct text *text = is_matrix && reason != SKIP_SUMMARY ? &notes->reading : &notes->warnings;
        if (count == 0)
            continue;
        add_table_name(reading, text);
        text_addf(text, "skipped %zu %s%s %s\n", count, is_matrix ? "cell" : "row", plural(count), reasons[reason]);
    }
}

static void note_assumptions(const struct reading *reading, struct text *warnings)
{
    const char *line = columns_line(reading->options);
    if (reading->assumed_comma != nullptr) {
        add_table_name(reading, warnings);
        text_addf(warnings, "the comma in %.*s marks decimals: for thousands, add decimal=point to %s\n",
                  (int)strspn(reading->assumed_comma, "0123456789,~ "), reading->assumed_comma, line);
    }
    for (enum role role = ROLE_DELAY; role < ROLES; role++) {
        if (reading->columns.unknown[role] == NO_COLUMN)
            continue;
        add_table_name(reading, warnings);
        text_addf(warnings, "column %zu is ignored: if it is the %s, add %s=%zu to %s\n",
                  reading->columns.unknown[role] + 1, role_words[role].quantity, role_words[role].key,
                  reading->columns.unknown[role] + 1, line);
    }
}

static enum status read_pairs(const char *text, struct reading *reading, struct unequal *unequal, struct text *warnings)
{
    struct table *table = &reading->table;
    TRY(find_table(text, table));
    enum status status = columns_find(table, reading->options, &reading->columns);
    if (status >= 0 && reading->columns.is_matrix)
        status = add_matrix_sites(reading);
    if (status < 0)
        return table_blame(table, table->row->line, status);
    TRY(visit_rows(reading, learn_decimals));
    TRY(visit_rows(reading, add_entry));
    status = check_pairs(reading, unequal->sites, warnings);
    if (status >= 0)
        status = unequal_merge(unequal, reading->pairs);
    return status < 0 ? table_blame(table, table->row->line, status) : STATUS_OK;
}

enum status unequal_parse_table(const char *text, const char *name, const struct pairs_options *options,
                                struct unequal *unequal, struct pairs_notes *notes)
{
    struct reading reading = {.table = {.name = name, .decimals.mark = options->decimal}, .options = options};
    TRY(NEW(reading.pairs, 1));
    *reading.pairs = *unequal;
    reading.pairs->pairs = 0;
    const enum status status = read_pairs(text, &reading, unequal, &notes->warnings);
    if (status >= 0) {
        columns_describe(&reading.table, &reading.columns, &notes->reading);
        note_skipped(&reading, notes);
        note_assumptions(&reading, &notes->warnings);
    }
    table_release(&reading.table);
    free(reading.pairs);
    return status;
}

bool unequal_is_table(const char *text)
{
    struct table table = {.name = ""};
    const bool has_header = split(text, &table) != STATUS_AGAIN && table.separator != 0;
    table_release(&table);
    return has_header;
}

void pairs_notes_release(struct pairs_notes *notes)
{
    text_release(&notes->reading);
    text_release(&notes->warnings);
}
