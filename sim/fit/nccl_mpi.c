/* nccl_mpi.c - fits a platform to the rows of a library's benchmark (nccl_mpi_fit() of sim/platform/nccl_mpi.h).
 *
 * The fit checks the rows, makes curves of them (curves.h), and derives the links from the curves (derived_links.h).
 * It then estimates its own error with a trial fit, which must predict rows that it has not seen. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "sim/fit/curves.h"
#include "sim/fit/derived_links.h"
#include "sim/fit/hosts.h"
#include "sim/fit/refusals.h"
#include "sim/platform/nccl_mpi.h"

constexpr double POOR_ERROR =
    0.5; /* With a higher median error, logs of different node counts predict each other badly. */

/* All rows in this file are in the order of curves_sort_rows(). */
struct rows {
    struct measurement *row;
    size_t count;
};

static long percent(double fraction)
{
    return lround(100 * fraction);
}

/* ---- checking the rows ---- */

/* Reject the rows of one curve, or report how their runs differ. The rows of slow hosts may be removed. */
static enum status check_curve(struct rows *curve, bool force, struct slow_hosts *slow, struct text *report)
{
    struct hosts_verdict hosts;
    TRY(hosts_compare(curve->row, &curve->count, &hosts, report));
    *slow = hosts.slow;

    const struct repeats repeats = repeats_compare(curve->row, curve->count);
    const bool differ_without_cause = repeats.disagree && !hosts.explain_differences;
    const bool differ_by_hosts = repeats.disagree && hosts.explain_differences;
    if (differ_without_cause && !force)
        return repeats_refuse(&repeats);
    if (differ_by_hosts && slow->count == 0)
        text_addf(report,
                  "different hosts ran %s and %s, which differ widely at %zu B: compare their settings and their "
                  "places in the network\n",
                  repeats.fast->origin, repeats.slow->origin, repeats.fast->bytes);
    if (repeats.sizes > 0)
        text_addf(report, "%s on %d workers: the fastest of several runs counts; others are up to %ld %% slower\n",
                  curve->row[0].allreduce, curve->row[0].workers, percent(repeats.widest - 1));
    if (force)
        return STATUS_OK;
    return refuse_misread_times(curve->row, curve->count);
}

/* Check the rows of each curve, and close the gaps of those that are removed.
 * slow[k] gets the slow hosts of curve k. */
static enum status check_curves(struct rows *rows, bool force, struct slow_hosts slow[static CURVES_MOST],
                                struct text *report)
{
    size_t kept = 0;
    size_t index = 0;
    for (size_t first = 0, end = 0; first < rows->count; first = end) {
        end = curves_end(rows->row, rows->count, first);
        struct rows curve = {.row = &rows->row[first], .count = end - first};
        struct slow_hosts found;
        TRY(check_curve(&curve, force, &found, report));
        memmove(&rows->row[kept], curve.row, curve.count * sizeof *curve.row);
        kept += curve.count;
        if (index < CURVES_MOST) /* curves_make() rejects further curves. */
            slow[index] = found;
        index++;
    }
    rows->count = kept;
    return STATUS_OK;
}

/* ---- estimating the error ---- */

/* The trial fit is made of `seen`, and predicts `held_out`. */
struct split {
    struct rows seen;
    struct rows held_out;
    bool is_by_nodes; /* The rows of the most nodes are held out. Otherwise every other size of each curve is. */
};

/* True if all rows are of one library, and smaller runs on several nodes can predict those on `most_nodes`. */
static bool can_hold_out_nodes(struct rows rows, int most_nodes)
{
    const bool has_one_library = strcmp(rows.row[0].allreduce, rows.row[rows.count - 1].allreduce) == 0;
    bool has_fewer_nodes = false;
    for (size_t i = 0; i < rows.count; i++)
        if (rows.row[i].nodes > 1 && rows.row[i].nodes < most_nodes)
            has_fewer_nodes = true;
    return has_one_library && has_fewer_nodes;
}

static void add_to_split(const struct measurement *row, bool is_held_out, struct split *split)
{
    struct rows *part = is_held_out ? &split->held_out : &split->seen;
    part->row[part->count] = *row;
    part->count++;
}

static void hold_out_nodes(struct rows rows, int nodes, struct split *split)
{
    for (size_t i = 0; i < rows.count; i++)
        add_to_split(&rows.row[i], rows.row[i].nodes == nodes, split);
}

/* Hold out the second size of each curve, the fourth, and so on, each with all its repetitions. */
static void hold_out_sizes(struct rows rows, struct split *split)
{
    for (size_t first = 0, end = 0; first < rows.count; first = end) {
        end = curves_end(rows.row, rows.count, first);
        bool is_held_out = false;
        for (size_t i = first; i < end; i++) {
            const bool is_next_size = i > first && rows.row[i].bytes != rows.row[i - 1].bytes;
            if (is_next_size)
                is_held_out = !is_held_out;
            add_to_split(&rows.row[i], is_held_out, split);
        }
    }
}

