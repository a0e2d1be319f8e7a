/* time_headings.c - see time_headings.h.
 *
 * A time needs a unit. So does a column "size", unless it reaches 2^24, which can only be bytes. Rows count as
 * NCCL's unless a column "library" or "backend" says MPI, and a column "nccl_algo" gives the value of NCCL_ALGO. */
#include "sim/logs/time_headings.h"

#include <math.h>
#include <stdcountof.h>
#include <string.h>

#include "base/formats/heading.h"
#include "base/formats/table.h"
#include "base/list.h"
#include "base/names.h"

enum { TIERS = 3, COLUMNS_SHOWN = 12 };

/* An earlier list of names wins over a later one. */
static const struct {
    const char *names[TIERS];
    enum unit_kind kind;
} quantities[TIME_QUANTITIES] = {
    [TIMES_SIZE] = {{"bytes|nbytes", HEADINGS_SIZE, ""}, UNIT_SIZE},
    [TIMES_TIME] = {{"time|median|latency", "avg|mean|t_avg|avg_latency|avg_time", "duration|elapsed"}, UNIT_TIME},
    [TIMES_IN_PLACE] = {{"in_place", "", ""}, UNIT_TIME},
    [TIMES_ALGBW] = {{"algbw", "", ""}, UNIT_BANDWIDTH},
};

/* ---- one heading ---- */

/* Return TIERS for the best name of a quantity, less for a later one, and 0 for any other heading. */
static int rank_of(const struct heading *heading, enum time_quantity quantity)
{
    const bool is_only_unit = heading->name[0] == '\0' || strcmp(heading->name, "n") == 0;
    if (quantity == TIMES_SIZE && is_only_unit && heading_has(heading, "bytes"))
        return TIERS;
    for (int tier = 0; tier < TIERS; tier++)
        if (record_is_called(heading->name, quantities[quantity].names[tier]))
            return TIERS - tier;
    return 0;
}

static bool names(const char *text, enum time_quantity quantity)
{
    const struct heading heading = heading_read(text);
    return rank_of(&heading, quantity) > 0;
}

/* Return the names of all headings that have the same meaning, or NULL if --headings cannot give that meaning. */
static const char *meaning_of(const char *text)
{
    static const char *const lists[] = {HEADINGS_WORKERS, HEADINGS_NODES, HEADINGS_PER_NODE, HEADINGS_ALGORITHM};
    for (enum time_quantity quantity = TIMES_SIZE; quantity <= TIMES_TIME; quantity++)
        if (names(text, quantity))
            return quantities[quantity].names[0];
    for (size_t i = 0; i < countof(lists); i++)
        if (record_is_called(text, lists[i]))
            return lists[i];
    return nullptr;
}

/* True for each column whose numbers read_record() uses. */
static bool has_figures(const char *text)
{
    if (meaning_of(text) != nullptr)
        return !record_is_called(text, HEADINGS_ALGORITHM);
    return names(text, TIMES_IN_PLACE) || names(text, TIMES_ALGBW) ||
           record_is_called(text, "gpus_per_rank|node_gbit_s|wrong|#wrong|defects");
}

/* ---- the cells of a row ---- */

/* Return the value of a cell that has its own unit, such as "4KiB", or NaN. */
static double value_with_unit(const char *cell, enum unit_kind kind)
{
    double value = NAN;
    size_t bytes = 0;
    if (cell != nullptr && kind == UNIT_SIZE)
        return parse_size(cell, &bytes) == STATUS_OK ? (double)bytes : value;
    if (cell != nullptr && parse_quantity(cell, kind == UNIT_TIME ? "s" : "B/s", &value) < 0)
        return NAN;
    return value;
}

static struct time_cell read_cell(const json_t *row, const char *key, const struct heading *heading,
                                  enum unit_kind kind)
{
    const bool counts_bytes = kind == UNIT_SIZE && !heading->has_unit[kind];
    struct time_cell cell = {.heading = key, .unit = counts_bytes ? 1 : heading->unit[kind], .value = NAN};
    const double number = record_number(row, key);
    if (isnan(number))
        cell.value = value_with_unit(record_word(row, key), kind);
    else if (cell.unit > 0)
        cell.value = number * cell.unit;
    return cell;
}

