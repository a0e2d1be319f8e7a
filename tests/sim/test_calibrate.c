/* test_calibrate.c - the fit recovers known parameters from synthetic times, or refuses. */
#include <stdcountof.h>

#include "base/rng.h"
#include "sim/fit/calibrate.h"
#include "tests/sim/support.h"

constexpr int ROWS = 64;

static const struct cost_model truth = {.latency_s = 12e-6, .seconds_per_byte = 4e-10, .reduce_s_per_byte = 1.5e-10};

static enum status fit(const struct calibration_row *rows, size_t count, struct cost_model *out, double *median_error)
{
    struct fit_record record = {};
    const enum status status = calibrate_record(rows, count, out, &record);
    if (median_error != nullptr)
        *median_error = record.median;
    return status;
}

static double cost_of(const char *text, int workers, size_t bytes, const struct cost_model *model)
{
    struct shape *shape = shape_of(text, &star, workers, bytes / sizeof(float));
    cr_assert_not_null(shape);
    const double cost_s = shape->algorithm->cost(shape, model, bytes);
    shape_destroy(shape);
    return cost_s;
}

/* Generate rows for several specs, worker counts and sizes, with a relative error up to `noise`. */
static size_t make_rows(const char *const *specs, size_t count, double noise, struct calibration_row rows[ROWS])
{
    static const int workers[] = {2, 3, 4, 8};
    const uint64_t key = rng_key(7, "noise", 0, 0);
    for (size_t i = 0; i < ROWS; i++) {
        struct calibration_row *row = &rows[i];
        row->allreduce = specs[i % count];
        row->workers = workers[i / count % 4];
        row->bytes = (size_t)1024 << (i / 4 % 15);
        row->time_s = cost_of(row->allreduce, row->workers, row->bytes, &truth);
        row->time_s *= 1 + noise * (2 * rng_uniform(key, i) - 1);
    }
    return ROWS;
}

static void expect_truth(const struct cost_model *found, double tolerance)
{
    expect_relative(truth.latency_s, found->latency_s, tolerance, "alpha");
    expect_relative(truth.seconds_per_byte, found->seconds_per_byte, tolerance, "beta");
    expect_relative(truth.reduce_s_per_byte, found->reduce_s_per_byte, tolerance, "gamma");
}

Test(calibrate, recovers_exact_parameters)
{
    static const char *const specs[] = {"ring", "rd", "rhd"};
    struct calibration_row rows[ROWS];
    struct cost_model found;
    double error;
    EXPECT_OK(fit(rows, make_rows(specs, 3, 0, rows), &found, &error));
    expect_truth(&found, 1e-6);
    cr_expect(error < 1e-9, "median error %g", error);
}

Test(calibrate, approximates_parameters_under_noise)
{
    static const char *const specs[] = {"ring", "rd", "rhd"};
    struct calibration_row rows[ROWS];
    struct cost_model found;
    double error;
    EXPECT_OK(fit(rows, make_rows(specs, 3, 0.05, rows), &found, &error));
    expect_relative(truth.latency_s, found.latency_s, 0.05, "alpha");
    expect_relative(truth.seconds_per_byte, found.seconds_per_byte, 0.2, "beta");
    cr_expect(error > 0.005 && error < 0.05, "median error %g", error);
}

/* A ring sends exactly two bytes per reduced byte, so beta and gamma cannot be separated. */
Test(calibrate, charges_inseparable_costs_to_bandwidth)
{
    static const char *const specs[] = {"ring"};
    struct calibration_row rows[ROWS];
    struct cost_model found;
    double error;
    EXPECT_OK(fit(rows, make_rows(specs, 1, 0, rows), &found, &error));
    expect_relative(truth.latency_s, found.latency_s, 1e-6, "alpha");
    expect_relative(truth.seconds_per_byte + truth.reduce_s_per_byte / 2, found.seconds_per_byte, 1e-6, "beta");
    cr_expect(found.reduce_s_per_byte <= 0);
    cr_expect(error < 1e-9, "median error %g", error);
}

/* Two rows leave one of the three parameters open. */
Test(calibrate, leaves_out_a_reduction_cost_that_the_rows_do_not_need)
{
    const struct calibration_row rows[] = {{"ring", 2, 1000, 21e-6}, {"rd", 2, 100000, 110e-6}};
    struct cost_model found;
    EXPECT_OK(fit(rows, 2, &found, nullptr));
    expect_relative(10e-6, found.latency_s, 1e-9, "alpha");
    expect_relative(1e-9, found.seconds_per_byte, 1e-9, "beta");
    cr_expect(found.reduce_s_per_byte <= 0);
}

