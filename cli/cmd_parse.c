/* cmd_parse.c - chorale parse: prints the plain form of a value, so that scripts accept the program's spellings. */
#include <limits.h>
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "algos/codec.h"
#include "base/file.h"
#include "base/list.h"
#include "base/names.h"
#include "base/units.h"
#include "cli/common/program.h"
#include "comm/plugins/plugins.h"
#include "sim/platform/platform.h"

static const char head[] =
    "usage: chorale parse KIND TEXT\n"
    "       chorale parse option COMMAND [options]\n"
    "Expands units and ranges for scripts: for example, `chorale parse counts 2..8:x2` prints 2, 4 and 8,\n"
    "one per line (see docs/values.md). For an invalid value, it prints an error and exits with 2.\n\n"
    "kinds:\n"
    "  counts       whole numbers and ranges, such as '4, 8' or 1..128:x2\n"
    "  whole        a whole number, such as 1e3 or 10k\n"
    "  number       a number, such as 25.6M or 90%\n"
    "  size, sizes  bytes, such as 25MB; a list, such as 1K,1M or 8..1M:x4\n"
    "  rate, rates  bit/s, such as 10Gbps; a list of them\n"
    "  time         seconds, such as 5us or 30\n"
    "  list         comma-separated entries\n"
    "  specs        algorithms, such as 'Ring, DiLoCo:period=50'\n"
    "  wire         a wire format, such as bfloat16\n"
    "  plugins      JSON: the text with a name for each FILE.c or FILE.so, and their built libraries\n"
    "  platform, profile, recipe\n"
    "               the path of a file, or of a bundled one such as 10GbE or V100\n"
    "  network      a platform file, with each table of pairs replaced by the lines that it means\n"
    "  option       key=value for each given option of bench, train, sim, verify, explain or export\n";

static enum status add_real(struct text *out, const char *text, double value, int digits)
{
    if (!isfinite(value))
        return fail(STATUS_USAGE, "\"%s\" is not finite", text);
    text_add_real(out, value, digits);
    text_add(out, "\n");
    return STATUS_OK;
}

static enum status counts(const char *text, struct text *out)
{
    int *values;
    size_t count;
    TRY(list_counts(text, INT_MAX, &values, &count));
    for (size_t i = 0; i < count; i++)
        text_addf(out, "%d\n", values[i]);
    free(values);
    return STATUS_OK;
}

static enum status whole(const char *text, struct text *out)
{
    long long value;
    TRY(units_whole(text, &value));
    text_addf(out, "%lld\n", value);
    return STATUS_OK;
}

static enum status number(const char *text, struct text *out)
{
    double value;
    TRY(units_number(text, &value));
    return add_real(out, text, value, 17);
}

static enum status size(const char *text, struct text *out)
{
    size_t bytes;
    TRY(parse_size(text, &bytes));
    text_addf(out, "%zu\n", bytes);
    return STATUS_OK;
}

static enum status sizes(const char *text, struct text *out)
{
    size_t *values, count;
    TRY(list_sizes(text, &values, &count));
    for (size_t i = 0; i < count; i++)
        text_addf(out, "%zu\n", values[i]);
    free(values);
    return STATUS_OK;
}

/* 15 digits hide the rounding error of the unit's factor. */
static enum status rate(const char *text, struct text *out)
{
    double bytes_per_s;
    TRY(parse_quantity(text, "B/s", &bytes_per_s));
    if (!(bytes_per_s > 0))
        return fail(STATUS_USAGE, "\"%s\" is not above 0", text);
    return add_real(out, text, bytes_per_s * 8, 15);
}

static enum status rates(const char *text, struct text *out)
{
    struct text_list list;
    enum status status = list_split_numbers(text, &list);
    for (size_t i = 0; status >= 0 && i < list.count; i++)
        status = rate(list.item[i], out);
    list_release(&list);
    return status;
}

static enum status seconds(const char *text, struct text *out)
{
    double value;
    TRY(units_seconds(text, &value));
    if (value < 0)
        return fail(STATUS_USAGE, "\"%s\" is negative", text);
    return add_real(out, text, value, 15);
}

static enum status items(const char *text, struct text *out)
{
    struct text_list list;
    TRY(list_split(text, &list));
    for (size_t i = 0; i < list.count; i++)
        text_addf(out, "%s\n", list.item[i]);
    list_release(&list);
    return STATUS_OK;
}

static enum status add_specs(const char *text, const char *separator, struct text *out)
{
    struct spec *list;
    size_t count;
    TRY(spec_list_parse(text, &list, &count));
    for (size_t i = 0; i < count; i++) {
        spec_canonical(&list[i], out);
        text_add(out, i + 1 < count ? separator : "\n");
    }
    spec_list_release(list, count);
    return STATUS_OK;
}

static enum status specs(const char *text, struct text *out)
{
    struct text resolved = {};
    enum status status = plugins_resolve(text, &resolved);
    if (status >= 0)
        status = add_specs(text_string(&resolved), "\n", out);
    text_release(&resolved);
    return status;
}

