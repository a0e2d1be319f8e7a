/* test_verify_method.c - every method in the catalogue passes the checks, and each check refuses a wrong method. */
#include <criterion/criterion.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "algos/explain/explain_method.h"
#include "algos/verify/verify_method.h"

#define OK(call) cr_assert_eq(call, STATUS_OK, "%s", status_message())

static enum status plan_for(const struct spec *spec, int workers, struct method_plan **plan)
{
    struct layout layout;
    OK(layout_flat(workers, &layout));
    const enum status status = plan_create(spec, &layout, 1, plan);
    layout_release(&layout);
    return status;
}

static struct method_plan *plan_of(const char *text, int workers)
{
    struct spec spec;
    struct method_plan *plan;
    OK(spec_parse(text, &spec));
    cr_assert_eq(plan_for(&spec, workers, &plan), STATUS_OK, "%s -n %d: %s", text, workers, status_message());
    spec_release(&spec);
    return plan;
}

/* ---- right methods ---- */

/* All exceptions are named here. Relay-sum weights a model by its delay, so the middle of the chain counts more. */
static bool is_exception(const struct method_plan *plan, const char *check)
{
    if (strcmp(check, "mean") == 0 || strcmp(check, "mass") == 0)
        return strcmp(plan->method->name, "relay-sum") == 0;
    if (strcmp(check, "orders") == 0 || strcmp(check, "restart") == 0)
        return plan->layout.workers > 5;
    return strcmp(check, "exact") == 0 && !plan->facts.exact;
}

static void expect_passes(const char *spec, int workers)
{
    struct method_plan *plan = plan_of(spec, workers);
    const char *exceptions[METHOD_CHECKS];
    cr_assert_eq(verify_method(plan, exceptions), STATUS_OK, "%s -n %d: %s", spec, workers, status_message());
    for (int i = 0; i < METHOD_CHECKS; i++)
        cr_expect_eq(exceptions[i] != nullptr, is_exception(plan, method_checks[i].name), "%s -n %d: %s", spec, workers,
                     method_checks[i].name);
    plan_destroy(plan);
}

Test(verify_method, every_method_passes_with_1_to_33_workers)
{
    size_t count;
    const struct method *const *methods = catalogue_methods(&count);
    for (size_t i = 0; i < count; i++) {
        cr_log_info("checking %s", methods[i]->name);
        for (int workers = 1; workers <= 33; workers++)
            expect_passes(methods[i]->name, workers);
    }
}

Test(verify_method, variants_pass)
{
    static const char *const specs[] = {"gossip:order=overlapped,final=mean",
                                        "gossip:graph=ring,period=4,warmup=7",
                                        "sgp:order=overlapped",
                                        "local:period=1",
                                        "local:period=3,late=3,warmup=2,momentum=mean",
                                        "diloco:period=7,fragments=3,late=4,keep=0.5",
                                        "diloco:period=3,fragments=2,stripes=2,late=2,keep=0.5",
                                        "diloco:period=1",
                                        "double-buffered:inner=none",
                                        "double-buffered:predict=local"};
    for (size_t i = 0; i < countof(specs); i++)
        for (int workers = 1; workers <= 7; workers += 2)
            expect_passes(specs[i], workers);
}

Test(verify_method, relay_sum_really_moves_the_mean)
{
    struct method_plan *plan = plan_of("relay-sum", 5);
    struct method undeclared = *plan->method;
    const char *exceptions[METHOD_CHECKS];
    undeclared.needs_equal_starts = false;
    plan->method = &undeclared;
    cr_expect_eq(verify_method(plan, exceptions), STATUS_INTERNAL);
    cr_expect_not_null(strstr(status_message(), "check \"mean\""), "%s", status_message());
    plan_destroy(plan);
}

Test(verify_method, extreme_options_are_not_refused_at_the_start)
{
    static const char *const rates[] = {"0", "0.001", "10"}, *const shares[] = {"0", "0.9", "1"};
    static const char *const specs[] = {"diloco:period=1",
                                        "diloco:period=4,keep=0.9",
                                        "diloco:period=4,fragments=4,late=3,keep=0.5",
                                        "diloco:period=5,fragments=2,late=1,keep=1",
                                        "slowmo:period=1",
                                        "noloco:period=1,gamma=2",
                                        "noloco:period=3,gamma=0"};
    char text[100];
    for (size_t i = 0; i < 9 * countof(specs); i++) {
        (void)snprintf(text, sizeof text, "%s,rate=%s,momentum=%s", specs[i / 9], rates[i % 3], shares[i / 3 % 3]);
        plan_destroy(plan_of(text, 3));
    }
}

