/* stability.c - three causes of divergence: unstable equations, stale outer steps, and long training alone. */
#include "algos/explain/stability.h"

#include <math.h>
#include <string.h>

#include "algos/explain/explain.h"
#include "algos/verify/toy.h"
#include "base/rng.h"

/* A setting is unstable if the models get GROWTH times larger from one window of steps to the next. */
enum { WINDOW = 200, GROWTH = 10, EDGES_MOST = 1 << 14, HALVINGS = 8 };
/* The loss is CURVATURE x^2 / 2. With this value, the warnings begin about where lenet begins to diverge. */
constexpr int CURVATURE = 2;
/* A network that trains at a high rate has less curvature. So no test goes beyond this share of plain SGD's limit. */
constexpr double SHARE_OF_LIMIT = 0.1;
/* Above this rate synchronous training diverges too, so a warning would blame the wrong cause. */
constexpr int RATE_MOST = 50;

/* ---- the method on a quadratic ---- */

static double slope(int, uint64_t, size_t, double x)
{
    return x;
}

/* Run one window, and find the largest parameter in it. After an overflow that is not finite. */
static enum status run_window(struct toy_run *run, double rate, double *largest)
{
    *largest = 0;
    for (int step = 0; step < WINDOW && isfinite(*largest); step++) {
        TRY(toy_step(run, rate));
        for (int rank = 0; rank < run->plan->layout.workers; rank++)
            for (size_t e = 0; e < run->elements; e++) {
                const double size = fabs(toy_vector(run, rank, PARAMETERS)[e]);
                *largest = size <= *largest ? *largest : size;
            }
    }
    return STATUS_OK;
}

static enum status test(const struct method_plan *plan, struct sgd_setting sgd, bool *stable)
{
    const struct toy_settings settings = {
        .optimizer = sgd.nesterov ? TOY_NESTEROV : TOY_SGD, .momentum = sgd.momentum, .gradient = slope};
    const double limit = 2 * (1 + sgd.momentum) / (sgd.nesterov ? 1 + 2 * sgd.momentum : 1);
    const double rate = fmin(CURVATURE * sgd.rate, SHARE_OF_LIMIT * limit);
    double start[TOY_MAX_ELEMENTS], first, second;
    struct toy_run *run;
    enum status status = STATUS_OK;
    TRY(toy_create(plan, &settings, &run));
    run->steps = plan->cycle.start;
    for (int rank = 0; rank < plan->layout.workers; rank++) {
        for (size_t e = 0; e < run->elements; e++)
            start[e] = rng_uniform((uint64_t)rank, e) - 0.5;
        toy_set_start(run, rank, start);
    }
    TRY_TO(done, run_window(run, rate, &first));
    TRY_TO(done, run_window(run, rate, &second));
    *stable = isfinite(second) && second <= GROWTH * first;
done:
    toy_destroy(run);
    return status;
}

static void begin_cure(struct text *cures)
{
    text_add(cures, cures->length > 0 ? ", or " : "");
}

/* A method may refuse the value, which is then no cure. */
static enum status try_option(const struct method_plan *plan, const char *key, const char *value,
                              struct sgd_setting sgd, struct text *cures)
{
    struct method_plan *other = nullptr;
    struct spec spec;
    bool stable = false;
    TRY(spec_copy(&plan->spec, &spec));
    enum status status = option_set(&spec.options, key, value);
    if (status >= 0 && plan_create(&spec, &plan->layout, plan->seed, &other) >= 0)
        status = test(other, sgd, &stable);
    if (stable)
        text_addf(cures, "%s=%s", key, value);
    plan_destroy(other);
    spec_release(&spec);
    return status;
}

static enum status try_method_options(const struct method_plan *plan, struct sgd_setting sgd, struct text *cures)
{
    const struct carrier *graph = plan_carrier(plan, "graph");
    if (plan->method == method_find("double-buffered"))
        return try_option(plan, "predict", "local", sgd, cures);
    return graph != nullptr && graph->mixing != nullptr ? try_option(plan, "graph", "ring", sgd, cures) : STATUS_OK;
}

