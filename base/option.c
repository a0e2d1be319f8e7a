/* option.c - parsing, validation and help from option tables. */
#include "base/option.h"

#include <assert.h>
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "base/names.h"
#include "base/units.h"

enum { KEY_BYTES = 64, SHORT_KEY_LETTERS = 7 };
enum { HELP_COLUMN = 28, HELP_WIDTH = 100 };
constexpr int HELP_RANGE_MAX =
    100; /* --help omits upper bounds above this value, because they are only sanity limits. */

static const struct {
    const char *name, *placeholder, *description;
} types[] = {
    [OPTION_FLAG] = {"flag", "", "0 or 1"},
    [OPTION_INT] = {"int", "N", "a whole number"},
    [OPTION_SIZE] = {"size", "SIZE", "a size (bytes with an optional K, M or G)"},
    [OPTION_REAL] = {"real", "NUMBER", "a number"},
    [OPTION_SECONDS] = {"seconds", "SECONDS", "a number of seconds"},
    [OPTION_CHOICE] = {"choice", "", "one of "},
    [OPTION_STRING] = {"string", "TEXT", "any text"},
    [OPTION_SPEC] = {"spec", "NAME", "an algorithm with its options, such as ring:chunks=4"},
    [OPTION_GRAPH] = {"graph", "GRAPH", "a gossip graph, such as ring"},
    [OPTION_FILE] = {"file", "FILE", "the path of a file"},
};

/* ---- the table ---- */

static size_t table_count(const struct option *table)
{
    size_t count = 0;
    while (table[count].key != nullptr)
        count++;
    return count;
}

/* Return the row whose key equals the first `length` bytes of `key`, or NULL. */
static const struct option *table_find(const struct option *table, const char *key, size_t length)
{
    for (const struct option *option = table; option->key != nullptr; option++)
        if (strlen(option->key) == length && memcmp(option->key, key, length) == 0)
            return option;
    return nullptr;
}

const struct option *option_find(const struct option *table, const char *key)
{
    return table_find(table, key, strlen(key));
}

/* Like table_find(), for a key that a user has typed, such as Weight_Decay. */
static const struct option *table_find_typed(const struct option *table, const char *key, size_t length)
{
    char typed[KEY_BYTES];
    const struct option *option = table_find(table, key, length);
    if (option != nullptr || length >= sizeof typed)
        return option;
    memcpy(typed, key, length);
    typed[length] = '\0';
    for (option = table; option->key != nullptr; option++)
        if (name_same(option->key, typed))
            return option;
    return nullptr;
}

/* On a command line, each key of a pair stands for the other, unless the command has both. chorale.lab.options has the
 * same pairs. */
static const char *const synonyms[][2] = {
    {"allreduce", "method"},
    {"step", "pass"},
    {"bytes", "sizes"},
    {"workers", "gpus"},
};

const char *option_synonym(const struct option *table, const struct option *option)
{
    for (size_t i = 0; i < countof(synonyms); i++) {
        for (int side = 0; side < 2; side++) {
            const char *other = synonyms[i][1 - side];
            if (strcmp(option->key, synonyms[i][side]) == 0 && option_find(table, other) == nullptr)
                return other;
        }
    }
    const bool is_only_output = strcmp(option->key, "save") == 0 && option_find(table, "out") == nullptr;
    return is_only_output ? "out" : nullptr;
}

const char *option_shown(const char *key)
{
    return strcmp(key, "step") == 0 ? "pass" : key;
}

const struct option *option_find_typed(const struct option *table, const char *key)
{
    const struct option *own = table_find_typed(table, key, strlen(key));
    for (const struct option *option = table; own == nullptr && option->key != nullptr; option++)
        if (option_synonym(table, option) != nullptr && name_same(option_synonym(table, option), key))
            return option;
    return own;
}

const char *option_group(const struct option *option)
{
    return option->group != nullptr ? option->group : "basics";
}

const char *option_type_name(const struct option *option)
{
    return types[option->type].name;
}

const struct option *option_find_letter(const struct option *table, char letter)
{
    for (const struct option *option = table; option->key != nullptr; option++)
        if (option->letter == letter && letter != '\0')
            return option;
    return nullptr;
}

static bool has_bounds(const struct option *option)
{
    return option->min != 0 || option->max != 0;
}