struct time_cells time_cells_of(const json_t *row)
{
    struct time_cells cells;
    int best[TIME_QUANTITIES] = {};
    const char *key;
    json_t *member;
    for (enum time_quantity quantity = 0; quantity < TIME_QUANTITIES; quantity++)
        cells.of[quantity] = (struct time_cell){.value = NAN};
    json_object_foreach((json_t *)row, key, member)
    {
        const struct heading heading = heading_read(key);
        for (enum time_quantity quantity = 0; quantity < TIME_QUANTITIES; quantity++) {
            int rank = rank_of(&heading, quantity);
            if (rank == 0)
                continue;
            const struct time_cell cell = read_cell(row, key, &heading, quantities[quantity].kind);
            if (cell.unit > 0 || !isnan(cell.value)) /* A "time" without a unit is often the time of day. */
                rank += TIERS;
            if (rank == best[quantity])
                cells.of[quantity].rival = key;
            if (rank > best[quantity]) {
                cells.of[quantity] = cell;
                best[quantity] = rank;
            }
        }
    }
    return cells;
}

/* ---- the header ---- */

static bool has_column(const struct table_row *row, enum time_quantity quantity)
{
    for (size_t i = 0; i < row->cells; i++)
        if (names(row->cell[i], quantity))
            return true;
    return false;
}

static bool is_header(const struct table_row *row, const struct table_row *)
{
    return has_column(row, TIMES_SIZE) && (has_column(row, TIMES_TIME) || has_column(row, TIMES_ALGBW));
}

/* Benchmarks of other collectives print columns too, but below a title or with the header in a comment. */
static bool may_be_printed(const struct table *table)
{
    const bool has_title = table->row->line > 1;
    if (table->separator == TABLE_ALIGNED)
        return has_title || table->is_commented;
    return table->separator == '\t' && has_title && table->is_commented;
}

/* The CSV of rccl-tests has the nodes before the ranks, but no heading for them. Its column "rankspernode" marks it. */
static enum status complete_rccl_headers(struct table *table)
{
    for (struct table_row *row = table->row; row + 1 < table->row + table->rows; row++) {
        const size_t ranks = table_column(row, "ranks");
        if (row[1].cells == row->cells + 1 && ranks != NO_COLUMN && table_column(row, "rankspernode") != NO_COLUMN)
            TRY(table_insert_cell(table, row, ranks, "unnamed"));
    }
    return STATUS_OK;
}

/* A row would keep only the last of two columns. That suits nccl-tests, which times one allreduce twice. */
static enum status check_distinct(const struct table_row *header)
{
    for (size_t i = 0; i < header->cells && !has_column(header, TIMES_ALGBW); i++)
        if (table_column(header, header->cell[i]) > i && meaning_of(header->cell[i]) != nullptr)
            return fail(STATUS_FORMAT, "several columns are called \"%.60s\": rename or remove all but one",
                        header->cell[i]);
    return STATUS_OK;
}

/* ---- the option --headings ---- */

/* A new heading replaces the old one, whose unit must not get lost. */
static enum status check_unit(const char *old_text, const char *new_text)
{
    const struct heading old = heading_read(old_text), new = heading_read(new_text);
    for (enum time_quantity quantity = TIMES_SIZE; quantity <= TIMES_TIME; quantity++) {
        const enum unit_kind kind = quantities[quantity].kind;
        const double unit = kind == UNIT_SIZE && !new.has_unit[kind] ? 1 : new.unit[kind];
        if (rank_of(&new, quantity) > 0 && old.unit[kind] > 0 && old.unit[kind] != unit)
            return fail(STATUS_USAGE,
                        "%.60s lacks the unit of the column \"%.60s\": write it, as in size_mib or time_ms", new_text,
                        old_text);
    }
    return STATUS_OK;
}