static enum status split_rows(struct rows rows, int most_nodes, struct region *memory, struct split *split)
{
    *split = (struct split){.is_by_nodes = can_hold_out_nodes(rows, most_nodes)};
    TRY(NEW_IN(memory, split->seen.row, rows.count));
    TRY(NEW_IN(memory, split->held_out.row, rows.count));
    if (split->is_by_nodes)
        hold_out_nodes(rows, most_nodes, split);
    else
        hold_out_sizes(rows, split);
    if (split->held_out.count == 0)
        return fail(STATUS_REFUSED,
                    "all vectors have %zu B: measure more sizes, as with all_reduce_perf -b 8 -e 1G -f 2",
                    rows.row[0].bytes);
    return STATUS_OK;
}

/* errors[i] gets the relative error of held-out row i. */
static enum status predict_held_out(const struct platform *platform, const struct split *split, double *errors)
{
    struct platform trial = *platform;
    TRY(curves_make(split->seen.row, split->seen.count, &trial.measured));
    for (size_t i = 0; i < split->held_out.count; i++) {
        const struct measurement *row = &split->held_out.row[i];
        struct nccl_mpi_time time = {};
        TRY(nccl_mpi_predict(&trial, row->allreduce, row->nodes, row->workers, (double)row->bytes, &time));
        const double predicted_s = time.overhead_s + time.transfer_s;
        errors[i] = fabs(predicted_s / measurement_seconds(row) - 1);
    }
    return STATUS_OK;
}

static void report_error(const char *library, const struct split *split, const struct fit_record *record,
                         struct text *report)
{
    const int length_without_options = (int)strcspn(library, ":");
    const char *which_rows = split->is_by_nodes ? "those of" : "every other size, up to";
    text_addf(report, "%.*s: prediction error on %zu rows left out ", length_without_options, library,
              split->held_out.count);
    text_addf(report, "(%s %d node%s): ", which_rows, record->nodes, plural((size_t)record->nodes));
    text_addf(report, "median %ld %%, 95th percentile %ld %%\n", percent(record->median), percent(record->p95));
    if (split->is_by_nodes && record->median > POOR_ERROR)
        text_add(report, "the logs predict each other badly: check that they are of one cluster and one network\n");
}

/* Store the error in platform->measured.library, which must already have the range of the rows. */
static enum status estimate_error(struct rows rows, struct platform *platform, struct text *report)
{
    struct fit_record *record = &platform->measured.library;
    struct region memory = {};
    struct split split;
    double *errors;
    enum status status;
    TRY_TO(done, split_rows(rows, record->nodes, &memory, &split));
    TRY_TO(done, NEW_IN(&memory, errors, split.held_out.count));
    TRY_TO(done, predict_held_out(platform, &split, errors));
    fit_record_errors(record, errors, split.held_out.count);
    report_error(rows.row[0].allreduce, &split, record, report);
done:
    region_release(&memory);
    return status;
}

/* ---- the fit ---- */

static struct fit_record range_of(struct rows rows)
{
    struct fit_record record = {.smallest = INFINITY};
    for (const struct measurement *row = rows.row; row < rows.row + rows.count; row++) {
        if (row->nodes > record.nodes)
            record.nodes = row->nodes;
        if (row->workers > record.workers)
            record.workers = row->workers;
        record.smallest = fmin(record.smallest, (double)row->bytes);
        record.largest = fmax(record.largest, (double)row->bytes);
    }
    return record;
}

static enum status fit_rows(struct rows rows, bool force, struct platform *platform, struct text *report)
{
    struct measured *measured = &platform->measured;
    struct slow_hosts slow[CURVES_MOST] = {{0}};
    TRY(check_curves(&rows, force, slow, report));
    measured->library = range_of(rows);
    TRY(curves_make(rows.row, rows.count, measured));
    for (int k = 0; k < measured->curves; k++)
        measured->curve[k].slow = slow[k];
    derived_links_set(platform);
    measured->charges = true;
    return estimate_error(rows, platform, report);
}

enum status nccl_mpi_fit(const struct measurement *all, size_t count, bool force, struct platform *platform,
                         struct text *report)
{
    struct rows rows = {.count = 0};
    TRY(NEW(rows.row, count));
    for (size_t i = 0; i < count; i++) {
        const bool is_of_library = measured_library(all[i].allreduce) != nullptr;
        if (is_of_library && all[i].workers >= 2) {
            rows.row[rows.count] = all[i];
            rows.count++;
        }
    }
    enum status status = STATUS_OK;
    if (rows.count > 0) {
        curves_sort_rows(rows.row, rows.count);
        status = fit_rows(rows, force, platform, report);
    }
    free(rows.row);
    return status;
}
