/* cmd_list.c - chorale list: builds the catalogue as JSON and renders the text from that document. */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/codec.h"
#include "algos/explain/explain_method.h"
#include "algos/plugin.h"
#include "algos/suggest.h"
#include "base/names.h"
#include "cli/common/program.h"
#include "comm/plugins/plugins.h"
#include "nn/models/model.h"

static const char head[] =
    "usage: chorale list [--long | --json | --canonical=NAMES | --identity=NAMES]\n"
    "       chorale list NAME... | algorithms | methods | graphs | wires | platforms | profiles | models\n"
    "Lists the values of --allreduce and --wire. Each is a name with optional settings after a colon,\n"
    "e.g. gossip:graph=ring. A nested value that has settings needs brackets, e.g.\n"
    "double-buffered:inner=[hierarchical:intra=ring,inter=rhd].\n";

static const struct option options_table[] = {
    {.key = "long",
     .letter = 'l',
     .type = OPTION_FLAG,
     .help = "also print aliases, literature references, properties and options"},
    {.key = "json", .type = OPTION_FLAG, .help = "print JSON"},
    {.key = "canonical",
     .repeats = true,
     .type = OPTION_SPEC,
     .help = "print these --allreduce values in canonical form (full names, sorted keys, no defaults), one per line"},
    {.key = "identity",
     .repeats = true,
     .type = OPTION_SPEC,
     .help = "like --canonical, but append a hash of any input files named in the algorithm's options"},
    {.key = nullptr},
};

static const struct {
    unsigned trait;
    const char *name;
} trait_names[] = {
    {TRAIT_ANY_SIZE, "any-size"},
    {TRAIT_POWER_OF_TWO, "power-of-two"},
    {TRAIT_EVEN, "even"},
    {TRAIT_SIZE_DEPENDENT, "size-dependent"},
    {TRAIT_PERIOD, "period"},
    {TRAIT_INEXACT, "inexact"},
    {TRAIT_HALVES, "halves"},
    {TRAIT_MIXING, "mixing"},
    {TRAIT_EQUAL_BITS, "equal-bits"},
    {TRAIT_SAME_ORDER, "same-order"},
    {TRAIT_WHOLE_INPUTS, "whole-inputs"},
    {TRAIT_NEEDS_FILE, "needs-file"},
    {TRAIT_ROTATES, "rotates"},
};

static json_t *options_json(const struct option *table)
{
    json_t *list = json_array();
    for (; table != nullptr && table->key != nullptr; table++)
        if (!table->is_hidden)
            json_array_append_new(list, json_pack("{s:s, s:s, s:s?, s:s?, s:s, s:s?}", "key", table->key, "type",
                                                  option_type_name(table), "default", table->default_text, "unit",
                                                  table->unit, "help", table->help, "choices", table->choices));
    return list;
}

static json_t *traits_json(unsigned traits)
{
    json_t *list = json_array();
    for (size_t i = 0; i < countof(trait_names); i++)
        if (traits & trait_names[i].trait)
            json_array_append_new(list, json_string(trait_names[i].name));
    return list;
}

/* A plug-in may leave out its aliases, summary and source. */
static const char *or_empty(const char *text)
{
    return text != nullptr ? text : "";
}

static json_t *entry_json(const char *name, const char *aliases, const char *kind, const char *summary,
                          const char *source, bool exact, unsigned traits, const struct option *options)
{
    return json_pack("{s:s, s:s, s:s, s:s, s:s, s:b, s:o, s:o}", "name", name, "aliases", or_empty(aliases), "kind",
                     kind, "summary", or_empty(summary), "source", or_empty(source), "exact", (int)exact, "traits",
                     traits_json(traits), "options", options_json(options));
}

