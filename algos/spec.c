/* spec.c - parses and prints specs. A spec is a value of --allreduce=, such as gossip:graph=ring. */
#include "algos/spec.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/graph.h"
#include "algos/method.h"
#include "algos/plugin.h"
#include "algos/suggest.h"
#include "base/hash.h"
#include "base/names.h"

constexpr int MAX_NESTING = 16;
#define BLANKS " \t\r\n"

const struct option spec_common[] = {
    {.key = "deterministic",
     .type = OPTION_FLAG,
     .default_text = "0",
     .help = "require the same summation order on every worker, for every element and vector size"},
    {.key = nullptr},
};

static const struct option nccl_options[] = {
    {.key = "algo",
     .type = OPTION_CHOICE,
     .choices = "ring|tree|collnetdirect|collnetchain|nvls|nvlstree",
     .help = "in a simulation: use the times that were measured with this value of NCCL_ALGO"},
    {.key = nullptr},
};

const char *spec_name(const struct spec *spec)
{
    if (spec->kind == SPEC_SCHEDULE)
        return spec->algorithm->name;
    if (spec->kind == SPEC_GRAPH)
        return spec->graph->name;
    if (spec->kind == SPEC_GATHERING)
        return spec->gathering->name;
    return spec->kind == SPEC_METHOD ? spec->method->name : spec->external->name;
}

bool algorithm_in_all(const struct algorithm *algorithm)
{
    return (algorithm->traits & (TRAIT_INEXACT | TRAIT_NEEDS_FILE)) == 0;
}

/* ---- unknown names ---- */

static void add_word(struct text *text, const char *word)
{
    if (word != nullptr && word[0] != '\0')
        text_addf(text, "%s ", word);
}

/* Append the algorithms' names, each followed by a space. If `outermost` is true, also append the names of training
 * methods, such as gossip. */
static void add_names(struct text *text, bool outermost)
{
    size_t count;
    const struct algorithm *const *algorithms = catalogue_algorithms(&count);
    for (size_t i = 0; i < count; i++)
        add_word(text, algorithms[i]->name);
    const struct method *const *methods = catalogue_methods(&count);
    for (size_t i = 0; outermost && i < count; i++)
        add_word(text, methods[i]->name);
}

/* Append the remaining valid names: aliases, presets and external libraries such as MPI. */
static void add_other_names(struct text *text, bool outermost)
{
    size_t count;
    const struct algorithm *const *algorithms = catalogue_algorithms(&count);
    for (size_t i = 0; i < count; i++)
        add_word(text, algorithms[i]->aliases);
    const struct method *const *methods = catalogue_methods(&count);
    for (size_t i = 0; outermost && i < count; i++)
        add_word(text, methods[i]->aliases);
    const struct preset *presets = catalogue_presets(&count);
    for (size_t i = 0; i < count; i++) {
        add_word(text, presets[i].name);
        add_word(text, presets[i].aliases);
    }
    const struct external *externals = catalogue_externals(&count);
    for (size_t i = 0; outermost && i < count; i++)
        add_word(text, externals[i].name);
    const struct gathering *const *gatherings = catalogue_gatherings(&count);
    for (size_t i = 0; !outermost && i < count; i++)
        add_word(text, gatherings[i]->name);
}

/* Return our name of a method that is known by another one, or NULL. The two differ in details, so these are no aliases. */
static const char *usual_name(const char *name)
{
    if (name_choose(name, "ddp|sync|sync-sgd|data-parallel", nullptr) >= 0)
        return "synchronous";
    if (name_same(name, "tree")) /* NCCL's */
        return "double-binary-tree";
    return name_choose(name, "fedavg|federated-averaging", nullptr) >= 0 ? "local" : nullptr;
}

static enum status unknown_name(const char *name, bool outermost)
{
    struct text words = {}, known = {};
    const char *ending = strrchr(name, '.');
    if (ending != nullptr && strcmp(ending, ".py") == 0)
        return fail(STATUS_USAGE,
                    "%s: a method in Python needs a PyTorch script: run one with chorale.launch or "
                    "chorale.simulate, or write the method in C",
                    name);
    TRY(plugin_check_unknown(name));
    add_names(&known, outermost);
    add_names(&words, outermost);
    add_other_names(&words, outermost);
    const char *usual = outermost ? usual_name(name) : nullptr;
    const char *nearest = usual != nullptr ? usual : suggest_name(name, &words);
    if (nearest != nullptr)
        (void)fail(STATUS_USAGE, "unknown algorithm %s: did you mean %s?", name, nearest);
    else
        (void)fail(STATUS_USAGE, "unknown algorithm %s: choose from %s(see chorale list)", name, text_string(&known));
    text_release(&words);
    text_release(&known);
    return STATUS_USAGE;
}

