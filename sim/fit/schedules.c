/* schedules.c - iterates the fit of schedules.h, and estimates its error. schedule_fit.h names the other parts.
 *
 * The fit sets the latency and the cost per byte of each range of sizes, within and between nodes, and the cost of
 * summing within and beyond a cache of 24 MB. Over TCP, all sizes get one cost between nodes, and fanning out is
 * fitted too. From 32 nodes on, groups of 4, 8 or 16 nodes get a latency between them if that fits better. The group
 * size is chosen on all rows, so the error on held-out rows can be slightly too low. */
#include "sim/fit/schedules.h"

#include <math.h>
#include <stdcountof.h>
#include <stdint.h>

#include "base/memory.h"
#include "sim/fit/schedule_fit.h"
#include "sim/platform/nccl_mpi.h"

constexpr double FIRST_STEP =
    0.05; /* A parameter is first raised by this fraction, to find how much it adds to a time. */
constexpr double BETTER =
    0.98; /* A fit counts as better only if its loss is below this multiple of the best loss so far. */
constexpr double EXACT = 1e-3; /* The fit ends when its mean error falls below this value. */

enum {
    ITERATIONS_MOST = 6,
    SITE_ITERATIONS = 1,    /* So many coarse iterations tell the sizes of a site apart. */
    SITES_FROM_NODES = 32,  /* Only so many nodes can show whether some are nearer than others. */
    SIZE_RATIO_LEAST = 16,  /* The largest vector must be this multiple of the smallest, to tell latency from slope. */
    SIGNIFICANT_DIGITS = 4, /* Further digits of a fitted parameter are noise. */
    NO_SITES = 0            /* With this value of site_nodes, all nodes are equally near. */
};

/* These numbers of nodes in a site are tried in turn. An earlier one wins unless a later one is better. */
static const int site_sizes[] = {NO_SITES, 8, 4, 16};

/* ---- fitting ---- */

struct solution {
    struct figures parameters;
    double loss; /* the sum of abs(log(simulated / measured)) over the fitted rows */
};

static double loss_of(const struct schedule_fit *fit)
{
    double loss = 0;
    for (const struct fit_row *row = fit->row; row < fit->row + fit->rows; row++)
        if (!row->held_out)
            loss += fabs(log(row->simulated_s / measurement_seconds(row->measured)));
    return loss;
}

/* Copy the equations of the fitted rows to fit->equations, and return their number. */
static size_t gather_equations(struct schedule_fit *fit)
{
    size_t count = 0;
    for (const struct fit_row *row = fit->row; row < fit->row + fit->rows; row++) {
        if (row->held_out)
            continue;
        fit->equations[count] = row->shares;
        count++;
    }
    return count;
}

/* Set the parameters that are given. The solver leaves them alone, because their guess is 0. */
static void fix_given_parameters(const struct schedule_fit *fit, struct figures *parameters, struct figures *guess)
{
    if (unequal_any(&fit->platform.unequal) || limits_any(&fit->platform.limits))
        parameters->value[FIGURE_GIVEN] = 1;
    if (fit->inter_slope_is_given) {
        const int last_inter_slope = FIGURE_INTER + SLOPES;
        parameters->value[last_inter_slope] = fit->given_s_per_byte;
        guess->value[last_inter_slope] = 0;
    }
}

/* Fit the rows that are not held out. The loss comes from simulations of the given fidelity. */
static enum status solve(struct schedule_fit *fit, enum fit_fidelity fidelity, int iterations, struct solution *best)
{
    fit_choose_cache(fit);
    struct figures guess = fit_guess_parameters(fit);
    struct figures parameters = guess;
    fix_given_parameters(fit, &parameters, &guess);
    TRY(fit_simulate_rows(fit, FITTED_ROWS, &parameters, FIDELITY_COARSE));

    *best = (struct solution){.parameters = parameters, .loss = INFINITY};
    for (int i = 0; i < iterations; i++) {
        const double relative_step = FIRST_STEP / (1 + i * i);
        TRY(fit_linearise_rows(fit, &parameters, &guess, relative_step));
        const size_t count = gather_equations(fit);
        equations_solve(fit->equations, count, &guess, &parameters);
        TRY(fit_simulate_rows(fit, FITTED_ROWS, &parameters, fidelity));

        const double loss = loss_of(fit);
        const bool is_exact = loss < EXACT * (double)count;
        const bool has_converged = fabs(loss - best->loss) < (1 - BETTER) * loss;
        if (loss < best->loss)
            *best = (struct solution){.parameters = parameters, .loss = loss};
        if (is_exact || has_converged)
            break;
    }
    return STATUS_OK;
}