/* The facts are those of the default options and four workers. A method that is refused there is listed without any. */
static json_t *method_json(const struct method *method)
{
    struct spec spec = {};
    struct layout layout = {};
    struct method_plan *plan = nullptr;
    const bool known = spec_parse(method->name, &spec) >= 0 && layout_flat(4, &layout) >= 0 &&
                       plan_create(&spec, &layout, 0, &plan) >= 0;
    const struct method_facts facts = known ? plan->facts : (struct method_facts){};
    const char *const traits[] = {known && !facts.exact ? "inexact" : nullptr,
                                  facts.averages ? "allreduce" : nullptr,
                                  facts.mixes ? "mixing" : nullptr,
                                  facts.weighted ? "push-sum" : nullptr,
                                  known && !method->needs_equal_starts ? "conserves-mean" : nullptr,
                                  method->needs_sgd ? "needs-sgd" : nullptr};
    json_t *entry = entry_json(method->name, method->aliases, "method", method->summary, method->source, facts.exact, 0,
                               method->options);
    for (size_t i = 0; i < countof(traits); i++)
        if (traits[i] != nullptr)
            json_array_append_new(json_object_get(entry, "traits"), json_string(traits[i]));
    if (known)
        json_object_set_new(entry, "vectors", json_integer(explain_memory(plan)));
    if (method->wire != nullptr)
        json_object_set_new(entry, "wire", json_string(method->wire));
    plan_destroy(plan);
    layout_release(&layout);
    spec_release(&spec);
    return entry;
}

static json_t *schedule_json(const struct algorithm *a, const char *kind)
{
    return entry_json(a->name, a->aliases, kind, a->summary, a->source, !(a->traits & TRAIT_INEXACT), a->traits,
                      a->options);
}

static json_t *schedules_json(const struct algorithm *const *(*catalogue)(size_t *count), const char *kind)
{
    json_t *list = json_array();
    size_t count = 0;
    const struct algorithm *const *algorithms = catalogue(&count);
    for (size_t i = 0; i < count; i++)
        json_array_append_new(list, schedule_json(algorithms[i], kind));
    return list;
}

static json_t *algorithms_json(void)
{
    json_t *list = schedules_json(catalogue_algorithms, "schedule");
    size_t count = 0;
    const struct method *const *methods = catalogue_methods(&count);
    for (size_t i = 0; i < count; i++)
        json_array_append_new(list, method_json(methods[i]));
    for (const struct plugin *plugin = plugin_latest(); plugin != nullptr; plugin = plugin->next) {
        if (plugin->kind == PLUGIN_ALGORITHM)
            json_array_append_new(list, schedule_json(&plugin->algorithm, "schedule"));
        if (plugin->kind == PLUGIN_METHOD)
            json_array_append_new(list, method_json(&plugin->method));
    }
    const struct external *externals = catalogue_externals(&count);
    for (size_t i = 0; i < count; i++) {
        const struct external *e = &externals[i];
        json_array_append_new(list, entry_json(e->name, "", "external", e->summary, e->source, true, 0, nullptr));
    }
    return list;
}

static json_t *presets_json(void)
{
    size_t count = 0;
    json_t *list = json_array();
    const struct preset *presets = catalogue_presets(&count);
    for (size_t i = 0; i < count; i++)
        json_array_append_new(list,
                              json_pack("{s:s, s:s, s:s, s:s}", "name", presets[i].name, "aliases", presets[i].aliases,
                                        "spec", presets[i].spec, "summary", presets[i].summary));
    return list;
}

static json_t *graph_traits_json(unsigned traits)
{
    json_t *list = json_pack("[s]", traits & GRAPH_ROW_STOCHASTIC ? "doubly-stochastic" : "column-stochastic");
    if (traits & GRAPH_SYMMETRIC)
        json_array_append_new(list, json_string("symmetric"));
    if (traits & GRAPH_STATIC)
        json_array_append_new(list, json_string("static"));
    return list;
}

static json_t *graphs_json(void)
{
    size_t count = 0;
    json_t *list = json_array();
    const struct graph *const *graphs = catalogue_graphs(&count);
    for (size_t i = 0; i < count; i++) {
        const struct graph *g = graphs[i];
        json_array_append_new(list, json_pack("{s:s, s:s, s:s, s:s, s:o, s:o}", "name", g->name, "aliases",
                                              or_empty(g->aliases), "summary", or_empty(g->summary), "source",
                                              or_empty(g->source), "traits", graph_traits_json(g->traits), "options",
                                              options_json(g->options)));
    }
    return list;
}

static json_t *gathering_json(const struct gathering *g)
{
    size_t count = 0;
    struct text names = {};
    const struct method *const *methods = catalogue_methods(&count);
    for (size_t i = 0; i < count; i++)
        if ((methods[i]->gatherings & g->style) != 0)
            text_addf(&names, "%s%s", names.length > 0 ? " " : "", methods[i]->name);
    json_t *entry = json_pack("{s:s, s:s, s:s, s:s, s:o}", "name", g->name, "summary", or_empty(g->summary), "source",
                              or_empty(g->source), "methods", text_string(&names), "options", options_json(g->options));
    text_release(&names);
    return entry;
}

