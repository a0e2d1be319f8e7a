/* explain_method.c - prints acts as equations. To find what hides an exchange, it stalls that exchange in an agenda. */
#include "algos/explain/explain_method.h"

#include <math.h>
#include <string.h>

#include "algos/plan/agenda.h"

enum { VALUE_COLUMN = 13, SHOWN_GROUPS = 16 };
constexpr double RATE = 0.1;

/* ---- overlap ---- */

/* A run of one worker in which one exchange never finishes. */
struct stall {
    uint64_t step, number; /* the exchange */
    size_t buckets;
    size_t passed;  /* buckets that backward passes have finished */
    size_t started; /* `passed` when the exchange started */
};

static void run_until_stalled(struct agenda *agenda, struct stall *stall)
{
    struct act_task task, pass = {};
    for (size_t left = 0;; left--, stall->passed++) {
        while (agenda_next(agenda, &task)) {
            if (task.act.kind == ACT_PASS) {
                pass = task;
                left = stall->buckets;
            } else if (task.act.kind != ACT_EXCHANGE || task.when.step != stall->step || task.number != stall->number) {
                agenda_done(agenda, &task);
            } else if (stall->passed < stall->started) {
                stall->started = stall->passed;
            }
        }
        if (left == 0)
            return;
        agenda_done(agenda, &pass);
    }
}

static enum status stall_exchange(const struct method_plan *plan, struct stall *stall)
{
    struct method_plan unweighted = *plan; /* Weights do not affect the order, and this run does not begin at step 0. */
    struct bucket bucket[2 * MAX_FRAGMENTS];
    struct agenda *agenda;
    enum status status = STATUS_OK;
    unweighted.facts.weighted = false;
    for (size_t b = 0; b < stall->buckets; b++)
        bucket[b] = (struct bucket){.fragment = (uint32_t)(b / 2)};
    TRY(agenda_create(&(struct agenda_request){.plan = &unweighted, .bucket = bucket, .buckets = stall->buckets},
                      &agenda));
    for (uint64_t k = 0; k <= 2 * plan->cycle.period + 2 && agenda_step_is_over(agenda); k++) {
        TRY_TO(done, agenda_add(agenda, (struct plan_step){.step = stall->step + k, .rate = RATE}));
        run_until_stalled(agenda, stall);
    }
done:
    agenda_destroy(agenda);
    return status;
}

static enum status add_overlap(const struct method_plan *plan, uint64_t step, uint64_t number, struct text *text)
{
    struct stall stall = {
        .step = step, .number = number, .buckets = 2 * (size_t)plan->facts.fragments, .started = SIZE_MAX};
    TRY(stall_exchange(plan, &stall));
    const size_t passes = stall.passed / stall.buckets;
    text_add(text, "        overlapped with ");
    if (stall.started >= stall.passed)
        text_add(text, "nothing");
    else
        text_add(text, stall.started == 0 ? "forward and backward" : "the rest of backward");
    if (passes == 2)
        text_add(text, ", and the next step");
    if (passes > 2)
        text_addf(text, ", and the next %zu steps", passes - 1);
    text_add(text, "\n");
    return STATUS_OK;
}

/* ---- acts ---- */

static void add_sum(const struct method_plan *plan, const struct act *act, struct text *text)
{
    for (int k = 0; k < act->terms; k++) {
        const double factor = act->term[k].factor;
        if (k > 0)
            text_add(text, factor < 0 ? " - " : " + ");
        else if (factor < 0)
            text_add(text, "-");
        if (fabs(factor) != 1) {
            text_add_real(text, fabs(factor), 4);
            text_add(text, " ");
        }
        text_add(text, plan_vector_name(plan, act->term[k].vector));
    }
    text_add(text, act->debiases ? " / its push-sum weight" : "");
    text_add(text, act->centring != CENTRING_NONE && plan->facts.weighted ? " * the push-sum weight" : "");
}

