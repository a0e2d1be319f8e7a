/* method_setup.c - from a method's options to its plan and its facts. */
#include <math.h>
#include <stdckdint.h>
#include <stdlib.h>
#include <string.h>

#include "algos/explain/stability.h"
#include "algos/plan/plan_hash.h"
#include "base/file.h"
#include "base/hash.h"
#include "comm/library/group.h"
#include "comm/library/method.h"
#include "comm/plugins/plugins.h"

constexpr int WORKERS_MOST = 1024;

const char *chorale_method_name(size_t index)
{
    size_t count;
    const struct method *const *methods = catalogue_methods(&count);
    return index < count ? methods[index]->name : nullptr;
}

static enum status check_options(const chorale_group *group, const chorale_method_options *options)
{
    if (options->size < offsetof(chorale_method_options, reduces_on_gpu)) /* the size up to release 0.5.0 */
        return fail(STATUS_USAGE, "method: options.size is %zu: set it to sizeof(chorale_method_options)",
                    options->size);
    for (size_t i = sizeof *options; i < options->size; i++)
        if (((const unsigned char *)options)[i] != 0)
            return fail(STATUS_REFUSED, "method: an option is newer than libchorale " CHORALE_VERSION ": update it");
    if (!isfinite(options->pass_seconds) || options->pass_seconds < 0)
        return fail(STATUS_USAGE,
                    "method: the time of a forward and backward pass is negative or not finite: use seconds");
    if (group == nullptr && (options->workers < 1 || options->workers > WORKERS_MOST))
        return fail(STATUS_USAGE, "method: %d workers cannot be simulated: use 1 to %d", options->workers,
                    WORKERS_MOST);
    if (group == nullptr)
        return STATUS_OK;
    if ((options->workers != 0 && options->workers != chorale_size(group)) || options->platform != nullptr ||
        options->inject != nullptr)
        return fail(STATUS_USAGE, "method: workers, platform and inject are for simulations: remove them or the group");
    return queue_check_owner(group_queue(group));
}

static enum status copy_tensors(chorale_method *method, const chorale_method_options *options)
{
    size_t *count = &method->facts.count;
    TRY(NEW_IN(&method->memory, method->tensor, options->tensors));
    for (size_t t = 0; options->tensor_sizes != nullptr && t < options->tensors; t++) {
        if (ckd_add(count, *count, options->tensor_sizes[t]) || *count > SIZE_MAX / sizeof(float) / WORKERS_MOST)
            return fail(STATUS_USAGE, "method: the tensors exceed the address space: check their sizes");
        if (options->tensor_sizes[t] > 0)
            method->tensor[method->tensors++] = options->tensor_sizes[t];
    }
    return *count > 0 ? STATUS_OK : fail(STATUS_USAGE, "method: the model has no parameters: pass its tensors' sizes");
}

static enum status place_workers(chorale_method *method, const chorale_method_options *options, struct layout *layout)
{
    if (method->group != nullptr)
        return layout_copy(group_layout(method->group), layout);
    if (options->inject != nullptr && options->inject[0] != '\0')
        TRY(inject_parse(options->inject, &method->inject));
    TRY(inject_check_simulated(&method->inject, options->workers));
    if (options->platform == nullptr)
        return layout_flat(options->workers, layout);
    TRY(method_read_platform(options->platform, &method->platform));
    if (platform_is_rate(options->platform))
        platform_rate_note(&method->platform, &method->platform_note);
    else
        platform_pairs_note(&method->platform, &method->platform_note);
    TRY(text_check(&method->platform_note));
    method->reduces_on_gpu = options->reduces_on_gpu != 0;
    return platform_layout(&method->platform, options->workers, layout);
}

static enum status create_plan(chorale_method *method, const char *text, const struct layout *layout, uint64_t seed)
{
    struct spec spec;
    TRY(plugins_parse_spec(text, &spec));
    enum status status = spec_read_files(&spec, file_read_for_spec, nullptr);
    if (status >= 0)
        status = spec_resolve(&spec, method->can_predict);
    if (status >= 0)
        status = plan_create(&spec, layout, seed, &method->plan);
    spec_release(&spec);
    return status;
}

static enum status plan_workers(chorale_method *method, const chorale_method_options *options)
{
    const char *text = options->method != nullptr ? options->method : "synchronous";
    struct layout layout = {};
    char *typed;
    TRY(NEW_IN(&method->memory, typed, strlen(text) + 1));
    method->typed = memcpy(typed, text, strlen(text) + 1);
    enum status status = place_workers(method, options, &layout);
    if (status >= 0)
        status = create_plan(method, text, &layout, options->seed);
    layout_release(&layout);
    return status;
}