static enum status unknown_graph(const char *name)
{
    struct text words = {}, known = {};
    size_t count;
    const struct graph *const *graphs = catalogue_graphs(&count);
    for (size_t i = 0; i < count; i++) {
        text_addf(&known, "%s%s", i > 0 ? ", " : "", graphs[i]->name);
        add_word(&words, graphs[i]->name);
        add_word(&words, graphs[i]->aliases);
    }
    const char *nearest = suggest_name(name, &words);
    if (nearest != nullptr)
        (void)fail(STATUS_USAGE, "unknown graph %s: did you mean %s? (%s)", name, nearest, text_string(&known));
    else
        (void)fail(STATUS_USAGE, "unknown graph %s: use one of %s", name, text_string(&known));
    text_release(&words);
    text_release(&known);
    return STATUS_USAGE;
}

static enum status unknown_collective(const char *name)
{
    size_t count;
    const struct algorithm *const *collectives = catalogue_collectives(&count);
    const char **names;
    TRY(NEW(names, count));
    for (size_t i = 0; i < count; i++)
        names[i] = collectives[i]->name;
    (void)fail_unknown("collective", name, names, count);
    free(names);
    return STATUS_USAGE;
}

/* ---- the table of options ---- */

static size_t table_length(const struct option *table)
{
    size_t length = 0;
    while (table != nullptr && table[length].key != nullptr)
        length++;
    return length;
}

/* Build the spec's option table, with all options unset. The caller must set spec->kind first. */
static enum status begin_options(struct spec *spec)
{
    const struct option *own = nullptr;
    assert(spec->kind != SPEC_SCHEDULE || spec->algorithm != nullptr);
    if (spec->kind == SPEC_SCHEDULE)
        own = spec->algorithm->options;
    else if (spec->kind == SPEC_METHOD)
        own = spec->method->options;
    else if (spec->kind == SPEC_GRAPH)
        own = spec->graph->options;
    else if (spec->kind == SPEC_GATHERING)
        own = spec->gathering->options;
    else if (strcmp(spec->external->name, "nccl") == 0)
        own = nccl_options;
    const struct option *common = spec->kind == SPEC_GRAPH ? graph_common : spec_common;
    const bool allreduce = spec->kind == SPEC_SCHEDULE && spec->algorithm->goal == GOAL_ALLREDUCE;
    const size_t owns = table_length(own), commons = allreduce || spec->kind == SPEC_GRAPH ? table_length(common) : 0;
    TRY(NEW_IN(&spec->memory, spec->table, owns + commons + 1));
    for (size_t i = 0; i < owns + commons; i++)
        spec->table[i] = own != nullptr && i < owns ? own[i] : common[i - owns];
    return option_values_init(&spec->options, spec->table);
}

/* ---- one spec ---- */

/* A collective is never nested, so it has no option type of its own. */
#define COLLECTIVE_NAMES OPTION_STRING

/* `type` is OPTION_SPEC, OPTION_GRAPH or COLLECTIVE_NAMES, and selects the valid names. */
static enum status parse_at(const char *text, enum option_type type, int depth, struct spec *spec);

static enum status misplaced_gathering(const struct gathering *gathering)
{
    return fail(
        STATUS_USAGE,
        "%s is a partner selection rule: use it in a training method, as in gossip:graph=pair or diloco:inner=quorum",
        gathering->name);
}

/* Validate a nested spec and append its canonical spelling, without brackets. Modifies `value`. */
static enum status nested_canonical(const struct spec *outer, const struct option *entry, char *value, int depth,
                                    struct text *canonical)
{
    const char *key = entry->key;
    size_t length = strlen(value);
    if (value[0] == '[') {
        if (value[length - 1] != ']')
            return fail(STATUS_USAGE, "%s=%s: unexpected text after the closing bracket", key, value);
        value[length - 1] = '\0';
        value++;
    } else if (strchr(value, ':') != nullptr) {
        return fail(STATUS_USAGE, "%s=%s: a nested name with options needs square brackets: %s=[%s]", key, value, key,
                    value);
    }
    struct spec inner = {};
    enum status status = parse_at(value, entry->type, depth + 1, &inner);
    if (status < 0)
        return fail_context(status, "%s", key);
    if (inner.kind == SPEC_GATHERING && outer->kind != SPEC_METHOD)
        status = misplaced_gathering(inner.gathering);
    if (inner.kind == SPEC_EXTERNAL && outer->kind != SPEC_METHOD)
        status = fail(STATUS_USAGE,
                      "%s: %s is an external library: only an algorithm, such as ring, can be nested in an algorithm",
                      key, spec_name(&inner));
    spec_canonical(&inner, canonical);
    spec_release(&inner);
    return status < 0 ? status : text_check(canonical);
}

