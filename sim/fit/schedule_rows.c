/* schedule_rows.c - chooses the measurements that the fit of schedules can use, and builds their schedules.
 *
 * The times of chorale bench for algorithms whose workers send unequal amounts, such as trees, count only if there
 * are no others. Successive calls of these algorithms overlap, and so look too fast. An algorithm whose name ends in
 * that of an MPI library, as rabenseifner_ompi does, is assumed to have sent whole messages. */
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "base/names.h"
#include "sim/fit/schedule_fit.h"
#include "sim/work.h"

constexpr double BALANCED =
    1.1; /* In a balanced schedule, no worker sends more than this multiple of another's bytes. */
constexpr double COARSE_TOLERANCE =
    1e-3; /* This is the tolerance of a fit that is so costly that it needs coarse segments. */

/* Critical paths are found with longer segments, until a row has at most so many, in all or for each message. */
enum { COARSE_SEGMENTS = 512, COARSE_SEGMENTS_PER_MESSAGE = 4 };
/* The simulator's limits are checked for this multiple of the vector, which leaves room to pad it to equal chunks. */
constexpr int HEADROOM = 2;

static int workers_per_node(int workers, int nodes)
{
    return (workers + nodes - 1) / nodes;
}

/* ---- one row ---- */

/* Benchmarks of MPI libraries name algorithms like recursive_doubling_ompi. */
static bool is_mpi_algorithm(const char *name)
{
    const char *suffix = strrchr(name, '_');
    return suffix != nullptr && name_choose(suffix + 1, "ompi|over|mpich", nullptr) >= 0;
}

/* Write an algorithm's name as a spec. For example, recursive_doubling_ompi becomes recursive-doubling. */
static void write_spec_name(const char *name, char *spec_name, size_t size)
{
    if (!is_mpi_algorithm(name)) {
        (void)snprintf(spec_name, size, "%s", name);
        return;
    }
    const int length = (int)(strrchr(name, '_') - name);
    (void)snprintf(spec_name, size, "%.*s", length, name);
    for (char *c = spec_name; *c != '\0'; c++)
        if (*c == '_')
            *c = '-';
}

static enum status build_layout(const struct measurement *measured, struct layout *layout)
{
    if (measured->layout != nullptr)
        return layout_copy(measured->layout, layout);
    return layout_groups(measured->workers, workers_per_node(measured->workers, measured->nodes), layout);
}

static size_t coarse_segment_of(const struct sim_work *work, size_t segment)
{
    const double segments = work->segments / HEADROOM;
    const double segments_most = fmax(COARSE_SEGMENTS, COARSE_SEGMENTS_PER_MESSAGE * work->messages);
    const double factor = fmax(1, ceil(segments / segments_most));
    return segment * (size_t)factor;
}

static enum status build_schedule(struct fit_row *row, struct spec *spec, size_t segment)
{
    const bool sends_whole_messages = is_mpi_algorithm(row->measured->allreduce);
    struct sim_work work = {};
    TRY(build_layout(row->measured, &row->layout));
    TRY(spec_shape(spec, &row->layout, 0, row->floats, &row->shape));
    TRY(sim_work_check(row->shape, HEADROOM * row->floats, sizeof(float), sends_whole_messages ? 0 : segment, &work));
    TRY(sim_work_fans_out(row->shape, &row->layout, &row->fans_out));
    row->largest_message = work.largest / HEADROOM;
    row->coarse_segment = coarse_segment_of(&work, segment);
    return STATUS_OK;
}

/* Returns false if the simulator cannot run the row as one exact schedule. The row must be released in either case. */
static bool prepare_row(struct fit_row *row, size_t segment)
{
    const struct measurement *measured = row->measured;
    if (measured->workers > SIM_WORKERS_MOST || measured->bytes > SIM_BYTES_MOST)
        return false;

    char name[sizeof measured->allreduce];
    struct spec spec;
    write_spec_name(measured->allreduce, name, sizeof name);
    if (spec_parse(name, &spec) < 0)
        return false;

    const bool is_one_exact_schedule =
        spec.kind == SPEC_SCHEDULE && spec_is_exact(&spec) && !spec_is_size_dependent(&spec);
    bool is_built = false;
    if (is_one_exact_schedule)
        is_built = build_schedule(row, &spec, segment) >= 0;
    spec_release(&spec);
    return is_built;
}