/* The buckets run from the last tensors to the first. */
static enum status list_fragments(chorale_method *method)
{
    size_t *start;
    TRY(NEW_IN(&method->memory, start, method->buckets));
    TRY(NEW_IN(&method->memory, method->sent, method->buckets));
    for (size_t b = 0; b < method->buckets; b++) {
        method->sent[b] = method->bucket[b];
        start[method->buckets - 1 - b] = method->bucket[b].offset;
    }
    method->facts.fragments = method->buckets;
    method->facts.fragment_start = start;
    return STATUS_OK;
}

static enum status plan_exchanges(chorale_method *method, const char *wire)
{
    struct method_plan *plan = method->plan;
    TRY(plugins_parse_wire(traffic_wire(&plan->spec, wire), &method->wire));
    TRY(plan_use_wire(plan, &method->wire));
    method->encoding =
        (struct encoding){wire_format_changes(&method->wire, DTYPE_F32) ? &method->wire : nullptr, DEFAULT_SEGMENT};
    TRY(traffic_check_method(plan, method->encoding.wire));
    TRY(buckets_cut(method->tensor, method->tensors, BUCKET_WHOLE, plan->facts.fragments, &method->bucket,
                    &method->buckets));
    TRY(list_fragments(method));
    if (plan->gathering != nullptr)
        return STATUS_OK;
    const struct ensemble_request request = {.plan = plan, .encoding = method->encoding};
    TRY(plan_routes_list(plan, &method->memory, &method->routes));
    method->facts.schedules = HASH_START;
    for (size_t b = 0; b < method->buckets; b++) {
        for (size_t r = 0; r < method->routes.count; r++)
            TRY(ensemble_check_exchange(&request, &method->routes.route[r].act, method->bucket[b].count));
        TRY(plan_hash(plan, method->bucket[b].count, &method->facts.schedules));
    }
    return plan_links_list(plan, &method->routes, method->bucket, method->buckets, &method->memory, &method->links);
}

/* A pass is offered before its rate is known, and even if the caller's loop has ended. So no act may precede it. */
static enum status examine_step(chorale_method *method, struct plan_step when)
{
    struct script script;
    TRY(plan_script(method->plan, 0, when, &script));
    if (!when.finishes && script.act[0].kind != ACT_PASS)
        return fail(STATUS_REFUSED, "%s: the library needs steps that begin with the pass: call emit_pass() first",
                    method->plan->method->name);
    uint64_t written[MAX_VECTORS] = {}; /* bit f stands for fragment f */
    for (const struct act *act = script.act; act < script.act + script.acts; act++) {
        const uint64_t part = act->fragments > 1 ? UINT64_C(1) << act->fragment : UINT64_MAX;
        method->facts.uses_momentum |= act->vector == MOMENTUM || act->sent == MOMENTUM;
        for (int k = 0; k < act->terms; k++) {
            method->facts.uses_momentum |= act->term[k].vector == MOMENTUM;
            if ((part & ~written[act->term[k].vector]) != 0)
                method->facts.scratch_vectors &= ~(1U << act->term[k].vector);
        }
        if (act->kind == ACT_UPDATE && written[act->vector] != UINT64_MAX)
            method->facts.scratch_vectors &= ~(1U << act->vector);
        written[act->vector] |= part;
        if (act->sent != NO_VECTOR)
            written[act->sent] |= part;
    }
    return STATUS_OK;
}

/* A method declares its shared model by the vector's name. The workers hold the same one only if they average it. */
static void find_vectors(chorale_method *method)
{
    const struct method_plan *plan = method->plan;
    chorale_method_facts *facts = &method->facts;
    bool averages = true;
    for (int c = 0; c < plan->carriers; c++)
        averages &= plan->carrier[c].averages || !plan->carrier[c].used;
    facts->shared_vector = NO_VECTOR;
    for (int v = 0; v < plan->vectors; v++) {
        facts->saved_vectors |= (unsigned)(v != GRADIENT && method_has_vector(method, v)) << v;
        facts->model_vectors |= (unsigned)plan_starts_as_parameters(plan, v) << v;
        if (averages && strcmp(plan_vector_name(plan, v), "shared") == 0)
            facts->shared_vector = v;
    }
    facts->push_sum = plan->facts.weighted;
}

static uint64_t hash_sites(const struct layout *layout)
{
    if (layout->site_of == nullptr)
        return HASH_START;
    return hash_bytes(HASH_START, layout->site_of, (size_t)layout->workers * sizeof *layout->site_of);
}