/* `renamed` begins as a copy of the header's cells, and `entry` is cut at its equals sign. */
static enum status rename_column(const struct table_row *header, char *entry, char **renamed)
{
    static char unused[] = "";
    char *equals = strchr(entry, '=');
    size_t column = 0;
    if (equals != nullptr)
        *equals = '\0';
    const char *meaning = meaning_of(entry);
    if (meaning == nullptr || equals == nullptr)
        return fail(STATUS_USAGE,
                    "%.60s: write a meaning and its column, as in bytes=1, size_mib=1, time_ms=2, workers=3, nodes=4, "
                    "workers_per_node=5 or allreduce=6",
                    entry);
    TRY(table_named_column(header, equals + 1, &column));
    TRY(check_unit(header->cell[column], entry));
    for (size_t i = 0; i < header->cells; i++) {
        if (i != column && meaning_of(renamed[i]) != meaning)
            continue;
        if (renamed[i] != header->cell[i] && renamed[i] != unused)
            return fail(STATUS_USAGE, "%.60s repeats a column or a meaning: correct it", entry);
        renamed[i] = i == column ? entry : unused;
    }
    return STATUS_OK;
}

static enum status rename_columns(struct table *table, struct table_row *header, const char *headings)
{
    struct text_list entries;
    char **renamed = nullptr;
    TRY(NEW_IN(&table->memory, renamed, header->cells));
    memcpy(renamed, header->cell, header->cells * sizeof *renamed);
    enum status status = list_split(headings, &entries);
    if (status < 0)
        return fail_context(STATUS_USAGE, "--headings");
    for (size_t i = 0; status >= 0 && i < entries.count; i++) {
        char *entry = nullptr;
        TRY_TO(done, NEW_IN(&table->memory, entry, strlen(entries.item[i]) + 1));
        memcpy(entry, entries.item[i], strlen(entries.item[i]) + 1);
        status = rename_column(header, entry, renamed);
    }
    header->cell = renamed;
done:
    list_release(&entries);
    return status < 0 ? fail_context(STATUS_USAGE, "--headings") : STATUS_OK;
}

enum status time_headings_ask(const char *text)
{
    struct table table = {.name = nullptr};
    struct text columns = {};
    enum status status = table_split(text, table_heads_numbers, &table);
    if (status == STATUS_OK && table_tidy(&table) >= 0) {
        for (size_t i = 0; i < table.row->cells && i < COLUMNS_SHOWN; i++)
            text_addf(&columns, "%s %zu \"%.40s\"", i > 0 ? "," : "", i + 1, table.row->cell[i]);
        status = fail(STATUS_FORMAT,
                      "no headings name the size and the time of an allreduce with their units, as bytes and time_us "
                      "do: if each row is one measurement, pass --headings=size_UNIT=COLUMN,time_UNIT=COLUMN (as in "
                      "size_kib=1,time_ms=2); the columns are%s",
                      text_string(&columns));
    } else {
        status = STATUS_OK;
    }
    text_release(&columns);
    table_release(&table);
    return status;
}

/* ---- the table ---- */

static enum status find_table(const char *text, const char *headings, struct table *table)
{
    enum status status = table_split(text, is_header, table);
    if (headings == nullptr)
        return status == STATUS_OK && may_be_printed(table) ? STATUS_AGAIN : status;
    if (status == STATUS_AGAIN)
        status = table_split(text, table_heads_numbers, table);
    if (status == STATUS_AGAIN)
        return fail(STATUS_FORMAT, "--headings needs a table with a header directly above its numbers: write a CSV, "
                                   "or leave the option out");
    return status;
}

static enum status read_table(struct table *table, const char *headings, json_t *rows)
{
    TRY(complete_rccl_headers(table));
    TRY(table_tidy(table));
    for (struct table_row *row = table->row; row < table->row + table->rows; row++) {
        if (row->header == row && headings != nullptr)
            TRY(rename_columns(table, row, headings));
        if (row->header == row)
            TRY(check_distinct(row));
    }
    const enum status status = records_of_table(table, has_figures, rows);
    if (status == STATUS_USAGE)
        return fail(status, "%s: pass --decimal=point or --decimal=comma", status_message());
    return status;
}

enum status time_records(const char *text, const char *headings, char decimal, json_t *rows)
{
    struct table table = {.decimals.mark = decimal};
    enum status status = find_table(text, headings, &table);
    if (status == STATUS_OK)
        status = read_table(&table, headings, rows);
    table_release(&table);
    return status;
}