/* Without barriers between calls, the workers that send little run ahead. The mean time is then below that of one call. */
static bool calls_overlap(const struct fit_row *row)
{
    if (!row->measured->unpaused)
        return false;
    const struct shape *shape = row->shape;
    const int sample[] = {0, 1, shape->workers / 2, shape->workers - 1};
    double fewest = INFINITY;
    double most = 0;
    for (size_t i = 0; i < countof(sample); i++) {
        size_t bytes = 0;
        if (shape_traffic(shape, sample[i], shape->chunks, sizeof(float), &bytes, nullptr) < 0)
            return false;
        fewest = fmin(fewest, (double)bytes);
        most = fmax(most, (double)bytes);
    }
    return most > BALANCED * fewest;
}

static void release_row(struct fit_row *row)
{
    shape_destroy(row->shape);
    layout_release(&row->layout);
}

/* Release a row, and give the reason in `report`, once for each algorithm. */
static void skip_row(struct fit_row *row, const char *reason, struct text *report)
{
    struct text line = {};
    text_add(&line, "skipped rows of ");
    for (const char *c = row->measured->allreduce; *c != '\0'; c++) {
        const bool is_printable = *c >= ' ' && *c <= '~';
        text_addf(&line, "%c", is_printable ? *c : '?');
    }
    text_addf(&line, ": %s\n", reason);
    const bool is_reported = strstr(text_string(report), text_string(&line)) != nullptr;
    if (!is_reported)
        text_add(report, text_string(&line));
    text_release(&line);
    release_row(row);
}

/* ---- all rows ---- */

static void append_row(struct schedule_fit *fit, const struct fit_row *row)
{
    fit->row[fit->rows] = *row;
    fit->rows++;
}

static void add_measurement(struct schedule_fit *fit, const struct measurement *measured, struct text *report)
{
    const bool is_of_library = measured_library(measured->allreduce) != nullptr;
    if (measured->workers < 2 || is_of_library)
        return;
    struct fit_row row = {.measured = measured, .floats = (measured->bytes + sizeof(float) - 1) / sizeof(float)};
    if (!prepare_row(&row, fit->segment)) {
        skip_row(&row, "the simulator has no such exact schedule (see chorale list)", report);
        return;
    }
    if (is_mpi_algorithm(measured->allreduce))
        fit->platform.whole_messages = true;
    row.calls_overlap = calls_overlap(&row);
    append_row(fit, &row);
}

static bool all_calls_overlap(const struct schedule_fit *fit)
{
    for (size_t i = 0; i < fit->rows; i++)
        if (!fit->row[i].calls_overlap)
            return false;
    return true;
}

static void skip_overlapping_rows(struct schedule_fit *fit, struct text *report)
{
    const size_t count = fit->rows;
    fit->rows = 0;
    for (size_t i = 0; i < count; i++) {
        struct fit_row row = fit->row[i];
        if (row.calls_overlap)
            skip_row(&row, "where workers send unequal amounts, bench's calls overlap", report);
        else
            append_row(fit, &row);
    }
}

/* Note the links, the layout and the size that a row covers. */
static void note_coverage(struct schedule_fit *fit, const struct fit_row *row)
{
    struct fit_record *record = &fit->record;
    if (row->coarse_segment > fit->segment)
        fit->tolerance = COARSE_TOLERANCE;
    if (fit_row_uses_intra(row))
        fit->uses_intra = true;
    if (fit_row_uses_inter(row))
        fit->uses_inter = true;
    if (row->layout.nodes >= record->nodes) {
        record->nodes = row->layout.nodes;
        fit->platform.node_workers = workers_per_node(row->layout.workers, row->layout.nodes);
    }
    if (row->measured->workers > record->workers)
        record->workers = row->measured->workers;
    record->smallest = fmin(record->smallest, (double)row->measured->bytes);
    record->largest = fmax(record->largest, (double)row->measured->bytes);
}

void fit_collect_rows(struct schedule_fit *fit, const struct measurement *all, size_t count, struct text *report)
{
    for (size_t i = 0; i < count; i++)
        add_measurement(fit, &all[i], report);
    if (!all_calls_overlap(fit))
        skip_overlapping_rows(fit, report);

    fit->record = (struct fit_record){.smallest = INFINITY};
    for (size_t i = 0; i < fit->rows; i++)
        note_coverage(fit, &fit->row[i]);
}

void fit_release_rows(struct schedule_fit *fit)
{
    for (size_t i = 0; i < fit->rows; i++)
        release_row(&fit->row[i]);
}
