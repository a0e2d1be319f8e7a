/* schedule_equations.c - simulates the rows of a fit on several threads, and finds the linear equation of each. */
#define _GNU_SOURCE /* sched_getaffinity */
#include <math.h>
#include <pthread.h>
#include <sched.h>
#include <stdatomic.h>

#include "sim/fit/schedule_fit.h"

constexpr double STEP_FLOOR = 0.05; /* A parameter below this share of its guess is raised as if it had that size. */

constexpr int EXTRA_THREADS_MOST = 15; /* These work beside the calling thread. */

enum action { SIMULATE, LINEARISE };

/* The work to do on each row of a subset. */
struct task {
    enum action action;
    enum fit_subset subset;
    const struct figures *parameters;
    enum fit_fidelity fidelity;  /* for SIMULATE */
    const struct figures *guess; /* for LINEARISE */
    double relative_step;        /* for LINEARISE */
};

/* ---- one row ---- */

/* Round the vector's length up to equal chunks, unless it has fewer elements than chunks. */
static size_t padded_floats(const struct fit_row *row)
{
    const size_t chunks = row->shape->chunks;
    if (row->floats <= chunks)
        return row->floats;
    return (row->floats + chunks - 1) / chunks * chunks;
}

static enum status simulate(struct schedule_fit *fit, const struct fit_row *row, const struct figures *parameters,
                            enum fit_fidelity fidelity, double *seconds)
{
    const struct sim_request request = {
        .platform = &fit->platform,
        .layout = &row->layout,
        .segment = fidelity == FIDELITY_COARSE ? row->coarse_segment : fit->segment,
        .overlap_reduction = true,
    };
    struct sim_result result;
    fit_apply_parameters(fit, parameters);
    if (fidelity == FIDELITY_PREDICTION)
        TRY(sim_time(&request, row->shape, row->floats, sizeof(float), &result));
    else
        TRY(sim_schedule(&request, row->shape, padded_floats(row), sizeof(float), nullptr, nullptr, &result));
    *seconds = result.time_s;
    return STATUS_OK;
}

/* Find a row's equation by finite differences of coarse simulations. */
static enum status linearise(struct schedule_fit *fit, struct fit_row *row, const struct task *task)
{
    const struct figures *parameters = task->parameters;
    double *share = row->shares.value;
    row->shares = (struct figures){};

    double baseline_s = row->simulated_s;
    if (row->coarse_segment != fit->segment)
        TRY(simulate(fit, row, parameters, FIDELITY_COARSE, &baseline_s));

    double explained_s = 0;
    for (int k = 0; k < FIGURES; k++) {
        const double step = task->relative_step * fmax(parameters->value[k], STEP_FLOOR * task->guess->value[k]);
        if (step == 0 || !fit_parameter_may_matter(fit, row, k))
            continue;
        struct figures raised = *parameters;
        double raised_s = 0;
        raised.value[k] += step;
        TRY(simulate(fit, row, &raised, FIDELITY_COARSE, &raised_s));
        share[k] = fmax(0, raised_s - baseline_s) / step;
        explained_s += share[k] * parameters->value[k];
    }

    /* The rest of the time belongs to the costs that are not fitted, if the platform has any. */
    const bool has_given_costs = parameters->value[FIGURE_GIVEN] > 0;
    if (has_given_costs) {
        share[FIGURE_GIVEN] = fmax(0, baseline_s - explained_s);
        explained_s += share[FIGURE_GIVEN];
    }

    /* The shares are scaled to give the simulated time, because paths of equal length would each count in full. */
    if (explained_s > 0) {
        const double scale = row->simulated_s / explained_s / measurement_seconds(row->measured);
        for (int k = 0; k < FIGURES; k++)
            share[k] *= scale;
    }
    return STATUS_OK;
}

/* Return true if the row's equation misses its simulated time by the tolerance or more. */
static bool equation_is_stale(const struct schedule_fit *fit, const struct fit_row *row,
                              const struct figures *parameters)
{
    const double equation_s = equations_ratio(&row->shares, parameters) * measurement_seconds(row->measured);
    return fabs(equation_s / row->simulated_s - 1) >= fit->tolerance;
}

static enum status run_on_row(struct schedule_fit *fit, const struct task *task, struct fit_row *row)
{
    if (task->action == SIMULATE)
        return simulate(fit, row, task->parameters, task->fidelity, &row->simulated_s);
    if (equation_is_stale(fit, row, task->parameters))
        return linearise(fit, row, task);
    return STATUS_OK;
}

/* ---- all rows ---- */

/* The threads take their rows from this queue. */
struct queue {
    const struct schedule_fit *fit;
    const struct task *task;
    atomic_size_t taken;
};

/* The last rows come first, because they are usually the largest. Returns NULL if no row is left. */
static struct fit_row *take_row(struct queue *queue)
{
    const struct schedule_fit *fit = queue->fit;
    const size_t taken = atomic_fetch_add(&queue->taken, 1);
    return taken < fit->rows ? &fit->row[fit->rows - 1 - taken] : nullptr;
}

static void *work_on_queue(void *context)
{
    struct queue *queue = context;
    struct schedule_fit own = *queue->fit; /* Each simulation changes the platform, so a thread needs its own. */
    for (struct fit_row *row = take_row(queue); row != nullptr; row = take_row(queue)) {
        enum status status = STATUS_OK;
        if (fit_row_is_in(row, queue->task->subset))
            status = run_on_row(&own, queue->task, row);
        row->failed = status < 0;
    }
    return nullptr;
}

static int allowed_cores(void)
{
    cpu_set_t allowed;
    if (sched_getaffinity(0, sizeof allowed, &allowed) != 0)
        return 1;
    return CPU_COUNT(&allowed);
}

static enum status run_on_rows(struct schedule_fit *fit, const struct task *task)
{
    struct queue queue = {.fit = fit, .task = task};
    pthread_t thread[EXTRA_THREADS_MOST];
    const int spare_cores = allowed_cores() - 1;
    int started = 0;
    while (started < EXTRA_THREADS_MOST && started < spare_cores) {
        const int error = pthread_create(&thread[started], nullptr, work_on_queue, &queue);
        if (error != 0)
            break;
        started++;
    }
    (void)work_on_queue(&queue);
    for (int i = 0; i < started; i++)
        (void)pthread_join(thread[i], nullptr);

    /* A row that failed is run again, so that this thread gets the message. */
    for (struct fit_row *row = fit->row; row < fit->row + fit->rows; row++)
        if (row->failed)
            TRY(run_on_row(fit, task, row));
    return STATUS_OK;
}

enum status fit_simulate_rows(struct schedule_fit *fit, enum fit_subset subset, const struct figures *parameters,
                              enum fit_fidelity fidelity)
{
    const struct task task = {.action = SIMULATE, .subset = subset, .parameters = parameters, .fidelity = fidelity};
    return run_on_rows(fit, &task);
}

enum status fit_linearise_rows(struct schedule_fit *fit, const struct figures *parameters, const struct figures *guess,
                               double relative_step)
{
    const struct task task = {
        .action = LINEARISE,
        .subset = FITTED_ROWS,
        .parameters = parameters,
        .guess = guess,
        .relative_step = relative_step,
    };
    return run_on_rows(fit, &task);
}