static enum status choose_sites(struct schedule_fit *fit)
{
    if (fit->record.nodes < SITES_FROM_NODES) {
        fit->platform.site_nodes = NO_SITES;
        return STATUS_OK;
    }
    int best_size = NO_SITES;
    double best_loss = INFINITY;
    for (size_t i = 0; i < countof(site_sizes); i++) {
        struct solution solution;
        fit->platform.site_nodes = site_sizes[i];
        TRY(solve(fit, FIDELITY_COARSE, SITE_ITERATIONS, &solution));
        if (solution.loss < BETTER * best_loss) {
            best_size = site_sizes[i];
            best_loss = solution.loss;
        }
    }
    fit->platform.site_nodes = best_size;
    return STATUS_OK;
}

static double round_to_significant_digits(double value)
{
    double unit = 1;
    if (value > 0)
        unit = pow(10, floor(log10(value)) - (SIGNIFICANT_DIGITS - 1));
    return round(value / unit) * unit;
}

/* Fit the rows that are not held out, and apply the rounded parameters to fit->platform. */
static enum status fit_parameters(struct schedule_fit *fit, struct figures *parameters)
{
    struct solution solution;
    TRY(solve(fit, FIDELITY_FINE, ITERATIONS_MOST, &solution));
    for (int k = 0; k < FIGURES; k++)
        parameters->value[k] = round_to_significant_digits(solution.parameters.value[k]);
    fit_apply_parameters(fit, parameters);
    return STATUS_OK;
}

/* ---- errors ---- */

/* Predict the rows of a subset. Their relative errors are summarised in *record, and *count becomes their number. */
static enum status measure_errors(struct schedule_fit *fit, enum fit_subset subset, const struct figures *parameters,
                                  struct fit_record *record, size_t *count)
{
    TRY(fit_simulate_rows(fit, subset, parameters, FIDELITY_PREDICTION));
    *count = 0;
    for (const struct fit_row *row = fit->row; row < fit->row + fit->rows; row++) {
        if (!fit_row_is_in(row, subset))
            continue;
        fit->errors[*count] = fabs(row->simulated_s / measurement_seconds(row->measured) - 1);
        *count += 1;
    }
    fit_record_errors(record, fit->errors, *count);
    return STATUS_OK;
}

static void report_errors(const struct fit_record *record, struct text *report)
{
    text_addf(report, ": median %ld %%, 95th percentile %ld %%\n", lround(100 * record->median),
              lround(100 * record->p95));
}

/* Return true if the link between nodes can be fitted without the rows of the most nodes. */
static bool has_smaller_multi_node_run(const struct schedule_fit *fit)
{
    for (const struct fit_row *row = fit->row; row < fit->row + fit->rows; row++)
        if (fit_row_uses_inter(row) && row->layout.nodes < fit->record.nodes)
            return true;
    return false;
}

static void hold_out_most_nodes(struct schedule_fit *fit)
{
    for (struct fit_row *row = fit->row; row < fit->row + fit->rows; row++)
        row->held_out = row->layout.nodes == fit->record.nodes;
}

/* Return the smallest size of a row above `bytes`, which must be below the largest. */
static size_t next_size(const struct schedule_fit *fit, size_t bytes)
{
    size_t next = SIZE_MAX;
    for (const struct fit_row *row = fit->row; row < fit->row + fit->rows; row++)
        if (row->measured->bytes > bytes && row->measured->bytes < next)
            next = row->measured->bytes;
    return next;
}

/* The smallest size is fitted, the next is held out, and so on. */
static void hold_out_every_other_size(struct schedule_fit *fit)
{
    const size_t largest = (size_t)fit->record.largest;
    size_t bytes = (size_t)fit->record.smallest;
    bool held_out = false;
    while (bytes < largest) {
        bytes = next_size(fit, bytes);
        held_out = !held_out;
        for (struct fit_row *row = fit->row; row < fit->row + fit->rows; row++)
            if (row->measured->bytes == bytes)
                row->held_out = held_out;
    }
}