static bool in_bounds(const struct option *option, double value)
{
    return !has_bounds(option) || (value >= option->min && value <= option->max);
}

static void add_bound(const struct option *option, double bound, struct text *text)
{
    const double size_limit = 9e18;
    if (option->type == OPTION_SIZE && bound >= 0 && bound < size_limit)
        units_add_size(text, (size_t)bound);
    else if (option->type == OPTION_INT)
        text_add_fixed(text, bound, 0);
    else
        text_add_real(text, bound, 15);
}

/* Append the option's allowed range, such as " from 1 to 64" or " at least 1". `from` is the text before "1 to 64". */
static void add_bounds(const struct option *option, const char *from, struct text *text)
{
    if (!has_bounds(option) || (isinf(option->min) && isinf(option->max)))
        return;
    if (isinf(option->max) || isinf(option->min)) {
        text_add(text, isinf(option->max) ? " at least " : " at most ");
        add_bound(option, isinf(option->max) ? option->min : option->max, text);
        return;
    }
    text_add(text, from);
    add_bound(option, option->min, text);
    text_add(text, " to ");
    add_bound(option, option->max, text);
}

/* ---- values ---- */

int choice_index(const char *choices, const char *word)
{
    for (int index = 0; *choices != '\0'; index++) {
        const size_t length = strcspn(choices, "|");
        if (length == strlen(word) && strncmp(choices, word, length) == 0)
            return index;
        choices += length + (choices[length] == '|');
    }
    return -1;
}

/* Append "did you mean X? " if one of the choices is close to `value`. */
static void add_nearest_choice(const char *choices, const char *value, struct text *text)
{
    char *copy = nullptr, *state = nullptr;
    const char **list = nullptr;
    size_t count = 0;
    if (memory_string(&copy, choices) == STATUS_OK && NEW(list, strlen(choices)) == STATUS_OK)
        for (char *word = strtok_r(copy, "|", &state); word != nullptr; word = strtok_r(nullptr, "|", &state))
            list[count++] = word;
    const char *nearest = nearest_spelling(value, list, count);
    if (nearest != nullptr)
        text_addf(text, "did you mean %s? ", nearest);
    free(list);
    free(copy);
}

/* The accept functions append the canonical spelling of a valid value. They return STATUS_FORMAT for an invalid value,
 * and STATUS_USAGE with a message for an ambiguous one. */

static enum status accept_int(const struct option *option, const char *text, struct text *canonical)
{
    long long value;
    TRY(units_whole(text, &value));
    text_addf(canonical, "%lld", value);
    return in_bounds(option, (double)value) ? STATUS_OK : STATUS_FORMAT;
}

static enum status accept_size(const struct option *option, const char *text, struct text *canonical)
{
    size_t value;
    TRY(parse_size(text, &value));
    units_add_size(canonical, value);
    return in_bounds(option, (double)value) ? STATUS_OK : STATUS_FORMAT;
}

static enum status accept_real(const struct option *option, const char *text, struct text *canonical)
{
    double value;
    TRY(option->type == OPTION_SECONDS ? units_seconds(text, &value) : units_number(text, &value));
    text_add_real(canonical, value, 17);
    return in_bounds(option, value) ? STATUS_OK : STATUS_FORMAT;
}

static enum status accept_choice(const char *choices, const char *text, struct text *canonical)
{
    char *copy = nullptr;
    TRY(memory_string(&copy, text));
    const int index = name_choose(name_unquote(copy), choices, canonical);
    free(copy);
    return index >= 0 ? STATUS_OK : STATUS_FORMAT;
}

static enum status value_accept(const struct option *option, const char *text, struct text *canonical)
{
    switch (option->type) {
    case OPTION_INT:
        return accept_int(option, text, canonical);
    case OPTION_SIZE:
        return accept_size(option, text, canonical);
    case OPTION_REAL:
    case OPTION_SECONDS:
        return accept_real(option, text, canonical);
    case OPTION_FLAG:
        return accept_choice("0|1", text, canonical);
    case OPTION_CHOICE:
        return accept_choice(option->choices, text, canonical);
    case OPTION_STRING: /* Shells leave the tilde of --out=~/run alone. */
        path_expand(canonical, text);
        return STATUS_OK;
    case OPTION_SPEC:
    case OPTION_GRAPH:
    case OPTION_FILE: /* A spec's name must be the same on all hosts, so file_read() expands the tilde. */
        text_add(canonical, text);
        return text[0] != '\0' ? STATUS_OK : STATUS_FORMAT;
    }
    return STATUS_FORMAT;
}

