/* nccl_mpi.c - turns the rows of a library's benchmark into the curves of nccl_mpi.h, and tests them. */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "sim/fit/hosts.h"
#include "sim/fit/refusals.h"
#include "sim/nccl_mpi.h"

#define ROUNDING 1e-9  /* A smaller relative error is none. */
#define LEAST_RATE 1.0 /* bytes per second; a platform file cannot hold a lower one */
#define POOR_ERROR 0.5 /* With a higher median error, logs of different node counts predict each other badly. */

static int compare_runs(const struct measurement *a, const struct measurement *b)
{
    const int names = strcmp(a->allreduce, b->allreduce);
    if (names != 0)
        return names;
    return a->nodes != b->nodes ? a->nodes - b->nodes : a->workers - b->workers;
}

static int by_run_and_size(const void *first, const void *second)
{
    const int runs = compare_runs(first, second);
    return runs != 0 ? runs : measurement_compare(first, second);
}

/* Refuse the rows of one curve, or report how their runs differ. Rows of slow hosts may be removed. */
static enum status check_curve_rows(struct measurement *row, size_t *count, bool force, struct slow_hosts *slow,
                                    struct text *report)
{
    struct hosts_verdict hosts;
    TRY(hosts_compare(row, count, &hosts, report));
    *slow = hosts.slow;
    const struct repeats repeats = repeats_compare(row, *count);
    if (repeats.disagree && !hosts.explain_differences && !force)
        return repeats_refuse(&repeats);
    if (repeats.disagree && hosts.explain_differences && slow->count == 0)
        text_addf(report,
                  "different hosts ran %s and %s, which differ widely at %zu B: compare their settings and their "
                  "places in the network\n",
                  repeats.fast->origin, repeats.slow->origin, repeats.fast->bytes);
    if (repeats.sizes > 0)
        text_addf(report, "%s on %d workers: the fastest of several runs counts; others are up to %ld %% slower\n",
                  row->allreduce, row->workers, lround(100 * (repeats.widest - 1)));
    return force ? STATUS_OK : refuse_misread_times(row, *count);
}

/* Return the end of the rows that have the library and the layout of rows[first]. */
static size_t end_of_curve(const struct measurement *rows, size_t count, size_t first)
{
    size_t end = first;
    while (end < count && compare_runs(&rows[first], &rows[end]) == 0)
        end++;
    return end;
}

/* Of the sorted rows of one size, the first is the fastest. */
static bool is_fastest_of_size(const struct measurement *row, size_t index)
{
    return index == 0 || row[index - 1].bytes != row[index].bytes;
}

/* The curve must have room, and lack the row's size. */
static void insert_point(const struct measurement *row, struct library_curve *curve)
{
    int at = curve->points++;
    for (; at > 0 && curve->bytes[at - 1] > (double)row->bytes; at--) {
        curve->bytes[at] = curve->bytes[at - 1];
        curve->seconds[at] = curve->seconds[at - 1];
    }
    curve->bytes[at] = (double)row->bytes;
    curve->seconds[at] = measurement_seconds(row);
}

/* Insert the largest size, and each smaller one that is over `spacing` times below the one inserted before it. */
static void insert_spaced(const struct measurement *row, size_t count, double spacing, struct library_curve *curve)
{
    for (size_t i = count; i-- > 0;) {
        const bool is_apart = curve->points == 0 || (double)row[i].bytes * spacing < curve->bytes[0];
        if (is_fastest_of_size(row, i) && (is_apart || i == 0))
            insert_point(&row[i], curve);
    }
}

/* Return the row that the curve misses most, or NULL if it meets all. */
static const struct measurement *worst_row(const struct measurement *row, size_t count,
                                           const struct library_curve *curve)
{
    const struct measurement *worst = NULL;
    double worst_error = ROUNDING;
    for (size_t i = 0; i < count; i++) {
        if (!is_fastest_of_size(row, i))
            continue;
        const double error =
            fabs(nccl_mpi_curve_seconds(curve, (double)row[i].bytes) / measurement_seconds(&row[i]) - 1);
        if (error > worst_error) {
            worst = &row[i];
            worst_error = error;
        }
    }
    return worst;
}

/* Return the channels of the run that was fastest at the largest size. */
static struct channels channels_of(const struct measurement *row, size_t count)
{
    size_t at = count - 1;
    while (!is_fastest_of_size(row, at))
        at--;
    return row[at].run != NULL ? row[at].run->channels : (struct channels){0};
}

/* Make a curve of sorted rows. If their sizes do not fit, half of the points are spread evenly. The others go where the
 * curve misses most, so that dips and cliffs survive. */
