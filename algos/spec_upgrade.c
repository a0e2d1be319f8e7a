/* spec_upgrade.c - rewrites the text of a release's spec, one nesting level at a time. */
#include "algos/spec_upgrade.h"

#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "algos/method.h"
#include "algos/spec.h"

constexpr int MAX_OPTIONS = 32;
constexpr int MAX_DEPTH = 16;
constexpr int HASH_DIGITS = 16;

/* Up to the release `last`, the entry `name` behaved as it does with key=value. The first row for a key wins. */
static const struct {
    enum spec_origin last;
    const char *name, *key, *value;
} former_defaults[] = {
    {SPEC_OF_81D4C50, "recursive-halving-doubling", "order", "far"},
    {SPEC_OF_81D4C50, "binary-blocks", "order", "far"},
    {SPEC_OF_81D4C50, "k-nomial-sra", "order", "far"},
    {SPEC_OF_81D4C50, "dual-root", "numbering", "heap"},
    {SPEC_OF_81D4C50, "double-binary-tree", "over", "workers"},
    {SPEC_OF_81D4C50, "multi-ring", "over", "workers"},
    {SPEC_OF_E98D41F, "auto", "latency", "1.2"},
    {SPEC_OF_E98D41F, "auto", "bandwidth", "10"},
    {SPEC_OF_E98D41F, "auto", "reduce", "0.02"},
    {SPEC_OF_E98D41F, "auto", "overhead", "0.3"},
    {SPEC_OF_E98D41F, "auto", "release", "e98d41f"},
    {SPEC_OF_81D4C50, "auto", "release", "81d4c50"},
    {SPEC_OF_0_3_0, "auto", "release", "0.3.0"},
    {SPEC_OF_0_5_0, "auto", "release", "0.5.0"},
    {SPEC_OF_0_8_0, "auto", "release", "0.8.0"},
    {SPEC_OF_0_8_0, "double-buffered", "predict", "none"},
    {SPEC_OF_0_8_0, "gradient-tracking", "graph", "one-peer-exponential"},
    /* A canonical spelling keeps these two only where they are open. */
    {SPEC_OF_0_8_0, "diloco", "momentum", "0.9"},
    {SPEC_OF_0_8_0, "diloco", "keep", "0"},
};

/* The presets that expanded to another spec in e98d41f and 81d4c50. */
static const struct {
    const char *name, *spec;
} former_presets[] = {
    {"chainermn-naive", "naive"},
    {"chainermn-hierarchical", "hierarchical:intra=binomial,inter=ring"},
    {"two-dimensional", "hierarchical:intra=ring,inter=ring"},
    {"non-cuda-aware", "hierarchical:intra=binomial,inter=ring"},
};

struct direction {
    enum spec_origin release;
    enum { UPGRADE, DOWNGRADE, TO_TODAYS_AUTO } kind; /* The last ignores `release`. */
};

/* One nesting level of a spec. The strings are constants or live in `memory`. */
struct level {
    const char *name;
    struct setting {
        const char *key, *value;
    } setting[MAX_OPTIONS];
    size_t count;
    struct region memory;
};

static struct setting *setting_of(struct level *level, const char *key)
{
    for (size_t i = 0; i < level->count; i++)
        if (strcmp(level->setting[i].key, key) == 0)
            return &level->setting[i];
    return nullptr;
}

static enum status add_setting(struct level *level, const char *key, const char *value)
{
    if (level->count == MAX_OPTIONS)
        return fail(STATUS_USAGE, "%s has more than %d options", level->name, MAX_OPTIONS);
    level->setting[level->count++] = (struct setting){key, value};
    return STATUS_OK;
}

static enum status add_default(struct level *level, const char *key, const char *value)
{
    return setting_of(level, key) != nullptr ? STATUS_OK : add_setting(level, key, value);
}