/* Fit some of the rows, and store the error on the others in fit->record. No row is held out before or afterwards. */
static enum status run_trial_fit(struct schedule_fit *fit, struct text *report)
{
    const bool by_nodes = has_smaller_multi_node_run(fit);
    if (by_nodes)
        hold_out_most_nodes(fit);
    else
        hold_out_every_other_size(fit);

    struct figures parameters;
    size_t count = 0;
    TRY(fit_parameters(fit, &parameters));
    TRY(measure_errors(fit, HELD_OUT_ROWS, &parameters, &fit->record, &count));
    for (size_t i = 0; i < fit->rows; i++)
        fit->row[i].held_out = false;

    text_addf(report, "schedules: error on %zu rows left out (", count);
    if (by_nodes)
        text_addf(report, "those of %d nodes)", fit->record.nodes);
    else
        text_addf(report, "every other size, up to %d nodes)", fit->record.nodes);
    report_errors(&fit->record, report);
    return STATUS_OK;
}

/* Fit all rows, and store the error on those same rows in fit->record. */
static enum status run_final_fit(struct schedule_fit *fit, struct text *report)
{
    struct figures parameters;
    struct fit_record own = {};
    size_t count = 0;
    TRY(fit_parameters(fit, &parameters));
    TRY(measure_errors(fit, FITTED_ROWS, &parameters, &own, &count));
    fit->record.own_median = own.median;
    fit->record.own_p95 = own.p95;

    text_addf(report, "schedules: error of the final fit on its own %zu rows", count);
    report_errors(&own, report);
    return STATUS_OK;
}

/* ---- the platform ---- */

/* A link that no row uses copies the other, unless a library's fit has set it. */
static void complete_links(const struct schedule_fit *fit, struct platform *platform, struct text *report)
{
    const bool has_library_fit = platform->measured.curves > 0;
    const bool uses_both = fit->uses_intra && fit->uses_inter;
    if (has_library_fit || uses_both)
        return;
    if (fit->uses_inter) {
        platform->intra = platform->inter;
        return;
    }
    const double nominal_s_per_byte = 1 / nccl_mpi_rate(&platform->measured);
    platform->inter = platform->intra;
    platform->inter.seconds_per_byte = fmax(platform->inter.seconds_per_byte, nominal_s_per_byte);
    text_add(report, "the rows are of one node, so the link between nodes is a guess: measure on 4 nodes\n");
}

static enum status fit_platform(struct schedule_fit *fit, struct platform *platform, struct text *report)
{
    if (fit->record.largest < SIZE_RATIO_LEAST * fit->record.smallest)
        return fail(STATUS_REFUSED,
                    "vectors have only %.0f to %.0f B: measure a wider range with chorale bench --sizes=8..64M",
                    fit->record.smallest, fit->record.largest);
    TRY(choose_sites(fit));
    TRY(run_trial_fit(fit, report));
    TRY(run_final_fit(fit, report));
    *platform = fit->platform;
    platform->measured.schedules = fit->record;
    complete_links(fit, platform, report);
    return STATUS_OK;
}

enum status schedules_fit(const struct measurement *rows, size_t count, size_t segment, struct platform *platform,
                          struct text *report)
{
    struct schedule_fit fit = {.platform = *platform, .segment = segment};
    fit.platform.measured.schedules.nodes = 1; /* Fitted links carry no overhead of a library. */

    /* A slow node or a limited flow hides the link's bandwidth, which therefore stays as it is given. */
    const bool is_hidden = platform->unequal.nodes > 0 || platform_limits_bind(platform);
    fit.inter_slope_is_given = is_hidden && platform->inter.seconds_per_byte > 0;
    fit.hides_fanout = platform_limits_bind(platform);
    fit.given_s_per_byte = platform->inter.seconds_per_byte;

    struct region memory = {};
    enum status status;
    TRY_TO(done, NEW_IN(&memory, fit.row, count));
    TRY_TO(done, NEW_IN(&memory, fit.equations, count));
    TRY_TO(done, NEW_IN(&memory, fit.errors, count));
    fit_collect_rows(&fit, rows, count, report);
    if (fit.rows > 0)
        status = fit_platform(&fit, platform, report);
done:
    fit_release_rows(&fit);
    region_release(&memory);
    return status;
}