static json_t *gatherings_json(void)
{
    size_t count = 0;
    json_t *list = json_array();
    const struct gathering *const *gatherings = catalogue_gatherings(&count);
    for (size_t i = 0; i < count; i++)
        json_array_append_new(list, gathering_json(gatherings[i]));
    return list;
}

static json_t *codec_json(const struct codec *codec)
{
    const struct plugin *plugin = codec->plugin;
    json_t *speed = plugin == nullptr ? nullptr
                                      : json_pack("{s:s, s:f, s:f}", "reference", plugin->reference->name, "encode",
                                                  plugin->encode_ratio, "decode", plugin->decode_ratio);
    return json_pack("{s:s, s:s, s:s, s:b, s:b, s:i, s:o, s:o*}", "name", codec->name, "summary",
                     or_empty(codec->summary), "source", or_empty(codec->source), "lossless",
                     (codec->traits & CODEC_LOSSLESS) != 0, "closed_under_sum",
                     (codec->traits & CODEC_CLOSED_UNDER_SUM) != 0, "page", (int)codec->page, "options",
                     options_json(codec->options), "relative_times", speed);
}

static json_t *wire_formats_json(void)
{
    size_t count = 0;
    json_t *list = json_array();
    const struct codec *const *codecs = codec_catalogue(&count);
    for (size_t i = 0; i < count; i++)
        json_array_append_new(list, codec_json(codecs[i]));
    for (const struct plugin *plugin = plugin_latest(); plugin != nullptr; plugin = plugin->next)
        if (plugin->kind == PLUGIN_CODEC)
            json_array_append_new(list, codec_json(&plugin->codec));
    return list;
}

static json_t *catalogue_json(void)
{
    return json_pack("{s:o, s:o, s:o, s:o, s:o, s:o, s:o, s:o}", "algorithms", algorithms_json(), "presets",
                     presets_json(), "graphs", graphs_json(), "gatherings", gatherings_json(), "common_options",
                     options_json(spec_common), "common_graph_options", options_json(graph_common), "wire_formats",
                     wire_formats_json(), "collectives", schedules_json(catalogue_collectives, "collective"));
}

constexpr int SUMMARY_COLUMN = 32;

static const struct section {
    const char *word, *key, *kind, *title;
} sections[] = {
    {"algorithms", "algorithms", "schedule",
     "Allreduce algorithms (--allreduce=NAME; `all` selects the exact ones that need no file)"},
    {"methods", "algorithms", "method", "Training methods (--allreduce=NAME; `methods` selects all of them)"},
    {"graphs", "graphs", "", "Gossip graphs (--allreduce=gossip:graph=NAME, or graph=[NAME:key=value])"},
    {"gatherings", "gatherings", "",
     "Partner selection rules for asynchronous training (a method's inner=NAME or graph=NAME)"},
    {"presets", "presets", "", "Presets for common settings (--allreduce=NAME)"},
    {"libraries", "algorithms", "external", "External libraries, for comparison (--allreduce=NAME)"},
    {"wires", "wire_formats", "", "Wire formats, which compress f32 vectors (--wire=NAME)"},
    {"collectives", "collectives", "collective",
     "Other collectives of libchorale (--collective=NAME in verify and explain)"},
};

/* A missing or null field reads as "". */
static const char *field(const json_t *object, const char *key)
{
    const char *value = json_string_value(json_object_get(object, key));
    return value != nullptr ? value : "";
}

/* Append a line of two columns, unless `right` is empty. */
static void add_line(struct text *text, int indent, const char *left, const char *right)
{
    if (right[0] == '\0')
        return;
    text_addf(text, "%*s%-*s ", indent, "", SUMMARY_COLUMN - 1 - indent, left);
    option_wrap(text, SUMMARY_COLUMN, right);
    text_add(text, "\n");
}

static void add_options(struct text *text, const json_t *options)
{
    for (size_t i = 0; i < json_array_size(options); i++) {
        const json_t *option = json_array_get(options, i);
        char left[100];
        (void)snprintf(left, sizeof left, "%s=%s", field(option, "key"), field(option, "default"));
        add_line(text, 6, left, field(option, "help"));
    }
}

