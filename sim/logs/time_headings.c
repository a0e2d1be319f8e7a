/* time_headings.c - see time_headings.h. */
#include "sim/logs/time_headings.h"

#include <math.h>
#include <stdio.h>
#include <string.h>

#include "base/names.h"
#include "base/text.h"

/* The names of the columns with quantities. For each quantity, an earlier list wins over a later one. */
#define BYTES "bytes|nbytes"
#define TIME "time|median|latency"
#define MEAN_TIME "avg|mean|t_avg|avg_latency|avg_time"
#define OTHER_TIME "duration|elapsed"

#define BEFORE_UNIT "([_ "
#define AFTER_UNIT ")]"

enum { WORD_MOST = 40 }; /* bytes of a name or a unit */

/* ---- one heading ---- */

struct meaning {
    bool is_match; /* The heading names the quantity. */
    double unit;   /* of a plain number in its column; 0 if each cell needs its own */
};

/* Return the length of the longest of `names` with which a heading begins, or 0. A name can have several words, as
 * "avg_time" does, so each end of a word is a possible end of the name. */
static size_t name_length(const char *heading, const char *names)
{
    for (size_t length = strnlen(heading, WORD_MOST); length > 0; length--) {
        const bool ends_word = heading[length] == '\0' || strchr(BEFORE_UNIT, heading[length]) != NULL;
        if (!ends_word)
            continue;
        char name[WORD_MOST + 1];
        (void)snprintf(name, sizeof name, "%.*s", (int)length, heading);
        if (record_is_called(name, names))
            return length;
    }
    return 0;
}

/* Copy a text up to its closing bracket. Returns false if that is too long for a unit. */
static bool copy_unit(const char *text, char unit[static WORD_MOST + 1])
{
    const size_t length = strcspn(text, AFTER_UNIT);
    if (length > WORD_MOST)
        return false;
    memcpy(unit, text, length);
    unit[length] = '\0';
    return true;
}

/* Interpret what follows the name. Other words than a unit make it another quantity, as in "time_per_step". So does a
 * quantity as in "time (10 us)", whose number may be a factor or a remark. */
static struct meaning meaning_of_suffix(const char *suffix, enum unit_kind kind)
{
    if (*suffix == '\0')
        return (struct meaning){.is_match = true, .unit = kind == UNIT_SIZE ? 1 : 0};
    char word[WORD_MOST + 1];
    if (!copy_unit(suffix, word))
        return (struct meaning){.is_match = false};
    const bool is_minimum = kind == UNIT_TIME && name_same(word, "min");
    if (is_minimum)
        return (struct meaning){.is_match = true, .unit = 0};
    const double unit = unit_value(word, kind);
    return (struct meaning){.is_match = unit > 0, .unit = unit};
}

static struct meaning meaning_of(const char *heading, const char *names, enum unit_kind kind)
{
    if (heading[0] == '#')
        heading++;
    const size_t length = name_length(heading, names);
    if (length == 0)
        return (struct meaning){.is_match = false};
    const char *rest = heading + length;
    return meaning_of_suffix(rest + strspn(rest, BEFORE_UNIT), kind);
}

static struct meaning as_size(const char *heading)
{
    return meaning_of(heading, BYTES "|" HEADINGS_SIZE, UNIT_SIZE);
}

static struct meaning as_time(const char *heading)
{
    return meaning_of(heading, TIME "|" MEAN_TIME "|" OTHER_TIME, UNIT_TIME);
}

enum time_role time_role_of(const char *heading)
{
    if (as_size(heading).is_match)
        return TIMES_SIZE;
    if (as_time(heading).is_match)
        return TIMES_TIME;
    if (record_is_called(heading, HEADINGS_WORKERS))
        return TIMES_WORKERS;
    if (record_is_called(heading, HEADINGS_NODES))
        return TIMES_NODES;
    if (record_is_called(heading, HEADINGS_PER_NODE))
        return TIMES_PER_NODE;
    if (record_is_called(heading, HEADINGS_ALGORITHM))
        return TIMES_ALGORITHM;
    return TIMES_NO_ROLE;
}

double time_unit(const char *word, enum time_role role)
{
    char unit[WORD_MOST + 1];
    const bool has_units = role == TIMES_SIZE || role == TIMES_TIME;
    if (word == NULL || !has_units || !copy_unit(word + strspn(word, "(["), unit))
        return 0;
    return unit_value_among_words(unit, role == TIMES_SIZE ? UNIT_SIZE : UNIT_TIME);
}

