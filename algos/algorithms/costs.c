/* costs.c - turns benchmark rows into curves of time over vector size. */
#include "algos/algorithms/costs.h"

#include <limits.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/formats/bench_records.h"
#include "base/memory.h"

static enum status find_curve(struct costs *costs, const char *spec, int workers, size_t row, struct cost_curve **curve)
{
    for (size_t i = 0; i < costs->count; i++) {
        *curve = &costs->curve[i];
        if ((*curve)->workers == workers && strcmp((*curve)->spec, spec) == 0)
            return STATUS_OK;
    }
    TRY(GROW(costs->curve, costs->capacity, costs->count + 1));
    *curve = &costs->curve[costs->count];
    **curve = (struct cost_curve){.workers = workers, .row = row};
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

static enum status add_row(struct costs *costs, size_t index)
{
    const json_t *row = json_array_get(costs->rows, index);
    const char *spec = record_word(row, "allreduce");
    const double microseconds = record_number(row, "time_us");
    double workers = 0, bytes = 0;
    struct cost_curve *curve;
    if (record_member(row, "time_us") == nullptr || record_member(row, "refused") != nullptr)
        return STATUS_OK;
    TRY(record_whole(row, "workers", 1, INT_MAX, &workers));
    TRY(record_whole(row, "bytes", 0, (double)LLONG_MAX, &bytes));
    if (!(microseconds > 0))
        return record_refuse(row, "time_us", "a number above 0");
    TRY(find_curve(costs, spec != nullptr ? spec : "", (int)workers, index, &curve));
    return add_point(curve, (size_t)bytes, microseconds * 1e-6);
}

enum status costs_parse(const char *text, const char *name, struct costs *costs)
{
    *costs = (struct costs){.count = 0};
    enum status status = records_of_bench(text, name, &costs->rows);
    for (size_t i = 0; status >= 0 && i < json_array_size(costs->rows); i++)
        status = add_row(costs, i) < 0 ? records_blame(costs->rows, i, name) : STATUS_OK;
    if (status >= 0 && costs->count == 0)
        status = fail(STATUS_FORMAT, "%s: no row with a time in it: use the output of chorale bench --json", name);
    if (status < 0)
        costs_release(costs);
    return status;
}

enum status costs_blame(const struct costs *costs, const struct cost_curve *curve, const char *name, enum status status)
{
    (void)records_blame(costs->rows, curve->row, name);
    return status;
}

void costs_release(struct costs *costs)
{
    for (size_t i = 0; i < costs->count; i++) {
        free(costs->curve[i].spec);
        free(costs->curve[i].point);
    }
    free(costs->curve);
    json_decref(costs->rows);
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