static enum status find_facts(chorale_method *method)
{
    const struct method_plan *plan = method->plan;
    chorale_method_facts *facts = &method->facts;
    facts->scratch_vectors = (1U << plan->vectors) - (1U << OWN) + (1U << GRADIENT);
    for (uint64_t step = 0; step < plan->cycle.start + plan->cycle.period; step++) {
        TRY(examine_step(method, (struct plan_step){.step = step, .rate = 1}));
        TRY(examine_step(method, (struct plan_step){.step = step + 1, .rate = 1, .finishes = true}));
    }
    facts->workers = plan->layout.workers;
    facts->asynchronous = plan->gathering != nullptr;
    facts->exact = plan->facts.exact && !facts->asynchronous;
    facts->replicated = plan->facts.replicated && !facts->asynchronous;
    facts->uses_squares = plan->facts.uses_squares;
    facts->needs_sgd = plan->method->needs_sgd || plan->facts.predicts;
    facts->pass_vector = plan->facts.pass_vector;
    facts->keeps_vectors = plan_own_vectors(plan) > 0;
    for (size_t r = 0; r < method->routes.count; r++)
        facts->keeps_vectors |= plan_route_has_residuals(&method->routes.route[r], &method->wire);
    facts->measured_sums = method->platform.measured.schedules.nodes > 0;
    facts->sites = hash_sites(&plan->layout);
    facts->node_workers = method->platform.node_workers;
    facts->platform_note = text_string(&method->platform_note);
    const bool plain = plan->method == method_find("synchronous") && !facts->asynchronous;
    facts->allreduce = plain ? option_text(&plan->spec.options, "inner") : "";
    facts->state_bytes = method_state_bytes(method);
    find_vectors(method);
    return STATUS_OK;
}

/* Other methods can continue with other neighbours, as they do on a graph that changes in every turn. */
static bool stores_sums_over_neighbours(const struct method *method)
{
    return (method->graph_needs & GRAPH_STATIC) != 0 || method->needs_equal_starts;
}

/* Saved states hold this hash, so a change needs a new STATE_VERSION. */
uint64_t method_identity(const chorale_method *method, const char *name)
{
    uint64_t numbers[3] = {method->plan->seed, (uint64_t)method->facts.workers};
    (void)spec_files_hash(&method->plan->spec, &numbers[2]);
    uint64_t hash = hash_bytes(HASH_START, numbers, sizeof numbers);
    hash = hash_bytes(hash, name, strlen(name));
    /* In earlier releases, a format without the first of these options rounded the weights. The second changes no
     * result. Either is the format's last option, and a colon or comma precedes it. */
    const char *wire = method->facts.wire, *omitted = strstr(wire, CODEC_ROUNDED_OPTION);
    if (omitted == nullptr)
        omitted = strstr(wire, CODEC_UNCHECKED_OPTION);
    hash = hash_bytes(hash, wire, omitted != nullptr ? (size_t)(omitted - 1 - wire) : strlen(wire));
    if (method->plan->spares_weights)
        hash = hash_bytes(hash, ":weights=exact", strlen(":weights=exact"));
    const struct node_order *order = plan_graph_order(method->plan);
    if (order != nullptr && stores_sums_over_neighbours(method->plan->method))
        hash = hash_bytes(hash, order->rank, (size_t)method->facts.workers * sizeof *order->rank);
    return hash_bytes(hash, method->tensor, method->tensors * sizeof *method->tensor);
}

static enum status identify(chorale_method *method)
{
    spec_canonical(&method->plan->spec, &method->name);
    wire_format_canonical(&method->wire, &method->wire_name);
    method->facts.method = text_string(&method->name);
    method->facts.wire = text_string(&method->wire_name);
    method->identity = method_identity(method, method->facts.method);
    TRY(text_check(&method->name));
    return text_check(&method->wire_name);
}

static enum status plan_meetings(chorale_method *method, const chorale_method_options *options)
{
    const bool stored = options->meetings != nullptr && options->meetings[0] != '\0';
    if (!method->facts.asynchronous)
        return stored ? fail(STATUS_USAGE, "%s: its partners are fixed: remove the meetings.txt to replay",
                             method->facts.method)
                      : STATUS_OK;
    if (!stored && options->start == nullptr && !method->lists_acts && options->steps == 0)
        return STATUS_OK;
    if (method->group != nullptr && !stored)
        return fail(STATUS_REFUSED,
                    "%s: partner selection by timing works only on simulated workers: simulate it, and pass the stored "
                    "meetings",
                    method->facts.method);
    return method_list_meetings(method, stored ? options->meetings : nullptr);
}