static void add_details(struct text *text, const json_t *entry)
{
    struct text traits = {};
    const json_t *list = json_object_get(entry, "traits");
    for (size_t i = 0; i < json_array_size(list); i++)
        text_addf(&traits, "%s%s", i > 0 ? ", " : "", json_string_value(json_array_get(list, i)));
    const bool has_pages = json_integer_value(json_object_get(entry, "page")) > 0;
    if (has_pages)
        text_add(&traits, "encodes only between nodes");
    else if (json_is_false(json_object_get(entry, "closed_under_sum")))
        text_add(&traits, "needs an algorithm with whole-inputs");
    add_line(text, 6, "aliases", field(entry, "aliases"));
    add_line(text, 6, "spec", field(entry, "spec"));
    add_line(text, 6, "source", field(entry, "source"));
    add_line(text, 6, "methods", field(entry, "methods"));
    add_line(text, 6, "traits", text_string(&traits));
    add_line(text, 6, "default --wire", field(entry, "wire"));
    if (json_object_get(entry, "vectors") != nullptr)
        text_addf(text, "      %-*s %d vectors of the model's size, with SGD\n", SUMMARY_COLUMN - 7, "memory",
                  (int)json_integer_value(json_object_get(entry, "vectors")));
    const json_t *times = json_object_get(entry, "relative_times");
    if (times != nullptr)
        text_addf(text, "      %-*s encoding takes %.2g and decoding %.2g times as long as with %s\n",
                  SUMMARY_COLUMN - 7, "measured", json_real_value(json_object_get(times, "encode")),
                  json_real_value(json_object_get(times, "decode")), field(times, "reference"));
    if (has_pages)
        add_line(text, 6, "memory",
                 "in gossip, each node keeps a model per turn of the graph, and one more per sender in that turn");
    add_options(text, json_object_get(entry, "options"));
    text_release(&traits);
}

static void add_section(struct text *text, const struct section *section, const json_t *entries, bool details)
{
    text_addf(text, "%s\n", section->title);
    for (size_t i = 0; i < json_array_size(entries); i++) {
        const json_t *entry = json_array_get(entries, i);
        const char *alias = field(entry, "aliases");
        const int length = (int)strcspn(alias, " ");
        char name[100]; /* includes the first alias if that is an abbreviation, such as rhd */
        if (strcmp(field(entry, "kind"), section->kind) != 0)
            continue;
        (void)snprintf(name, sizeof name, length > 0 && length <= 3 ? "%s (%.*s)" : "%s", field(entry, "name"), length,
                       alias);
        add_line(text, 2, name, field(entry, "summary"));
        if (details)
            add_details(text, entry);
    }
    text_add(text, "\n");
}

static enum status list_text(bool details)
{
    struct text text = {};
    json_t *document = catalogue_json();
    if (document == nullptr)
        return fail(STATUS_NO_MEMORY, "list: out of memory");
    for (size_t i = 0; i < countof(sections); i++)
        add_section(&text, &sections[i], json_object_get(document, sections[i].key), details);
    text_add(&text, details ? "Options of every allreduce algorithm\n"
                            : "chorale list --long adds options, sources and traits.\n");
    if (details) {
        add_options(&text, json_object_get(document, "common_options"));
        text_add(&text, "Options of every gossip graph\n");
        add_options(&text, json_object_get(document, "common_graph_options"));
    }
    json_decref(document);
    return program_print(&text);
}

static bool has_name(const json_t *entry, const char *name)
{
    char aliases[256];
    char *rest = nullptr;
    (void)snprintf(aliases, sizeof aliases, "%s %s", field(entry, "name"), field(entry, "aliases"));
    for (const char *word = strtok_r(aliases, " ", &rest); word != nullptr; word = strtok_r(nullptr, " ", &rest))
        if (name_same(word, name))
            return true;
    return false;
}

/* Append all of one kind, such as "methods". Returns false if `word` is no kind. */
static bool add_kind(struct text *text, const json_t *document, const char *word)
{
    const size_t before = text->length;
    for (size_t i = 0; i < countof(sections); i++)
        if (name_same(word, sections[i].word))
            add_section(text, &sections[i], json_object_get(document, sections[i].key), false);
    if (choice_index("platforms|profiles|recipes", word) >= 0)
        program_add_bundled(word, text);
    if (name_same(word, "models")) {
        for (const char *c = MODEL_CHOICES; *c != '\0'; c++)
            text_add_bytes(text, *c == '|' ? "\n" : c, 1);
        text_add(text, "\n");
    }
    return text->length > before;
}