static void add_choices(const char *choices, struct text *text)
{
    for (const char *c = choices; *c != '\0'; c++) {
        if (*c == '|')
            text_add(text, ", ");
        else
            text_add_bytes(text, c, 1);
    }
}

static void add_expected(const struct option *option, struct text *text)
{
    text_addf(text, "it takes %s", types[option->type].description);
    if (option->type == OPTION_CHOICE)
        add_choices(option->choices, text);
    add_bounds(option, " from ", text);
    if (option->unit != nullptr && option->type == OPTION_INT)
        text_addf(text, " (%s)", option->unit);
}

static enum status value_error(const struct option *option, const char *dashes, const char *value)
{
    struct text advice = {};
    if (option->type == OPTION_CHOICE)
        add_nearest_choice(option->choices, value, &advice);
    add_expected(option, &advice);
    const char *key =
        dashes[0] != '\0' ? option_shown(option->key) : option->key; /* Only command lines have synonyms. */
    const enum status status = fail(STATUS_USAGE, "%s%s=%s: %s", dashes, key, value, text_string(&advice));
    text_release(&advice);
    return status;
}

/* ---- storing ---- */

enum status option_values_init(struct option_values *values, const struct option *table)
{
    *values = (struct option_values){.table = table, .count = table_count(table)};
    return NEW(values->text, values->count);
}

enum status option_values_join(struct option_values *values, const struct option *const *tables)
{
    struct option *joined = nullptr;
    size_t count = 0, next = 0;
    *values = (struct option_values){};
    for (size_t t = 0; tables[t] != nullptr; t++)
        count += table_count(tables[t]);
    TRY(NEW(joined, count + 1));
    for (size_t t = 0; tables[t] != nullptr; t++)
        for (const struct option *option = tables[t]; option->key != nullptr; option++)
            joined[next++] = *option;
    const enum status status = option_values_init(values, joined);
    values->joined = joined;
    if (status < 0)
        option_values_release(values);
    return status;
}

enum status option_values_copy(struct option_values *to, const struct option_values *from)
{
    enum status status = STATUS_OK;
    TRY(option_values_init(to, from->table));
    for (size_t i = 0; i < from->count; i++)
        TRY_TO(failed, memory_string(&to->text[i], from->text[i]));
    return STATUS_OK;
failed:
    option_values_release(to);
    return status;
}

void option_values_release(struct option_values *values)
{
    for (size_t i = 0; values->text != nullptr && i < values->count; i++)
        free(values->text[i]);
    free(values->text);
    free(values->joined);
    *values = (struct option_values){};
}

static enum status value_store(struct option_values *values, const struct option *option, const char *dashes,
                               const char *value)
{
    char **slot = &values->text[option - values->table];
    struct text stored = {};
    if (option->repeats && *slot != nullptr)
        text_addf(&stored, "%s ", *slot);
    enum status status = value_accept(option, value, &stored);
    if (status == STATUS_FORMAT)
        status = value_error(option, dashes, value);
    else
        status = status < 0 ? fail_context(status, "%s%s=%s", dashes, option->key, value) : text_check(&stored);
    if (status < 0) {
        text_release(&stored);
        return status;
    }
    if (stored.data == nullptr) /* an empty value needs storage too, because NULL means unset */
        text_add(&stored, "");
    if (stored.data == nullptr)
        return text_check(&stored);
    free(*slot);
    *slot = stored.data;
    return STATUS_OK;
}

/* Suggest a correction for the misspelt `key`, or return NULL. Candidates are the table's keys. On a command line, which has an `extra`
 * key, that and the synonyms are candidates too. */