static void make_curve(const struct measurement *row, size_t count, struct library_curve *curve)
{
    *curve = (struct library_curve){.nodes = row->nodes, .workers = row->workers, .channels = channels_of(row, count)};
    (void)snprintf(curve->library, sizeof curve->library, "%s", measured_library(row->allreduce));
    size_t sizes = 0;
    for (size_t i = 0; i < count; i++)
        sizes += is_fastest_of_size(row, i);
    const double range = (double)row[count - 1].bytes / (double)row[0].bytes;
    insert_spaced(row, count, sizes > CURVE_POINTS ? pow(range, 2.0 / CURVE_POINTS) : 1, curve);
    while (sizes > CURVE_POINTS && curve->points < CURVE_POINTS) {
        const struct measurement *worst = worst_row(row, count, curve);
        if (worst == NULL)
            break;
        insert_point(worst, curve);
    }
}

static enum status make_curves(const struct measurement *rows, size_t count, struct measured *measured)
{
    measured->curves = 0;
    for (size_t first = 0, end = 0; first < count; first = end) {
        end = end_of_curve(rows, count, first);
        if (measured->curves == CURVES_MOST)
            return fail(STATUS_REFUSED, "the logs have more than %d worker counts: leave some out", CURVES_MOST);
        make_curve(&rows[first], end - first, &measured->curve[measured->curves++]);
    }
    return STATUS_OK;
}

/* The links can carry what the library reached before its bandwidth fell. */
static double link_bandwidth(const struct library_curve *curve)
{
    const double bandwidth = nccl_mpi_bandwidth(curve);
    const double peak = nccl_mpi_peak(curve);
    return bandwidth < NCCL_MPI_FALL * peak ? peak : bandwidth;
}

static double smallest_overhead(const struct library_curve *curve)
{
    double least_s = INFINITY;
    for (int k = 0; k < curve->points; k++)
        least_s = fmin(least_s, curve->seconds[k]);
    const double transfer_s = 2.0 * (curve->workers - 1) / curve->workers * curve->bytes[0] / link_bandwidth(curve);
    return fmax(0, least_s - transfer_s);
}

/* True if `a` is a better source of the links than `b`: it has more nodes, or else more workers, or else it is faster. */
static bool is_better(const struct library_curve *a, const struct library_curve *b)
{
    if (a->nodes != b->nodes || a->workers != b->workers)
        return a->nodes != b->nodes ? a->nodes > b->nodes : a->workers > b->workers;
    return nccl_mpi_bandwidth(a) >= nccl_mpi_bandwidth(b);
}

/* Our own schedules get the library's bus bandwidth, which includes its reductions. The latencies spread its smallest
 * time over the hops of NCCL's tree: a chain within each node and a binary tree between nodes, up and down. */
static void derive_links(struct platform *platform)
{
    const struct library_curve *first = &platform->measured.curve[0], *last = first, *one = NULL;
    for (const struct library_curve *curve = first; curve < first + platform->measured.curves; curve++) {
        last = is_better(curve, last) ? curve : last;
        one = curve->nodes == 1 && (one == NULL || is_better(curve, one)) ? curve : one;
    }
    platform->node_workers = (last->workers + last->nodes - 1) / last->nodes;
    const double within = 2.0 * (platform->node_workers - 1), between = 2 * log2(last->nodes),
                 total_s = smallest_overhead(last);
    platform->inter.latency_s = platform->intra.latency_s = total_s / (within + between);
    const double rate =
        nccl_mpi_exceeds(&platform->measured, last) ? (double)INFINITY : nccl_mpi_rate(&platform->measured);
    platform->inter.seconds_per_byte = 1 / fmax(LEAST_RATE, fmin(link_bandwidth(last), rate));
    platform->intra.seconds_per_byte = 1 / fmax(LEAST_RATE, link_bandwidth(one != NULL ? one : last));
    if (one == NULL || one == last)
        return;
    platform->intra.latency_s = fmin(platform->intra.latency_s, smallest_overhead(one) / (2.0 * (one->workers - 1)));
    platform->inter.latency_s = (total_s - within * platform->intra.latency_s) / between;
}

/* True if all sorted rows are of one library, and smaller runs on several nodes can predict those on `most_nodes`. */
static bool can_hold_out_nodes(const struct measurement *rows, size_t count, int most_nodes)
{
    const bool has_one_library = strcmp(rows[0].allreduce, rows[count - 1].allreduce) == 0;
    bool has_fewer_nodes = false;
    for (size_t i = 0; i < count; i++)
        if (rows[i].nodes > 1 && rows[i].nodes < most_nodes)
            has_fewer_nodes = true;
    return has_one_library && has_fewer_nodes;
}

