/* verify_method.c - each test trains the toy from the start, through the warm-up and several periods. */
#include "algos/verify/verify_method.h"

#include <math.h>
#include <string.h>

#include "algos/verify/toy_shuffle.h"
#include "base/rng.h"

constexpr double RATE = 0.1;
constexpr double TOLERANCE = 1e-9;
#define NEEDS_EQUAL_STARTS "the method declares that it needs equal initial models"
#define DIGITS(number) #number
#define TEXT(number) DIGITS(number)

static uint64_t steps_for(const struct method_plan *plan, uint64_t more)
{
    return plan->cycle.start + 2 * plan->cycle.period + more;
}

static double no_gradient(int, uint64_t, size_t, double)
{
    return 0;
}

static double steady_gradient(int rank, uint64_t, size_t element, double x)
{
    return toy_gradient(rank, 0, element, x);
}

static enum status create(const struct method_plan *plan, toy_gradient_fn *gradient, struct toy_run **run)
{
    return toy_create(plan, &(struct toy_settings){.momentum = 0.5, .compresses = true, .gradient = gradient}, run);
}

static enum status with_toy(const struct method_plan *plan, toy_gradient_fn *gradient,
                            enum status (*test)(struct toy_run *run))
{
    struct toy_run *run;
    TRY(create(plan, gradient, &run));
    const enum status status = test(run);
    toy_destroy(run);
    return status;
}

/* Return the largest difference between `point` and any worker's parameters. NaN counts as infinite. */
static double distance(const struct toy_run *run, const double *point)
{
    double largest = 0;
    for (int r = 0; r < run->plan->layout.workers; r++) {
        const double *x = toy_vector(run, r, PARAMETERS);
        for (size_t e = 0; e < run->elements; e++)
            if (!(fabs(x[e] - point[e]) <= largest))
                largest = isnan(x[e] - point[e]) ? HUGE_VAL : fabs(x[e] - point[e]);
    }
    return largest;
}

/* All workers must be within `tolerance` of `point` after each step, and after the finish. */
static enum status stay_near(struct toy_run *run, const double *point, double tolerance)
{
    const uint64_t steps = steps_for(run->plan, 23);
    for (uint64_t step = 0; step <= steps; step++) {
        TRY(step < steps ? toy_step(run, RATE) : toy_finish(run, RATE));
        if (distance(run, point) > tolerance)
            return fail(STATUS_INTERNAL, "a parameter is off by %g after %llu steps", distance(run, point),
                        (unsigned long long)run->steps);
    }
    return STATUS_OK;
}

/* ---- still, exact ---- */

static enum status stays_at_start(struct toy_run *run)
{
    double start[TOY_MAX_ELEMENTS];
    for (size_t e = 0; e < TOY_MAX_ELEMENTS; e++)
        start[e] = toy_start(e);
    return stay_near(run, start, TOLERANCE);
}

static enum status test_still(const struct method_plan *plan, const char **)
{
    return with_toy(plan, no_gradient, stays_at_start);
}

static enum status stays_with_worker_0(struct toy_run *run)
{
    return stay_near(run, toy_vector(run, 0, PARAMETERS), 0);
}

static enum status test_exact(const struct method_plan *plan, const char **exception)
{
    if (plan->facts.exact)
        return with_toy(plan, toy_gradient, stays_with_worker_0);
    *exception = "the method lets the workers' models differ";
    return STATUS_OK;
}

/* ---- mean ---- */

/* Push-sum conserves the mean of the vector that it divides by the weight. */
static enum status find_conserved(const struct toy_run *run, int *vector)
{
    struct script script;
    *vector = PARAMETERS;
    TRY(plan_script(run->plan, 0, (struct plan_step){.step = run->steps - 1, .rate = RATE}, &script));
    for (int i = 0; i < script.acts; i++)
        if (script.act[i].debiases)
            *vector = script.act[i].term[0].vector;
    return STATUS_OK;
}

static enum status conserves_mean(struct toy_run *run)
{
    const int workers = run->plan->layout.workers;
    double start[TOY_MAX_ELEMENTS] = {};
    int vector;
    for (int r = 0; r < workers; r++) {
        for (size_t e = 0; e < run->elements; e++)
            start[e] = rng_uniform((uint64_t)r, e);
        toy_set_start(run, r, start);
    }
    while (run->steps < steps_for(run->plan, 59))
        TRY(toy_step(run, RATE));
    TRY(toy_finish(run, RATE));
    TRY(find_conserved(run, &vector));
    for (size_t e = 0; e < run->elements; e++) {
        double change = 0, size = 1;
        for (int r = 0; r < workers; r++) {
            change += (toy_vector(run, r, vector)[e] - rng_uniform((uint64_t)r, e)) / workers;
            size = fmax(size, fabs(toy_vector(run, r, vector)[e]));
        }
        if (!(fabs(change) <= TOLERANCE * size))
            return fail(STATUS_INTERNAL,
                        "the workers' mean moves by %g without gradients: keep or send each share once", change);
    }
    return STATUS_OK;
}

static enum status test_mean(const struct method_plan *plan, const char **exception)
{
    if (!plan->method->needs_equal_starts)
        return with_toy(plan, no_gradient, conserves_mean);
    *exception = NEEDS_EQUAL_STARTS;
    return STATUS_OK;
}

/* ---- downhill ---- */

constexpr double NEAR = 1.0 / 3; /* a share of the initial distance; each worker's own minimum is nearer */
enum { NEAR_ROUNDS = 4, MOST_ROUNDS = 100, ROUND_STEPS = 30, RATES = 3 };

