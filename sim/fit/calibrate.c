/* calibrate.c - turns closed-form costs into the equations of equations.h, and judges their solution. */
#include "sim/fit/calibrate.h"

#include <math.h>
#include <stdlib.h>

#include "algos/spec.h"
#include "base/memory.h"
#include "sim/fit/equations.h"

constexpr int PARAMETERS = 3; /* alpha, beta, gamma */
constexpr double LINEAR_TOLERANCE = 1e-9;
constexpr int LEAST_SPREAD = 16; /* the largest measured vector must be at least this many times the smallest */
/* For a reliable fit, latency and per-byte cost must each explain this fraction of at least one measured time. */
constexpr double LEAST_PART = 0.25;

struct system {
    struct figures *shares; /* one equation for each usable row */
    size_t count;
    struct fit_record record;
};

static double cost_with(const struct shape *shape, size_t bytes, double alpha, double beta, double gamma)
{
    const struct cost_model model = {.latency_s = alpha, .seconds_per_byte = beta, .reduce_s_per_byte = gamma};
    return shape->algorithm->cost(shape, &model, bytes);
}

/* Build the equation for one measurement. Returns false if the cost formula is missing, zero or not linear. */
static bool equation_of(const struct shape *shape, const struct calibration_row *row, struct figures *shares)
{
    if (shape->algorithm->cost == nullptr)
        return false;
    double coefficient[PARAMETERS];
    double sum = 0;
    for (int k = 0; k < PARAMETERS; k++) {
        coefficient[k] = cost_with(shape, row->bytes, k == 0, k == 1, k == 2);
        shares->value[k] = coefficient[k] / row->time_s;
        sum += coefficient[k];
    }
    /* Check that the cost is linear in (alpha, beta, gamma). Test two points, because one could match by chance. */
    const double whole = cost_with(shape, row->bytes, 1, 1, 1), mixed = cost_with(shape, row->bytes, 1, 2, 3);
    const double wanted = coefficient[0] + 2 * coefficient[1] + 3 * coefficient[2];
    return sum > 0 && fabs(whole - sum) <= LINEAR_TOLERANCE * sum && fabs(mixed - wanted) <= LINEAR_TOLERANCE * wanted;
}

static enum status add_row(struct system *system, const struct calibration_row *row, size_t number)
{
    struct spec spec;
    struct layout layout = {};
    struct shape *shape = nullptr;
    enum status status;
    if (row->workers < 1 || !(row->time_s > 0) || !isfinite(row->time_s))
        return fail(STATUS_USAGE, "row %zu (%s): %d workers in %g s is not a valid measurement: remove the row", number,
                    row->allreduce, row->workers, row->time_s);
    status = spec_parse(row->allreduce, &spec);
    if (status < 0)
        return fail_context(status, "row %zu", number);
    if (spec.kind == SPEC_SCHEDULE) {
        TRY_TO(done, layout_flat(row->workers, &layout));
        TRY_TO(done, spec_shape(&spec, &layout, 0, row->bytes / sizeof(float), &shape));
    }
    if (shape != nullptr && equation_of(shape, row, &system->shares[system->count])) {
        struct fit_record *record = &system->record;
        record->nodes = record->workers = (int)fmax(record->workers, row->workers);
        record->smallest = fmin(record->smallest, (double)row->bytes);
        record->largest = fmax(record->largest, (double)row->bytes);
        system->count++;
    }
done:
    shape_destroy(shape);
    layout_release(&layout);
    spec_release(&spec);
    return status < 0 ? fail_context(status, "row %zu", number) : STATUS_OK;
}

/* Refuse the fit unless the measurements include both latency-bound and bandwidth-bound vector sizes. */
static enum status check_known(const struct system *system, const struct figures *figures)
{
    const size_t smallest = (size_t)system->record.smallest, largest = (size_t)system->record.largest;
    double least = 1, most = 0; /* minimum and maximum of latency / total time over the rows */
    for (const struct figures *shares = system->shares; shares < system->shares + system->count; shares++) {
        const double latency = shares->value[0] * figures->value[0] / equations_ratio(shares, figures);
        least = fmin(least, latency);
        most = fmax(most, latency);
    }
    if (largest == smallest)
        return fail(STATUS_REFUSED, "all vectors have %zu B: measure more sizes with chorale bench --sizes=8..64M",
                    smallest);
    if (largest / LEAST_SPREAD < smallest)
        return fail(STATUS_REFUSED,
                    "vectors have only %zu to %zu B: measure a wider range with chorale bench --sizes=8..64M", smallest,
                    largest);
    if (least > 1 - LEAST_PART)
        return fail(STATUS_REFUSED,
                    "bandwidth is unknown: times hardly grow from %zu to %zu B: measure larger vectors, too "
                    "(chorale bench --sizes=8..64M), or raise --iters",
                    smallest, largest);
    if (most < LEAST_PART)
        return fail(STATUS_REFUSED,
                    "latency is unknown: transfer time dominates from %zu to %zu B: measure smaller vectors, too "
                    "(chorale bench --sizes=8..64M)",
                    smallest, largest);
    return STATUS_OK;
}

enum status calibrate_record(const struct calibration_row *rows, size_t count, struct cost_model *out,
                             struct fit_record *record)
{
    struct system system = {.record.smallest = INFINITY};
    double *errors = nullptr;
    enum status status;
    TRY(NEW(system.shares, count));
    TRY_TO(done, NEW(errors, count));
    for (size_t i = 0; i < count; i++)
        TRY_TO(done, add_row(&system, &rows[i], i + 1));
    if (system.count == 0)
        TRY_TO(done, fail(STATUS_REFUSED,
                          "none of %zu rows uses an algorithm with a linear cost formula: measure ring, rd or rhd "
                          "with at least 2 workers, too",
                          count));
    const struct figures fit = equations_solve_unguided(system.shares, system.count);
    TRY_TO(done, check_known(&system, &fit));
    for (size_t i = 0; i < system.count; i++)
        errors[i] = fabs(equations_ratio(&system.shares[i], &fit) - 1);
    *record = system.record;
    fit_record_errors(record, errors, system.count);
    *out = (struct cost_model){
        .latency_s = fit.value[0], .seconds_per_byte = fit.value[1], .reduce_s_per_byte = fit.value[2]};
done:
    free(errors);
    free(system.shares);
    return status;
}
