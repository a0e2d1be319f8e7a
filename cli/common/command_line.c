/* command_line.c - reads a command's options, prints its help, and names all faults of a refused line (program.h). */
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/codec.h"
#include "base/list.h"
#include "base/memory.h"
#include "base/names.h"
#include "cli/common/implied.h"
#include "cli/common/program.h"
#include "cli/common/spelling.h"
#include "cli/common/unknown.h"
#include "comm/plugins/plugins.h"
#include "sim/platform/platform.h"

static enum status print_help_json(const char *head, const struct option *table)
{
    json_t *rows = json_array();
    for (const struct option *row = table; row->key != nullptr; row++) {
        if (row->is_hidden)
            continue;
        const char letter[] = {row->letter, '\0'};
        json_array_append_new(rows,
                              json_pack("{ss ss? ss ss ss? ss? ss? ss? ss?}", "key", row->key, "letter",
                                        row->letter != '\0' ? letter : nullptr, "type", option_type_name(row), "group",
                                        option_group(row), "default", row->default_text, "bare", row->bare, "choices",
                                        row->choices, "help", row->help, "synonym", option_synonym(table, row)));
    }
    return program_print_json(json_pack("{ss so}", "usage", head, "options", rows));
}

static enum status print_help(const char *head, const struct option *table, const char *topic)
{
    struct text text = {};
    TRY(option_table_check(table));
    if (strcmp(topic, "json") == 0)
        return print_help_json(head, table);
    text_add(&text, head);
    const enum status status = option_help(table, topic, &text);
    if (status == STATUS_OK)
        return program_print(&text);
    text_release(&text);
    return status;
}

/* --gpus=N means -n N --device=cuda, unless the user names a device or simulates the workers. */
static enum status imply_gpus(struct option_values *values, char **argv)
{
    const bool has_default_device = option_find(values->table, "device") != nullptr && !option_given(values, "device");
    const bool simulates = option_find(values->table, "platform") != nullptr && option_given(values, "platform");
    for (; has_default_device && !simulates && *argv != nullptr; argv++)
        if (name_begins(*argv, "--gpus"))
            return option_set(values, "device", "cuda");
    return STATUS_OK;
}

static const struct need *needs;
static enum status (*diverted)(const struct option_values *values);

void program_set_needs(const struct need *list)
{
    needs = list;
}

static void add_fault(struct text *faults, const char *message)
{
    text_addf(faults, "%s%s", faults->length > 0 ? "; " : "", message);
}

static void add_unmet(const struct need *need, const struct option_values *values, struct text *faults)
{
    for (; need != nullptr && need->key != nullptr; need++) {
        const bool has_other = need->other_key != nullptr && option_given(values, need->other_key);
        const bool applies = need->only_with == nullptr || option_given(values, need->only_with);
        if (applies && !has_other && !option_given(values, need->key))
            add_fault(faults, need->message);
    }
}

static bool is_given(const struct option_values *values, const char *key)
{
    return option_find(values->table, key) != nullptr && option_given(values, key);
}

/* Name each wrong entry of --allreduce, and return their number. A list with settings is checked as a whole. */
static size_t add_wrong_methods(const char *text, struct text *faults)
{
    struct text_list list = {};
    size_t wrong = 0;
    const bool is_split = strpbrk(text, ":=[") == nullptr && list_split(text, &list) >= 0;
    for (size_t i = 0; i < (is_split ? list.count : 1); i++) {
        struct spec *specs = nullptr;
        size_t count = 0;
        if (spec_list_parse(is_split ? list.item[i] : text, &specs, &count) >= 0) {
            spec_list_release(specs, count);
        } else {
            add_fault(faults, status_message());
            wrong++;
        }
    }
    list_release(&list);
    return wrong;
}

/* Return 1 and name the fault if the option `key` has one name, which is neither a file nor bundled. */
static size_t add_unknown_file(const struct option_values *values, const char *key, const char *folder,
                               struct text *faults)
{
    char path[4096];
    if (!is_given(values, key))
        return 0;
    const char *text = option_text(values, key);
    const bool is_one_name = text[0] != '\0' && strchr(text, ',') == nullptr && !platform_is_rate(text);
    if (!is_one_name || program_find(folder, text, path) >= 0)
        return 0;
    add_fault(faults, status_message());
    return 1;
}