static const struct option *entry_of(const struct option *table, const char *key)
{
    while (table->key != nullptr && !name_same(table->key, key))
        table++;
    return table->key != nullptr ? table : nullptr;
}

static bool is_graph_option(const char *key)
{
    size_t count;
    const struct graph *const *graphs = catalogue_graphs(&count);
    for (size_t i = 0; i < count; i++)
        if (graphs[i]->options != nullptr && entry_of(graphs[i]->options, key) != nullptr)
            return true;
    return entry_of(graph_common, key) != nullptr;
}

static enum status set_option(struct spec *spec, const char *key, char *value, int depth)
{
    const struct option *entry = entry_of(spec->table, key);
    if (spec->table[0].key == nullptr)
        return fail(STATUS_USAGE, "option %s: %s takes no options", key, spec_name(spec));
    if (entry != nullptr && spec->options.text[entry - spec->table] != nullptr)
        return fail(STATUS_USAGE, "%s is given twice", key);
    if (entry == nullptr && entry_of(spec->table, "graph") != nullptr && is_graph_option(key))
        return fail(STATUS_USAGE, "%s is an option of a graph: use graph=[NAME:%s=%s]", key, key, value);
    if (entry == nullptr || !spec_option_nests(entry))
        return option_set(&spec->options, key, value);
    if (value[0] == '\0')
        return fail(STATUS_USAGE, "%s is empty: name %s, such as ring", key,
                    entry->type == OPTION_GRAPH ? "a graph" : "an algorithm");
    struct text canonical = {};
    enum status status = nested_canonical(spec, entry, value, depth, &canonical);
    if (status >= 0)
        status = option_set(&spec->options, key, text_string(&canonical));
    text_release(&canonical);
    return status;
}

/* Split off the text before the next comma outside brackets. *rest becomes NULL after the last item. */
static enum status split_item(char **rest, char **item)
{
    int depth = 0;
    char *c = *rest;
    *item = c;
    for (; *c != '\0' && (depth > 0 || *c != ','); c++) {
        depth += (*c == '[') - (*c == ']');
        if (depth < 0)
            return fail(STATUS_USAGE, "%s: a closing bracket without an opening one", *item);
    }
    if (depth > 0)
        return fail(STATUS_USAGE, "%s: a bracket is not closed", *item);
    *rest = *c == ',' ? c + 1 : nullptr;
    *c = '\0';
    return STATUS_OK;
}

/* True if `value` is one of the names that the option takes. The options of a nested spec are not checked. */
static bool takes_name(const struct option *entry, const char *value)
{
    char name[64];
    value += value[0] == '[';
    (void)snprintf(name, sizeof name, "%.*s", (int)strcspn(value, ":]"), value);
    if (entry->type == OPTION_CHOICE)
        return name_choose(value, entry->choices, nullptr) >= 0;
    if (entry->type == OPTION_GRAPH)
        return graph_find(name) != nullptr || gathering_find(name) != nullptr;
    const bool is_allreduce =
        algorithm_find(name) != nullptr || preset_find(name) != nullptr || external_find(name) != nullptr;
    return entry->type == OPTION_SPEC && is_allreduce;
}

/* Fail for a value without a key, as in double-buffered:ring. Name the options that take it, or else all options. */
static enum status missing_key(const struct spec *spec, const char *value)
{
    struct text fitting = {}, keys = {};
    const bool needs_brackets = value[0] != '[' && strchr(value, ':') != nullptr;
    for (const struct option *entry = spec->table; entry->key != nullptr; entry++) {
        if (entry->is_hidden)
            continue;
        text_addf(&keys, "%s%s=", keys.length > 0 ? ", " : "", entry->key);
        if (!takes_name(entry, value))
            continue;
        text_add(&fitting, fitting.length > 0 ? " or " : "");
        text_addf(&fitting, needs_brackets ? "%s=[%s]" : "%s=%s", entry->key, value);
    }
    if (fitting.length > 0)
        (void)fail(STATUS_USAGE, "\"%s\" is not an option: use %s", value, text_string(&fitting));
    else if (keys.length > 0)
        (void)fail(STATUS_USAGE, "\"%s\" is not an option: use key=value (%s)", value, text_string(&keys));
    else
        (void)fail(STATUS_USAGE, "\"%s\" is not an option: %s takes no options", value, spec_name(spec));
    text_release(&fitting);
    text_release(&keys);
    return STATUS_USAGE;
}

