/* plan_examine.c - walks over a method's warm-up and two periods without data, to derive facts and to check rules.
 *
 * The walk assumes that all workers hold the same values as worker 0. An exchange then changes nothing, so the walk
 * needs only a few numbers for any team size. Its gradients do not depend on the parameters. Therefore a large learning
 * rate or momentum cannot make a check fail. */
#include <math.h>
#include <string.h>

#include "algos/plan/plan.h"

enum {
    COMPARED_RANKS = 32,  /* besides rank 0; a larger team is sampled */
    COMPARED_STEPS = 256, /* After so many steps of the warm-up or the cycle, only the ends of periods are compared. */
    CYCLE_STEPS = 1024    /* An undeclared period is found if it is shorter than this. */
};
constexpr double TOLERANCE = 1e-9;
constexpr double RATE = 0.125;
constexpr double SGD_MOMENTUM = 0.5;

/* One element of each vector, in two runs. */
struct element {
    double
        level[MAX_VECTORS]; /* The parameters start as 1 and all gradients are 0. This is also the push-sum weight. */
    double shift[MAX_VECTORS]; /* The change that a gradient of -1 in a single step causes. */
    double mass;               /* the weight that the latest emit_debias() divided by */
};

struct sketch {
    struct element team, alone;
    uint64_t pushed;            /* the step with the gradient of -1 */
    uint64_t same[MAX_VECTORS]; /* bit f is set if fragment f is equal on all workers */
    bool ranks_differ;          /* Some worker has emitted other acts than worker 0. */
};

static enum status refuse(enum status status, const char *check, struct plan_step when)
{
    return fail_context(status, "check \"%s\" fails %s step %llu", check,
                        when.finishes ? "if training ends with" : "in", (unsigned long long)when.step - when.finishes);
}
#define REFUSE(check, when, ...) refuse(fail(STATUS_INTERNAL, __VA_ARGS__), check, when)

/* ---- comparing scripts ---- */

static const struct act *next_exchange(const struct script *script, int *next)
{
    while (*next < script->acts)
        if (script->act[(*next)++].kind == ACT_EXCHANGE)
            return &script->act[*next - 1];
    return nullptr;
}

static bool exchanges_match(const struct script *a, const struct script *b)
{
    for (int i = 0, k = 0; i < a->acts || k < b->acts;)
        if (!acts_equal(next_exchange(a, &i), next_exchange(b, &k)))
            return false;
    return true;
}

/* The call in between disturbs any hidden state. It also finds divisions by a learning rate of 0. */
static enum status check_pure(const struct method_plan *plan, struct plan_step when, const struct script *first)
{
    struct script again;
    for (int repeat = 0; repeat < 2; repeat++) {
        if (repeat > 0)
            TRY(plan_script(plan, 0, (struct plan_step){.step = when.step, .finishes = when.finishes}, &again));
        TRY(plan_script(plan, 0, when, &again));
        if (!scripts_equal(first, &again))
            return REFUSE("pure", when, "two calls emit different acts: use nothing but struct moment");
    }
    return STATUS_OK;
}

static enum status check_matching(const struct method_plan *plan, struct plan_step when, const struct script *first,
                                  struct sketch *sketch)
{
    const int workers = plan->layout.workers;
    struct script other;
    for (int i = 1; i < workers && i <= COMPARED_RANKS; i++) {
        const int rank = i % 2 == 1 ? (i + 1) / 2 : workers - i / 2; /* the first and the last ranks */
        TRY(plan_script(plan, rank, when, &other));
        if (!exchanges_match(first, &other))
            return REFUSE("matching", when,
                          "workers 0 and %d emit different exchanges: let only factors depend on the rank", rank);
        sketch->ranks_differ |= !scripts_equal(first, &other);
    }
    return STATUS_OK;
}

/* List a step's acts without their turns and factors. */
static enum status outline(const struct method_plan *plan, uint64_t step, struct script *script)
{
    TRY(plan_script(plan, 0, (struct plan_step){.step = step, .rate = RATE}, script));
    for (struct act *act = script->act; act < script->act + script->acts; act++) {
        act->turn = 0;
        for (int k = 0; k < act->terms; k++)
            act->term[k].factor = 1;
    }
    return STATUS_OK;
}

/* The facts are derived from two periods, so they are wrong if the declared cycle is. */
static enum status check_cycle(const struct method_plan *plan)
{
    struct script early, late;
    for (uint64_t step = plan->cycle.start; step < plan->cycle.start + CYCLE_STEPS; step++) {
        const struct plan_step later = {.step = step + plan->cycle.period};
        TRY(outline(plan, step, &early));
        TRY(outline(plan, later.step, &late));
        if (!scripts_equal(&early, &late))
            return REFUSE("cycle", later, "the acts differ from those of step %llu: set the cycle in setup()",
                          (unsigned long long)step);
    }
    return STATUS_OK;
}

