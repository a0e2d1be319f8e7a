/* time_headings.c - see time_headings.h. */
#include "sim/logs/time_headings.h"

#include <math.h>
#include <stdio.h>
#include <string.h>

#include "base/formats/table.h"
#include "base/names.h"
#include "base/text.h"

/* The names of the columns with quantities. A unit may follow each. An earlier list wins over a later one. */
#define BYTES "bytes|nbytes"
#define TIME "time|median|latency"
#define MEAN_TIME "avg|mean|t_avg|avg_latency|avg_time"
#define OTHER_TIME "duration|elapsed"

enum { NAME_BYTES = 48, NAME_MOST = 40 };

double time_parse_as(const char *word, const char *dimension)
{
    size_t bytes = 0;
    double value = NAN;
    if (strcmp(dimension, "B") == 0)
        return parse_size(word, &bytes) == STATUS_OK ? (double)bytes : (double)NAN;
    return parse_quantity(word, dimension, &value) == STATUS_OK ? value : (double)NAN;
}

/* Return true if a heading is one of `names`, alone or with a unit, as in "time_us", "Time (ms)" or "t_avg[usec]".
 * *scale is the value of that unit, or `usual` for a heading without one. */
static bool is_heading_of(const char *key, const char *names, const char *dimension, double usual, double *scale)
{
    const char *heading = key + (key[0] == '#');
    for (size_t cut = strnlen(heading, NAME_MOST); cut > 0; cut--) {
        char name[NAME_BYTES], one[NAME_BYTES];
        const char *unit = heading + cut + strspn(heading + cut, "([_ ");
        if (strchr("([_ ", heading[cut]) == NULL)
            continue;
        (void)snprintf(name, sizeof name, "%.*s", (int)cut, heading);
        if (!record_is_called(name, names))
            continue;
        (void)snprintf(one, sizeof one, "1%.*s", (int)strcspn(unit, ")]"), unit);
        if (table_unit(unit) != NULL) /* The number of "time (10 us)" may be a factor or a remark. */
            continue;
        const bool is_minimum = strcmp(dimension, "s") == 0 && name_same(one, "1min");
        if (is_minimum) {
            *scale = NAN;
            return true;
        }
        *scale = *unit != '\0' ? time_parse_as(one, dimension) : usual;
        if (*unit == '\0' || !isnan(*scale))
            return true;
    }
    return false;
}

struct time_cell time_quantity(const json_t *row, const char *names, const char *dimension, double usual)
{
    const char *key;
    json_t *cell;
    json_object_foreach((json_t *)row, key, cell)
    {
        double scale = NAN;
        if (!is_heading_of(key, names, dimension, usual, &scale))
            continue;
        const double number = record_number(row, key);
        const bool has_unit = isnan(number) && json_is_string(cell);
        const double value = has_unit ? time_parse_as(json_string_value(cell), dimension) : number * scale;
        if (!isnan(value))
            return (struct time_cell){key, value};
    }
    return (struct time_cell){NULL, NAN};
}

/* For a size or a time, *scale is the value of the number 1. It is NaN for a time without a unit. */
static enum time_role role_and_scale(const char *heading, double *scale)
{
    static const char *const plain[] = {[TIMES_WORKERS] = HEADINGS_WORKERS,
                                        [TIMES_NODES] = HEADINGS_NODES,
                                        [TIMES_PER_NODE] = HEADINGS_PER_NODE,
                                        [TIMES_ALGORITHM] = HEADINGS_ALGORITHM};
    if (is_heading_of(heading, BYTES "|" HEADINGS_SIZE, "B", 1, scale))
        return TIMES_SIZE;
    if (is_heading_of(heading, TIME "|" MEAN_TIME "|" OTHER_TIME, "s", NAN, scale))
        return TIMES_TIME;
    for (enum time_role role = TIMES_WORKERS; role < TIMES_NO_ROLE; role++)
        if (record_is_called(heading, plain[role]))
            return role;
    return TIMES_NO_ROLE;
}

enum time_role time_role_of(const char *heading)
{
    double scale;
    return role_and_scale(heading, &scale);
}

double time_unit(const char *word, enum time_role role)
{
    char one[NAME_BYTES];
    if (word == NULL || (role != TIMES_SIZE && role != TIMES_TIME))
        return NAN;
    const char *unit = word + strspn(word, "([");
    const size_t length = strcspn(unit, ")]");
    if (length == 0 || length > NAME_MOST || table_unit(unit) != NULL)
        return NAN;
    (void)snprintf(one, sizeof one, "1%.*s", (int)length, unit);
    const double value = time_parse_as(one, role == TIMES_SIZE ? "B" : "s");
    /* In a table, "min" is a minimum and "t" is no terabyte. */
    const bool is_unit = role == TIMES_SIZE ? strpbrk(one, "bB") != NULL : value <= 1;
    return is_unit ? value : (double)NAN;
}

bool time_unit_differs(const char *word, const char *heading)
{
    double scale = NAN;
    const double unit = time_unit(word, role_and_scale(heading, &scale));
    return !isnan(unit) && unit != scale;
}

bool time_has_figures(const char *heading)
{
    double scale;
    return time_role_of(heading) < TIMES_ALGORITHM || is_heading_of(heading, "in_place", "s", 1, &scale) ||
           is_heading_of(heading, "algbw", "B/s", 1, &scale) ||
           record_is_called(heading, "gpus_per_rank|node_gbit_s|wrong|#wrong|defects");
}

struct time_cell time_bytes(const json_t *row)
{
    const struct time_cell bytes = time_quantity(row, BYTES, "B", 1);
    return bytes.heading != NULL ? bytes : time_quantity(row, HEADINGS_SIZE, "B", 1);
}

struct time_cell time_seconds(const json_t *row)
{
    struct time_cell time = time_quantity(row, TIME, "s", NAN);
    if (time.heading == NULL)
        time = time_quantity(row, MEAN_TIME, "s", NAN);
    if (time.heading == NULL)
        time = time_quantity(row, OTHER_TIME, "s", NAN);
    return time;
}