static size_t add_wrong_wire(const struct option_values *values, struct text *faults)
{
    struct wire_format format;
    if (!is_given(values, "wire"))
        return 0;
    if (wire_format_parse(option_text(values, "wire"), &format) < 0) {
        add_fault(faults, status_message());
        return 1;
    }
    wire_format_release(&format);
    return 0;
}

static size_t add_wrong_nodes(const struct option_values *values, struct text *faults)
{
    struct layout layout;
    long long workers = 0;
    const bool has_both = is_given(values, "nodes") && is_given(values, "workers");
    if (!has_both || parse_int(option_text(values, "workers"), &workers) < 0 || workers < 1 || workers > INT_MAX)
        return 0;
    if (program_nodes(option_text(values, "nodes"), (int)workers, &layout) < 0) {
        add_fault(faults, status_message());
        return 1;
    }
    layout_release(&layout);
    return 0;
}

/* Slurm's --nodes=4 means four nodes. Here it is one node, so a result would leave out the network. A sweep
 * writes one node in that way on purpose, but it always passes -n too. */
static enum status check_nodes_unambiguous(const struct option_values *values)
{
    long long workers = 0;
    if (!is_given(values, "nodes") || is_given(values, "workers"))
        return STATUS_OK;
    const char *nodes = option_text(values, "nodes");
    const bool is_one_number = nodes[strspn(nodes, "0123456789")] == '\0' && parse_int(nodes, &workers) >= 0;
    if (!is_one_number || workers < 2)
        return STATUS_OK;
    return fail(
        STATUS_USAGE,
        "--nodes=%lld can count nodes or workers: pass --nodes=%lldx1 for nodes of one worker, or --nodes=1x%lld "
        "for one node",
        workers, workers, workers);
}

/* The option tables cannot check these names. Returns the number of wrong ones. */
static size_t add_wrong_names(const struct option_values *values, struct text *faults)
{
    size_t wrong = add_unknown_file(values, "platform", "platforms", faults);
    wrong += add_unknown_file(values, "profile", "profiles", faults);
    wrong += add_wrong_wire(values, faults);
    wrong += add_wrong_nodes(values, faults);
    if (is_given(values, "allreduce"))
        wrong += add_wrong_methods(option_text(values, "allreduce"), faults);
    return wrong;
}

/* Fail if there are any faults, and release them. */
static enum status refuse_faults(struct text *faults)
{
    const enum status status = faults->length > 0 ? fail(STATUS_USAGE, "%s", text_string(faults)) : text_check(faults);
    text_release(faults);
    return status;
}

enum status program_check_needs(const struct option_values *values)
{
    struct text faults = {};
    add_unmet(needs, values, &faults);
    if (faults.length > 0)
        (void)add_wrong_names(values, &faults);
    return refuse_faults(&faults);
}

enum status program_check_line(const struct option_values *values)
{
    struct text faults = {};
    add_unmet(needs, values, &faults);
    (void)add_wrong_names(values, &faults);
    return refuse_faults(&faults);
}

/* As in nccl-tests, a count may follow -c. Remove the count from `words`, and after a count of 0 also the flag. */
static void drop_check_counts(const struct option *table, int *argc, char **words)
{
    if (option_find(table, "check") == nullptr)
        return;
    int kept = 1;
    for (int i = 1; i < *argc; i++) {
        long long count = 0;
        const bool is_check = choice_index("-c|--check", words[i]) >= 0;
        const bool has_count = is_check && i + 1 < *argc && parse_int(words[i + 1], &count) == STATUS_OK;
        if (!has_count || count != 0)
            words[kept++] = words[i];
        if (has_count)
            i++;
    }
    *argc = kept;
}

/* Load the plug-ins that the options name, and put their names in place of their paths. Recipes and checkpoints set their
 * options later, so they load nothing. */
static enum status load_plugins(struct option_values *values)
{
    struct text resolved = {};
    enum status status = plugins_resolve("", &resolved);
    for (size_t i = 0; status >= 0 && i < values->count; i++) {
        const struct option *option = &values->table[i];
        if (values->text[i] == nullptr || (option->type != OPTION_SPEC && strcmp(option->key, "wire") != 0))
            continue;
        text_clear(&resolved);
        status = plugins_resolve(values->text[i], &resolved);
        if (status >= 0) {
            option_unset(values, option->key);
            status = option_set(values, option->key, text_string(&resolved));
        }
    }
    text_release(&resolved);
    return status;
}