static enum status check_lifetime(const struct script *script, struct plan_step when)
{
    for (const struct act *act = script->act; act < script->act + script->acts; act++) {
        for (int k = 0; k < act->terms; k++)
            if (act->term[k].vector == GRADIENT)
                return REFUSE("lifetime", when, "an act reads an earlier step's GRADIENT: copy it to an own vector");
        if (act->vector == GRADIENT || act->sent == GRADIENT)
            break;
    }
    return STATUS_OK;
}

/* ---- following values ---- */

static void follow_value(double *value, const struct act *act, double gradient, double mass)
{
    double sum = 0;
    for (int k = 0; k < act->terms; k++)
        sum += act->term[k].factor * value[act->term[k].vector];
    if (act->kind == ACT_PASS) {
        value[GRADIENT] = gradient;
    } else if (act->kind == ACT_UPDATE) {
        value[MOMENTUM] = SGD_MOMENTUM * value[MOMENTUM] + sum;
        value[act->vector] -= RATE * value[MOMENTUM];
    } else if (act->kind == ACT_COMBINE) {
        value[act->vector] = act->debiases ? sum / mass : sum;
    } else if (act->sent != NO_VECTOR) {
        value[act->sent] = sum;
    }
}

static void follow_element(struct element *element, const struct act *act, bool pushed)
{
    if (act->fragment != 0)
        return;
    if (act->debiases)
        element->mass = element->level[act->term[0].vector];
    follow_value(element->level, act, 0, element->mass);
    follow_value(element->shift, act, pushed ? -1 : 0, element->mass);
}

static void follow_equality(const struct method_plan *plan, struct sketch *sketch, const struct act *act, bool alike)
{
    const uint64_t part = act->fragments > 1 ? UINT64_C(1) << act->fragment : UINT64_MAX;
    uint64_t *same = sketch->same, result = alike && act->kind != ACT_PASS ? UINT64_MAX : 0;
    for (int k = 0; k < act->terms; k++)
        result &= same[act->term[k].vector];
    if (act->kind == ACT_UPDATE) {
        result &= same[act->vector] & same[MOMENTUM] & same[SQUARES];
        same[MOMENTUM] = result;
        if (!act->predicts) /* An optimizer that may predict has no squares. */
            same[SQUARES] = result;
    }
    if (act->kind == ACT_EXCHANGE)
        result = plan_carrier(plan, act->by)->averages ? UINT64_MAX : 0;
    if (act->sent != NO_VECTOR)
        same[act->sent] &= ~part;
    same[act->vector] = (same[act->vector] & ~part) | (result & part);
}

static enum status check_values(const struct method_plan *plan, const struct sketch *sketch, struct plan_step when)
{
    const double level = sketch->team.level[PARAMETERS];
    const double shift = sketch->team.shift[PARAMETERS], alone = sketch->alone.shift[PARAMETERS];
    if (!(fabs(level - 1) <= TOLERANCE))
        return REFUSE("rest", when,
                      "zero gradients multiply the parameters by %g: look for a lost share, a missing weight, or a sum "
                      "in place of a mean",
                      level);
    if (!when.finishes) /* A part of the model may be in flight. */
        return STATUS_OK;
    if (!plan->method->needs_equal_starts && fabs(sketch->team.mass - 1) > TOLERANCE)
        return REFUSE("mass", when, "the push-sum weights average %g instead of 1: keep or send each share once",
                      sketch->team.mass);
    if (when.step - sketch->pushed > plan->cycle.period) /* A second outer step may overshoot. */
        return STATUS_OK;
    if (shift < -TOLERANCE)
        return REFUSE("direction", when, "the parameters move up the gradient: check the signs");
    if (shift > fabs(alone) + TOLERANCE)
        return REFUSE("scale", when,
                      "%d workers with equal gradients move %g times as far as one worker: use a mean, not a sum",
                      plan->layout.workers, shift / alone);
    return STATUS_OK;
}

/* ---- the walk ---- */

static void note_vector(struct method_facts *facts, int vector)
{
    facts->uses_squares |= vector == SQUARES;
    if (vector > facts->last_vector)
        facts->last_vector = vector;
}

static enum status note_pass(struct method_plan *plan, int vector, uint64_t step)
{
    if (step == 0)
        plan->facts.pass_vector = vector;
    if (vector != plan->facts.pass_vector || !plan_starts_as_parameters(plan, vector))
        return fail(STATUS_INTERNAL, "emit_pass_at() needs one vector for all steps, which starts as the parameters");
    if (vector != PARAMETERS && plan->gathering != nullptr)
        return fail(STATUS_INTERNAL, "emit_pass_at() cannot be combined with a partner selection rule");
    return STATUS_OK;
}