/* A method's over= is short for that option of its graph. It is left in *over until the graph is known. */
static enum status parse_options(char *rest, int depth, struct spec *spec, const char **over)
{
    while (rest != nullptr) {
        char *item;
        TRY(split_item(&rest, &item));
        char *equals = item + strcspn(item, "=:[");
        const bool has_key = *equals == '=' && equals > item;
        if (!has_key)
            return missing_key(spec, name_trim(item));
        *equals = '\0';
        const char *key = name_trim(item);
        if (!name_same(key, "over") || entry_of(spec->table, key) != nullptr ||
            entry_of(spec->table, "graph") == nullptr)
            TRY(set_option(spec, key, name_trim(equals + 1), depth));
        else if (*over == nullptr)
            *over = name_trim(equals + 1);
        else
            return fail(STATUS_USAGE, "over is given twice");
    }
    return STATUS_OK;
}

/* `over` replaces the choice of a default or of a preset, but not that of a graph which the user has `typed`. */
static enum status set_graph_over(struct spec *spec, const char *over, bool typed, int depth)
{
    struct spec graph;
    struct text canonical = {};
    enum status status;
    TRY(parse_at(option_text(&spec->options, "graph"), OPTION_GRAPH, depth + 1, &graph));
    if (graph.kind != SPEC_GRAPH)
        status = fail(STATUS_USAGE, "over=%s: %s picks its partners by time: use a graph, such as graph=ring", over,
                      spec_name(&graph));
    else if (typed && option_given(&graph.options, "over"))
        status = fail(STATUS_USAGE, "over is given twice");
    else
        status = option_set(&graph.options, "over", over);
    spec_canonical(&graph, &canonical);
    if (status >= 0)
        status = option_set(&spec->options, "graph", text_string(&canonical));
    text_release(&canonical);
    spec_release(&graph);
    return status;
}

/* Look up `name` in the catalogue and expand presets. A nested spec (depth > 0) must name an allreduce algorithm. */
static enum status find_name(const char *name, int depth, struct spec *spec)
{
    const struct preset *preset = preset_find(name);
    if (preset != nullptr) {
        const enum status status = parse_at(preset->spec, OPTION_SPEC, depth, spec);
        return status < 0 ? fail_context(status, "%s", name) : status;
    }
    *spec = (struct spec){.kind = SPEC_SCHEDULE, .algorithm = algorithm_find(name)};
    if (spec->algorithm != nullptr)
        return STATUS_OK;
    if (catalogue_collective(name) != nullptr)
        return fail(
            STATUS_USAGE,
            "%s is not an allreduce: use an algorithm such as ring, or --collective=%s in chorale verify and explain",
            name, name);
    *spec = (struct spec){.kind = SPEC_METHOD, .method = method_find(name)};
    if (spec->method == nullptr)
        *spec = (struct spec){.kind = SPEC_EXTERNAL, .external = external_find(name)};
    if (spec->method == nullptr && spec->external == nullptr)
        return unknown_name(name, depth == 0);
    if (depth > 0 && spec->kind == SPEC_METHOD)
        return fail(STATUS_USAGE, "%s is a method: only an algorithm, such as ring, can be nested in another name",
                    name);
    return STATUS_OK;
}

static enum status find_entry(const char *name, enum option_type type, int depth, struct spec *spec)
{
    if (type == COLLECTIVE_NAMES) {
        *spec = (struct spec){.kind = SPEC_SCHEDULE, .algorithm = catalogue_collective(name)};
        return spec->algorithm != nullptr ? STATUS_OK : unknown_collective(name);
    }
    *spec = (struct spec){.kind = SPEC_GATHERING, .gathering = gathering_find(name)};
    if (spec->gathering != nullptr)
        return depth > 0 ? STATUS_OK : misplaced_gathering(spec->gathering);
    if (type != OPTION_GRAPH)
        return find_name(name, depth, spec);
    *spec = (struct spec){.kind = SPEC_GRAPH, .graph = graph_find(name)};
    return spec->graph != nullptr ? STATUS_OK : unknown_graph(name);
}