/* ---- wrong methods ---- */

static enum defect {
    NO_DEFECT,
    OUTER_SIGN,
    LOST_SHARE,
    SUM_OF_PARAMETERS,
    SUM_OF_GRADIENTS,
    SUM_OF_DELTAS,
    LAST_RANK_SKIPS,
    HIDDEN_COUNTER,
    UNDECLARED_PERIOD,
    OLD_GRADIENT,
    MISSING_WEIGHT,
    LOST_WEIGHTED_SHARE,
    ONE_RANK_SHRINKS,
    ONE_RANK_IGNORES,
    ONE_RANK_CLIMBS,
} defect;

enum { X = OWN, Y, Z, WARMUP = 10, PERIOD = 4 };

static void outer_step(const struct moment *now, struct script *script)
{
    static uint64_t calls;
    if (defect == OLD_GRADIENT)
        emit_copy(script, Z, GRADIENT);
    emit_pass(script);
    if (now->step < WARMUP) {
        emit_exchange(script, GRADIENT, "inner", defect == HIDDEN_COUNTER ? calls++ : now->step);
        emit_combine(script, GRADIENT, {defect == SUM_OF_GRADIENTS ? now->workers : 1, GRADIENT});
    }
    emit_update(script, PARAMETERS, GRADIENT);
    if (now->step < WARMUP || now->step % PERIOD != 0)
        return;
    emit_combine(script, Y, {1, X}, {-1, PARAMETERS});
    if (defect != LAST_RANK_SKIPS || now->rank < now->workers - 1)
        emit_exchange(script, Y, "inner", now->step);
    emit_combine(script, Y, {defect == SUM_OF_DELTAS ? now->workers : 1, Y});
    emit_combine(script, X, {1, X}, {defect == OUTER_SIGN ? 0.7 : -0.7, Y});
    emit_copy(script, PARAMETERS, X);
}

static void lazy_gossip_step(const struct moment *now, struct script *script)
{
    const enum defect mine = now->rank == 1 ? defect : NO_DEFECT;
    const double kept = defect == LOST_SHARE || mine == ONE_RANK_SHRINKS ? 0.25 : 0.5;
    emit_pass(script);
    emit_combine(script, GRADIENT, {mine == ONE_RANK_CLIMBS ? -20 : 1, GRADIENT});
    emit_update(script, PARAMETERS, GRADIENT);
    emit_copy(script, Y, PARAMETERS);
    emit_exchange(script, Y, defect == UNDECLARED_PERIOD && now->step % 500 == 499 ? "inner" : "graph", now->step);
    if (mine != ONE_RANK_IGNORES)
        emit_combine(script, PARAMETERS, {kept, PARAMETERS},
                     {defect == SUM_OF_PARAMETERS ? 0.5 * now->workers : 0.5, Y});
}

/* Each worker keeps one half. The other half arrives a step later. */
static void push_step(const struct moment *now, struct script *script)
{
    emit_pass(script);
    emit_update(script, X, GRADIENT);
    emit_combine(script, Z, {0.5, X});
    emit_combine(script, X, {1, Z}, {defect == LOST_WEIGHTED_SHARE ? 0 : 1, Y});
    emit_copy(script, Y, Z);
    emit_exchange(script, Y, "graph", now->step);
    (defect == MISSING_WEIGHT ? emit_copy : emit_debias)(script, PARAMETERS, X);
}

static void push_finish(const struct moment *, struct script *script)
{
    emit_combine(script, X, {1, X}, {1, Y});
    emit_debias(script, PARAMETERS, X);
}

static enum status outer_setup(const struct option_values *, struct cycle *cycle)
{
    *cycle = (struct cycle){.start = WARMUP, .period = PERIOD};
    return STATUS_OK;
}

/* Run the checks at the start of training. With `toy`, these must pass, and the toy's checks follow. */
static enum status check(void (*step)(const struct moment *, struct script *), int workers, bool toy)
{
    static const struct option options[] = {
        {.key = "inner", .type = OPTION_SPEC, .default_text = "ring", .help = ""},
        {.key = "graph", .type = OPTION_GRAPH, .default_text = "ring", .help = ""},
        {.key = nullptr},
    };
    const struct method method = {.name = "suspect",
                                  .options = options,
                                  .step = step,
                                  .setup = step == outer_step ? outer_setup : nullptr,
                                  .finish = step == push_step ? push_finish : nullptr,
                                  .own = {{.name = "x", .from_parameters = true}, {.name = "y"}, {.name = "z"}}};
    const char *exceptions[METHOD_CHECKS];
    struct method_plan *plan;
    enum status status = plan_for(&(struct spec){.kind = SPEC_METHOD, .method = &method}, workers, &plan);
    if (toy) {
        OK(status);
        status = verify_method(plan, exceptions);
    }
    plan_destroy(plan);
    return status;
}