static enum status note_facts(struct method_plan *plan, const struct sketch *sketch, const struct act *act,
                              uint64_t step)
{
    struct method_facts *facts = &plan->facts;
    if (act->fragments > 1 && facts->fragments > 1 && act->fragments != facts->fragments)
        return fail(STATUS_INTERNAL, "acts cut the model into both %u and %u fragments: use one count",
                    facts->fragments, act->fragments);
    if (act->fragments > 1)
        facts->fragments = act->fragments;
    if (act->kind == ACT_PASS)
        TRY(note_pass(plan, act->term[0].vector, step));
    facts->predicts |= act->predicts;
    facts->weighted |= act->debiases;
    for (int k = 0; k < act->terms; k++)
        note_vector(facts, act->term[k].vector);
    note_vector(facts, act->vector);
    note_vector(facts, act->sent);
    if (act->kind != ACT_EXCHANGE)
        return STATUS_OK;
    struct carrier *carrier = &plan->carrier[plan_carrier(plan, act->by) - plan->carrier];
    carrier->used = true;
    carrier->after_warmup |= step >= plan->cycle.start;
    facts->uses_latest |= act->latest;
    facts->mixes |= carrier->mixing != nullptr;
    facts->averages |= carrier->mixing == nullptr;
    if (act->fragment != 0 || act->latest) /* The sketch follows only the first fragment. */
        return STATUS_OK;
    const bool is_model = fabs(sketch->team.level[act->vector]) > TOLERANCE;
    *(is_model ? &carrier->models : &carrier->others) |= 1U << act->vector;
    if (is_model)
        carrier->level[act->vector] = sketch->team.level[act->vector];
    facts->sends_models |= is_model && act->sent == NO_VECTOR;
    return STATUS_OK;
}

static bool is_compared(struct cycle cycle, uint64_t step)
{
    if (step < cycle.start)
        return step < COMPARED_STEPS;
    return step - cycle.start < COMPARED_STEPS || (step + 1 - cycle.start) % cycle.period < 2;
}

static enum status examine_step(struct method_plan *plan, const struct method_plan *alone, struct plan_step when,
                                struct sketch *sketch)
{
    struct script script;
    int exchanges = 0;
    TRY(plan_script(plan, 0, when, &script));
    TRY(check_lifetime(&script, when));
    if (is_compared(plan->cycle, when.step)) {
        TRY(check_pure(plan, when, &script));
        TRY(check_matching(plan, when, &script, sketch));
    }
    for (const struct act *act = script.act; act < script.act + script.acts; act++) {
        TRY(note_facts(plan, sketch, act, when.step));
        follow_element(&sketch->team, act, when.step == sketch->pushed);
        follow_equality(plan, sketch, act, !sketch->ranks_differ);
        plan->facts.replicated &= sketch->same[MOMENTUM] == UINT64_MAX;
        exchanges += act->kind == ACT_EXCHANGE;
    }
    if (exchanges > plan->facts.exchanges)
        plan->facts.exchanges = exchanges;
    for (int v = 0; v < plan->vectors; v++)
        plan->facts.replicated &= v == GRADIENT || sketch->same[v] == UINT64_MAX;
    plan->facts.exact &= sketch->same[PARAMETERS] == UINT64_MAX;
    TRY(plan_script(alone, 0, when, &script));
    for (int i = 0; i < script.acts; i++)
        follow_element(&sketch->alone, &script.act[i], when.step == sketch->pushed);
    return check_values(plan, sketch, when);
}

/* The warm-up and the cycle have different acts, so each gets its own gradient of -1. */
static void push(struct sketch *sketch, uint64_t step)
{
    sketch->pushed = step;
    memset(sketch->team.shift, 0, sizeof sketch->team.shift);
    memset(sketch->alone.shift, 0, sizeof sketch->alone.shift);
}

static enum status walk(struct method_plan *plan, const struct method_plan *alone)
{
    struct sketch sketch = {.team.mass = 1};
    for (int v = 0; v < plan->vectors; v++) {
        sketch.team.level[v] = sketch.alone.level[v] = plan_starts_as_parameters(plan, v);
        sketch.same[v] = UINT64_MAX;
    }
    for (uint64_t step = 0; step < plan->cycle.start + 2 * plan->cycle.period + 2; step++) {
        if (step == plan->cycle.start)
            push(&sketch, step);
        TRY(examine_step(plan, alone, (struct plan_step){.step = step, .rate = RATE}, &sketch));
        struct sketch ended = sketch; /* Training can end after any step. */
        TRY(examine_step(plan, alone, (struct plan_step){.step = step + 1, .rate = RATE, .finishes = true}, &ended));
    }
    return STATUS_OK;
}

enum status plan_examine(struct method_plan *plan)
{
    struct method_plan alone = *plan; /* borrows the options */
    alone.layout.workers = 1;
    for (int i = 0; i < alone.carriers; i++)
        alone.carrier[i].mixing = nullptr;
    plan->facts = (struct method_facts){.exact = true, .replicated = true, .fragments = 1};
    TRY(walk(plan, &alone));
    TRY(check_cycle(&alone));
    if (plan->facts.weighted && plan->facts.fragments > 1)
        return fail(STATUS_INTERNAL, "emit_debias() cannot be combined with fragments");
    const unsigned needs =
        plan->method->graph_needs | GRAPH_COLUMN_STOCHASTIC | (plan->facts.weighted ? 0U : GRAPH_ROW_STOCHASTIC);
    for (int i = 0; i < plan->carriers; i++)
        if (plan->carrier[i].mixing != nullptr)
            TRY(mixing_require(plan->carrier[i].mixing, needs));
    return STATUS_OK;
}