/* Predict some rows from the others: those of the most nodes if smaller multi-node runs exist, else every other size. */
static enum status test_fit(const struct measurement *rows, size_t count, struct platform *platform,
                            struct text *report)
{
    struct fit_record *record = &platform->measured.library;
    struct platform trial = *platform;
    struct region memory = {0};
    struct measurement *seen, *unseen;
    size_t seens = 0, unseens = 0;
    double *errors;
    const bool by_nodes = can_hold_out_nodes(rows, count, record->nodes);
    size_t smaller_sizes = 0; /* in the row's curve */
    enum status status;
    TRY_TO(done, NEW_IN(&memory, seen, count));
    TRY_TO(done, NEW_IN(&memory, unseen, count));
    TRY_TO(done, NEW_IN(&memory, errors, count));
    for (size_t i = 0; i < count; i++) {
        const bool begins_curve = i == 0 || compare_runs(&rows[i - 1], &rows[i]) != 0;
        if (begins_curve)
            smaller_sizes = 0;
        else if (rows[i].bytes != rows[i - 1].bytes)
            smaller_sizes++;
        const bool is_held_out = by_nodes ? rows[i].nodes == record->nodes : smaller_sizes % 2 == 1;
        if (is_held_out)
            unseen[unseens++] = rows[i];
        else
            seen[seens++] = rows[i];
    }
    if (unseens == 0)
        TRY_TO(done, fail(STATUS_REFUSED,
                          "all vectors have %zu B: measure more sizes, as with all_reduce_perf -b 8 -e 1G -f 2",
                          rows[0].bytes));
    TRY_TO(done, make_curves(seen, seens, &trial.measured));
    for (size_t i = 0; i < unseens; i++) {
        struct nccl_mpi_time time = {0};
        TRY_TO(done, nccl_mpi_predict(&trial, unseen[i].allreduce, unseen[i].nodes, unseen[i].workers,
                                      (double)unseen[i].bytes, &time));
        errors[i] = fabs((time.overhead_s + time.transfer_s) / measurement_seconds(&unseen[i]) - 1);
    }
    fit_record_errors(record, errors, unseens);
    text_addf(report, "%.*s: prediction error on %zu rows left out (", (int)strcspn(rows[0].allreduce, ":"),
              rows[0].allreduce, unseens);
    text_addf(report, "%s %d node%s", by_nodes ? "those of" : "every other size, up to", record->nodes,
              plural((size_t)record->nodes));
    text_addf(report, "): median %ld %%, 95th percentile %ld %%\n", lround(100 * record->median),
              lround(100 * record->p95));
    if (by_nodes && record->median > POOR_ERROR)
        text_add(report, "the logs predict each other badly: check that they are of one cluster and one network\n");
done:
    region_release(&memory);
    return status;
}

/* Check the sorted rows of each curve, and store its slow hosts. *count becomes the number of rows that remain. */
static enum status check_rows(struct measurement *rows, size_t *count, bool force,
                              struct slow_hosts slow[static CURVES_MOST], struct text *report)
{
    size_t kept = 0;
    int curves = 0;
    for (size_t first = 0, end = 0; first < *count; first = end) {
        end = end_of_curve(rows, *count, first);
        size_t remaining = end - first;
        struct slow_hosts found;
        TRY(check_curve_rows(&rows[first], &remaining, force, &found, report));
        memmove(&rows[kept], &rows[first], remaining * sizeof *rows);
        kept += remaining;
        if (curves < CURVES_MOST) /* make_curves() refuses more. */
            slow[curves++] = found;
    }
    *count = kept;
    return STATUS_OK;
}

static struct fit_record range_of(const struct measurement *rows, size_t count)
{
    struct fit_record record = {.smallest = INFINITY};
    for (const struct measurement *row = rows; row < rows + count; row++)
        record = (struct fit_record){.nodes = (int)fmax(record.nodes, row->nodes),
                                     .workers = (int)fmax(record.workers, row->workers),
                                     .smallest = fmin(record.smallest, (double)row->bytes),
                                     .largest = fmax(record.largest, (double)row->bytes)};
    return record;
}

enum status nccl_mpi_fit(const struct measurement *all, size_t count, bool force, struct platform *platform,
                         struct text *report)
{
    struct measured *measured = &platform->measured;
    struct slow_hosts slow[CURVES_MOST] = {{0}};
    struct measurement *rows;
    size_t kept = 0;
    enum status status = STATUS_OK;
    TRY(NEW(rows, count));
    for (const struct measurement *row = all; row < all + count; row++)
        if (row->workers >= 2 && measured_library(row->allreduce) != NULL)
            rows[kept++] = *row;
    if (kept == 0)
        goto done;
    qsort(rows, kept, sizeof *rows, by_run_and_size);
    TRY_TO(done, check_rows(rows, &kept, force, slow, report));
    measured->library = range_of(rows, kept);
    TRY_TO(done, make_curves(rows, kept, measured));
    for (int k = 0; k < measured->curves; k++)
        measured->curve[k].slow = slow[k];
    derive_links(platform);
    measured->charges = true;
    status = test_fit(rows, kept, platform, report);
done:
    free(rows);
    return status;
}