static enum status plugins(const char *text, struct text *)
{
    struct text resolved = {};
    enum status status = plugins_resolve(text, &resolved);
    json_t *list = json_array();
    for (const struct plugin *plugin = plugin_latest(); plugin != nullptr; plugin = plugin->next)
        json_array_append_new(list, json_pack("{ss ss ss?}", "name", plugin->name, "library", plugins_library(plugin),
                                              "sources", plugins_sources(plugin)));
    if (status >= 0)
        status = program_print_json(json_pack("{ss sO}", "text", text_string(&resolved), "plugins", list));
    json_decref(list);
    text_release(&resolved);
    return status;
}

static enum status wire(const char *text, struct text *out)
{
    struct wire_format format;
    TRY(plugins_parse_wire(text, &format));
    wire_format_canonical(&format, out);
    text_add(out, "\n");
    wire_format_release(&format);
    return STATUS_OK;
}

static enum status add_file(const char *folder, const char *text, struct text *out)
{
    char path[4096];
    TRY(program_find(folder, text, path));
    if (!file_exists(path))
        return fail(STATUS_USAGE, "%s: No such file", path);
    text_addf(out, "%s\n", path);
    return STATUS_OK;
}

static enum status platform(const char *text, struct text *out)
{
    struct platform rate;
    if (!platform_is_rate(text))
        return add_file("platforms", text, out);
    TRY(platform_read(text, &rate));
    text_addf(out, "%s\n", rate.name);
    return STATUS_OK;
}

static void add_comments(const struct text *lines, struct text *out)
{
    for (const char *line = text_string(lines); *line != '\0'; line += strcspn(line, "\n") + 1)
        text_addf(out, "# %.*s\n", (int)strcspn(line, "\n"), line);
}

static enum status network(const char *text, struct text *out)
{
    struct platform read;
    struct pairs_notes notes = {};
    enum status status;
    TRY_TO(done, program_platform_noted(text, &read, &notes));
    TRY_TO(done, text_check(&notes.reading));
    TRY_TO(done, text_check(&notes.warnings));
    add_comments(&notes.reading, out);
    add_comments(&notes.warnings, out);
    platform_text(&read, out);
done:
    pairs_notes_release(&notes);
    return status;
}

static enum status profile(const char *text, struct text *out)
{
    return add_file("profiles", text, out);
}

static enum status recipe(const char *text, struct text *out)
{
    return add_file("recipes", text, out);
}

static enum status print_options(const struct option_values *values)
{
    struct text out = {};
    enum status status = STATUS_OK;
    for (size_t i = 0; status >= 0 && i < values->count; i++) {
        const char *key = values->table[i].key, *text = values->text[i];
        if (text == nullptr)
            continue;
        text_addf(&out, "%s=", key);
        if (values->table[i].type == OPTION_SPEC)
            status = add_specs(text, ",", &out);
        else if (strcmp(key, "wire") == 0)
            status = wire(text, &out);
        else
            text_addf(&out, "%s\n", text);
    }
    if (status >= 0)
        return program_print(&out);
    text_release(&out);
    return status;
}

/* argv[0] names the command. */
static int parse_options(int argc, char **argv)
{
    static const char *const names[] = {"bench", "train", "sim", "verify", "explain", "export"};
    static int (*const commands[])(int, char **) = {cmd_bench, cmd_train, cmd_sim, cmd_verify, cmd_explain, cmd_export};
    const size_t count = countof(names);
    const int index = name_find(argv[0], names, count);
    if (index < 0)
        return program_error(fail_unknown("command", argv[0], names, count));
    program_divert(print_options);
    return commands[index](argc, argv);
}

static enum status parse_value(const char *kind, const char *text)
{
    static const struct {
        const char *name;
        enum status (*add)(const char *text, struct text *out);
    } kinds[] = {{"counts", counts},   {"whole", whole},   {"number", number},   {"size", size},
                 {"sizes", sizes},     {"rate", rate},     {"rates", rates},     {"time", seconds},
                 {"list", items},      {"specs", specs},   {"wire", wire},       {"platform", platform},
                 {"profile", profile}, {"recipe", recipe}, {"network", network}, {"plugins", plugins}};
    enum { KINDS = countof(kinds) };
    const char *names[KINDS];
    struct text out = {};
    for (size_t i = 0; i < KINDS; i++)
        names[i] = kinds[i].name;
    const int index = name_find(kind, names, KINDS);
    if (index < 0)
        return fail_unknown("kind of value", kind, names, KINDS);
    if (kinds[index].add(text, &out) >= 0)
        return program_print(&out);
    text_release(&out);
    return STATUS_USAGE;
}

int cmd_parse(int argc, char **argv)
{
    static const struct option options[] = {
        {.key = "help", .letter = 'h', .type = OPTION_FLAG, .help = "print this text"}, {.key = nullptr}};
    if (argc > 1 && option_help_topic(2, argv) != nullptr)
        return program_main(head, OPTION_TABLES(options), 2, argv, print_options);
    if (argc >= 3 && name_same(argv[1], "option"))
        return parse_options(argc - 2, argv + 2);
    const enum status status =
        argc == 3 ? parse_value(argv[1], argv[2])
                  : fail(STATUS_USAGE, "parse: expected a kind and one value, as in chorale parse rate 10Gbps");
    return status < 0 ? program_error(status) : 0;
}