Test(calibrate, no_parameter_is_negative)
{
    /* An unconstrained fit of these rows has a negative reduction cost. */
    struct calibration_row rows[ROWS];
    static const char *const specs[] = {"ring", "rd", "rhd"};
    struct cost_model found;
    const size_t count = make_rows(specs, 3, 0, rows);
    for (size_t i = 0; i < count; i++)
        rows[i].time_s = cost_of(rows[i].allreduce, rows[i].workers, rows[i].bytes,
                                 &(struct cost_model){12e-6, 4e-10, i % 3 == 0 ? 1.5e-10 : 0});
    EXPECT_OK(fit(rows, count, &found, nullptr));
    cr_expect(found.latency_s > 0 && found.seconds_per_byte > 0 && found.reduce_s_per_byte >= 0);
}

/* None of these sets of rows determines both latency and bandwidth. */
Test(calibrate, refuses_sizes_that_leave_latency_or_bandwidth_open)
{
    static const struct {
        size_t bytes[3];
        double time_s[3];
        const char *says;
    } cases[] = {
        {{1 << 20, 1 << 20, 1 << 20}, {1e-4, 2e-4, 3e-4}, "all vectors have 1048576 B"}, /* a single size */
        {{1 << 20, 2 << 20, 2 << 20}, {1e-4, 2e-4, 2e-4}, "1048576 to 2097152 B"},       /* sizes too close */
        {{8, 64 << 20, 64 << 20}, {2e-3, 1e-3, 1e-3}, "larger vectors"},                 /* the larger is quicker */
        {{8, 1024, 1024}, {1e-6, 1.01e-6, 1.01e-6}, "larger vectors"},                   /* nearly equal times */
        {{1 << 20, 16 << 20, 64 << 20}, {1e-3, 16e-3, 64e-3}, "smaller vectors"},        /* no latency visible */
        {{1 << 20, 16 << 20, 64 << 20}, {0.9e-3, 16e-3, 66e-3}, "smaller vectors"},      /* a latency below 0 */
    };
    for (size_t i = 0; i < countof(cases); i++) {
        struct calibration_row rows[3];
        struct cost_model found;
        for (int k = 0; k < 3; k++)
            rows[k] = (struct calibration_row){"rd", 2, cases[i].bytes[k], cases[i].time_s[k]};
        EXPECT_FAIL(STATUS_REFUSED, cases[i].says, fit(rows, 3, &found, nullptr));
    }
}

Test(calibrate, skips_rows_without_a_closed_form)
{
    const struct calibration_row rows[] = {{"gossip", 4, 4096, 3e-3},
                                           {"none", 4, 4096, 1e-6},
                                           {"ring", 1, 4096, 1e-6},
                                           {"rd", 2, 0, 5e-6},
                                           {"rd", 2, 4000, 9e-6}};
    struct cost_model found;
    double error;
    EXPECT_OK(fit(rows, 5, &found, &error));
    expect_relative(5e-6, found.latency_s, 1e-9, "alpha");
    expect_relative(1e-9, found.seconds_per_byte, 1e-9, "beta");
    cr_expect(error < 1e-9);
    EXPECT_FAIL(STATUS_REFUSED, "none of 3 rows", fit(rows, 3, &found, &error));
    EXPECT_FAIL(STATUS_REFUSED, "none of 0 rows", fit(rows, 0, &found, &error));
}

Test(calibrate, names_the_row_at_fault)
{
    struct calibration_row rows[] = {{"ring", 2, 4096, 1e-6}, {"rink", 2, 4096, 1e-6}};
    struct cost_model found;
    EXPECT_FAIL(STATUS_USAGE, "row 2", fit(rows, 2, &found, nullptr));
    rows[1].allreduce = "ring";
    rows[1].time_s = 0;
    EXPECT_FAIL(STATUS_USAGE, "row 2 (ring): 2 workers in 0 s is not a valid measurement",
                fit(rows, 2, &found, nullptr));
    rows[1].time_s = NAN;
    EXPECT_FAIL(STATUS_USAGE, "row 2", fit(rows, 2, &found, nullptr));
}
