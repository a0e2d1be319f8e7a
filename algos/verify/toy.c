/* toy.c - every worker runs its acts up to the next exchange, and then all workers perform that exchange. */
#include "algos/verify/toy.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/rng.h"

struct toy_worker {
    double *vectors;
    uint64_t updates;
    struct act *act; /* the acts of the current step */
    size_t acts, capacity, next;
};

/* ---- the problem ---- */

double toy_gradient(int rank, uint64_t step, size_t element, double x)
{
    const size_t r = (size_t)rank;
    const double curvature = 0.5 + (double)((3 * r + element) % 5) / 8;
    const double minimum = (double)((7 * r + 3 * element + r * element) % 17) / 8 - 1;
    const double noise = ((double)((5 * step + 2 * r + element) % 7) - 3) / 64;
    return curvature * (x - minimum) + noise;
}

double toy_start(size_t element)
{
    return (element % 2 == 0 ? 1 : -1) * (4 + (double)element / 7);
}

bool toy_keeps(uint64_t turn, size_t element)
{
    return rng_below(element / 2, turn, 2) == element % 2;
}

double toy_on_wire(const struct toy_run *run, const struct act *exchange, size_t element, double value)
{
    const bool compressed = run->settings.compresses && exchange->sent != NO_VECTOR && element < run->elements;
    return compressed && !toy_keeps(exchange->turn, element) ? 0 : value;
}

enum status toy_buckets(const struct toy_run *run, size_t bytes, struct bucket **buckets, size_t *count)
{
    size_t tensor[MAX_FRAGMENTS];
    for (size_t t = 0; t < MAX_FRAGMENTS; t++)
        tensor[t] = TOY_TENSOR;
    return buckets_cut(tensor, run->elements / TOY_TENSOR, bytes, run->plan->facts.fragments, buckets, count);
}

/* ---- the optimizers ---- */

static double clip_factor(double clip, const double *gradient, size_t count)
{
    double sum = 0;
    for (size_t e = 0; clip > 0 && e < count; e++)
        sum += gradient[e] * gradient[e];
    return sqrt(sum) > clip ? clip / sqrt(sum) : 1;
}

void toy_optimize(const struct toy_settings *settings, const struct toy_update *update, struct bucket part)
{
    const double scale = clip_factor(settings->clip, update->gradient + part.offset, part.count);
    const double m = settings->momentum, t = (double)update->number;
    double *x = update->parameters, *u = update->momentum, *v = update->squares;
    for (size_t e = part.offset; e < part.offset + part.count; e++) {
        const double g = scale * update->gradient[e], decay = settings->decay * x[e];
        if (settings->optimizer == TOY_ADAMW) {
            u[e] = m * u[e] + (1 - m) * g;
            v[e] = TOY_BETA2 * v[e] + (1 - TOY_BETA2) * g * g;
            const double root = sqrt(v[e] / (1 - pow(TOY_BETA2, t))) + TOY_EPSILON;
            x[e] -= update->rate * (u[e] / (1 - pow(m, t)) / root + decay);
        } else {
            u[e] = m * u[e] + (g + decay);
            x[e] -= update->rate * (settings->optimizer == TOY_NESTEROV ? g + decay + m * u[e] : u[e]);
        }
    }
}

/* ---- acts ---- */

double *toy_vector(const struct toy_run *run, int rank, int vector)
{
    return run->worker[rank].vectors + (size_t)vector * (run->elements + 1);
}

/* An act on the whole model also covers the weight. */
static struct bucket part_of(const struct toy_run *run, const struct act *act)
{
    return act->fragments > 1 ? run->fragment[act->fragment] : (struct bucket){.count = run->elements + 1};
}

static void pass(struct toy_run *run, int rank)
{
    double *gradient = toy_vector(run, rank, GRADIENT);
    for (size_t e = 0; e < run->elements; e++)
        gradient[e] =
            run->settings.gradient(rank, run->steps, e, toy_vector(run, rank, run->plan->facts.pass_vector)[e]);
    gradient[run->elements] = 0;
}

static void update(struct toy_run *run, int rank, const struct act *act, double rate)
{
    const struct toy_update operands = {.parameters = toy_vector(run, rank, act->vector),
                                        .momentum = toy_vector(run, rank, MOMENTUM),
                                        .squares = toy_vector(run, rank, SQUARES),
                                        .gradient = toy_vector(run, rank, act->term[0].vector),
                                        .rate = rate,
                                        .number = ++run->worker[rank].updates};
    toy_optimize(&run->settings, &operands, (struct bucket){.count = run->elements});
}

static void combine(struct toy_run *run, int rank, const struct act *act)
{
    const struct bucket part = part_of(run, act);
    const double scale = act->debiases ? 1 / toy_vector(run, rank, act->term[0].vector)[run->elements] : 1;
    double *to = toy_vector(run, rank, act->vector);
    for (size_t e = part.offset; e < part.offset + part.count; e++) {
        double sum = 0;
        for (int k = 0; k < act->terms; k++)
            sum += act->term[k].factor * toy_vector(run, rank, act->term[k].vector)[e];
        to[e] = scale * sum;
    }
    if (act->debiases)
        to[run->elements] = 1;
}

