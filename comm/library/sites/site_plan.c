/* site_plan.c - turns the user's method into one that the log can run. See site_method.h.
 *
 * A method with fixed partners becomes a quorum of all living sites, with one step per round.
 * Deviation: if the job's steps are no multiple of DiLoCo's period, the short last round gets an outer step too. */
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "algos/plan/traffic.h"
#include "comm/library/sites/site_method.h"
#include "comm/plugins/plugins.h"

#define SUPPORTED "use local, diloco, gossip, diloco:inner=quorum or ad-psgd"

static const struct supported {
    const char *method;
    const char *carrier;   /* the option that names the exchange */
    const char *gathering; /* the one that this option may name, or NULL */
    const char *options;   /* the others that may differ from their defaults, between spaces */
    bool has_graph;
} supported[] = {
    {"local", "inner", nullptr, " period ", false},
    {"diloco", "inner", "quorum", " period rate momentum outer keep ", false},
    {"gossip", "graph", "pair", " order final ", true},
};

static bool is_default(const struct option_values *options, const struct option *option)
{
    return option->default_text != nullptr && strcmp(option_text(options, option->key), option->default_text) == 0;
}

static bool names(const char *nested, const char *name)
{
    nested += nested[0] == '[';
    const size_t length = strcspn(nested, ":]");
    return name != nullptr && length == strlen(name) && strncmp(nested, name, length) == 0;
}

static enum status check_options(const struct spec *spec, const struct supported *entry)
{
    for (const struct option *option = spec->method->options; option->key != nullptr; option++) {
        const char *value = option_text(&spec->options, option->key);
        char word[64];
        (void)snprintf(word, sizeof word, " %s ", option->key);
        const bool is_carrier = strcmp(option->key, entry->carrier) == 0;
        const bool is_fixed_graph = entry->has_graph && !spec_gathers(spec);
        const bool may_differ =
            is_carrier ? is_fixed_graph || names(value, entry->gathering) : strstr(entry->options, word) != nullptr;
        if (!may_differ && !is_default(&spec->options, option))
            return fail(STATUS_REFUSED, "%s: %s=%s cannot run between sites: remove that option", entry->method,
                        option->key, value);
    }
    return STATUS_OK;
}

static enum status find_supported(const struct spec *spec, const struct supported **found)
{
    for (*found = supported; *found < supported + countof(supported); ++*found)
        if (spec->kind == SPEC_METHOD && strcmp(spec->method->name, (*found)->method) == 0)
            return check_options(spec, *found);
    return fail(STATUS_REFUSED, "%s cannot run between sites: " SUPPORTED, spec_name(spec));
}

static enum status create_plan(const struct site_method *method, const struct spec *spec, int workers, uint64_t seed,
                               struct method_plan **plan)
{
    struct layout layout;
    TRY(layout_flat(workers, &layout));
    const enum status status = plan_create(spec, &layout, seed, plan);
    layout_release(&layout);
    return status < 0 ? status : plan_use_wire(*plan, &method->wire);
}

static enum status rewrite(struct site_method *method, const struct supported *entry, int sites, struct spec *spec)
{
    char all[64];
    (void)snprintf(all, sizeof all, "quorum:count=%d,grace=0", sites);
    method->is_asynchronous = spec_gathers(spec);
    method->has_graph = entry->has_graph && !spec_gathers(spec);
    method->period = entry->has_graph ? 1 : (uint64_t)option_int(&spec->options, "period");
    if (!spec_gathers(spec))
        TRY(option_set(&spec->options, entry->carrier, all));
    return entry->has_graph ? option_set(&spec->options, "final", "mean") : option_set(&spec->options, "period", "1");
}

enum status site_use_graph_of(struct site_method *method, int members)
{
    if (method->graph_plan != nullptr && method->graph_plan->layout.workers == members)
        return STATUS_OK;
    plan_destroy(method->graph_plan);
    method->graph_plan = nullptr;
    return create_plan(method, &method->spec, members, method->plan->seed, &method->graph_plan);
}

/* While sites join, any number of them can be alive. */
static enum status check_graph(struct site_method *method, int sites)
{
    for (int members = sites; members > 1; members--) {
        const enum status status = site_use_graph_of(method, members);
        if (status < 0)
            return fail_context(status, "%d of the %d sites can be left", members, sites);
    }
    return STATUS_OK;
}

enum status site_open_plan(const chorale_site_options *options, struct site_method *method)
{
    const struct supported *entry;
    struct spec spec;
    TRY(plugins_parse_spec(options->method != nullptr ? options->method : "synchronous", &method->spec));
    TRY(find_supported(&method->spec, &entry));
    TRY(plugins_parse_wire(options->wire != nullptr ? options->wire : "f32", &method->wire));
    TRY(spec_copy(&method->spec, &spec));
    enum status status = rewrite(method, entry, options->sites, &spec);
    if (status >= 0)
        status = create_plan(method, &spec, options->sites, options->seed, &method->plan);
    spec_release(&spec);
    TRY(status);
    plan_tolerate(method->plan);
    TRY(traffic_check_method(method->plan, &method->wire));
    return method->has_graph ? check_graph(method, options->sites) : STATUS_OK;
}