/* The two other cures must be stable at twice their rate, because a setting at the very edge still trains badly. */
static enum status try_momentum(const struct method_plan *plan, struct sgd_setting sgd, struct text *cures)
{
    bool stable = false;
    for (int tenths = (int)ceil(10 * sgd.momentum) - 1; tenths >= 0 && !stable; tenths--) {
        TRY(test(plan, (struct sgd_setting){2 * sgd.rate, tenths / 10.0, sgd.nesterov}, &stable));
        if (stable) {
            begin_cure(cures);
            text_add(cures, "--momentum=");
            text_add_real(cures, tenths / 10.0, 2);
        }
    }
    return STATUS_OK;
}

static enum status try_rate(const struct method_plan *plan, struct sgd_setting sgd, struct text *cures)
{
    bool stable = false;
    for (int halvings = 1; halvings <= HALVINGS && !stable; halvings++) {
        sgd.rate /= 2;
        TRY(test(plan, sgd, &stable));
        if (stable) {
            begin_cure(cures);
            text_addf(cures, "1/%d of the learning rate", 2 << halvings);
        }
    }
    return STATUS_OK;
}

/* The toy's time grows with the edges of a graph. */
static enum status can_test(const struct method_plan *plan, bool *can)
{
    *can = plan->method != method_find("synchronous");
    for (int i = 0; *can && i < plan->carriers; i++) {
        struct explain_totals totals;
        struct shape *shape;
        if (plan->carrier[i].mixing == nullptr)
            continue;
        TRY(mixing_schedule(plan->carrier[i].mixing, 0, &shape));
        const enum status status = explain_totals(shape, 1, 1, nullptr, &totals);
        shape_destroy(shape);
        TRY(status);
        *can = totals.total_bytes <= EDGES_MOST;
    }
    return STATUS_OK;
}

/* ---- stale outer steps ---- */

enum { STALE_ROUNDS = 100, STALE_WORKERS = 256 };

/* With inner=newest, a worker's d is as old as one arrival of each other worker. Its inner steps reach the minimum 0 of
 * the loss, so d is the shared model of that time, divided by the worker count. */
static bool outer_steps_settle(const struct method_plan *plan, double momentum)
{
    const struct option_values *options = &plan->spec.options;
    const int workers = plan->layout.workers < STALE_WORKERS ? plan->layout.workers : STALE_WORKERS;
    const bool nesterov = strcmp(option_text(options, "outer"), "nesterov") == 0;
    double seen[STALE_WORKERS], shared = 1, velocity = 0;
    for (int rank = 0; rank < STALE_WORKERS; rank++)
        seen[rank] = shared;
    for (int arrival = 0; arrival < STALE_ROUNDS * workers && fabs(shared) < GROWTH; arrival++) {
        const double d = seen[arrival % workers] / workers;
        velocity = momentum * velocity + d;
        shared -= option_real(options, "rate") * (nesterov ? d + momentum * velocity : velocity);
        seen[arrival % workers] = shared;
    }
    return fabs(shared) < GROWTH;
}

static enum status warn_of_stale_steps(const struct method_plan *plan, struct text *warning)
{
    const struct option_values *options = &plan->spec.options;
    if (plan->method != method_find("diloco") || plan->gathering->gathering->style != GATHERS_NEWEST ||
        strcmp(option_text(options, "update"), "immediate") != 0 ||
        outer_steps_settle(plan, option_real(options, "momentum")))
        return STATUS_OK;
    text_addf(warning,
              "diloco may diverge: with inner=newest on %d workers, its stale outer steps are unstable even on a "
              "quadratic loss: add %s to the method's options",
              plan->layout.workers, outer_steps_settle(plan, 0) ? "momentum=0" : "momentum=0,rate=0.7");
    return text_check(warning);
}