static void add_act(const struct method_plan *plan, const struct act *act, struct text *text)
{
    const char *to = plan_vector_name(plan, act->vector), *from = plan_vector_name(plan, act->term[0].vector);
    text_add(text, "    ");
    if (act->fragments > 1)
        text_addf(text, "fragment %u: ", act->fragment);
    if (act->sent != NO_VECTOR) {
        from = plan_vector_name(plan, act->sent);
        text_addf(text, "%s = compress(%s), ", from, to);
    }
    text_addf(text, "%s = ", to);
    if (act->kind == ACT_PASS)
        text_addf(text, "forward_backward(%s)", from);
    else if (act->kind == ACT_UPDATE)
        text_addf(text, "optimizer(%s, %s)", to, from);
    else if (act->kind == ACT_COMBINE)
        add_sum(plan, act, text);
    else if (act->latest)
        text_addf(text, "latest(%s) by %s", from, option_text(&plan->spec.options, act->by));
    else
        text_addf(text, "%s(%s) by %s", plan_carrier(plan, act->by)->mixing != nullptr ? "mix" : "mean", from,
                  option_text(&plan->spec.options, act->by));
    text_add(text, "\n");
}

/* True if `step` has the acts of `script`, except for the turns. */
static bool has_acts(const struct method_plan *plan, uint64_t step, const struct script *script)
{
    struct script other;
    if (plan_script(plan, 0, (struct plan_step){.step = step, .rate = RATE}, &other) < 0)
        return false; /* The step then begins a group, which reports the error. */
    for (int i = 0; i < other.acts && i < script->acts; i++)
        other.act[i].turn = script->act[i].turn;
    return scripts_equal(script, &other);
}

/* Append the steps from begin[group] on that have equal acts, and set begin[group + 1] to the step after them. */
static enum status add_group(const struct method_plan *plan, uint64_t *begin, int group, struct text *text)
{
    const unsigned long long first = begin[group];
    unsigned long long last = first;
    struct script script;
    uint64_t exchanges = 0;
    TRY(plan_script(plan, 0, (struct plan_step){.step = first, .rate = RATE}, &script));
    while (last + 1 < plan->cycle.start + plan->cycle.period && has_acts(plan, last + 1, &script))
        last++;
    begin[group + 1] = last + 1;
    text_addf(text, last > first ? "steps %llu to %llu" : "step %llu", first, last);
    for (int earlier = 0; earlier < group; earlier++) {
        if (has_acts(plan, begin[earlier], &script)) {
            text_addf(text, ": like step %llu\n", (unsigned long long)begin[earlier]);
            return STATUS_OK;
        }
    }
    text_add(text, "\n");
    for (int i = 0; i < script.acts; i++) {
        add_act(plan, &script.act[i], text);
        if (script.act[i].kind == ACT_EXCHANGE && plan->gathering == nullptr)
            TRY(add_overlap(plan, first, exchanges++, text));
    }
    return STATUS_OK;
}

static enum status add_acts(const struct method_plan *plan, struct text *text)
{
    const uint64_t end = plan->cycle.start + plan->cycle.period;
    struct script script;
    uint64_t step = 0, begin[SHOWN_GROUPS + 1] = {};
    text_add(text, "\nOperations of worker 0 at a learning rate of 0.1. ");
    text_add(text, plan->gathering != nullptr ? "Consecutive exchanges have the same partners.\n"
                                              : "The overlap assumes buckets and no clipping.\n");
    for (int group = 0; step < end && group < SHOWN_GROUPS; step = begin[++group])
        TRY(add_group(plan, begin, group, text));
    if (step < end)
        text_addf(text, "... and %llu more step%s\n", (unsigned long long)(end - step), plural(end - step));
    text_addf(text, "then again from step %llu\n", (unsigned long long)plan->cycle.start);
    TRY(plan_script(plan, 0, (struct plan_step){.step = end + 1, .rate = RATE, .finishes = true}, &script));
    if (script.acts > 0)
        text_addf(text, "at the end, for example after step %llu\n", (unsigned long long)end);
    for (int i = 0; i < script.acts; i++)
        add_act(plan, &script.act[i], text);
    return STATUS_OK;
}

/* ---- properties ---- */

/* Append `value` after its label, wrapped, and release it. */
static void add_wrapped(const char *label, struct text *value, struct text *text)
{
    text_addf(text, "%-*s", VALUE_COLUMN, label);
    option_wrap(text, VALUE_COLUMN, text_string(value));
    text_add(text, "\n");
    text->failed |= value->failed;
    text_release(value);
}

