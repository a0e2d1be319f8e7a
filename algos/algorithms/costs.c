/* costs.c - parses benchmark CSV into curves of time over vector size. */
#include "algos/algorithms/costs.h"

#include <float.h>
#include <limits.h>
#include <math.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>

#include "base/formats/table.h"
#include "base/memory.h"

enum column { COLUMN_SPEC, COLUMN_WORKERS, COLUMN_BYTES, COLUMN_TIME, COLUMN_REFUSED, COLUMNS };
static const char *const column_names[COLUMNS] = {"allreduce", "workers", "bytes", "time_us", "refused"};

struct reader {
    struct table table;
    const struct table_row *header;
    size_t position[COLUMNS];   /* cell index of each column */
    const char *field[COLUMNS]; /* of the current row */
    struct costs *costs;
};

static enum status read_header(struct reader *reader, const struct table_row *row)
{
    reader->header = row;
    for (int c = 0; c < COLUMNS; c++) {
        reader->position[c] = table_column(row, column_names[c]);
        if (reader->position[c] == row->cells && c != COLUMN_REFUSED)
            return fail(STATUS_FORMAT, "the column %s is missing: use the output of chorale bench --format=csv",
                        column_names[c]);
    }
    return STATUS_OK;
}

/* Keep the fields listed in enum column. */
static enum status read_fields(struct reader *reader, const struct table_row *row)
{
    size_t cells = row->cells;
    while (cells > reader->header->cells && row->cell[cells - 1][0] == '\0')
        cells--;
    /* Refuse incomplete rows: their last number may have lost digits. */
    if (cells != reader->header->cells)
        return fail(STATUS_FORMAT, "%zu fields instead of the header's %zu: remove the line, or measure again",
                    row->cells, reader->header->cells);
    for (int c = 0; c < COLUMNS; c++)
        reader->field[c] = reader->position[c] < cells ? row->cell[reader->position[c]] : "";
    return STATUS_OK;
}

static enum status find_curve(struct costs *costs, const char *spec, int workers, struct cost_curve **curve)
{
    for (size_t i = 0; i < costs->count; i++) {
        *curve = &costs->curve[i];
        if ((*curve)->workers == workers && strcmp((*curve)->spec, spec) == 0)
            return STATUS_OK;
    }
    TRY(GROW(costs->curve, costs->capacity, costs->count + 1));
    *curve = &costs->curve[costs->count];
    **curve = (struct cost_curve){.workers = workers};
    TRY(memory_string(&(*curve)->spec, spec));
    costs->count++;
    return STATUS_OK;
}

static enum status add_point(struct cost_curve *curve, size_t bytes, double seconds)
{
    size_t i = curve->count;
    while (i > 0 && curve->point[i - 1].bytes > bytes)
        i--;
    if (i > 0 && curve->point[i - 1].bytes == bytes) {
        curve->point[i - 1].seconds = fmin(curve->point[i - 1].seconds, seconds);
        return STATUS_OK;
    }
    TRY(GROW(curve->point, curve->capacity, curve->count + 1));
    memmove(curve->point + i + 1, curve->point + i, (curve->count - i) * sizeof *curve->point);
    curve->point[i] = (struct cost_point){.bytes = bytes, .seconds = seconds};
    curve->count++;
    return STATUS_OK;
}

static enum status read_number(const struct reader *reader, enum column column, double least, double most,
                               const char *expected, double *value)
{
    const enum status status = table_number(&reader->table, reader->field[column], value);
    if (status == STATUS_USAGE)
        return fail_context(STATUS_FORMAT, "%s", column_names[column]);
    if (status < 0 || !(*value >= least && *value <= most) || (column != COLUMN_TIME && floor(*value) != *value))
        return fail(STATUS_FORMAT, "%s is \"%s\": expected %s", column_names[column], reader->field[column], expected);
    return STATUS_OK;
}

static enum status add_row(struct reader *reader, const struct table_row *row)
{
    double workers = 0, bytes = 0, microseconds = 0;
    struct cost_curve *curve;
    /* Concatenated files repeat the header, possibly with different columns. */
    if (reader->header == NULL || table_column(row, column_names[COLUMN_SPEC]) < row->cells)
        return read_header(reader, row);
    TRY(read_fields(reader, row));
    if (reader->field[COLUMN_TIME][0] == '\0' || reader->field[COLUMN_REFUSED][0] != '\0')
        return STATUS_OK;
    TRY(read_number(reader, COLUMN_WORKERS, 1, INT_MAX, "an integer >= 1", &workers));
    TRY(read_number(reader, COLUMN_BYTES, 0, (double)LLONG_MAX, "an integer >= 0", &bytes));
    TRY(read_number(reader, COLUMN_TIME, DBL_TRUE_MIN, DBL_MAX, "a number above 0", &microseconds));
    TRY(find_curve(reader->costs, reader->field[COLUMN_SPEC], (int)workers, &curve));
    return add_point(curve, (size_t)bytes, microseconds * 1e-6);
}

static enum status read_all(const char *text, const char *name, struct reader *reader)
{
    enum status status = table_parse(text, name, column_names[COLUMN_SPEC], &reader->table);
    if (status == STATUS_FORMAT && reader->table.separator == 0)
        return fail(status, "%s: use the output of chorale bench --format=csv", status_message());
    TRY(status);
    for (size_t i = 0; i < reader->table.rows; i++) {
        status = add_row(reader, &reader->table.row[i]);
        if (status < 0)
            return fail_context(status, "%s:%zu", name, reader->table.row[i].line);
    }
    if (reader->costs->count == 0)
        return fail(STATUS_FORMAT, "%s: no row with a time in it: use the output of chorale bench --format=csv", name);
    return STATUS_OK;
}

enum status costs_parse(const char *text, const char *name, struct costs *costs)
{
    struct reader reader = {.costs = costs};
    *costs = (struct costs){.count = 0};
    const enum status status = read_all(text, name, &reader);
    table_release(&reader.table);
    if (status < 0)
        costs_release(costs);
    return status;
}

void costs_release(struct costs *costs)
{
    for (size_t i = 0; i < costs->count; i++) {
        free(costs->curve[i].spec);
        free(costs->curve[i].point);
    }
    free(costs->curve);
    *costs = (struct costs){.count = 0};
}

int costs_nearest_workers(const struct costs *costs, int workers)
{
    int nearest = 0;
    double least = INFINITY;
    for (size_t i = 0; i < costs->count; i++) {
        const int measured = costs->curve[i].workers;
        const double ratio = fmax(measured, workers) / fmin(measured, workers);
        if (ratio < least || (ratio == least && measured < nearest)) {
            least = ratio;
            nearest = measured;
        }
    }
    return nearest;
}

double cost_curve_seconds(const struct cost_curve *curve, size_t bytes)
{
    const struct cost_point *point = curve->point, *end = point + curve->count;
    while (point < end && point->bytes < bytes)
        point++;
    if (point == end) /* Extrapolate, unless the only measured size is 0. */
        return point[-1].seconds * (point[-1].bytes > 0 ? (double)bytes / (double)point[-1].bytes : 1);
    if (point->bytes == bytes || point == curve->point || point[-1].bytes == 0)
        return point->seconds;
    const double share =
        log((double)bytes / (double)point[-1].bytes) / log((double)point->bytes / (double)point[-1].bytes);
    return exp(log(point[-1].seconds) + share * log(point->seconds / point[-1].seconds));
}