bool time_unit_differs(const char *word, const char *heading)
{
    const enum time_role role = time_role_of(heading);
    const double unit = time_unit(word, role);
    if (unit == 0)
        return false;
    const struct meaning meaning = role == TIMES_SIZE ? as_size(heading) : as_time(heading);
    return unit != meaning.unit;
}

/* ---- the cells of a row ---- */

/* Parse a cell that has its own unit, such as "4KiB". */
static bool parse_cell(const char *cell, enum unit_kind kind, double *value)
{
    if (kind != UNIT_SIZE)
        return parse_quantity(cell, kind == UNIT_TIME ? "s" : "B/s", value) == STATUS_OK;
    size_t bytes = 0;
    if (parse_size(cell, &bytes) != STATUS_OK)
        return false;
    *value = (double)bytes;
    return true;
}

struct time_cell time_quantity(const json_t *row, const char *names, enum unit_kind kind)
{
    const char *heading;
    json_t *cell;
    json_object_foreach((json_t *)row, heading, cell)
    {
        const struct meaning meaning = meaning_of(heading, names, kind);
        if (!meaning.is_match)
            continue;
        const double number = record_number(row, heading);
        const bool is_plain_number = !isnan(number);
        if (is_plain_number && meaning.unit > 0)
            return (struct time_cell){.heading = heading, .value = number * meaning.unit};
        double value = 0;
        if (!is_plain_number && json_is_string(cell) && parse_cell(json_string_value(cell), kind, &value))
            return (struct time_cell){.heading = heading, .value = value};
    }
    return (struct time_cell){.heading = NULL, .value = NAN};
}

struct time_cell time_bytes(const json_t *row)
{
    struct time_cell size = time_quantity(row, BYTES, UNIT_SIZE);
    if (size.heading == NULL)
        size = time_quantity(row, HEADINGS_SIZE, UNIT_SIZE);
    return size;
}

struct time_cell time_seconds(const json_t *row)
{
    struct time_cell time = time_quantity(row, TIME, UNIT_TIME);
    if (time.heading == NULL)
        time = time_quantity(row, MEAN_TIME, UNIT_TIME);
    if (time.heading == NULL)
        time = time_quantity(row, OTHER_TIME, UNIT_TIME);
    return time;
}

/* ---- the header ---- */

/* True for each column whose numbers read_record() uses. */
static bool has_figures(const char *heading)
{
    const enum time_role role = time_role_of(heading);
    if (role != TIMES_NO_ROLE)
        return role != TIMES_ALGORITHM;
    return meaning_of(heading, "in_place", UNIT_TIME).is_match ||
           meaning_of(heading, "algbw", UNIT_BANDWIDTH).is_match ||
           record_is_called(heading, "gpus_per_rank|node_gbit_s|wrong|#wrong|defects");
}

/* The CSV of rccl-tests has the nodes before the ranks, but no heading for them. Its column "rankspernode" marks it. */
static bool lacks_heading_of_nodes(const struct table_row *header, size_t *column)
{
    *column = table_column(header, "ranks");
    return table_column(header, "rankspernode") < header->cells;
}

struct records_style time_records_style(char decimal)
{
    return (struct records_style){
        .has_figures = has_figures,
        .lacks_heading = lacks_heading_of_nodes,
        .decimal = decimal,
    };
}

/* Append "|size_B|size_KiB" and so on, for each name of a size. The search for the header ignores a unit in brackets by
 * itself. */
static void add_sizes_with_units(struct text *headings)
{
    const char *name = HEADINGS_SIZE;
    while (*name != '\0') {
        const size_t length = strcspn(name, "|");
        for (const char *const *unit = units_usual(UNIT_SIZE); *unit != NULL; unit++)
            text_addf(headings, "|%.*s_%s", (int)length, name, *unit);
        name += length;
        if (*name == '|')
            name++;
    }
}

enum status time_records(const char *text, char decimal, json_t **rows)
{
    struct text other_sizes = {0};
    text_add(&other_sizes, "nbytes|" HEADINGS_SIZE);
    add_sizes_with_units(&other_sizes);
    const char *const key_headings[] = {"bytes", text_string(&other_sizes), NULL};
    *rows = NULL;
    enum status status = text_check(&other_sizes);
    if (status >= 0)
        status = records_of_table(text, key_headings, time_records_style(decimal), rows);
    text_release(&other_sizes);
    return status;
}
