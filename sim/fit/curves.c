/* curves.c - see curves.h. */
#include "sim/fit/curves.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "sim/platform/nccl_mpi.h"

constexpr double ROUNDING = 1e-9; /* A smaller relative error counts as none. */

/* ---- the order of the rows ---- */

static int compare_curves(const struct measurement *a, const struct measurement *b)
{
    const int libraries = strcmp(a->allreduce, b->allreduce);
    if (libraries != 0)
        return libraries;
    if (a->nodes != b->nodes)
        return a->nodes - b->nodes;
    return a->workers - b->workers;
}

static int compare_rows(const void *first, const void *second)
{
    const int curves = compare_curves(first, second);
    return curves != 0 ? curves : measurement_compare(first, second);
}

void curves_sort_rows(struct measurement *rows, size_t count)
{
    qsort(rows, count, sizeof *rows, compare_rows);
}

size_t curves_end(const struct measurement *rows, size_t count, size_t first)
{
    size_t end = first;
    while (end < count && compare_curves(&rows[first], &rows[end]) == 0)
        end++;
    return end;
}

/* ---- one curve; `rows` holds only the rows of that curve ---- */

static bool is_fastest_of_size(const struct measurement *rows, size_t index)
{
    return index == 0 || rows[index - 1].bytes != rows[index].bytes;
}

static size_t count_sizes(const struct measurement *rows, size_t count)
{
    size_t sizes = 0;
    for (size_t i = 0; i < count; i++)
        if (is_fastest_of_size(rows, i))
            sizes++;
    return sizes;
}

/* Keep the points in the order of their sizes. The curve must have room, and must lack the row's size. */
static void insert_point(const struct measurement *row, struct library_curve *curve)
{
    int at = curve->points;
    while (at > 0 && curve->bytes[at - 1] > (double)row->bytes) {
        curve->bytes[at] = curve->bytes[at - 1];
        curve->seconds[at] = curve->seconds[at - 1];
        at--;
    }
    curve->bytes[at] = (double)row->bytes;
    curve->seconds[at] = measurement_seconds(row);
    curve->points++;
}

/* Fill an empty curve from the largest size downwards. Skip each size that is within a factor of `spacing` of the one
 * inserted before it, except the smallest. A spacing of 1 skips none. */
static void insert_spaced_sizes(const struct measurement *rows, size_t count, double spacing,
                                struct library_curve *curve)
{
    for (size_t i = count; i-- > 0;) {
        if (!is_fastest_of_size(rows, i))
            continue;
        const bool is_largest = curve->points == 0;
        const bool is_smallest = i == 0;
        const bool is_far_enough = !is_largest && (double)rows[i].bytes * spacing < curve->bytes[0];
        if (is_largest || is_smallest || is_far_enough)
            insert_point(&rows[i], curve);
    }
}

/* Return the row with the largest relative error, or NULL if the curve reproduces all rows. */
static const struct measurement *worst_row(const struct measurement *rows, size_t count,
                                           const struct library_curve *curve)
{
    const struct measurement *worst = nullptr;
    double worst_error = ROUNDING;
    for (size_t i = 0; i < count; i++) {
        if (!is_fastest_of_size(rows, i))
            continue;
        const double predicted_s = nccl_mpi_curve_seconds(curve, (double)rows[i].bytes);
        const double error = fabs(predicted_s / measurement_seconds(&rows[i]) - 1);
        if (error > worst_error) {
            worst = &rows[i];
            worst_error = error;
        }
    }
    return worst;
}

/* For more sizes than a curve has points. About half of the points are spread evenly on a logarithmic scale. The others
 * go where the error is largest, so that the curve keeps the dips and cliffs of the measurement. */
static void insert_chosen_sizes(const struct measurement *rows, size_t count, struct library_curve *curve)
{
    const double size_range = (double)rows[count - 1].bytes / (double)rows[0].bytes;
    const double spacing = pow(size_range, 2.0 / CURVE_POINTS);
    insert_spaced_sizes(rows, count, spacing, curve);
    while (curve->points < CURVE_POINTS) {
        const struct measurement *worst = worst_row(rows, count, curve);
        if (worst == nullptr)
            break;
        insert_point(worst, curve);
    }
}

/* Return the channels of the run that was fastest at the largest size. */
static struct channels channels_of(const struct measurement *rows, size_t count)
{
    size_t fastest = count - 1;
    while (!is_fastest_of_size(rows, fastest))
        fastest--;
    const struct logged_run *run = rows[fastest].run;
    return run != nullptr ? run->channels : (struct channels){};
}

static void make_curve(const struct measurement *rows, size_t count, struct library_curve *curve)
{
    *curve = (struct library_curve){
        .nodes = rows[0].nodes,
        .workers = rows[0].workers,
        .channels = channels_of(rows, count),
    };
    (void)snprintf(curve->library, sizeof curve->library, "%s", measured_library(rows[0].allreduce));
    if (count_sizes(rows, count) <= CURVE_POINTS)
        insert_spaced_sizes(rows, count, 1, curve);
    else
        insert_chosen_sizes(rows, count, curve);
}

enum status curves_make(const struct measurement *rows, size_t count, struct measured *measured)
{
    measured->curves = 0;
    for (size_t first = 0, end = 0; first < count; first = end) {
        end = curves_end(rows, count, first);
        if (measured->curves == CURVES_MOST)
            return fail(STATUS_REFUSED, "the logs have more than %d worker counts: leave some out", CURVES_MOST);
        make_curve(&rows[first], end - first, &measured->curve[measured->curves]);
        measured->curves++;
    }
    return STATUS_OK;
}
