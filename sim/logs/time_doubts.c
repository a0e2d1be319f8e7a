/* time_doubts.c - see time_doubts.h. */
#include "sim/logs/time_doubts.h"

#include <math.h>
#include <string.h>

#include "base/names.h"
#include "sim/logs/time_headings.h"

#define SURELY_BYTES 0x1p24 /* As KiB, this size would be 16 GiB. */

/* ---- contradictions ---- */

void time_doubts_keep_units(struct time_doubts *doubts, const json_t *row, size_t at)
{
    const char *key;
    json_t *cell;
    json_object_foreach((json_t *)row, key, cell)
    {
        if (time_unit(json_string_value(cell), time_role_of(key)) == 0)
            continue;
        doubts->units = row;
        doubts->units_at = at;
    }
}

/* A cell with its own unit leaves no doubt. */
static bool has_plain_number(const json_t *row, const char *heading)
{
    return heading != NULL && !isnan(record_number(row, heading));
}

static enum status check_row_of_units(const struct time_doubts *doubts, const json_t *row, const char *heading)
{
    if (doubts->units == NULL || !has_plain_number(row, heading))
        return STATUS_OK;
    const char *unit = json_string_value(json_object_get(doubts->units, heading));
    if (!time_unit_differs(unit, heading))
        return STATUS_OK;
    return fail(STATUS_FORMAT,
                "row %zu has the unit %.20s, but the heading \"%s\" does not: write the units only in the headings or "
                "in the cells, as in size (MiB) and time (ms)",
                doubts->units_at, unit, heading);
}

static bool has_bare_size(const json_t *row)
{
    const char *heading = time_bytes(row).heading;
    return has_plain_number(row, heading) && record_is_called(heading, HEADINGS_SIZE);
}

static enum status check_column_of_units(const json_t *row, const char *heading, const char *columns, size_t at)
{
    const char *unit = record_word(row, columns);
    if (!has_plain_number(row, heading) || !time_unit_differs(unit, heading))
        return STATUS_OK;
    return fail(
        STATUS_FORMAT,
        "row %zu has the unit %.20s in a column of its own: write each size and time with its unit, as in 4 MiB", at,
        unit);
}

#define KEEP_ONE_TIME "to choose, remove the other times from the file"

/* A row without the first row's time would use its next best one. */
static enum status check_same_time(const json_t *first, const json_t *row, const struct measurements *list)
{
    const char *usual = time_seconds(first).heading;
    const char *own = time_seconds(row).heading;
    if (usual == NULL || own == NULL || strcmp(usual, own) == 0 || json_object_get(row, usual) == NULL)
        return STATUS_OK;
    return fail(STATUS_FORMAT, "the time of row %zu is \"%s\", not \"%s\": %s", list->at, own, usual,
                list->takes_headings ? "read one column with --headings=time_UNIT=COLUMN" : KEEP_ONE_TIME);
}

/* A spreadsheet saves merged cells as one value and empty cells below it. */
static enum status check_filled(const json_t *first, const json_t *row, size_t at)
{
    static const char *const columns[] = {HEADINGS_ALGORITHM, HEADINGS_WORKERS, HEADINGS_NODES, HEADINGS_PER_NODE};
    for (size_t k = 0; k < sizeof columns / sizeof *columns; k++)
        if (record_member(row, columns[k]) == NULL && record_member(first, columns[k]) != NULL)
            return fail(STATUS_FORMAT,
                        "row %zu names no %.*s, and does not inherit the cell above: fill all such cells", at,
                        (int)strcspn(columns[k], "|"), columns[k]);
    return STATUS_OK;
}

static bool is_from_nccl_tests(const json_t *row)
{
    return record_member(row, "algbw") != NULL;
}

static enum status check_distinct_headings(const json_t *row)
{
    const char *repeated = json_string_value(json_object_get(row, RECORD_REPEATED));
    if (repeated == NULL || is_from_nccl_tests(row)) /* That has the same allreduce out of place and in place. */
        return STATUS_OK;
    return fail(STATUS_FORMAT, "several columns are called \"%s\": rename or remove all but one", repeated);
}

