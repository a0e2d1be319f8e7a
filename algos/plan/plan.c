/* plan.c - sets up a method's carriers, and validates the acts that the method emits. */
#include "algos/plan/plan.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/interpreter/paging.h"
#include "algos/plan/plan_wire.h"
#include "algos/plan/spec_shape.h"

/* ---- carriers ---- */

static enum status unsuitable_gathering(const struct gathering *gathering)
{
    struct text names = {};
    size_t count;
    const struct method *const *methods = catalogue_methods(&count);
    for (size_t i = 0; i < count; i++)
        if ((methods[i]->gatherings & gathering->style) != 0)
            text_addf(&names, "%s%s", names.length > 0 ? ", " : "", methods[i]->name);
    (void)fail(STATUS_REFUSED,
               "its equations do not hold under the partner selection rule %s: use a method that supports it (%s)",
               gathering->name, text_string(&names));
    text_release(&names);
    return STATUS_REFUSED;
}

static enum status add_gathering(struct method_plan *plan, struct carrier *carrier)
{
    const struct gathering *gathering = carrier->gathering.gathering;
    const int workers = plan->layout.workers;
    if ((plan->method->gatherings & gathering->style) == 0)
        return unsuitable_gathering(gathering);
    if (carrier != plan->carrier)
        return fail(STATUS_REFUSED,
                    "%s=%s: only the main exchange can use a partner selection rule: set it with %s=", carrier->key,
                    gathering->name, plan->carrier[0].key);
    plan->gathering = &carrier->gathering;
    plan->quorum = gathering->quorum != nullptr ? gathering->quorum(&carrier->gathering.options, workers) : 1;
    plan->lockstep = plan->quorum == workers;
    if (plan->quorum > workers)
        return fail(STATUS_REFUSED, "a quorum of %d cannot be reached: the run has %d worker%s: use a smaller quorum",
                    plan->quorum, workers, plural((size_t)workers));
    return spec_parse(MEETING_ALLREDUCE, &carrier->allreduce);
}

/* Workers come to a meeting from different steps. So every meeting of a method must have the same meaning. */
static enum status check_gathering(const struct method_plan *plan)
{
    const char *name = plan->gathering->gathering->name;
    if (plan->facts.fragments > 1)
        return fail(STATUS_REFUSED, "%s cannot exchange fragments: members may be at different ones: use fragments=1",
                    name);
    if (plan->cycle.start > 0)
        return fail(
            STATUS_REFUSED,
            "%s allows no warm-up and no delayed results: members may be at different steps: remove warmup= or late=",
            name);
    if (plan->facts.weighted || plan->method->wire != nullptr)
        return fail(STATUS_REFUSED, "%s carries no push-sum weights or compressed exchanges: use fixed partners", name);
    for (int i = 1; i < plan->carriers; i++)
        if (plan->carrier[i].used || option_given(&plan->spec.options, plan->carrier[i].key))
            return fail(
                STATUS_REFUSED,
                "%s cannot be combined with exchanges by %s: they need all workers at one step: remove %s= and period=",
                name, plan->carrier[i].key, plan->carrier[i].key);
    return STATUS_OK;
}

/* `external` is NULL, or the library that replaces the option's algorithm. */
static enum status add_carrier(struct method_plan *plan, const struct option *option, const struct spec *external)
{
    const struct shape_request request = {.layout = &plan->layout,
                                          .options = &plan->spec.options,
                                          .attachments = plan->spec.attachments,
                                          .seed = plan->seed};
    if (plan->carriers == MAX_CARRIERS)
        return fail(STATUS_INTERNAL, "more than %d options name an algorithm or a graph", MAX_CARRIERS);
    struct carrier *carrier = &plan->carrier[plan->carriers++];
    carrier->key = option->key;
    TRY(spec_nested(&request, option->key, &carrier->gathering));
    if (carrier->gathering.kind == SPEC_GATHERING)
        return add_gathering(plan, carrier);
    spec_release(&carrier->gathering);
    if (option->type == OPTION_GRAPH)
        return mixing_create(&request, option->key, &carrier->mixing);
    TRY(external != nullptr ? spec_copy(external, &carrier->allreduce)
                            : spec_nested(&request, option->key, &carrier->allreduce));
    carrier->averages = spec_is_exact(&carrier->allreduce);
    return STATUS_OK;
}

const struct carrier *plan_carrier(const struct method_plan *plan, const char *by)
{
    for (int i = 0; by != nullptr && i < plan->carriers; i++)
        if (strcmp(plan->carrier[i].key, by) == 0)
            return &plan->carrier[i];
    return nullptr;
}