/* Return a spec for the same catalogue entry, without options. */
static struct spec named_like(const struct spec *spec)
{
    return (struct spec){.kind = spec->kind,
                         .algorithm = spec->algorithm,
                         .method = spec->method,
                         .external = spec->external,
                         .graph = spec->graph,
                         .gathering = spec->gathering};
}

/* Copy options from `base`, except those that `spec` already sets. */
static enum status inherit_options(const struct spec *base, struct spec *spec)
{
    for (size_t i = 0; i < base->options.count; i++)
        if (base->options.text[i] != nullptr && spec->options.text[i] == nullptr)
            TRY(option_set(&spec->options, base->table[i].key, base->options.text[i]));
    return STATUS_OK;
}

static enum status need_file(const struct spec *spec)
{
    if (spec->kind == SPEC_SCHEDULE ? (spec->algorithm->traits & TRAIT_NEEDS_FILE) == 0 : spec->kind != SPEC_GRAPH)
        return STATUS_OK;
    for (size_t i = 0; i < spec->options.count; i++)
        if (spec->table[i].type == OPTION_FILE && spec->options.text[i] == nullptr)
            return fail(STATUS_USAGE, "a file is required: use %s:%s=PATH", spec_name(spec), spec->table[i].key);
    return STATUS_OK;
}

static enum status finish_spec(char *options, int depth, const struct spec *base, struct spec *spec)
{
    const char *over = nullptr;
    TRY(begin_options(spec));
    TRY(parse_options(options, depth, spec, &over));
    const bool typed = over != nullptr && option_given(&spec->options, "graph");
    TRY(inherit_options(base, spec));
    if (over != nullptr)
        TRY(set_graph_over(spec, over, typed, depth));
    return need_file(spec);
}

static enum status parse_buffer(char *buffer, enum option_type type, int depth, struct spec *spec)
{
    char *colon = strchr(buffer, ':');
    struct spec base = {};
    if (colon != nullptr)
        *colon = '\0';
    buffer = name_trim(buffer);
    if (buffer[0] == '\0' && type != COLLECTIVE_NAMES)
        return fail(STATUS_USAGE, "the name is empty: name %s, such as ring",
                    type == OPTION_GRAPH ? "a graph" : "an algorithm");
    enum status status = find_entry(buffer, type, depth, &base);
    const bool is_list =
        depth == 0 && type == OPTION_SPEC && strchr(buffer, ',') != nullptr && strpbrk(buffer, "=[]") == nullptr;
    if (status < 0 && is_list)
        return fail(STATUS_USAGE,
                    "%s: name one algorithm or method, or compare several with chorale study or chorale sweep", buffer);
    if (status < 0 && strpbrk(buffer, ",=[]" BLANKS) != nullptr)
        return fail(STATUS_USAGE, "%s: use NAME or NAME:key=value,key=value, and put nested names in [brackets]",
                    buffer);
    TRY(status);
    *spec = named_like(&base);
    status = finish_spec(colon != nullptr ? colon + 1 : nullptr, depth, &base, spec);
    if (status < 0) {
        status = fail_context(status, "%s", spec_name(spec));
        spec_release(spec);
    }
    spec_release(&base);
    return status;
}

static enum status parse_at(const char *text, enum option_type type, int depth, struct spec *spec)
{
    *spec = (struct spec){};
    if (depth > MAX_NESTING)
        return fail(STATUS_USAGE, "names are nested more than %d deep", MAX_NESTING);
    char *buffer = nullptr;
    TRY(memory_string(&buffer, text));
    enum status status = parse_buffer(name_unquote(buffer), type, depth, spec);
    free(buffer);
    if (status < 0)
        *spec = (struct spec){};
    assert(status < 0 || spec->algorithm != nullptr || spec->method != nullptr || spec->external != nullptr ||
           spec->graph != nullptr || spec->gathering != nullptr);
    return status;
}

enum status spec_parse(const char *text, struct spec *spec)
{
    return parse_at(text, OPTION_SPEC, 0, spec);
}

enum status spec_parse_graph(const char *text, struct spec *spec)
{
    return parse_at(text, OPTION_GRAPH, 0, spec);
}

enum status spec_parse_collective(const char *text, struct spec *spec)
{
    return parse_at(text, COLLECTIVE_NAMES, 0, spec);
}

void spec_release(struct spec *spec)
{
    option_values_release(&spec->options);
    region_release(&spec->memory);
    *spec = (struct spec){};
}

/* ---- files ---- */

struct reading {
    struct region *memory;
    struct attachments *files;
    spec_reader *reader;
    void *context;
};