/* Name all faults at once, so that the next try can succeed. `strays` has room for argc words. */
static enum status parse_words(struct option_values *values, int argc, char **words, char **rest, char **strays)
{
    const struct need *own_needs = needs; /* unknown_options() consults other commands, which set theirs. */
    struct text faults = {};
    drop_check_counts(values->table, &argc, words);
    unknown_options(values->table, &argc, words, &faults);
    const bool has_unknown = faults.length > 0; /* The value of an unknown option may be left as a stray word. */
    const bool takes_bare_method =
        !has_unknown && rest == nullptr && option_find(values->table, "allreduce") != nullptr;
    enum status status = option_parse(values, argc, words, has_unknown || takes_bare_method ? strays : rest);
    if (status < 0)
        add_fault(&faults, status_message());
    if (load_plugins(values) < 0) {
        add_fault(&faults, status_message());
        return refuse_faults(&faults);
    }
    if (status == STATUS_OK && takes_bare_method && implied_method(values, words, strays) < 0)
        add_fault(&faults, status_message());
    struct text names = {};
    const size_t wrong_names = add_wrong_names(values, &names);
    const bool is_refused =
        faults.length > 0 || wrong_names > 1; /* The command reports a lone one, with its context. */
    /* Only a line that can be read to its end shows what is missing. */
    if (is_refused && option_parse(values, argc, words, strays) == STATUS_OK)
        add_unmet(own_needs, values, &faults);
    if (is_refused && wrong_names > 0) /* These come last, because their lists of choices can fill the message. */
        add_fault(&faults, text_string(&names));
    text_release(&names);
    return refuse_faults(&faults);
}

/* Parse a copy of argv, because parsing can remove arguments and the workers need the original list. */
static enum status parse(struct option_values *values, int argc, char **argv, char **rest)
{
    char **words = nullptr;
    char **strays = nullptr;
    TRY(NEW(words, (size_t)argc + 1));
    memcpy(words, argv, (size_t)argc * sizeof *words);
    enum status status = NEW(strays, (size_t)argc);
    if (status == STATUS_OK)
        status = parse_words(values, argc, words, rest, strays);
    free(strays);
    free(words);
    TRY(status);
    TRY(spelling_rewrite(values));
    return implied_workers(values);
}

/* Parse the line of the running command. */
static enum status parse_typed(struct option_values *values, int argc, char **argv, char **rest)
{
    TRY(parse(values, argc, argv, rest));
    TRY(check_nodes_unambiguous(values));
    return imply_gpus(values, argv);
}

void program_divert(enum status (*instead)(const struct option_values *values))
{
    diverted = instead;
}

enum status program_add_faults(const struct option *const *tables, int argc, char **argv)
{
    struct option_values values;
    struct text faults = {};
    add_fault(&faults, status_message());
    if (option_values_join(&values, tables) < 0 || parse(&values, argc, argv, nullptr) < 0)
        add_fault(&faults, status_message());
    else
        (void)add_wrong_names(&values, &faults);
    option_values_release(&values);
    return refuse_faults(&faults);
}

bool program_options(const char *head, const struct option *const *tables, int argc, char **argv,
                     struct option_values *values, char ***rest, int *exit_code)
{
    char **words = nullptr;
    const char *topic = option_help_topic(argc, argv);
    enum status status = option_values_join(values, tables);
    if (status == STATUS_OK && rest != nullptr)
        status = NEW(words, (size_t)argc);
    if (status == STATUS_OK)
        status = topic != nullptr ? print_help(head, values->table, topic) : parse_typed(values, argc, argv, words);
    if (status == STATUS_OK && topic == nullptr && diverted != nullptr) {
        status = diverted(values);
    } else if (status == STATUS_OK && topic == nullptr) {
        if (rest != nullptr)
            *rest = words;
        return true;
    }
    *exit_code = status < 0 ? program_refuse(status) : 0;
    free(words);
    option_values_release(values);
    return false;
}

int program_main(const char *head, const struct option *const *tables, int argc, char **argv,
                 enum status (*run)(const struct option_values *options))
{
    struct option_values options;
    int exit_code = 0;
    if (!program_options(head, tables, argc, argv, &options, nullptr, &exit_code))
        return exit_code;
    const enum status status = run(&options);
    option_values_release(&options);
    return status < 0 ? program_error(status) : 0;
}