static enum status allreduce_shape(const struct method_plan *plan, const struct act *exchange,
                                   const struct shape_request *request, struct shape **shape)
{
    const struct carrier *carrier = plan_carrier(plan, exchange->by);
    if (!plan->keeps_links || (carrier->models >> exchange->vector & 1) == 0)
        return spec_shape_paged(&carrier->allreduce, request, (struct page_rules){plan->page, plan->most_roundings},
                                shape);
    TRY(spec_shape_for(&carrier->allreduce, request, shape));
    (*shape)->page = 1;
    return STATUS_OK;
}

enum status plan_shape(const struct method_plan *plan, const struct act *exchange, size_t count, struct shape **shape)
{
    const struct carrier *carrier = plan_carrier(plan, exchange->by);
    const struct shape_request request = {.layout = &plan->layout, .count = count};
    if (plan->gathering != nullptr && plan->spares_weights)
        return mixing_spared_mean(plan->layout.workers, shape);
    if (carrier->mixing == nullptr)
        return allreduce_shape(plan, exchange, &request, shape);
    TRY(mixing_schedule(carrier->mixing, exchange->turn, shape));
    if (plan_keeps_links(plan, exchange)) {
        (*shape)->page = 1;
        if (paging_applies(plan->page, &plan->layout, count))
            TRY(shape_keep_if(mixing_keep_links(*shape, &plan->layout, plan->page, exchange->is_fresh), shape));
    }
    if (plan->method->accumulates_errors)
        mixing_round_weights(*shape);
    if (plan_spares_in_graph(plan, exchange))
        mixing_spare_weights(*shape);
    return STATUS_OK;
}

uint64_t carrier_phase(const struct carrier *carrier, uint64_t turn)
{
    const uint64_t period = carrier->mixing != nullptr ? mixing_period(carrier->mixing) : 1;
    return period > 0 ? turn % period : turn;
}

void plan_apply(const struct method_plan *plan, const struct act *exchange, const double *from, double *to)
{
    const struct carrier *carrier = plan_carrier(plan, exchange->by);
    const int workers = plan->layout.workers;
    double sum = 0;
    if (carrier->mixing != nullptr) {
        mixing_apply(carrier->mixing, exchange->turn, from, to);
        return;
    }
    for (int r = 0; r < workers; r++)
        sum += from[r];
    for (int r = 0; r < workers; r++)
        to[r] = carrier->averages ? sum / workers : from[r];
}

int moment_reference(const struct moment *now)
{
    return now->plan->spares_weights ? now->plan->reference : NO_VECTOR;
}

const struct node_order *plan_graph_order(const struct method_plan *plan)
{
    for (int i = 0; i < plan->carriers; i++)
        if (plan->carrier[i].mixing != nullptr)
            return mixing_order(plan->carrier[i].mixing);
    return nullptr;
}

double moment_share(const struct moment *now, const char *by, uint64_t turn)
{
    const struct carrier *carrier = plan_carrier(now->plan, by);
    if (carrier == nullptr)
        return (double)NAN; /* plan_script() reports the factor */
    if (carrier->mixing != nullptr)
        return mixing_share(carrier->mixing, node_order_rank(plan_graph_order(now->plan), now->rank), turn);
    return carrier->averages ? 1.0 / now->workers : 1;
}

/* ---- vectors and scripts ---- */

const char *plan_vector_name(const struct method_plan *plan, int vector)
{
    static const char *const names[OWN] = {"parameters", "gradient", "momentum", "squares"};
    if (vector == plan->reference)
        return "reference";
    return vector < OWN ? names[vector] : plan->method->own[vector - OWN].name;
}

bool plan_starts_as_parameters(const struct method_plan *plan, int vector)
{
    if (vector == PARAMETERS || vector == plan->reference)
        return true;
    return vector >= OWN && plan->method->own[vector - OWN].from_parameters;
}

int plan_own_vectors(const struct method_plan *plan)
{
    return plan->vectors - OWN - (plan->reference != NO_VECTOR);
}

void plan_tolerate(struct method_plan *plan)
{
    plan->tolerant = true;
    plan->lockstep = false;
}

int plan_quorum(const struct method_plan *plan, int living)
{
    const struct gathering *gathering = plan->gathering->gathering;
    if (!plan->tolerant || gathering->quorum == nullptr)
        return plan->quorum;
    const int quorum = gathering->quorum(&plan->gathering->options, living);
    return quorum < living ? quorum : living;
}

/* With a gathering, workers make different numbers of outer steps on their own vectors. */
bool plan_conserves_mean(const struct method_plan *plan)
{
    return !plan->method->needs_equal_starts && (plan->gathering == nullptr || plan->lockstep || plan->vectors == OWN);
}