static enum status attach_copy(struct region *memory, struct attachments *files, const char *path, const char *text,
                               size_t length)
{
    struct attachment added = {.length = length, .hash = hash_bytes(HASH_START, text, length)};
    TRY(NEW_IN(memory, added.path, strlen(path) + 1));
    TRY(NEW_IN(memory, added.text, length + 1));
    memcpy(added.path, path, strlen(path) + 1);
    memcpy(added.text, text, length);
    TRY(GROW_IN(memory, files->file, files->capacity, files->count + 1));
    files->file[files->count++] = added;
    return STATUS_OK;
}

static enum status read_file(struct reading *reading, const char *path)
{
    char *text = nullptr;
    size_t length = 0;
    for (size_t i = 0; i < reading->files->count; i++)
        if (strcmp(reading->files->file[i].path, path) == 0)
            return STATUS_OK;
    TRY(reading->reader(reading->context, path, &text, &length));
    const enum status status = attach_copy(reading->memory, reading->files, path, text, length);
    free(text);
    return status;
}

static enum status read_files(const struct spec *spec, int depth, struct reading *reading)
{
    for (size_t i = 0; i < spec->options.count; i++) {
        const struct option *entry = &spec->table[i];
        const char *value = option_text(&spec->options, entry->key);
        enum status status = STATUS_OK;
        if (value != nullptr && entry->type == OPTION_FILE)
            status = read_file(reading, value);
        if (value != nullptr && spec_option_nests(entry)) {
            struct spec nested;
            TRY(parse_at(value, entry->type, depth + 1, &nested));
            status = read_files(&nested, depth + 1, reading);
            spec_release(&nested);
        }
        if (status < 0)
            return fail_context(status, "%s: %s", spec_name(spec), entry->key);
    }
    return STATUS_OK;
}

enum status spec_read_files(struct spec *spec, spec_reader *reader, void *context)
{
    struct reading reading = {.memory = &spec->memory, .reader = reader, .context = context};
    spec->attachments = nullptr;
    TRY(NEW_IN(&spec->memory, reading.files, 1));
    TRY(read_files(spec, 0, &reading));
    if (reading.files->count > 0)
        spec->attachments = reading.files;
    return STATUS_OK;
}

static enum status copy_attachments(const struct attachments *from, struct spec *to)
{
    struct attachments *files;
    if (from == nullptr)
        return STATUS_OK;
    TRY(NEW_IN(&to->memory, files, 1));
    for (size_t i = 0; i < from->count; i++)
        TRY(attach_copy(&to->memory, files, from->file[i].path, from->file[i].text, from->file[i].length));
    to->attachments = files;
    return STATUS_OK;
}

enum status spec_copy(const struct spec *from, struct spec *to)
{
    enum status status;
    *to = named_like(from);
    to->states_inner = from->states_inner;
    TRY_TO(failed, begin_options(to));
    TRY_TO(failed, inherit_options(from, to));
    TRY_TO(failed, copy_attachments(from->attachments, to));
    return STATUS_OK;
failed:
    spec_release(to);
    return status;
}

bool spec_files_hash(const struct spec *spec, uint64_t *hash)
{
    *hash = HASH_START;
    for (size_t i = 0; spec->attachments != nullptr && i < spec->attachments->count; i++)
        *hash = hash_bytes(*hash, &spec->attachments->file[i].hash, sizeof(uint64_t));
    return spec->attachments != nullptr;
}

void spec_call_name(const struct spec *spec, const struct shape *shape, struct text *text)
{
    struct text decided = {};
    spec_identity(spec, text);
    if (shape_describe(shape, &decided))
        text_addf(text, " (%s)", text_string(&decided));
    text_release(&decided);
}

void spec_identity(const struct spec *spec, struct text *text)
{
    uint64_t hash;
    spec_canonical(spec, text);
    if (spec_files_hash(spec, &hash))
        text_addf(text, "#%016llx", (unsigned long long)hash);
}

/* ---- open options ---- */

/* Return the method's choice for option i, or NULL if the option is not open. */
static const char *chosen_value(const struct spec *spec, size_t i, bool can_predict)
{
    if (spec->kind != SPEC_METHOD || spec->method->choose == nullptr)
        return nullptr;
    return spec->method->choose(&spec->options, spec->table[i].key, can_predict);
}