static const char *key_nearest(const struct option *table, const char *key, const char *extra)
{
    const char **keys = nullptr;
    const size_t rows = table_count(table);
    size_t count = 0;
    if (NEW(keys, 2 * rows + 1) < 0)
        return nullptr;
    for (size_t i = 0; i < rows; i++)
        if (!table[i].is_hidden)
            keys[count++] = table[i].key;
    for (size_t i = 0; extra != nullptr && i < rows; i++)
        if (option_synonym(table, &table[i]) != nullptr)
            keys[count++] = option_synonym(table, &table[i]);
    if (extra != nullptr)
        keys[count++] = extra;
    const char *nearest = nearest_spelling(key, keys, count);
    free(keys);
    return nearest;
}

static enum status key_error(const struct option *table, const char *key)
{
    const char *nearest = key_nearest(table, key, nullptr);
    if (nearest != nullptr)
        return fail(STATUS_USAGE, "unknown option %s: did you mean %s?", key, nearest);
    if (table[0].key == nullptr)
        return fail(STATUS_USAGE, "unknown option %s: no options are accepted here", key);
    struct text known = {};
    for (const struct option *option = table; option->key != nullptr; option++)
        if (!option->is_hidden)
            text_addf(&known, "%s%s", known.length != 0 ? ", " : "", option->key);
    enum status status = fail(STATUS_USAGE, "unknown option %s: valid options are %s", key, text_string(&known));
    text_release(&known);
    return status;
}

enum status option_set(struct option_values *values, const char *key, const char *text)
{
    const struct option *option = table_find_typed(values->table, key, strlen(key));
    if (option == nullptr)
        return key_error(values->table, key);
    return value_store(values, option, "", text);
}

/* ---- reading ---- */

static const struct option *known(const struct option_values *values, const char *key)
{
    const struct option *option = option_find(values->table, key);
    assert(option != nullptr && "the key is not in the table");
    return option;
}

bool option_given(const struct option_values *values, const char *key)
{
    const struct option *option = known(values, key);
    return option != nullptr && values->text[option - values->table] != nullptr;
}

void option_unset(struct option_values *values, const char *key)
{
    const struct option *option = known(values, key);
    if (option == nullptr)
        return;
    free(values->text[option - values->table]);
    values->text[option - values->table] = nullptr;
}

const char *option_text(const struct option_values *values, const char *key)
{
    const struct option *option = known(values, key);
    if (option == nullptr)
        return nullptr;
    const char *text = values->text[option - values->table];
    return text != nullptr ? text : option->default_text;
}

/* Like option_text(), but asserts that the option has one of the two types. */
static const char *text_of(const struct option_values *values, const char *key, enum option_type type,
                           enum option_type other)
{
    const struct option *option = known(values, key);
    bool right = option != nullptr && (option->type == type || option->type == other);
    assert(right && "the option is of another type");
    return right ? option_text(values, key) : nullptr;
}

long long option_int(const struct option_values *values, const char *key)
{
    const char *text = text_of(values, key, OPTION_INT, OPTION_INT);
    long long value = 0;
    return text != nullptr && parse_int(text, &value) == STATUS_OK ? value : 0;
}

size_t option_size(const struct option_values *values, const char *key)
{
    const char *text = text_of(values, key, OPTION_SIZE, OPTION_SIZE);
    size_t value = 0;
    return text != nullptr && parse_size(text, &value) == STATUS_OK ? value : 0;
}

double option_real(const struct option_values *values, const char *key)
{
    const char *text = text_of(values, key, OPTION_REAL, OPTION_SECONDS);
    double value = 0;
    return text != nullptr && parse_real(text, &value) == STATUS_OK ? value : 0;
}

bool option_flag(const struct option_values *values, const char *key)
{
    const char *text = text_of(values, key, OPTION_FLAG, OPTION_FLAG);
    return text != nullptr && strcmp(text, "1") == 0;
}

/* ---- command lines ---- */

struct command_line {
    struct option_values *values;
    int argc, next; /* argv[next] is read next */
    char **argv;
};

/* A short key with two letters that its nearest key lacks is another word, as "host" is beside "out". */
static bool is_slip(const char *typed, const char *nearest)
{
    size_t strangers = 0;
    for (const char *c = typed; *c != '\0'; c++)
        strangers += strchr(nearest, name_lower(*c)) == nullptr;
    return strangers <= 1 || strlen(typed) > SHORT_KEY_LETTERS;
}