bool acts_equal(const struct act *a, const struct act *b)
{
    if (a == nullptr || b == nullptr)
        return a == b;
    bool equal = a->kind == b->kind && a->vector == b->vector && a->terms == b->terms && a->fragment == b->fragment &&
                 a->fragments == b->fragments && a->debiases == b->debiases && a->latest == b->latest &&
                 a->turn == b->turn && a->sent == b->sent && a->centring == b->centring && a->predicts == b->predicts;
    for (int k = 0; equal && k < a->terms; k++)
        equal = a->term[k].factor == b->term[k].factor && a->term[k].vector == b->term[k].vector;
    return equal && (a->kind != ACT_EXCHANGE || strcmp(a->by, b->by) == 0);
}

bool scripts_equal(const struct script *a, const struct script *b)
{
    bool equal = a->acts == b->acts;
    for (int i = 0; equal && i < a->acts; i++)
        equal = acts_equal(&a->act[i], &b->act[i]);
    return equal;
}

static bool has_vector(const struct method_plan *plan, int vector)
{
    return vector >= 0 && vector < plan->vectors;
}

/* Describe the act's defect, or return NULL. */
static const char *defect_of(const struct method_plan *plan, const struct act *act)
{
    bool declared = has_vector(plan, act->vector) && (act->sent == NO_VECTOR || has_vector(plan, act->sent));
    for (int k = 0; k < act->terms; k++) {
        declared = declared && has_vector(plan, act->term[k].vector);
        if (!isfinite(act->term[k].factor))
            return "has a factor that is not finite (the learning rate can be 0)";
    }
    if (!declared)
        return "uses a vector that is not declared in .own";
    if (act->fragment >= act->fragments || act->fragments > MAX_FRAGMENTS)
        return "uses a fragment that does not exist";
    if (act->fragments > 1 && (act->kind == ACT_PASS || act->kind == ACT_UPDATE))
        return "is a pass or an update, which must cover the whole model";
    if (act->kind == ACT_UPDATE &&
        (act->vector == act->term[0].vector || act->vector == MOMENTUM || act->vector == SQUARES ||
         act->term[0].vector == MOMENTUM || act->term[0].vector == SQUARES))
        return "is an update, whose target, gradient and optimizer state must be different vectors";
    if (act->sent == act->vector)
        return "stores its result and its compressed input in the same vector";
    if (act->kind == ACT_EXCHANGE && plan_carrier(plan, act->by) == nullptr)
        return "exchanges by an option that is not of type OPTION_SPEC or OPTION_GRAPH";
    return nullptr;
}

static void drop_latest(struct script *script)
{
    int kept = 0;
    for (int i = 0; i < script->acts; i++)
        if (!script->act[i].latest)
            script->act[kept++] = script->act[i];
    script->acts = kept;
}

enum status plan_script(const struct method_plan *plan, int rank, struct plan_step when, struct script *script)
{
    const struct moment now = {.options = &plan->spec.options,
                               .rank = node_order_position(plan_graph_order(plan), rank),
                               .workers = plan->layout.workers,
                               .step = when.step,
                               .rate = when.rate,
                               .gathering = plan->gathering != nullptr ? plan->gathering->gathering->style : 0,
                               .asynchronous = plan->gathering != nullptr && !plan->lockstep,
                               .round = when.round,
                               .plan = plan};
    const unsigned long long step = when.step;
    int passes = 0;
    script->acts = 0; /* The array of acts is large, so it is not cleared. */
    script->overflowed = false;
    script->fragment = 0;
    script->fragments = 1;
    if (!when.finishes)
        plan->method->step(&now, script);
    else if (plan->method->finish != nullptr)
        plan->method->finish(&now, script);
    plan_send_differences(plan, script);
    if (script->overflowed)
        return fail(STATUS_INTERNAL, "step %llu has more than %d acts, or a sum of more than %d terms", step, MAX_ACTS,
                    MAX_TERMS);
    for (int i = 0; i < script->acts; i++) {
        const char *defect = defect_of(plan, &script->act[i]);
        if (defect != nullptr)
            return fail(STATUS_INTERNAL, "act %d of step %llu %s", i, step, defect);
        passes += script->act[i].kind == ACT_PASS;
    }
    if (passes != !when.finishes)
        return fail(STATUS_INTERNAL, "step %llu has %d passes: call emit_pass() once in step() and never in finish()",
                    step, passes);
    if (plan->gathering == nullptr)
        drop_latest(script);
    return STATUS_OK;
}

/* ---- the end of a run ---- */