enum status spec_resolve(struct spec *spec, bool can_predict)
{
    for (size_t i = 0; i < spec->options.count; i++) {
        const char *value = chosen_value(spec, i, can_predict);
        if (value != nullptr && spec->options.text[i] == nullptr)
            TRY(option_set(&spec->options, spec->table[i].key, value));
    }
    return STATUS_OK;
}

enum status spec_use_pages(struct spec *spec, size_t page)
{
    const bool has_allreduce = spec->kind == SPEC_METHOD && entry_of(spec->table, "inner") != nullptr;
    if (page == 0 || !has_allreduce || entry_of(spec->table, "graph") != nullptr)
        return STATUS_OK;
    spec->states_inner = true;
    return option_given(&spec->options, "inner") ? STATUS_OK : option_set(&spec->options, "inner", "auto");
}

/* ---- canonical spelling ---- */

/* True if option i is set, and omitting it could select another value. */
static bool is_non_default(const struct spec *spec, size_t i)
{
    const char *text = spec->options.text[i], *standard = spec->options.table[i].default_text;
    const bool depends_on_wire = spec->states_inner && strcmp(spec->table[i].key, "inner") == 0;
    const bool has_fixed_default = standard != nullptr && !depends_on_wire && chosen_value(spec, i, true) == nullptr;
    return text != nullptr && (!has_fixed_default || strcmp(text, standard) != 0);
}

/* The non-default option that follows `previous` alphabetically, or NULL. Pass NULL to get the first one. */
static const struct option *next_non_default(const struct spec *spec, const char *previous)
{
    const struct option *next = nullptr;
    for (size_t i = 0; i < spec->options.count; i++) {
        const struct option *entry = &spec->options.table[i];
        assert(entry->key != nullptr);
        const bool after = previous == nullptr || strcmp(entry->key, previous) > 0;
        if (is_non_default(spec, i) && after && (next == nullptr || strcmp(entry->key, next->key) < 0))
            next = entry;
    }
    return next;
}

void spec_canonical(const struct spec *spec, struct text *text)
{
    text_add(text, spec_name(spec));
    char separator = ':';
    for (const struct option *entry = next_non_default(spec, nullptr); entry != nullptr;
         entry = next_non_default(spec, entry->key)) {
        const char *value = spec->options.text[entry - spec->options.table];
        const bool bracketed = spec_option_nests(entry) && strchr(value, ':') != nullptr;
        text_addf(text, bracketed ? "%c%s=[%s]" : "%c%s=%s", separator, entry->key, value);
        separator = ',';
    }
}

/* ---- properties ---- */

/* True if the predicate holds() accepts this spec and all nested specs. */
static bool all_parts(const struct spec *spec, int depth, bool (*holds)(const struct spec *spec))
{
    if (!holds(spec))
        return false;
    for (size_t i = 0; i < spec->options.count; i++) {
        const char *text = option_text(&spec->options, spec->table[i].key);
        struct spec inner;
        if (!spec_option_nests(&spec->table[i]) || text == nullptr)
            continue;
        if (parse_at(text, spec->table[i].type, depth + 1, &inner) < 0)
            return false;
        const bool held = all_parts(&inner, depth + 1, holds);
        spec_release(&inner);
        if (!held)
            return false;
    }
    return true;
}

static bool is_exact_itself(const struct spec *spec)
{
    if (spec->kind == SPEC_SCHEDULE)
        return (spec->algorithm->traits & TRAIT_INEXACT) == 0;
    return spec->kind != SPEC_GRAPH && spec->kind != SPEC_GATHERING;
}

bool spec_is_exact(const struct spec *spec)
{
    return all_parts(spec, 0, is_exact_itself);
}

static bool has_fixed_partners(const struct spec *spec)
{
    return spec->kind != SPEC_GATHERING;
}

bool spec_gathers(const struct spec *spec)
{
    return spec->kind == SPEC_METHOD && !all_parts(spec, 0, has_fixed_partners);
}

static bool is_for_all_sizes(const struct spec *spec)
{
    return spec->kind != SPEC_SCHEDULE || (spec->algorithm->traits & TRAIT_SIZE_DEPENDENT) == 0;
}

bool spec_is_size_dependent(const struct spec *spec)
{
    return !all_parts(spec, 0, is_for_all_sizes);
}

enum status spec_nested(const struct shape_request *request, const char *key, struct spec *nested)
{
    TRY(parse_at(option_text(request->options, key), option_find(request->options->table, key)->type, 1, nested));
    nested->attachments = request->attachments;
    return STATUS_OK;
}