/* Return the key that begins a longer name, as batch begins batch-size, or NULL. The longest such key is the nearest. */
static const char *key_at_start(const struct option *table, const char *typed)
{
    for (size_t length = strlen(typed); length > 0; length--) {
        const bool ends_word = typed[length] == '-' || typed[length] == '_';
        const struct option *option = ends_word ? table_find_typed(table, typed, length) : nullptr;
        if (option != nullptr && !option->is_hidden)
            return option_shown(option->key);
    }
    return nullptr;
}

/* Return the key or synonym that an unknown key on a command line probably means, or "help", or NULL. */
static const char *key_meant(const struct option *table, const char *key)
{
    const char *nearest = key_nearest(table, key, "help");
    return nearest != nullptr && is_slip(key, nearest) ? nearest : key_at_start(table, key);
}

enum status option_unknown(const struct option *table, const char *dashes, const char *name)
{
    char *key = nullptr;
    TRY(memory_string(&key, name));
    key[strcspn(key, "=")] = '\0';
    const char *nearest = key_meant(table, key);
    enum status status = STATUS_USAGE;
    if (nearest != nullptr)
        (void)fail(status, "unknown option %s%s: did you mean --%s?", dashes, key, nearest);
    else
        (void)fail(status, "unknown option %s%s: leave it out (--help lists the options)", dashes, key);
    free(key);
    return status;
}

/* True if `word` starts with "--" or with a known short option. Words such as "-3" and "-" count as values. */
static bool looks_like_option(const struct command_line *line, const char *word)
{
    if (word[0] != '-' || word[1] == '\0')
        return false;
    return word[1] == '-' || option_find_letter(line->values->table, word[1]) != nullptr;
}

static enum status check_unit(const struct option *option, const char *value)
{
    const char *key = option_shown(option->key);
    double number;
    if (parse_real(value, &number) != STATUS_OK)
        return STATUS_OK;
    if (number >= 1 && number < option->unitless_least)
        return fail(STATUS_USAGE, "--%s=%s: so small a size needs its unit: add K, M or G, or B if you mean bytes", key,
                    value);
    if (option->unitless_most > 0 && number > option->unitless_most)
        return fail(STATUS_USAGE, "--%s=%s: so long a time needs its unit: write %sms or %ss", key, value, value,
                    value);
    return STATUS_OK;
}

/* Combine a repeated option's new value in *slot with its `earlier` one. */
static enum status combine(const struct option *option, const char *earlier, char **slot)
{
    if (option->is_single && strcmp(earlier, *slot) != 0)
        return fail(STATUS_USAGE, "--%s is given as %s and as %s, but this command takes one: run it once for each",
                    option_shown(option->key), earlier, *slot);
    if (!option->is_list || earlier[0] == '\0' || (*slot)[0] == '\0')
        return STATUS_OK;
    struct text joined = {};
    text_addf(&joined, "%s,%s", earlier, *slot);
    TRY(text_check(&joined));
    free(*slot);
    *slot = joined.data;
    return STATUS_OK;
}

static enum status store_typed(struct command_line *line, const struct option *option, const char *value)
{
    char **slot = &line->values->text[option - line->values->table];
    char *earlier = nullptr;
    enum status status;
    TRY(memory_string(&earlier, *slot));
    TRY_TO(done, value_store(line->values, option, "--", value));
    TRY_TO(done, check_unit(option, value));
    if (earlier != nullptr)
        TRY_TO(done, combine(option, earlier, slot));
done:
    free(earlier);
    return status;
}

/* Consume the next argument as the option's value. */
static enum status store_next(struct command_line *line, const struct option *option)
{
    if (line->next >= line->argc || looks_like_option(line, line->argv[line->next])) {
        struct text expected = {};
        add_expected(option, &expected);
        enum status status =
            fail(STATUS_USAGE, "--%s needs a value: %s", option_shown(option->key), text_string(&expected));
        text_release(&expected);
        return status;
    }
    return store_typed(line, option, line->argv[line->next++]);
}

static enum status parse_long(struct command_line *line, const char *name)
{
    size_t length = strcspn(name, "=");
    char key[KEY_BYTES];
    (void)snprintf(key, sizeof key, "%.*s", (int)(length < sizeof key ? length : sizeof key), name);
    const struct option *option = option_find_typed(line->values->table, key);
    if (option == nullptr)
        return option_unknown(line->values->table, "--", name);
    if (name[length] == '=')
        return store_typed(line, option, name + length + 1);
    if (option->type == OPTION_FLAG)
        return value_store(line->values, option, "--", "1");
    if (option->bare != nullptr)
        return value_store(line->values, option, "--", option->bare);
    return store_next(line, option);
}