/* Without a column of algorithms, all rows count as one library's. */
static enum status check_one_method(const json_t *first, const json_t *row, const struct measurements *list)
{
    const char *usual = record_word(first, "method"), *own = record_word(row, "method");
    if (record_word(row, HEADINGS_ALGORITHM) != NULL || usual == NULL || own == NULL || name_same(usual, own))
        return STATUS_OK;
    return fail(STATUS_FORMAT,
                "the rows are of the methods %.40s and %.40s: if these are chorale's algorithms, %s; "
                "otherwise choose one with --select=method=NAME",
                usual, own, list->takes_headings ? "pass --headings=allreduce=method" : "call the column allreduce");
}

/* ---- warnings ---- */

/* The columns of chorale bench leave no doubt. */
static void note_columns(const json_t *row, struct measurements *list)
{
    const char *time = time_seconds(row).heading;
    const char *key;
    json_t *cell;
    if (record_word(row, "transport") != NULL)
        return;
    json_object_foreach((json_t *)row, key, cell)
    {
        const bool is_other_time = time != NULL && strcmp(key, time) != 0 && time_role_of(key) == TIMES_TIME;
        const bool may_be_algorithm = record_is_called(key, "method") && record_word(row, HEADINGS_ALGORITHM) == NULL;
        if (is_other_time)
            text_addf(&list->notes, "%.200s: the time is \"%s\", not \"%s\"; %s\n", list->name, time, key,
                      list->takes_headings ? "--headings=time_UNIT=COLUMN chooses another" : KEEP_ONE_TIME);
        if (may_be_algorithm && list->takes_headings)
            text_addf(&list->notes,
                      "%.200s: \"%s\" is ignored; if it names chorale's algorithms, pass --headings=allreduce=method\n",
                      list->name, key);
        else if (may_be_algorithm)
            text_addf(&list->notes, "%.200s: \"%s\" is ignored; if it names chorale's algorithms, call it allreduce\n",
                      list->name, key);
    }
}

static bool has_decimal_prefix(const char *text)
{
    for (; text != NULL && *text != '\0'; text++)
        if (strchr("kmg", name_lower(text[0])) != NULL && name_lower(text[1]) == 'b')
            return true;
    return false;
}

/* Returns true after a warning. */
static bool note_prefix(const json_t *row, struct measurements *list)
{
    const char *heading = time_bytes(row).heading;
    const char *cell = json_string_value(json_object_get(row, heading));
    if (!has_decimal_prefix(cell != NULL ? cell : heading))
        return false;
    text_addf(&list->notes,
              "%.200s: KB, MB and GB count as powers of 1024, as in nccl-tests; if yours are powers of 1000, write "
              "bytes\n",
              list->name);
    return true;
}

enum status time_doubts_check(struct time_doubts *doubts, const json_t *first, const json_t *row,
                              struct measurements *list)
{
    TRY(check_row_of_units(doubts, row, time_bytes(row).heading));
    TRY(check_row_of_units(doubts, row, time_seconds(row).heading));
    /* A unit in the table's own heading wins, because a column of units may belong to another figure. */
    const bool is_renamed = list->headings != NULL;
    if (is_renamed || has_bare_size(row))
        TRY(check_column_of_units(row, time_bytes(row).heading, "size_unit|" HEADINGS_UNIT, list->at));
    if (is_renamed)
        TRY(check_column_of_units(row, time_seconds(row).heading, "time_unit|" HEADINGS_UNIT, list->at));
    if (record_word(row, "transport") == NULL) { /* chorale bench writes complete rows. */
        TRY(check_distinct_headings(row));
        TRY(check_filled(first, row, list->at));
        TRY(check_same_time(first, row, list));
        TRY(check_one_method(first, row, list));
    }
    if (row == first)
        note_columns(row, list);
    const bool has_unit_elsewhere = doubts->units != NULL || record_word(row, "size_unit") != NULL;
    if (has_bare_size(row) && !has_unit_elsewhere && !is_from_nccl_tests(row)) {
        doubts->bare_heading = time_bytes(row).heading;
        doubts->largest_bare_size = fmax(doubts->largest_bare_size, time_bytes(row).value);
    }
    doubts->noted_prefix = doubts->noted_prefix || note_prefix(row, list);
    return STATUS_OK;
}

void time_doubts_end(const struct time_doubts *doubts, struct measurements *list)
{
    if (doubts->bare_heading == NULL)
        return;
    text_addf(&list->notes, "%.200s: \"%s\" has no unit, so it counts bytes\n", list->name, doubts->bare_heading);
    if (doubts->largest_bare_size < SURELY_BYTES)
        (void)snprintf(list->doubtful_sizes, sizeof list->doubtful_sizes, "%s", list->name);
}