/* Cut `text` at its first comma outside brackets. Returns the rest, or NULL if there is no such comma. */
static char *cut_at_comma(char *text)
{
    for (int depth = 0; *text != '\0'; text++) {
        depth += (*text == '[') - (*text == ']');
        if (depth == 0 && *text == ',') {
            *text = '\0';
            return text + 1;
        }
    }
    return nullptr;
}

/* Set the name of `level` from the first `length` bytes of `text`, and add the options that are not set yet. */
static enum status read_level(const char *text, size_t length, struct level *level)
{
    const bool preset = level->name != nullptr;
    char *copy;
    TRY(NEW_IN(&level->memory, copy, length + 1));
    memcpy(copy, text, length);
    char *rest = strchr(copy, ':');
    if (rest != nullptr)
        *rest++ = '\0';
    for (char *c = strchr(copy, '_'); c != nullptr; c = strchr(c, '_'))
        *c = '-';
    level->name = copy;
    while (rest != nullptr) {
        char *item = rest;
        rest = cut_at_comma(item);
        char *equals = strchr(item, '=');
        if (equals == nullptr)
            return fail(STATUS_USAGE, "\"%s\" is not an option: use key=value", item);
        *equals = '\0';
        TRY(preset ? add_default(level, item, equals + 1) : add_setting(level, item, equals + 1));
    }
    return STATUS_OK;
}

static enum status expand_preset(enum spec_origin release, struct level *level)
{
    const struct preset *preset = preset_find(level->name);
    if (preset == nullptr)
        return STATUS_OK;
    const char *spec = preset->spec;
    for (size_t i = 0; i < countof(former_presets); i++)
        if (release <= SPEC_OF_81D4C50 && strcmp(former_presets[i].name, preset->name) == 0)
            spec = former_presets[i].spec;
    return read_level(spec, strlen(spec), level);
}

/* Replace an alias by the full name. Returns the entry's options, or NULL if it has none. */
static const struct option *resolve(struct level *level)
{
    const struct algorithm *algorithm = algorithm_find(level->name);
    const struct method *method = method_find(level->name);
    if (algorithm == nullptr && method == nullptr)
        return nullptr;
    level->name = algorithm != nullptr ? algorithm->name : method->name;
    return algorithm != nullptr ? algorithm->options : method->options;
}

static enum status add_former_defaults(enum spec_origin release, struct level *level)
{
    for (size_t i = 0; i < countof(former_defaults); i++)
        if (release <= former_defaults[i].last && strcmp(former_defaults[i].name, level->name) == 0)
            TRY(add_default(level, former_defaults[i].key, former_defaults[i].value));
    return STATUS_OK;
}

static void drop_former_defaults(enum spec_origin release, struct level *level)
{
    for (size_t i = 0; i < countof(former_defaults); i++) {
        struct setting *setting = setting_of(level, former_defaults[i].key);
        if (release <= former_defaults[i].last && strcmp(former_defaults[i].name, level->name) == 0 &&
            setting != nullptr && strcmp(setting->value, former_defaults[i].value) == 0)
            *setting = level->setting[--level->count];
    }
}

static void drop_former_auto(struct level *level)
{
    struct setting *release = setting_of(level, "release");
    if (release == nullptr || strcmp(level->name, "auto") != 0)
        return;
    const bool has_former_costs = strcmp(release->value, "e98d41f") == 0;
    *release = level->setting[--level->count];
    if (has_former_costs)
        drop_former_defaults(SPEC_OF_E98D41F, level);
}

/* Read a nested spec, with or without its brackets. */
static enum status read_nested(const char *value, struct level *level)
{
    const size_t length = strlen(value);
    const size_t bracket = length >= 2 && value[0] == '[' && value[length - 1] == ']';
    return read_level(value + bracket, length - 2 * bracket, level);
}

static enum status write_level(struct direction direction, struct level *level, enum option_type type, int depth,
                               struct text *text);

static enum status write_nested(struct direction direction, const char *value, enum option_type type, int depth,
                                struct text *text)
{
    struct level nested = {};
    text_add(text, "[");
    enum status status = read_nested(value, &nested);
    if (status >= 0)
        status = write_level(direction, &nested, type, depth + 1, text);
    text_add(text, "]");
    region_release(&nested.memory);
    return status;
}