static enum status parse_letter(struct command_line *line, const char *name)
{
    const struct option *option = option_find_letter(line->values->table, name[0]);
    if (option == nullptr)
        return option_unknown(line->values->table, "-", name);
    if (option->type == OPTION_FLAG && name[1] != '\0')
        return fail(STATUS_USAGE, "-%s: -%c takes no value", name, option->letter);
    if (option->type == OPTION_FLAG)
        return value_store(line->values, option, "--", "1");
    if (name[1] != '\0')
        return store_typed(line, option, name + 1 + (name[1] == '='));
    return store_next(line, option);
}

enum status option_parse(struct option_values *values, int argc, char **argv, char **rest)
{
    struct command_line line = {.values = values, .argc = argc, .next = 1, .argv = argv};
    bool ended = false;
    while (line.next < argc) {
        char *word = argv[line.next++];
        if (!ended && strcmp(word, "--") == 0)
            ended = true;
        else if (!ended && word[0] == '-' && word[1] == '-')
            TRY(parse_long(&line, word + 2));
        else if (!ended && word[0] == '-' && word[1] != '\0')
            TRY(parse_letter(&line, word + 1));
        else if (rest == nullptr)
            return fail(STATUS_USAGE, "unexpected word \"%s\": options must begin with --", word);
        else
            *rest++ = word;
    }
    return STATUS_OK;
}

/* ---- help and description ---- */

const char *option_help_topic(int argc, char **argv)
{
    for (int i = 1; i < argc && strcmp(argv[i], "--") != 0; i++) {
        if (strcmp(argv[i], "-h") == 0 || strcmp(argv[i], "--help") == 0)
            return "basics";
        if (strncmp(argv[i], "--help=", strlen("--help=")) == 0)
            return argv[i] + strlen("--help=");
    }
    return nullptr;
}

static size_t current_column(const struct text *text)
{
    const char *newline = strrchr(text_string(text), '\n');
    return newline != nullptr ? strlen(newline + 1) : text->length;
}

void option_wrap(struct text *text, size_t indent, const char *words)
{
    while (*words != '\0') {
        const size_t spaces = strspn(words, " "), length = spaces + strcspn(words + spaces, " ");
        if (current_column(text) > indent && current_column(text) + length > HELP_WIDTH)
            text_addf(text, "\n%*s%.*s", (int)indent, "", (int)(length - spaces), words + spaces);
        else
            text_add_bytes(text, words, length);
        words += length;
    }
}

/* Append "  -n, --workers=N", padded to HELP_COLUMN. */
static void add_synopsis(const struct option *option, struct text *text)
{
    const char *value = option->type == OPTION_CHOICE ? option->choices : types[option->type].placeholder;
    text_add(text, "  ");
    if (option->letter != '\0')
        text_addf(text, "-%c, ", option->letter);
    text_addf(text, "--%s", option_shown(option->key));
    if (option->type != OPTION_FLAG)
        text_addf(text, option->bare != nullptr ? "[=%s]" : "=%s", value);
    if (current_column(text) + 2 > HELP_COLUMN)
        text_add(text, "\n");
    text_addf(text, "%*s", HELP_COLUMN - (int)current_column(text), "");
}

static void add_help(const struct option *table, const struct option *option, struct text *text)
{
    struct text facts = {};
    if (has_bounds(option) && option->max <= HELP_RANGE_MAX) {
        text_add(&facts, ",");
        add_bounds(option, " ", &facts);
    }
    if (option->repeats || option->is_list)
        text_add(&facts, ", may be repeated");
    if (option->default_text != nullptr && option->default_text[0] != '\0' && option->type != OPTION_FLAG)
        text_addf(&facts, ", default %s", option->default_text);
    const bool shows_key = strcmp(option_shown(option->key), option->key) == 0;
    const char *other_name = shows_key ? option_synonym(table, option) : option->key;
    if (other_name != nullptr)
        text_addf(&facts, ", also --%s", other_name);
    add_synopsis(option, text);
    option_wrap(text, HELP_COLUMN, option->help != nullptr ? option->help : "");
    if (facts.length > 0 && current_column(text) + facts.length + 1 > HELP_WIDTH)
        text_addf(text, "\n%*s", HELP_COLUMN - 1, "");
    if (facts.length > 0)
        text_addf(text, " (%s)", text_string(&facts) + 2);
    text_add(text, "\n");
    text_release(&facts);
}

