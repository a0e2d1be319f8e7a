/* calibrate.c - fits latency (alpha), transfer time per byte (beta) and reduction time per byte (gamma). Negative
 * values are invalid, so least squares runs on every subset of these parameters. The best nonnegative fit wins. */
#include "sim/calibrate.h"

#include <math.h>
#include <stdlib.h>

#include "algos/spec.h"
#include "base/memory.h"

#define PARAMETERS 3 /* alpha, beta, gamma */
#define LINEAR_TOLERANCE 1e-9
#define SINGULAR 1e-9       /* a pivot below this value marks the system of equations as singular */
#define ROUNDS 60           /* reweighting iterations */
#define LEAST_RATIO 1e-3    /* lower limit for fitted time / measured time */
#define LEAST_ERROR 1e-2    /* floor for a measurement's relative error, so that its weight (1 / error) is finite */
#define BETTER (1.0 - 1e-9) /* a fit is better only if its error is below BETTER * the best error so far */
#define LEAST_SPREAD 16     /* the largest measured vector must be at least this many times the smallest */
/* For a reliable fit, latency and per-byte cost must each explain this fraction of at least one measured time. */
#define LEAST_PART 0.25

/* The equation "predicted time / measured time = 1" for one measurement.
 * The left side is the sum of share[k] * parameter[k]. */
struct equation {
    double share[PARAMETERS];
    double weight;
    size_t bytes;
    int workers;
};

struct system {
    struct equation *equation;
    size_t count;
    double length[PARAMETERS]; /* Euclidean norm of each column */
};

static double cost_with(const struct shape *shape, size_t bytes, double alpha, double beta, double gamma)
{
    const struct cost_model model = {.latency_s = alpha, .seconds_per_byte = beta, .reduce_s_per_byte = gamma};
    return shape->algorithm->cost(shape, &model, bytes);
}

/* Build the equation for one measurement. Returns false if the cost formula is missing, zero or not linear. */
static bool equation_of(const struct shape *shape, const struct calibration_row *row, struct equation *equation)
{
    if (shape->algorithm->cost == NULL)
        return false;
    double coefficient[PARAMETERS];
    double sum = 0;
    equation->weight = 1;
    equation->bytes = row->bytes;
    equation->workers = row->workers;
    for (int k = 0; k < PARAMETERS; k++) {
        coefficient[k] = cost_with(shape, row->bytes, k == 0, k == 1, k == 2);
        equation->share[k] = coefficient[k] / row->time_s;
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
    struct layout layout = {0};
    struct shape *shape = NULL;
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
        system->count += equation_of(shape, row, &system->equation[system->count]);
    }
done:
    shape_destroy(shape);
    layout_release(&layout);
    spec_release(&spec);
    return status < 0 ? fail_context(status, "row %zu", number) : STATUS_OK;
}

static void measure_columns(struct system *system)
{
    for (int k = 0; k < PARAMETERS; k++) {
        double sum = 0;
        for (size_t i = 0; i < system->count; i++)
            sum += system->equation[i].weight * system->equation[i].share[k] * system->equation[i].share[k];
        system->length[k] = sqrt(sum);
    }
}

/* Solve the normal equations `a` x = `b` of n unknowns by Cholesky's method; false when they are singular. */
static bool solve(int n, double a[PARAMETERS][PARAMETERS], double b[PARAMETERS])
{
    for (int k = 0; k < n; k++) {
        for (int j = 0; j < k; j++)
            a[k][k] -= a[k][j] * a[k][j];
        if (!(a[k][k] > SINGULAR))
            return false;
        a[k][k] = sqrt(a[k][k]);
        for (int i = k + 1; i < n; i++) {
            for (int j = 0; j < k; j++)
                a[i][k] -= a[i][j] * a[k][j];
            a[i][k] /= a[k][k];
        }
    }
    for (int k = 0; k < n; k++) {
        for (int j = 0; j < k; j++)
            b[k] -= a[k][j] * b[j];
        b[k] /= a[k][k];
    }
    for (int k = n - 1; k >= 0; k--) {
        for (int j = k + 1; j < n; j++)
            b[k] -= a[j][k] * b[j];
        b[k] /= a[k][k];
    }
    return true;
}

/* Fit only the parameters in the bit mask `subset`. Returns false if the system is singular or a value is negative. */
static bool fit_subset(const struct system *system, unsigned subset, double parameter[PARAMETERS])
{
    int column[PARAMETERS];
    int n = 0;
    for (int k = 0; k < PARAMETERS; k++) {
        parameter[k] = 0;
        if ((subset >> k & 1) != 0)
            column[n++] = k;
    }
    double a[PARAMETERS][PARAMETERS] = {{0}};
    double b[PARAMETERS] = {0};
    for (int i = 0; i < n; i++) {
        if (!(system->length[column[i]] > 0))
            return false;
        for (size_t e = 0; e < system->count; e++) {
            const double *share = system->equation[e].share;
            const double scaled = system->equation[e].weight * share[column[i]] / system->length[column[i]];
            b[i] += scaled;
            for (int j = 0; j <= i; j++)
                a[i][j] += scaled * share[column[j]] / system->length[column[j]];
        }
    }
    if (!solve(n, a, b))
        return false;
    for (int i = 0; i < n; i++) {
        if (!(b[i] >= 0))
            return false;
        parameter[column[i]] = b[i] / system->length[column[i]];
    }
    return true;
}