enum status stability_warning(const struct method_plan *plan, struct sgd_setting sgd, struct text *warning)
{
    enum status status = STATUS_OK;
    struct text cures = {};
    bool testable, stable = true;
    if (plan->gathering != nullptr)
        return warn_of_stale_steps(plan, warning);
    TRY(can_test(plan, &testable));
    if (testable && sgd.rate > 0 && sgd.rate < RATE_MOST && sgd.momentum >= 0 && sgd.momentum < 1)
        TRY(test(plan, sgd, &stable));
    if (stable)
        return STATUS_OK;
    TRY_TO(done, try_method_options(plan, sgd, &cures));
    TRY_TO(done, try_momentum(plan, sgd, &cures));
    TRY_TO(done, try_rate(plan, sgd, &cures));
    TRY_TO(done, text_check(&cures));
    text_addf(warning, "%s may diverge or lose accuracy: on %d workers, the learning rate ", plan->method->name,
              plan->layout.workers);
    text_add_real(warning, sgd.rate, 3);
    text_add(warning, " with momentum ");
    text_add_real(warning, sgd.momentum, 3);
    text_addf(warning, " makes it unstable even on a quadratic loss: use %s",
              cures.length > 0 ? text_string(&cures) : "other options of the method");
    status = text_check(warning);
done:
    text_release(&cures);
    return status;
}

/* ---- training alone ---- */

/* A worker is alone if it exchanges the model once in so many steps at most, and makes local steps from LOCAL_STEPS on. */
enum { LOCAL_STEPS = 8, ALONE_STEPS = 30 };
/* The workers that the learning rate may count in these two cases. lenet diverges at about four times as many. */
enum { LOCAL_WORKERS = 8, ALONE_WORKERS = 4 };
/* The noise of SGD grows with rate / (1 - momentum) / batch. lenet diverges at 0.06, and trains at 0.03. */
constexpr double NOISE_MOST = 0.05;

/* A subset that the method's own format selects is no model, unless a graph carries it: such a method sends the rest
 * later. */
static bool exchanges_model(const struct method_plan *plan, const struct act *act, bool own_wire)
{
    if (act->kind != ACT_EXCHANGE || act->latest)
        return false;
    const struct carrier *carrier = plan_carrier(plan, act->by);
    if (carrier->mixing != nullptr || plan->gathering != nullptr)
        return true;
    const bool is_subset = own_wire && act->sent != NO_VECTOR;
    return carrier->averages && !is_subset;
}

/* Find the mean number of steps in which worker 0 exchanges one model. It is infinite if there is no exchange. */
static enum status steps_per_exchange(const struct method_plan *plan, bool own_wire, double *steps)
{
    const bool takes_newest = plan->gathering != nullptr && plan->gathering->gathering->style == GATHERS_NEWEST;
    double models = takes_newest ? 1 : 0;
    struct script script;
    for (uint64_t step = plan->cycle.start; step < plan->cycle.start + plan->cycle.period; step++) {
        TRY(plan_script(plan, 0, (struct plan_step){.step = step, .rate = 1}, &script));
        for (const struct act *act = script.act; act < script.act + script.acts; act++)
            models += exchanges_model(plan, act, own_wire) ? 1.0 / act->fragments : 0;
    }
    *steps = models > 0 ? round((double)plan->cycle.period / models) : (double)INFINITY;
    return STATUS_OK;
}

enum status stability_scaling_limit(const struct method_plan *plan, bool own_wire, int *workers)
{
    double steps;
    TRY(steps_per_exchange(plan, own_wire, &steps));
    if (steps >= ALONE_STEPS)
        *workers = ALONE_WORKERS;
    else
        *workers = steps >= LOCAL_STEPS ? LOCAL_WORKERS : 0;
    return STATUS_OK;
}

enum status stability_warning_alone(const struct method_plan *plan, struct sgd_setting sgd, int batch, bool own_wire,
                                    struct text *warning)
{
    const double excess = sgd.rate / (1 - sgd.momentum) / batch / NOISE_MOST;
    double steps;
    if (!isfinite(excess) || excess <= 1 || plan->layout.workers == 1 || plan->cycle.start >= ALONE_STEPS)
        return STATUS_OK;
    TRY(steps_per_exchange(plan, own_wire, &steps));
    if (steps < ALONE_STEPS)
        return STATUS_OK;
    text_addf(warning, "%s may diverge: its workers take many local steps, and the learning rate ", plan->method->name);
    text_add_real(warning, sgd.rate, 3);
    text_addf(warning, " is high for one worker's batch of %d: use 1/%.0f of the learning rate", batch,
              ceil(2 * excess));
    return text_check(warning);
}
