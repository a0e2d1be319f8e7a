/* spec_shape.c - the schedule of a spec, for a method that of its main exchange. */
#include "algos/plan/spec_shape.h"

#include <assert.h>

#include "algos/interpreter/paging.h"
#include "algos/mixing/mixing.h"
#include "algos/sum_error.h"

static const char *why_not_deterministic(const struct shape *shape)
{
    if ((shape->traits & TRAIT_INEXACT) != 0)
        return "it does not compute the sum";
    if ((shape->traits & TRAIT_SIZE_DEPENDENT) != 0)
        return "it uses different schedules for different sizes, which changes the summation order";
    if ((shape->traits & TRAIT_SAME_ORDER) == 0)
        return "its chunks are added up in different orders";
    return (shape->traits & TRAIT_EQUAL_BITS) == 0 ? "its workers' results may not be bitwise identical" : nullptr;
}

static enum status schedule_shape(const struct spec *spec, const struct shape_request *request, struct shape **shape)
{
    TRY(shape_create(spec->algorithm, request, shape));
    const char *reason = why_not_deterministic(*shape);
    if (reason == nullptr || spec->algorithm->goal != GOAL_ALLREDUCE || !option_flag(&spec->options, "deterministic"))
        return STATUS_OK;
    shape_destroy(*shape);
    *shape = nullptr;
    return fail(STATUS_REFUSED, "%s:deterministic=1: %s: use an algorithm marked same-order in chorale list --long",
                spec_name(spec), reason);
}

/* Return the option that names the method's main exchange, or the end of the table. */
static const struct option *main_exchange(const struct spec *method)
{
    const struct option *entry = method->table;
    while (entry->key != nullptr && !spec_option_nests(entry))
        entry++;
    return entry;
}

enum status spec_main_exchange(const struct spec *spec, struct spec *exchange)
{
    const struct shape_request request = {.options = &spec->options, .attachments = spec->attachments};
    const char *key = spec->kind == SPEC_METHOD ? main_exchange(spec)->key : nullptr;
    return key != nullptr ? spec_nested(&request, key, exchange) : spec_copy(spec, exchange);
}

const struct external *spec_library(const struct spec *spec)
{
    struct spec exchange;
    if (spec->kind != SPEC_METHOD || spec_main_exchange(spec, &exchange) < 0)
        return spec->external;
    const struct external *library = exchange.external;
    spec_release(&exchange);
    return library;
}

static enum status refuse_gathering(const struct spec *spec)
{
    if (!spec_gathers(spec))
        return STATUS_OK;
    return fail(STATUS_REFUSED,
                "%s with a partner selection rule has no fixed schedule: its partners depend on time: use chorale sim "
                "train, or chorale train --platform",
                spec_name(spec));
}

static enum status method_shape(const struct spec *spec, const struct shape_request *request, struct shape **shape)
{
    const struct option *entry = main_exchange(spec);
    struct mixing *mixing = nullptr;
    struct spec inner = {};
    if (entry->key == nullptr)
        return fail(STATUS_REFUSED, "%s has no option that names an algorithm or a graph", spec_name(spec));
    TRY(refuse_gathering(spec));
    TRY(entry->type == OPTION_GRAPH ? mixing_create(request, entry->key, &mixing)
                                    : spec_nested(request, entry->key, &inner));
    const enum status status =
        mixing != nullptr ? mixing_schedule(mixing, request->step, shape) : spec_shape_for(&inner, request, shape);
    mixing_destroy(mixing);
    spec_release(&inner);
    return status;
}

enum status spec_shape_for(const struct spec *spec, const struct shape_request *request, struct shape **shape)
{
    struct shape_request own = *request;
    *shape = nullptr;
    own.options = &spec->options;
    own.attachments = spec->attachments;
    if (request->layout->nodes > 1) /* Nodes can differ in this, but all workers must get the same shape. */
        own.no_shared_memory = false;
    if (spec->kind == SPEC_SCHEDULE)
        return schedule_shape(spec, &own, shape);
    if (spec->kind == SPEC_METHOD)
        return method_shape(spec, &own, shape);
    return fail(STATUS_REFUSED,
                "%s is external: the library chooses its own algorithm, so chorale has no schedule for it. Within a "
                "method, only chorale sim train and, except for gossip, chorale train accept it",
                spec->external->name);
}

struct page_rules page_rules_of(const struct wire_format *format)
{
    return (struct page_rules){.page = wire_format_page(format), .most_roundings = sum_error_most_roundings(format)};
}

static enum status adapted_shape(const struct spec *spec, const struct shape_request *request, size_t page,
                                 struct shape **shape)
{
    TRY(spec_shape_for(spec, request, shape));
    assert(*shape != nullptr);
    if (((*shape)->traits & TRAIT_MIXING) != 0) /* wire_format_check() refuses it. */
        return STATUS_OK;
    if (request->rounds_between_nodes)
        return paging_adapt(request->layout, page, shape);
    if (page > 0)
        (*shape)->page = 1;
    return STATUS_OK;
}

/* Replace the choice of `auto` if a more cautious one stays within the limit. */
static enum status try_caution(const struct spec *spec, const struct shape_request *request, struct page_rules rules,
                               struct shape **shape)
{
    struct shape *other = nullptr;
    TRY(adapted_shape(spec, request, rules.page, &other));
    const bool is_within = other->roundings <= rules.most_roundings;
    shape_destroy(is_within ? *shape : other);
    if (is_within)
        *shape = other;
    return STATUS_OK;
}

enum status spec_shape_paged(const struct spec *spec, const struct shape_request *request, struct page_rules rules,
                             struct shape **shape)
{
    struct shape_request own = *request;
    own.rounds_between_nodes = paging_applies(rules.page, request->layout, request->count);
    TRY(adapted_shape(spec, &own, rules.page, shape));
    if (!own.rounds_between_nodes || (*shape)->chosen == nullptr)
        return STATUS_OK;
    const double fewest = 2 - 1.0 / request->layout->nodes;
    while ((*shape)->roundings > rules.most_roundings && fewest <= rules.most_roundings &&
           own.caution < CAUTION_FEWEST_ROUNDINGS) {
        own.caution++;
        TRY(shape_keep_if(try_caution(spec, &own, rules, shape), shape));
    }
    return STATUS_OK;
}

enum status spec_shape(const struct spec *spec, const struct layout *layout, uint64_t step, size_t count,
                       struct shape **shape)
{
    const struct shape_request request = {.layout = layout, .step = step, .count = count};
    return spec_shape_for(spec, &request, shape);
}

enum status spec_period(const struct spec *spec, const struct layout *layout, uint64_t *period)
{
    const struct shape_request request = {
        .layout = layout, .options = &spec->options, .attachments = spec->attachments};
    struct mixing *mixing;
    *period = 1;
    TRY(refuse_gathering(spec));
    if (main_exchange(spec)->type != OPTION_GRAPH)
        return STATUS_OK;
    TRY(mixing_create(&request, main_exchange(spec)->key, &mixing));
    *period = mixing_period(mixing);
    mixing_destroy(mixing);
    return STATUS_OK;
}