/* Append the translation of `level`. `type` is OPTION_SPEC or OPTION_GRAPH, because graphs have their own names. */
static enum status write_level(struct direction direction, struct level *level, enum option_type type, int depth,
                               struct text *text)
{
    const enum spec_origin release = direction.release;
    const struct option *options = nullptr;
    if (depth > MAX_DEPTH)
        return fail(STATUS_USAGE, "names are nested more than %d deep", MAX_DEPTH);
    if (type == OPTION_SPEC) {
        TRY(expand_preset(release, level));
        options = resolve(level);
        if (direction.kind == UPGRADE)
            TRY(add_former_defaults(release, level));
        else if (direction.kind == DOWNGRADE)
            drop_former_defaults(release, level);
        else
            drop_former_auto(level);
    }
    /* The graphs of e98d41f connected workers, whatever their nodes. */
    if (release == SPEC_OF_E98D41F && type == OPTION_SPEC && strcmp(level->name, "gossip") == 0)
        TRY(add_default(level, "graph", "one-peer-exponential"));
    if (release == SPEC_OF_E98D41F && type == OPTION_GRAPH && graph_find(level->name) != nullptr)
        TRY(add_default(level, "over", "workers"));

    text_add(text, level->name);
    for (size_t i = 0; i < level->count; i++) {
        const struct setting *setting = &level->setting[i];
        const struct option *option = options != nullptr ? option_find(options, setting->key) : nullptr;
        text_addf(text, "%c%s=", i == 0 ? ':' : ',', setting->key);
        if (option != nullptr && (option->type == OPTION_SPEC || option->type == OPTION_GRAPH))
            TRY(write_nested(direction, setting->value, option->type, depth, text));
        else
            text_add(text, setting->value);
    }
    return text_check(text);
}

/* Return the length of `spec` without the "#hash" that spec_identity() may have appended. */
static size_t length_without_hash(const char *spec)
{
    const char *mark = strrchr(spec, '#');
    const bool hashed =
        mark != nullptr && strlen(mark + 1) == HASH_DIGITS && strspn(mark + 1, "0123456789abcdef") == HASH_DIGITS;
    return hashed ? (size_t)(mark - spec) : strlen(spec);
}

static enum status translate(struct direction direction, const char *spec, struct text *translated)
{
    const size_t length = length_without_hash(spec);
    struct level level = {};
    struct text text = {};
    struct spec parsed;
    enum status status;
    TRY_TO(done, read_level(spec, length, &level));
    TRY_TO(done, write_level(direction, &level, OPTION_SPEC, 0, &text));
    TRY_TO(done, spec_parse(text_string(&text), &parsed));
    spec_canonical(&parsed, translated);
    spec_release(&parsed);
    text_add(translated, spec + length);
    status = text_check(translated);
done:
    region_release(&level.memory);
    text_release(&text);
    return status;
}

enum status spec_upgrade(enum spec_origin release, const char *spec, struct text *upgraded)
{
    return translate((struct direction){release, UPGRADE}, spec, upgraded);
}

enum status spec_downgrade(enum spec_origin release, const char *spec, struct text *spelled)
{
    if (release == SPEC_OF_E98D41F)
        return fail(STATUS_REFUSED, "%s: the spelling of e98d41f cannot be restored", spec);
    return translate((struct direction){release, DOWNGRADE}, spec, spelled);
}

enum status spec_with_todays_auto(const char *spec, struct text *today)
{
    return translate((struct direction){SPEC_OF_0_8_0, TO_TODAYS_AUTO}, spec, today);
}

enum status spec_resumed(enum spec_origin release, const char *spec, struct text *resumed)
{
    struct text upgraded = {};
    enum status status = spec_upgrade(release, spec, &upgraded);
    if (status >= 0)
        status = spec_with_todays_auto(text_string(&upgraded), resumed);
    text_release(&upgraded);
    return status;
}