/* Return the first row of `group` at or after `option` that is not hidden, or NULL. */
static const struct option *next_in_group(const struct option *option, const char *group)
{
    while (option->key != nullptr && (option->is_hidden || strcmp(option_group(option), group) != 0))
        option++;
    return option->key != nullptr ? option : nullptr;
}

enum status option_help(const struct option *table, const char *topic, struct text *text)
{
    struct text others = {};
    bool shown = false, grouped = false;
    for (const struct option *option = table; option->key != nullptr; option++)
        grouped = grouped || option->group != nullptr;
    for (const struct option *first = table; first->key != nullptr; first++) {
        const char *group = option_group(first);
        if (next_in_group(table, group) != first)
            continue;
        if (strcmp(topic, "all") != 0 && strncmp(group, topic, strlen(topic)) != 0) {
            text_addf(&others, "%.*s|", (int)strcspn(group, " "), group);
            continue;
        }
        shown = true;
        text_addf(text, "\n%s:\n", grouped ? group : "options");
        for (const struct option *option = first; option != nullptr; option = next_in_group(option + 1, group))
            add_help(table, option, text);
    }
    if (others.length > 0)
        text_addf(text, "\nmore options: --help=%sall\n", text_string(&others));
    const enum status status =
        shown ? text_check(text)
              : fail(STATUS_USAGE, "--help=%s: unknown group: use %sall", topic, text_string(&others));
    text_release(&others);
    return status;
}

static bool is_default(const struct option_values *values, size_t i)
{
    const struct option *option = &values->table[i];
    const char *preset = option->default_text;
    if (preset == nullptr && option->type == OPTION_FLAG)
        preset = "0";
    struct text canonical = {};
    bool same = preset != nullptr && value_accept(option, preset, &canonical) == STATUS_OK &&
                strcmp(text_string(&canonical), values->text[i]) == 0;
    text_release(&canonical);
    return same;
}

/* Iterate alphabetically over the options with non-default values. Return the index of the option after the key
 * `previous`, or values->count at the end. */
static size_t next_described(const struct option_values *values, const char *previous)
{
    size_t next = values->count;
    for (size_t i = 0; i < values->count; i++) {
        const char *key = values->table[i].key;
        if (values->text[i] == nullptr || (previous != nullptr && strcmp(key, previous) <= 0))
            continue;
        if ((next == values->count || strcmp(key, values->table[next].key) < 0) && !is_default(values, i))
            next = i;
    }
    return next;
}

void option_describe(const struct option_values *values, struct text *text)
{
    const char *space = "";
    for (size_t i = next_described(values, nullptr); i < values->count;
         i = next_described(values, values->table[i].key)) {
        text_addf(text, "%s%s=%s", space, values->table[i].key, values->text[i]);
        space = " ";
    }
}

/* ---- checking a table ---- */

enum status option_table_check(const struct option *table)
{
    for (const struct option *option = table; option->key != nullptr; option++) {
        if (option_find(table, option->key) != option)
            return fail(STATUS_INTERNAL, "option %s: duplicate key", option->key);
        if (option->letter != '\0' && option_find_letter(table, option->letter) != option)
            return fail(STATUS_INTERNAL, "option %s: duplicate letter %c", option->key, option->letter);
        if (option->type == OPTION_CHOICE && option->choices == nullptr)
            return fail(STATUS_INTERNAL, "option %s: OPTION_CHOICE needs a list of choices", option->key);
        struct text canonical = {};
        bool accepted =
            option->default_text == nullptr || value_accept(option, option->default_text, &canonical) == STATUS_OK;
        text_release(&canonical);
        if (!accepted)
            return fail(STATUS_INTERNAL, "option %s: invalid default %s", option->key, option->default_text);
    }
    return STATUS_OK;
}