/* age[v] counts the passes since the newest gradient that has reached vector v. */
static void follow_age(const struct act *act, uint64_t age[MAX_VECTORS])
{
    uint64_t least = act->kind == ACT_UPDATE ? age[act->vector] : UINT32_MAX;
    for (int k = 0; k < act->terms; k++)
        if (act->term[k].factor != 0 && age[act->term[k].vector] < least)
            least = age[act->term[k].vector];
    for (int v = 0; act->kind == ACT_PASS && v < MAX_VECTORS; v++)
        age[v]++;
    age[act->vector] = act->kind == ACT_PASS ? 0 : least;
    if (act->sent != NO_VECTOR)
        age[act->sent] = least;
}

enum status plan_ending(const struct method_plan *plan, uint64_t steps, struct plan_ending *ending)
{
    const uint64_t examined = 2 * plan->cycle.period;
    uint64_t age[MAX_FRAGMENTS][MAX_VECTORS] = {{0}};
    struct script script;
    *ending = (struct plan_ending){.unused_steps = 0};
    for (uint64_t step = steps > examined ? steps - examined : 0; step <= steps; step++) {
        TRY(plan_script(plan, 0, (struct plan_step){.step = step, .rate = 1, .finishes = step == steps}, &script));
        ending->has_acts = script.acts > 0;
        for (const struct act *act = script.act; act < script.act + script.acts; act++)
            for (uint32_t f = 0; f < plan->facts.fragments; f++)
                if (act->fragments == 1 || act->fragment == f)
                    follow_age(act, age[f]);
    }
    for (uint32_t f = 0; f < plan->facts.fragments; f++)
        if (age[f][PARAMETERS] > ending->unused_steps)
            ending->unused_steps = age[f][PARAMETERS];
    return STATUS_OK;
}

/* ---- create, destroy ---- */

/* A graph must reach consensus by itself, unless another carrier also mixes after the warm-up. */
static enum status require_consensus(const struct method_plan *plan)
{
    const struct mixing *graph = nullptr;
    int used = 0;
    for (int i = 0; i < plan->carriers; i++)
        if (plan->carrier[i].after_warmup && (plan->carrier[i].averages || plan->carrier[i].mixing != nullptr)) {
            graph = plan->carrier[i].mixing;
            used++;
        }
    return used == 1 && graph != nullptr ? mixing_require_consensus(graph) : STATUS_OK;
}

static enum status set_up(struct method_plan *plan, const struct spec *external)
{
    const struct method *method = plan->method;
    while (plan->vectors < MAX_VECTORS && method->own[plan->vectors - OWN].name != nullptr)
        plan->vectors++;
    if (method->setup != nullptr)
        TRY(method->setup(&plan->spec.options, &plan->cycle));
    for (const struct option *option = plan->spec.table; option->key != nullptr; option++)
        if (option->type == OPTION_SPEC || option->type == OPTION_GRAPH)
            TRY(add_carrier(plan, option, external));
    TRY(plan_examine(plan));
    TRY(plan->gathering != nullptr ? check_gathering(plan) : require_consensus(plan));
    plan->vectors = plan->facts.last_vector < OWN ? OWN : plan->facts.last_vector + 1;
    return STATUS_OK;
}

enum status plan_create(const struct spec *spec, const struct layout *layout, uint64_t seed, struct method_plan **out)
{
    const struct spec *external = spec->kind == SPEC_EXTERNAL ? spec : nullptr;
    struct method_plan *plan;
    enum status status;
    *out = nullptr;
    TRY(NEW(plan, 1));
    *plan = (struct method_plan){.seed = seed, .vectors = OWN, .reference = NO_VECTOR, .cycle = {.period = 1}};
    TRY_TO(failed, layout_copy(layout, &plan->layout));
    TRY_TO(failed, external != nullptr ? spec_parse("synchronous", &plan->spec) : spec_as_method(spec, &plan->spec));
    TRY_TO(failed, spec_resolve(&plan->spec, true));
    plan->method = plan->spec.method;
    status = set_up(plan, external);
    if (status >= 0) {
        *out = plan;
        return STATUS_OK;
    }
    (void)fail_context(status, "%s", plan->method->name);
failed:
    plan_destroy(plan);
    return status;
}

void plan_destroy(struct method_plan *plan)
{
    if (plan == nullptr)
        return;
    for (int i = 0; i < plan->carriers; i++) {
        mixing_destroy(plan->carrier[i].mixing);
        spec_release(&plan->carrier[i].allreduce);
        spec_release(&plan->carrier[i].gathering);
    }
    spec_release(&plan->spec);
    layout_release(&plan->layout);
    free(plan);
}