static void exchange(struct toy_run *run, const struct act *act)
{
    const struct bucket part = part_of(run, act);
    const int workers = run->plan->layout.workers;
    for (size_t e = part.offset; e < part.offset + part.count; e++) {
        for (int r = 0; r < workers; r++)
            run->from[r] = toy_on_wire(run, act, e, toy_vector(run, r, act->vector)[e]);
        plan_apply(run->plan, act, run->from, run->to);
        for (int r = 0; r < workers; r++) {
            toy_vector(run, r, act->vector)[e] = run->to[r];
            if (act->sent != NO_VECTOR)
                toy_vector(run, r, act->sent)[e] = run->from[r];
        }
    }
}

/* Run a worker's local acts. Return the exchange that follows them, or NULL at the end of the step. */
static const struct act *run_until_exchange(struct toy_run *run, int rank, double rate)
{
    struct toy_worker *worker = &run->worker[rank];
    while (worker->next < worker->acts) {
        const struct act *act = &worker->act[worker->next++];
        if (act->kind == ACT_EXCHANGE)
            return act;
        if (act->kind == ACT_PASS)
            pass(run, rank);
        else if (act->kind == ACT_UPDATE)
            update(run, rank, act, rate);
        else
            combine(run, rank, act);
    }
    return nullptr;
}

static enum status load_acts(struct toy_run *run, int rank, struct plan_step when)
{
    struct toy_worker *worker = &run->worker[rank];
    struct script script;
    TRY(plan_script(run->plan, rank, when, &script));
    TRY(GROW_IN(&run->memory, worker->act, worker->capacity, (size_t)script.acts));
    worker->acts = worker->next = 0;
    for (int i = 0; i < script.acts; i++) {
        if (script.act[i].fragments > 1 && script.act[i].fragments != run->plan->facts.fragments)
            return fail(STATUS_INTERNAL, "the number of fragments changes during training");
        worker->act[worker->acts++] = script.act[i];
    }
    return STATUS_OK;
}

static enum status run_acts(struct toy_run *run, struct plan_step when)
{
    const int workers = run->plan->layout.workers;
    for (int r = 0; r < workers; r++)
        TRY(load_acts(run, r, when));
    for (;;) {
        const struct act *first = run_until_exchange(run, 0, when.rate);
        for (int r = 1; r < workers; r++)
            if (!acts_equal(first, run_until_exchange(run, r, when.rate)))
                return fail(STATUS_INTERNAL, "workers 0 and %d emit different exchanges in step %llu", r,
                            (unsigned long long)when.step);
        if (first == nullptr)
            return STATUS_OK;
        exchange(run, first);
    }
}

enum status toy_step(struct toy_run *run, double rate)
{
    TRY(run_acts(run, (struct plan_step){.step = run->steps, .rate = rate}));
    run->steps++;
    return STATUS_OK;
}

enum status toy_finish(struct toy_run *run, double rate)
{
    return run_acts(run, (struct plan_step){.step = run->steps, .rate = rate, .finishes = true});
}

/* ---- create, destroy ---- */

void toy_set_start(struct toy_run *run, int rank, const double *parameters)
{
    for (int v = 0; v < run->plan->vectors; v++) {
        if (!plan_starts_as_parameters(run->plan, v))
            continue;
        memmove(toy_vector(run, rank, v), parameters, run->elements * sizeof *parameters);
        toy_vector(run, rank, v)[run->elements] = 1;
    }
}

static enum status allocate(struct toy_run *run)
{
    const size_t workers = (size_t)run->plan->layout.workers;
    double start[TOY_MAX_ELEMENTS];
    size_t fragments;
    for (size_t e = 0; e < TOY_MAX_ELEMENTS; e++)
        start[e] = toy_start(e);
    TRY(NEW_IN(&run->memory, run->worker, workers));
    TRY(NEW_IN(&run->memory, run->from, workers));
    TRY(NEW_IN(&run->memory, run->to, workers));
    for (size_t r = 0; r < workers; r++) {
        TRY(NEW_IN(&run->memory, run->worker[r].vectors, (size_t)run->plan->vectors * (run->elements + 1)));
        toy_set_start(run, (int)r, start);
    }
    return toy_buckets(run, BUCKET_WHOLE, &run->fragment, &fragments);
}

enum status toy_create(const struct method_plan *plan, const struct toy_settings *settings, struct toy_run **out)
{
    const size_t needed = (size_t)TOY_TENSOR * plan->facts.fragments;
    TRY(NEW(*out, 1));
    struct toy_run *run = *out;
    *run = (struct toy_run){.plan = plan, .settings = *settings};
    run->elements = needed > TOY_ELEMENTS ? needed : TOY_ELEMENTS;
    if (settings->gradient == nullptr)
        run->settings.gradient = toy_gradient;
    const enum status status = allocate(run);
    if (status < 0) {
        toy_destroy(run);
        *out = nullptr;
    }
    return status;
}

void toy_destroy(struct toy_run *run)
{
    if (run == nullptr)
        return;
    free(run->fragment);
    region_release(&run->memory);
    free(run);
}