static void add_options(const struct method_plan *plan, struct text *text)
{
    struct text line = {};
    for (const struct option *option = plan->method->options; option != nullptr && option->key != nullptr; option++) {
        const char *value = option_text(&plan->spec.options, option->key);
        if (value != nullptr)
            text_addf(&line, strchr(value, ':') != nullptr ? "%s%s=[%s]" : "%s%s=%s", line.length > 0 ? ", " : "",
                      option->key, value);
    }
    add_wrapped("options", &line, text);
}

int explain_memory(const struct method_plan *plan)
{
    return agenda_arenas(plan) - !plan->facts.uses_squares;
}

static void add_memory(const struct method_plan *plan, struct text *text)
{
    struct text line = {};
    text_addf(&line, "%d vectors", explain_memory(plan));
    for (int v = 0; v < plan->vectors; v++)
        if (v != SQUARES || plan->facts.uses_squares)
            text_addf(&line, "%s %s", v == 0 ? ":" : ",", plan_vector_name(plan, v));
    text_add(&line, agenda_arenas(plan) > plan->vectors ? ", a receive buffer" : "");
    const bool refuses_adamw = plan->method->needs_sgd || plan->facts.predicts;
    text_add(&line, plan->facts.uses_squares || refuses_adamw ? "" : "; AdamW adds one");
    add_wrapped("memory", &line, text);
}

static void add_identities(const struct method *method, struct text *text)
{
    static const char *const optimizers[] = {[ALL_OPTIMIZERS] = "with every optimizer",
                                             [LINEAR_OPTIMIZERS] = "only with SGD or Nesterov and no clipping",
                                             [SGD_ONLY] = "only with SGD and no clipping"};
    for (int k = 0; k < MAX_IDENTITIES && method->identities[k].spec != nullptr; k++) {
        const struct identity *identity = &method->identities[k];
        struct text line = {};
        text_addf(&line, "%s equals %s%s%s, %s, %s", identity->spec, identity->equals,
                  identity->one_worker ? " on one worker" : "",
                  identity->constant_rate ? " at a constant learning rate" : "",
                  identity->bitwise ? "bitwise identical" : "up to rounding", optimizers[identity->optimizers]);
        text_add(&line, method->wire != nullptr ? "; needs --wire=f32" : "");
        add_wrapped("identity", &line, text);
    }
    if (method->identities[0].spec != nullptr)
        text_add(text,
                 "             The method declares its identities. Only the suite algos.test_equations checks them.\n");
}

static void add_gathering(const struct method_plan *plan, struct text *text)
{
    const struct spec *spec = plan->gathering;
    text_addf(text, "partners     %s\n", spec->gathering->summary);
    text_addf(text, "exchanges    need %d of %d workers to arrive", plan->quorum, plan->layout.workers);
    for (const struct option *option = spec->table; option->key != nullptr; option++)
        text_addf(text, "%s %s=%s", option == spec->table ? ";" : ",", option->key,
                  option_text(&spec->options, option->key));
    text_add(text, "\n             Means use " MEETING_ALLREDUCE ", or all pairs for models in 16 bits.\n"
                   "             The final operations include all surviving workers.\n"
                   "             Times and bytes depend on the platform; chorale sim train prints them.\n");
}

static const char *conserved(const struct method_plan *plan)
{
    if (!plan_conserves_mean(plan))
        return "a model that all workers share, but not the mean of different models";
    return plan->facts.weighted ? "the mean of the workers' models, weighted by their push-sum weights"
                                : "the mean of the workers' models";
}

enum status explain_method(const struct method_plan *plan, struct text *text)
{
    text_addf(text, "method       %s\n", plan->method->summary);
    add_options(plan, text);
    text_addf(text, "models       %s\n",
              plan->facts.exact ? "equal on all workers after each step" : "can differ between workers");
    text_addf(text, "conserves    %s\n", conserved(plan));
    add_memory(plan, text);
    if (plan->gathering != nullptr)
        add_gathering(plan, text);
    else
        add_identities(plan->method, text);
    TRY(add_acts(plan, text));
    return text_check(text);
}
