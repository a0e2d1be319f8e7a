/* explain_json.c - the figures of `chorale explain` as JSON.
 *
 * The output is {"rows": [...]}, with one row for each platform, method and worker count. A figure that is unknown or
 * does not apply is null. Besides allreduce or collective, platform, workers, nodes and bytes, a row can have:
 *
 *   simulated_us      the time from `chorale sim allreduce`; null for training methods and very long schedules
 *   memory_vectors    the number of model-sized vectors per worker
 *   equal_models      whether all workers end each step with the same model
 *   asynchronous      whether partners depend on timing
 *   wire, buckets     the wire format and the buckets
 *   decided           what a selector such as `auto` chooses for these buckets
 *   wire_sum_error    the relative squared error that pages leave in sums of independent, normally distributed values
 *   step_bytes        the busiest worker's bytes per step
 *   run_bytes         the mean of the workers' bytes over --steps
 *   exchanges         a list, whose elements have:
 *     by, decided, rounds, chunks, closed_form_us   the algorithm or graph, and its schedule for one whole vector
 *     max_messages, max_bytes, total_bytes          what the busiest worker sends, and what all workers send together
 *     degree, period, gap, gap_estimated, over      the properties of a graph
 *     exact_after                                   a graph's steps to the exact mean */
#include "algos/explain/explain_json.h"

#include "algos/codec.h"
#include "algos/explain/explain_method.h"
#include "algos/plan/spec_shape.h"

/* Add members to *object, which is NULL after a failure. */
#define ADD(object, ...)                                                                                               \
    ((*(object) = JSON_EXTEND(*(object), __VA_ARGS__)) != NULL ? STATUS_OK : fail(STATUS_NO_MEMORY, "out of memory"))

static json_t *count_or_null(uint64_t count)
{
    return count > 0 ? json_count(count) : json_null();
}

/* Release the text, and return it as a string. */
static json_t *string_of(struct text *text)
{
    json_t *string = text->failed ? NULL : json_name(text_string(text));
    text_release(text);
    return string;
}

static enum status add_graph(const struct mixing *mixing, json_t **exchange)
{
    struct mixing_figures figures;
    TRY(mixing_analyse(mixing, &figures));
    return ADD(exchange, {"degree", json_integer(figures.degree)}, {"period", count_or_null(figures.period)},
               {"gap", json_number(1 - figures.contraction)},
               {"gap_estimated", json_boolean(figures.estimated_from > 0)},
               {"exact_after", count_or_null(figures.exact_after)}, {"over", json_name(figures.unit)});
}

/* Append an exchange to the list, and destroy its shape. `mixing` is NULL unless a graph carries it. */
static enum status add_exchange(const struct explain_request *request, const char *by, struct shape *shape,
                                const struct mixing *mixing, json_t *list)
{
    struct explain_totals totals;
    struct text decided = {0};
    json_t *exchange = json_object();
    enum status status = STATUS_OK;
    TRY_TO(done, explain_totals(shape, request->count, sizeof(float), request->model, &totals));
    const bool decides = shape_describe(shape, &decided);
    TRY_TO(done,
           ADD(&exchange, {"by", json_name(by)}, {"decided", decides ? string_of(&decided) : json_null()},
               {"rounds", json_count(totals.rounds)}, {"chunks", json_count(shape->chunks)},
               {"max_messages", json_count(totals.max_messages)}, {"max_bytes", json_count(totals.max_bytes)},
               {"total_bytes", json_count(totals.total_bytes)}, {"closed_form_us", json_number(totals.seconds * 1e6)}));
    if (mixing != NULL)
        TRY_TO(done, add_graph(mixing, &exchange));
    if (json_array_append(list, exchange) < 0)
        status = fail(STATUS_NO_MEMORY, "out of memory");
done:
    text_release(&decided);
    json_decref(exchange);
    shape_destroy(shape);
    return status;
}

static enum status add_method(const struct explain_request *request, json_t **row)
{
    enum status status = STATUS_OK;
    struct method_plan *plan;
    TRY(plan_create(request->spec, request->layout, 0, &plan));
    if (wire_format_has_pages(request->wire))
        TRY_TO(done, plan_use_wire(plan, request->wire));
    TRY_TO(done, ADD(row, {"memory_vectors", json_integer(explain_memory(plan))},
                     {"equal_models", json_boolean(plan->facts.exact)},
                     {"asynchronous", json_boolean(plan->gathering != NULL)}));
    for (const struct carrier *carrier = plan->carrier; carrier < plan->carrier + plan->carriers; carrier++) {
        struct shape *shape;
        if (!carrier->used || plan->gathering != NULL)
            continue;
        TRY_TO(done, plan_shape(plan, &(struct act){.by = carrier->key}, request->count, &shape));
        TRY_TO(done, add_exchange(request, option_text(&plan->spec.options, carrier->key), shape, carrier->mixing,
                                  json_object_get(*row, "exchanges")));
    }
done:
    plan_destroy(plan);
    return status;
}

enum status explain_json(const struct explain_request *request, json_t **row)
{
    const struct spec *spec = request->spec;
    const char *key =
        spec->kind == SPEC_SCHEDULE && spec->algorithm->goal != GOAL_ALLREDUCE ? "collective" : "allreduce";
    struct text name = {0}, nodes = {0};
    struct shape *shape;
    spec_canonical(spec, &name);
    layout_describe(request->layout, &nodes);
    TRY(ADD(row, {key, string_of(&name)}, {"workers", json_integer(request->layout->workers)},
            {"nodes", string_of(&nodes)}, {"bytes", json_count(request->count * sizeof(float))},
            {"exchanges", json_array()}));
    if (spec->kind == SPEC_METHOD)
        return add_method(request, row);
    const struct shape_request team = {.layout = request->layout, .count = request->count};
    TRY(spec_shape_paged(spec, &team, page_rules_of(request->wire), &shape));
    return add_exchange(request, json_string_value(json_object_get(*row, key)), shape, NULL,
                        json_object_get(*row, "exchanges"));
}