/* The mean gradient is linear in each element, so two values determine its root. */
static double optimum_of(int workers, size_t element)
{
    double at_0 = 0, at_1 = 0;
    for (int r = 0; r < workers; r++) {
        at_0 += steady_gradient(r, 0, element, 0);
        at_1 += steady_gradient(r, 0, element, 1);
    }
    return at_0 / (at_0 - at_1);
}

/* Train until all workers stay near the optimum. *left becomes the remaining share of the initial distance. */
static enum status descend(struct toy_run *run, double rate, double *left)
{
    const struct cycle cycle = run->plan->cycle;
    const uint64_t steps = (ROUND_STEPS + cycle.period - 1) / cycle.period * cycle.period;
    double optimum[TOY_MAX_ELEMENTS] = {};
    for (size_t e = 0; e < run->elements; e++)
        optimum[e] = optimum_of(run->plan->layout.workers, e);
    const double first = distance(run, optimum);
    while (run->steps < cycle.start) /* The warm-up must not do the cycle's work. */
        TRY(toy_step(run, 0));
    *left = 1;
    for (int round = 0, near = 0; round < MOST_ROUNDS && near < NEAR_ROUNDS && *left < 1e6; round++) {
        for (uint64_t step = 0; step < steps; step++)
            TRY(toy_step(run, rate));
        *left = distance(run, optimum) / first;
        near = *left < NEAR ? near + 1 : 0;
    }
    return STATUS_OK;
}

/* A method that overshoots gets smaller learning rates, as it would from a user. */
static enum status test_downhill(const struct method_plan *plan, const char **exception)
{
    double best = HUGE_VAL, rate = RATE;
    for (int attempt = 0; attempt < RATES && best >= NEAR; attempt++) {
        struct toy_run *run;
        double left = HUGE_VAL;
        TRY(create(plan, steady_gradient, &run));
        const enum status status = descend(run, rate, &left);
        toy_destroy(run);
        TRY(status);
        best = fmin(best, left);
        rate /= attempt == 0 ? 8 * (double)plan->cycle.period : 8;
    }
    if (best >= 1)
        return fail(STATUS_INTERNAL,
                    "even the best of %d learning rates ends at %.3g times the initial distance from the optimum: "
                    "check the signs and the options",
                    RATES, best);
    if (best >= NEAR)
        *exception = "the workers approach the optimum too slowly to decide";
    return STATUS_OK;
}

/* ---- orders, restart ---- */

static enum status shuffle(struct shuffle_request request, uint64_t seeds, const char **exception)
{
    request.steps = steps_for(request.plan, 5);
    if (request.plan->layout.workers > VERIFY_SHUFFLE_WORKERS)
        *exception = "runs for up to " TEXT(VERIFY_SHUFFLE_WORKERS) " workers";
    for (; *exception == nullptr && request.seed < seeds; request.seed++)
        TRY(toy_shuffle(&request));
    return STATUS_OK;
}

static enum status test_orders(const struct method_plan *plan, const char **exception)
{
    TRY(shuffle((struct shuffle_request){.plan = plan}, 20, exception));
    const enum status status = shuffle((struct shuffle_request){.plan = plan, .overlaps_forward = true}, 6, exception);
    return status < 0 ? fail_context(status, "with --overlap=forward") : status;
}

static enum status test_restart(const struct method_plan *plan, const char **exception)
{
    const struct shuffle_request request = {.plan = plan, .restarts = true};
    return shuffle(request, 3, exception); /* one seed for each optimizer */
}

/* ---- all checks ---- */

const struct method_check method_checks[METHOD_CHECKS] = {
    {"pure", "the same step always has the same operations", nullptr},
    {"matching", "all workers emit the same exchanges", nullptr},
    {"cycle", "the operations repeat with the declared period", nullptr},
    {"lifetime", "no operation reads the gradient of an earlier step", nullptr},
    {"rest", "the shares of the parameters add up to 1", nullptr},
    {"mass", "no push-sum weight is lost", nullptr},
    {"direction", "the model moves against the gradient", nullptr},
    {"scale", "equal gradients move the workers no further than one worker", nullptr},
    {"still", "without gradients, equal models do not change", test_still},
    {"mean", "without gradients, different models keep their mean", test_mean},
    {"downhill", "all workers approach the optimum", test_downhill},
    {"exact", "all workers are bitwise identical after each step", test_exact},
    {"orders", "20 random orders and bucket sizes are bitwise identical", test_orders},
    {"restart", "a restart after every step is bitwise identical", test_restart},
};

enum status verify_method(const struct method_plan *plan, const char *exceptions[METHOD_CHECKS])
{
    for (int i = 0; i < METHOD_CHECKS; i++) {
        const struct method_check *check = &method_checks[i];
        enum status status = STATUS_OK;
        exceptions[i] = nullptr;
        if (check->test == nullptr) {
            if (plan->method->needs_equal_starts && strcmp(check->name, "mass") == 0)
                exceptions[i] = NEEDS_EQUAL_STARTS;
        } else if (plan->gathering != nullptr) {
            exceptions[i] = "this toy has fixed partners";
        } else if (plan->layout.workers > VERIFY_TOY_WORKERS) {
            exceptions[i] = "the toy has up to " TEXT(VERIFY_TOY_WORKERS) " workers";
        } else if (plan->cycle.start + plan->cycle.period > VERIFY_TOY_STEPS) {
            exceptions[i] = "the warm-up and the period exceed " TEXT(VERIFY_TOY_STEPS) " steps";
        } else {
            status = check->test(plan, &exceptions[i]);
        }
        if (status < 0)
            return fail_context(status, "%s: check \"%s\" fails", plan->method->name, check->name);
    }
    return STATUS_OK;
}