static enum status set_up(chorale_method *method, const chorale_method_options *options)
{
    TRY(copy_tensors(method, options));
    TRY(plan_workers(method, options));
    TRY(plan_exchanges(method, options->wire));
    method->charged = method_platform(method, true, true);
    TRY(find_facts(method));
    method->first_state_bytes = method->facts.state_bytes;
    TRY(identify(method));
    TRY(plan_meetings(method, options));
    if (options->start == nullptr && !method->lists_acts)
        return STATUS_OK;
    method->ops = method->group == nullptr ? &simulated_ops : method->facts.asynchronous ? &repeat_ops : &real_ops;
    if (method->group != nullptr) {
        const uint64_t run = hash_bytes(method->identity, method->facts.meetings, strlen(method->facts.meetings));
        TRY(method_record(
            method, method_agree(
                        method, run + method->facts.steps,
                        "the workers differ in method, wire format, seed, steps or model: use the same on all ranks")));
    }
    return method_record(method, method->ops->open(method, options->start));
}

/* The workers keep their vectors, so the reference stays in the plan, although no act uses it and no state holds it. */
static enum status round_weights(chorale_method *twin, const chorale_method *method)
{
    struct text wire = {};
    wire_format_canonical_rounded(&method->wire, &wire);
    enum status status = text_check(&wire);
    if (status >= 0)
        status = plan_exchanges(twin, text_string(&wire));
    text_release(&wire);
    twin->plan->vectors = method->plan->vectors;
    twin->plan->reference = method->plan->reference;
    return status;
}

enum status method_twin(const chorale_method *method, const struct twin_request *request, chorale_method **twin)
{
    const chorale_method_options options = {.tensor_sizes = method->tensor, .tensors = method->tensors};
    struct layout layout = request->has_sites ? method->plan->layout : layout_without_sites(&method->plan->layout);
    layout.keeps_rank_order = request->keeps_rank_order;
    TRY(NEW(*twin, 1));
    (*twin)->can_predict = method->can_predict;
    TRY(copy_tensors(*twin, &options));
    TRY(create_plan(*twin, request->spec, &layout, method->plan->seed));
    TRY(request->rounds_weights ? round_weights(*twin, method) : plan_exchanges(*twin, method->facts.wire));
    TRY(find_facts(*twin));
    (*twin)->first_state_bytes = method->first_state_bytes;
    return identify(*twin);
}

static enum status open_method(chorale_group *group, const chorale_method_options *given, bool lists_acts,
                               chorale_method **out)
{
    chorale_method_options whole = {}; /* An older caller lacks the last fields. */
    const chorale_method_options *options = &whole;
    chorale_method *method;
    *out = nullptr;
    TRY(check_options(group, given));
    memcpy(&whole, given, given->size < sizeof whole ? given->size : sizeof whole);
    if (lists_acts && group == nullptr)
        return fail(STATUS_USAGE, "method: only a real worker can own its vectors: pass a group");
    TRY(NEW(method, 1));
    *method = (chorale_method){.facts = {.platform = method->platform.name, .meetings = "", .steps = options->steps},
                               .group = group,
                               .lists_acts = lists_acts,
                               .can_predict = options->can_predict != 0,
                               .first_version = STATE_VERSION,
                               .pass_s = options->pass_seconds,
                               .turn.kind = CHORALE_STEP_END};
    const enum status status = set_up(method, options);
    if (status < 0)
        chorale_method_close(method);
    else
        *out = method;
    return status;
}

int chorale_method_open(chorale_group *group, const chorale_method_options *options, chorale_method **method)
{
    return open_method(group, options, false, method);
}

int chorale_method_open_acts(chorale_group *group, const chorale_method_options *options, chorale_method **method)
{
    return open_method(group, options, true, method);
}

const chorale_method_facts *chorale_method_describe(const chorale_method *method)
{
    return &method->facts;
}

int chorale_method_stability(chorale_method *method, double rate, double momentum, int nesterov, const char **warning)
{
    *warning = "";
    text_clear(&method->warning);
    TRY(stability_warning(method->plan, (struct sgd_setting){rate, momentum, nesterov != 0}, &method->warning));
    *warning = text_string(&method->warning);
    return STATUS_OK;
}

void chorale_method_close(chorale_method *method)
{
    if (method == nullptr || (method->group != nullptr && queue_check_owner(group_queue(method->group)) < 0))
        return;
    if (method->workers != nullptr)
        method->ops->close(method);
    sim_clock_release(&method->clock);
    plan_destroy(method->plan);
    chorale_method_close(method->former);
    wire_format_release(&method->wire);
    free(method->bucket);
    text_release(&method->name);
    text_release(&method->wire_name);
    text_release(&method->meetings);
    text_release(&method->warning);
    text_release(&method->platform_note);
    text_release(&method->cause);
    region_release(&method->memory);
    free(method);
}