static enum status unknown_entry(const json_t *document, const char *name)
{
    struct text names = {};
    for (size_t s = 0; s < countof(sections); s++) {
        const json_t *entries = json_object_get(document, sections[s].key);
        text_addf(&names, "%s ", sections[s].word);
        for (size_t i = 0; i < json_array_size(entries); i++) {
            const json_t *entry = json_array_get(entries, i);
            text_addf(&names, "%s %s ", field(entry, "name"), field(entry, "aliases"));
        }
    }
    text_add(&names, "platforms profiles models recipes");
    const char *nearest = suggest_name(name, &names);
    if (nearest != nullptr)
        (void)fail(STATUS_USAGE, "nothing is called %s: did you mean %s? (see chorale list)", name, nearest);
    else
        (void)fail(STATUS_USAGE,
                   "nothing is called %s: see chorale list algorithms, methods, graphs, wires, platforms, profiles, "
                   "models or recipes",
                   name);
    text_release(&names);
    return STATUS_USAGE;
}

/* A name can appear in several sections, as "ring" does. */
static enum status add_named(struct text *text, const json_t *document, const char *name)
{
    bool found = false;
    for (const struct section *section = sections; section < sections + countof(sections); section++) {
        const json_t *entries = json_object_get(document, section->key);
        for (size_t i = 0; i < json_array_size(entries); i++) {
            json_t *entry = json_array_get(entries, i);
            if (strcmp(field(entry, "kind"), section->kind) != 0 || !has_name(entry, name))
                continue;
            json_t *alone = json_pack("[O]", entry);
            add_section(text, section, alone, true);
            json_decref(alone);
            found = true;
        }
    }
    if (found || add_kind(text, document, name))
        return STATUS_OK;
    return unknown_entry(document, name);
}

/* The word may be the file of a plug-in, which the catalogue has only once it is loaded. */
static enum status add_typed(struct text *text, const char *word)
{
    struct text name = {};
    enum status status = plugins_resolve(word, &name);
    json_t *document = catalogue_json();
    if (status >= 0)
        status = document != nullptr ? add_named(text, document, text_string(&name))
                                     : fail(STATUS_NO_MEMORY, "list: out of memory");
    json_decref(document);
    text_release(&name);
    return status;
}

static enum status list_named(const struct option_values *options, char **names)
{
    if (option_given(options, "canonical") || option_given(options, "identity") || option_flag(options, "json"))
        return fail(STATUS_USAGE, "unexpected word \"%s\": list takes names only without options", names[0]);
    struct text text = {};
    enum status status = STATUS_OK;
    for (; status >= 0 && *names != nullptr; names++)
        status = add_typed(&text, *names);
    if (status >= 0)
        return program_print(&text);
    text_release(&text);
    return status;
}

/* Print each algorithm in `words` in canonical form. With `identity`, append a hash of the algorithm's input files. */
static enum status list_specs(const char *words, bool identity)
{
    struct spec *specs = nullptr;
    struct text text = {};
    size_t count = 0;
    TRY(identity ? program_specs(words, &specs, &count) : spec_list_parse(words, &specs, &count));
    for (size_t i = 0; i < count; i++) {
        (identity ? spec_identity : spec_canonical)(&specs[i], &text);
        text_add(&text, "\n");
    }
    spec_list_release(specs, count);
    return program_print(&text);
}

static enum status list_catalogue(const struct option_values *options)
{
    if (option_given(options, "canonical"))
        return list_specs(option_text(options, "canonical"), false);
    if (option_given(options, "identity"))
        return list_specs(option_text(options, "identity"), true);
    return option_flag(options, "json") ? program_print_json(catalogue_json())
                                        : list_text(option_flag(options, "long"));
}

int cmd_list(int argc, char **argv)
{
    struct option_values options;
    char **names = nullptr;
    int exit_code = 0;
    if (!program_options(head, OPTION_TABLES(options_table), argc, argv, &options, &names, &exit_code))
        return exit_code;
    const enum status status = names[0] != nullptr ? list_named(&options, names) : list_catalogue(&options);
    free(names);
    option_values_release(&options);
    return status < 0 ? program_error(status) : 0;
}