enum status spec_as_method(const struct spec *spec, struct spec *method)
{
    enum status status;
    struct text inner = {};
    if (spec->kind == SPEC_METHOD)
        return spec_copy(spec, method);
    if (spec->kind == SPEC_EXTERNAL)
        return fail(STATUS_REFUSED,
                    "%s is external: the library chooses its own algorithm, so chorale has no schedule for it",
                    spec->external->name);
    TRY(spec_parse("synchronous", method));
    spec_canonical(spec, &inner);
    TRY_TO(done, text_check(&inner));
    TRY_TO(done, option_set(&method->options, "inner", text_string(&inner)));
    TRY_TO(done, copy_attachments(spec->attachments, method));
done:
    text_release(&inner);
    if (status < 0)
        spec_release(method);
    return status;
}

/* ---- lists ---- */

struct list {
    enum option_type type;
    struct spec *specs;
    size_t count, capacity;
};

static enum status list_append(struct list *list, const char *text)
{
    TRY(GROW(list->specs, list->capacity, list->count + 1));
    TRY(parse_at(text, list->type, 0, &list->specs[list->count]));
    list->count++;
    return STATUS_OK;
}

static enum status list_append_all(struct list *list)
{
    size_t count;
    const struct algorithm *const *algorithms =
        list->type == COLLECTIVE_NAMES ? catalogue_collectives(&count) : catalogue_algorithms(&count);
    for (size_t i = 0; i < count; i++)
        if (algorithm_in_all(algorithms[i]))
            TRY(list_append(list, algorithms[i]->name));
    return STATUS_OK;
}

static enum status list_append_word(struct list *list, const char *word)
{
    size_t count;
    const struct method *const *methods = catalogue_methods(&count);
    if (!name_same(word, "methods") || list->type == COLLECTIVE_NAMES)
        return name_same(word, "all") ? list_append_all(list) : list_append(list, word);
    for (size_t i = 0; i < count; i++)
        TRY(list_append(list, methods[i]->name));
    return STATUS_OK;
}

/* True if a key=value option rather than another spec begins at *c. */
static bool option_follows(const char *c)
{
    c += strspn(c, BLANKS);
    c += strcspn(c, "=:,[" BLANKS);
    return c[strspn(c, BLANKS)] == '=';
}

/* The length of the first spec in a list. Separators inside brackets do not count, and neither do the blanks around
 * the punctuation of a spec. */
static size_t spec_length(const char *text)
{
    int depth = 0;
    const char *c = text;
    for (; *c != '\0'; c++) {
        const size_t blanks = strspn(c, BLANKS);
        depth += (*c == '[') - (*c == ']');
        if (blanks > 0) {
            const bool before = c[blanks] != '\0' && strchr(":=,", c[blanks]) != nullptr;
            if (depth <= 0 && !before && (c == text || strchr(":=,", c[-1]) == nullptr))
                break;
            c += blanks - 1;
        } else if (depth <= 0 && *c == ',' && !option_follows(c + 1)) {
            break;
        }
    }
    return (size_t)(c - text);
}

static enum status list_parse(char *text, struct list *list)
{
    bool wanted = true; /* A spec is required at the start and after each comma. */
    for (char *c = text + strspn(text, BLANKS); *c != '\0' || wanted; c += strspn(c, BLANKS)) {
        const size_t length = spec_length(c);
        const char end = c[length];
        if (length == 0)
            return fail(STATUS_USAGE, "the list of algorithms has an empty name: name an algorithm, such as ring");
        c[length] = '\0';
        TRY(list_append_word(list, name_trim(c)));
        c += length + (end != '\0');
        wanted = end == ',';
    }
    return STATUS_OK;
}

static enum status list_create(const char *text, enum option_type type, struct spec **specs, size_t *count)
{
    struct list list = {.type = type};
    char *buffer = nullptr;
    TRY(memory_string(&buffer, text));
    enum status status = list_parse(name_unquote(buffer), &list);
    free(buffer);
    if (status < 0) {
        spec_list_release(list.specs, list.count);
        return status;
    }
    *specs = list.specs;
    *count = list.count;
    return STATUS_OK;
}

enum status spec_list_parse(const char *text, struct spec **specs, size_t *count)
{
    return list_create(text, OPTION_SPEC, specs, count);
}

enum status spec_list_parse_collectives(const char *text, struct spec **specs, size_t *count)
{
    return list_create(text, COLLECTIVE_NAMES, specs, count);
}

void spec_list_release(struct spec *specs, size_t count)
{
    for (size_t i = 0; i < count; i++)
        spec_release(&specs[i]);
    free(specs);
}