static double error_of(const struct equation *equation, const double parameter[PARAMETERS])
{
    double sum = -1;
    for (int k = 0; k < PARAMETERS; k++)
        sum += equation->share[k] * parameter[k];
    return fabs(sum);
}

static double squared_error(const struct system *system, const double parameter[PARAMETERS])
{
    double sum = 0;
    for (size_t i = 0; i < system->count; i++) {
        const double error = error_of(&system->equation[i], parameter);
        sum += system->equation[i].weight * error * error;
    }
    return sum;
}

/* Reweight the rows, so that least squares minimises the sum of abs(log(fitted time / measured time)). Plain relative
 * errors would be sensitive to outliers and would favour estimates that are too low. */
static void weigh(struct system *system, const double parameter[PARAMETERS])
{
    for (size_t i = 0; i < system->count; i++) {
        struct equation *equation = &system->equation[i];
        double ratio = 0;
        for (int k = 0; k < PARAMETERS; k++)
            ratio += equation->share[k] * parameter[k];
        ratio = fmax(ratio, LEAST_RATIO);
        const double off = fabs(log(ratio)), error = fabs(ratio - 1);
        const double slope = error > LEAST_ERROR ? off / error : 1;
        equation->weight = slope * slope / fmax(off, LEAST_ERROR);
    }
}

static void fit(const struct system *system, double best[PARAMETERS])
{
    /* Each mask selects the parameters to fit: 1 = alpha, 2 = beta, 4 = gamma. On a tie, the earlier mask wins. */
    static const unsigned subsets[] = {1, 2, 4, 3, 5, 6, 7};
    double least = INFINITY;
    for (size_t i = 0; i < sizeof subsets / sizeof subsets[0]; i++) {
        double parameter[PARAMETERS];
        if (!fit_subset(system, subsets[i], parameter))
            continue;
        const double error = squared_error(system, parameter);
        if (error >= least * BETTER)
            continue;
        least = error;
        for (int k = 0; k < PARAMETERS; k++)
            best[k] = parameter[k];
    }
}

static enum status record_of(const struct system *system, const double parameter[PARAMETERS], struct fit_record *record)
{
    double *error;
    TRY(NEW(error, system->count));
    *record = (struct fit_record){.smallest = INFINITY};
    for (size_t i = 0; i < system->count; i++) {
        const struct equation *equation = &system->equation[i];
        error[i] = error_of(equation, parameter);
        record->nodes = record->workers = (int)fmax(record->workers, equation->workers);
        record->smallest = fmin(record->smallest, (double)equation->bytes);
        record->largest = fmax(record->largest, (double)equation->bytes);
    }
    fit_record_errors(record, error, system->count);
    free(error);
    return STATUS_OK;
}

/* Refuse the fit unless the measurements include both latency-bound and bandwidth-bound vector sizes. */
static enum status check_known(const struct system *system, const double parameter[PARAMETERS])
{
    size_t smallest = SIZE_MAX, largest = 0;
    double least = 1, most = 0; /* minimum and maximum of latency / total time over the rows */
    for (size_t i = 0; i < system->count; i++) {
        const struct equation *equation = &system->equation[i];
        const double latency = equation->share[0] * parameter[0],
                     bytes = equation->share[1] * parameter[1] + equation->share[2] * parameter[2];
        least = fmin(least, latency / (latency + bytes));
        most = fmax(most, latency / (latency + bytes));
        smallest = equation->bytes < smallest ? equation->bytes : smallest;
        largest = equation->bytes > largest ? equation->bytes : largest;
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
    struct system system = {0};
    double parameter[PARAMETERS] = {0};
    TRY(NEW(system.equation, count));
    enum status status = STATUS_OK;
    for (size_t i = 0; i < count; i++)
        TRY_TO(done, add_row(&system, &rows[i], i + 1));
    if (system.count == 0) {
        status = fail(
            STATUS_REFUSED,
            "none of %zu rows uses an algorithm with a linear cost formula: measure ring, rd or rhd with at least 2 "
            "workers, too",
            count);
        goto done;
    }
    for (int round = 0; round < ROUNDS; round++) {
        if (round > 0)
            weigh(&system, parameter);
        measure_columns(&system);
        fit(&system, parameter);
    }
    TRY_TO(done, check_known(&system, parameter));
    TRY_TO(done, record_of(&system, parameter, record));
    *out = (struct cost_model){
        .latency_s = parameter[0], .seconds_per_byte = parameter[1], .reduce_s_per_byte = parameter[2]};
done:
    free(system.equation);
    return status;
}

enum status calibrate_fit(const struct calibration_row *rows, size_t count, struct cost_model *out,
                          double *median_error)
{
    struct fit_record record = {0};
    TRY(calibrate_record(rows, count, out, &record));
    if (median_error != NULL)
        *median_error = record.median;
    return STATUS_OK;
}