Test(verify_method, wrong_methods_are_refused_by_name)
{
    static const struct {
        void (*step)(const struct moment *, struct script *);
        const char *check;
        enum defect defect;
        bool toy;
    } cases[] = {
        {outer_step, "direction", OUTER_SIGN, false},          {outer_step, "scale", SUM_OF_GRADIENTS, false},
        {outer_step, "scale", SUM_OF_DELTAS, false},           {outer_step, "matching", LAST_RANK_SKIPS, false},
        {outer_step, "pure", HIDDEN_COUNTER, false},           {outer_step, "lifetime", OLD_GRADIENT, false},
        {lazy_gossip_step, "rest", LOST_SHARE, false},         {lazy_gossip_step, "rest", SUM_OF_PARAMETERS, false},
        {lazy_gossip_step, "cycle", UNDECLARED_PERIOD, false}, {push_step, "rest", MISSING_WEIGHT, false},
        {push_step, "mass", LOST_WEIGHTED_SHARE, false},       {lazy_gossip_step, "still", ONE_RANK_SHRINKS, true},
        {lazy_gossip_step, "mean", ONE_RANK_IGNORES, true},    {lazy_gossip_step, "downhill", ONE_RANK_CLIMBS, true},
    };
    static const int teams[] = {2, 3, 7, 16384};
    char expected[64];
    for (size_t i = 0; i < countof(cases); i++) {
        defect = NO_DEFECT;
        OK(check(cases[i].step, 7, true));
        defect = cases[i].defect;
        (void)snprintf(expected, sizeof expected, "suspect: check \"%s\" fails", cases[i].check);
        for (int k = 0; k < (cases[i].toy ? 3 : 4); k++) {
            cr_expect_eq(check(cases[i].step, teams[k], cases[i].toy), STATUS_INTERNAL, "case %zu", i);
            cr_expect_not_null(strstr(status_message(), expected), "case %zu: %s", i, status_message());
        }
    }
}

Test(verify_method, a_false_claim_of_equal_bits_is_found)
{
    struct method_plan *plan = plan_of("gossip", 5);
    const char *exceptions[METHOD_CHECKS];
    plan->facts.exact = true;
    cr_expect_eq(verify_method(plan, exceptions), STATUS_INTERNAL);
    cr_expect_not_null(strstr(status_message(), "check \"exact\""), "%s", status_message());
    plan_destroy(plan);
}

/* ---- explain ---- */

Test(explain_method, derives_acts_overlap_and_memory)
{
    static const char *const cases[][2] = {
        {"synchronous", "gradient = mean(gradient) by ring\n        overlapped with the rest of backward\n"},
        {"synchronous", "equal on all workers"},
        {"synchronous", "3 vectors: parameters, gradient, momentum; AdamW adds one\n"},
        {"double-buffered", "overlapped with the rest of backward, and the next step\n"},
        {"gossip:graph=ring", "parameters = mix(parameters) by ring\n        overlapped with the rest of backward\n"},
        {"gossip", "4 vectors"},
        {"gossip:order=overlapped", "overlapped with forward and backward\n"},
        {"sgp:order=overlapped", ", and the next step\n"},
        {"local:period=9,warmup=4", "steps 4 to 11\n"},
        {"diloco:period=12,fragments=2,late=3", ", and the next 3 steps\n"},
        {"diloco:period=12,fragments=2", "fragment 1: delta = shared - parameters\n"},
        {"diloco:period=12,fragments=2", "steps 6 to 10: like step 0\n"},
        {"relay-sum", "not the mean"},
    };
    for (size_t i = 0; i < countof(cases); i++) {
        struct method_plan *plan = plan_of(cases[i][0], 5);
        struct text text = {};
        OK(explain_method(plan, &text));
        cr_expect_not_null(strstr(text_string(&text), cases[i][1]), "%s:\n%s", cases[i][1], text_string(&text));
        text_release(&text);
        plan_destroy(plan);
    }
}
