/* table_line.c - reads a platform's line `table FILE`, with its options (table.h). */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/names.h"
#include "sim/unequal/columns.h"

constexpr size_t TABLE_FILE_LIMIT = (size_t)1 << 20;

/* The first keys are those of enum role. */
enum { KEY_DELAY_UNIT = ROLES, KEY_RATE_UNIT, KEY_DELAYS, KEY_DECIMAL, KEYS };
static const char *const keys[KEYS] = {"from", "to", "delay", "rate", "delay-unit", "rate-unit", "delays", "decimal"};

/* The file's name may have blanks, so it reaches up to the first key. */
static size_t first_option(const struct lines *lines)
{
    size_t index = 1;
    for (; index < lines->count && strchr(lines->word[index], '=') == nullptr; index++)
        if (lines_rest(lines, index + 1)[0] == '=' || name_same(lines->word[index], "delays"))
            break;
    return index;
}

static enum status read_unit(const struct lines *lines, const struct field *field, enum role role, double *unit)
{
    *unit = unit_value(field->text, role_words[role].unit_kind);
    if (!field->given || *unit > 0)
        return STATUS_OK;
    return lines_fail(lines, "%s=%s is no clear unit: write it like %s", field->key, field->text,
                      role == ROLE_RATE ? "Gbit/s or GB/s" : "ms or us");
}

/* *options points into `value`. */
static enum status read_options(const struct lines *lines, char value[KEYS][LINE_BYTES], struct pairs_options *options)
{
    struct field field[KEYS];
    if (first_option(lines) == 1)
        return lines_fail(lines,
                          "the file is missing: use \"table FILE\", and add delays=one-way or delays=round-trip");
    for (int k = 0; k < KEYS; k++)
        field[k] = (struct field){.key = keys[k], .text = value[k], .optional = true};
    TRY(lines_fields(lines, first_option(lines), field, KEYS));
    for (int role = 0; role < ROLES; role++)
        options->column[role] = name_unquote(value[role]);
    TRY(read_unit(lines, &field[KEY_DELAY_UNIT], ROLE_DELAY, &options->unit[ROLE_DELAY]));
    TRY(read_unit(lines, &field[KEY_RATE_UNIT], ROLE_RATE, &options->unit[ROLE_RATE]));
    options->ways = name_choose(value[KEY_DELAYS], "one-way|round-trip", nullptr) + 1;
    if (field[KEY_DELAYS].given && options->ways == 0)
        return lines_fail(lines, "delays=%s is unknown: use delays=one-way or delays=round-trip", value[KEY_DELAYS]);
    const int decimal = name_choose(value[KEY_DECIMAL], "point|comma", nullptr);
    if (field[KEY_DECIMAL].given && decimal < 0)
        return lines_fail(lines, "decimal=%s is unknown: use decimal=point or decimal=comma", value[KEY_DECIMAL]);
    if (decimal >= 0)
        options->decimal = ".,"[decimal];
    return STATUS_OK;
}

static void add_path(const struct lines *lines, struct text *path)
{
    char file[LINE_BYTES];
    const char *rest = lines_rest(lines, 1);
    const size_t length = strlen(rest) - strlen(lines_rest(lines, first_option(lines)));
    (void)snprintf(file, sizeof file, "%.*s", (int)length, rest);
    const char *name = name_unquote(file);
    const char *slash = strrchr(lines->name, '/');
    if (name[0] != '/' && name[0] != '~' && slash != nullptr)
        text_add_bytes(path, lines->name, (size_t)(slash + 1 - lines->name));
    path_expand(path, name);
}

enum status unequal_read_table(const struct lines *lines, struct unequal *unequal, struct pairs_notes *notes)
{
    char value[KEYS][LINE_BYTES] = {""}, *text = nullptr;
    struct pairs_options options = {.ways = 0};
    struct text path = {};
    enum status status = read_options(lines, value, &options);
    if (status >= 0) {
        add_path(lines, &path);
        status = lines_load(text_string(&path), TABLE_FILE_LIMIT, &text);
    }
    if (status >= 0)
        status = unequal_parse_table(text, text_string(&path), &options, unequal, notes);
    free(text);
    text_release(&path);
    return status;
}
