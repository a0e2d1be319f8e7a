/* lines.c - line-based text files. */
#include "base/lines.h"

#include <math.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/file.h"
#include "base/names.h"
#include "base/text.h"
#include "base/units.h"

constexpr int FIELD_KEYS = 16;

void lines_mend_ends(char *text)
{
    if (strchr(text, '\n') == nullptr)
        for (char *at = strchr(text, '\r'); at != nullptr; at = strchr(at, '\r'))
            *at = '\n';
}

enum status lines_load(const char *path, size_t limit, char **text)
{
    size_t length = 0;
    TRY(file_read(path, limit, text, &length));
    lines_mend_ends(*text);
    if (strlen(*text) == length)
        return STATUS_OK;
    free(*text);
    *text = nullptr;
    return fail(STATUS_FORMAT, "%s contains NUL bytes: plain text is expected", path);
}

enum status lines_fail(const struct lines *lines, const char *format, ...)
{
    char reason[768];
    va_list arguments;
    va_start(arguments, format);
    (void)vsnprintf(reason, sizeof reason, format, arguments);
    va_end(arguments);
    return fail(STATUS_FORMAT, "%s:%d: %s", lines->name, lines->number, reason);
}

static bool is_blank(char c)
{
    return c == ' ' || c == '\t' || c == '\r';
}

/* Copy the next line into `plain`, dropping its comment and any leading or trailing white space. */
static enum status copy_line(struct lines *lines)
{
    const char *begin = lines->next;
    const char *end = begin + strcspn(begin, "#\n"), *newline = end + strcspn(end, "\n");
    lines->next = newline + (*newline == '\n');
    lines->number++;
    while (begin < end && is_blank(*begin))
        begin++;
    while (begin < end && is_blank(end[-1]))
        end--;
    size_t length = (size_t)(end - begin);
    if (length >= LINE_BYTES)
        return lines_fail(lines, "a line of %zu bytes is too long: the limit is %d", length, LINE_BYTES - 1);
    memcpy(lines->plain, begin, length);
    lines->plain[length] = '\0';
    for (char *at = strstr(lines->plain, "\xc2\xa0"); at != nullptr;
         at = strstr(at, "\xc2\xa0")) { /* no-break spaces */
        memmove(at, at + 1, strlen(at));
        *at = ' ';
    }
    const char *trimmed = name_trim(lines->plain);
    memmove(lines->plain, trimmed, strlen(trimmed) + 1);
    return STATUS_OK;
}

static enum status split_words(struct lines *lines)
{
    memcpy(lines->words, lines->plain, sizeof lines->words);
    lines->count = 0;
    for (char *at = lines->words; *at != '\0';) {
        if (lines->count == LINE_WORDS)
            return lines_fail(lines, "the line has more than %d words", LINE_WORDS);
        lines->word[lines->count++] = at;
        while (*at != '\0' && !is_blank(*at))
            at++;
        while (is_blank(*at))
            *at++ = '\0';
    }
    return STATUS_OK;
}

enum status lines_next(struct lines *lines)
{
    while (*lines->next != '\0') {
        TRY(copy_line(lines));
        TRY(split_words(lines));
        if (lines->count > 0)
            return STATUS_OK;
    }
    return STATUS_AGAIN;
}

enum status lines_once(const struct lines *lines, int *number, const char *what)
{
    if (*number != 0)
        return lines_fail(lines, "\"%s\" appears twice: the first is in line %d", what, *number);
    *number = lines->number;
    return STATUS_OK;
}

const char *lines_rest(const struct lines *lines, size_t first)
{
    return first < lines->count ? lines->plain + (lines->word[first] - lines->words) : "";
}

enum status lines_word(const struct lines *lines, size_t index, const char *what, char *out, size_t size)
{
    if (index >= lines->count)
        return lines_fail(lines, "\"%s\" lacks its %s", lines->word[0], what);
    size_t length = strlen(lines->word[index]);
    if (length >= size)
        return lines_fail(lines, "the %s \"%s\" is longer than %zu bytes", what, lines->word[index], size - 1);
    memcpy(out, lines->word[index], length + 1);
    return STATUS_OK;
}

static enum status fail_key(const struct lines *lines, const char *key, const struct field *fields, size_t count)
{
    const char *keys[FIELD_KEYS] = {};
    for (size_t i = 0; i < count; i++)
        keys[i] = fields[i].key;
    const char *nearest = nearest_spelling(key, keys, count);
    if (nearest != nullptr)
        return lines_fail(lines, "unknown field \"%s\" of \"%s\": did you mean %s=?", key, lines->word[0], nearest);
    struct text known = {};
    for (size_t i = 0; i < count; i++)
        text_addf(&known, " %s=", keys[i]);
    enum status status = lines_fail(lines, "unknown field \"%s\" of \"%s\": valid fields are%s", key, lines->word[0],
                                    text_string(&known));
    text_release(&known);
    return status;
}

static enum status read_value(const struct lines *lines, char *string, struct field *field)
{
    double value;
    long long whole;
    if (field->text != nullptr) {
        (void)snprintf(field->text, LINE_BYTES, "%s", string);
        field->given = true;
        return STATUS_OK;
    }
    units_resolve_commas(string);
    if (field->whole && *field->dimension == '\0' && units_whole(string, &whole) == STATUS_OK)
        value = (double)whole;
    else if (parse_quantity(string, field->dimension, &value) < 0)
        return fail_context(STATUS_FORMAT, "%s:%d: %s", lines->name, lines->number, field->key);
    if (field->whole && floor(value) != value)
        return lines_fail(lines, "%s=%s: use a whole number", field->key, string);
    if (!(value >= field->min && value <= field->max)) {
        struct text bounds = {};
        text_add_real(&bounds, field->min, 6);
        text_add(&bounds, " to ");
        text_add_real(&bounds, field->max, 6);
        enum status status = lines_fail(lines, "%s=%s is out of bounds: use %s%s%s", field->key, string,
                                        text_string(&bounds), *field->dimension != '\0' ? " " : "", field->dimension);
        text_release(&bounds);
        return status;
    }
    field->value = value;
    field->given = true;
    return STATUS_OK;
}

/* True if the text of a field needs the next word to be complete, as in "latency=5 us" or "latency = 5us". */
static bool continues(const char *field, const char *next, const char *after)
{
    const char *equals = strchr(field, '=');
    if (equals == nullptr)
        return next[0] == '=';
    if (strchr(next, '=') != nullptr || after[0] == '=')
        return false;
    const char last = field[strlen(field) - 1];
    const bool continues_list = last == ',' && next[0] >= '0' && next[0] <= '9';
    return equals[1] == '\0' || (last >= '0' && last <= '9') || last == '.' || continues_list ||
           name_same(equals + 1, "inf");
}

/* Read the field that begins at word[*index], and advance *index past it. */
static enum status read_field(const struct lines *lines, size_t *index, struct field *fields, size_t count)
{
    char text[LINE_BYTES];
    size_t length = 0;
    do {
        const char *word = lines->word[(*index)++];
        const char *blank = length > 0 && text[length - 1] != '=' && word[0] != '=' ? " " : "";
        length += (size_t)snprintf(text + length, sizeof text - length, "%s%s", blank, word);
    } while (*index < lines->count && continues(text, lines->word[*index], lines_rest(lines, *index + 1)));
    char *value = strchr(text, '=');
    if (value == nullptr)
        return lines_fail(lines, "\"%s\" is not of the form key=value", text);
    if (text[length - 1] == ',' || text[length - 1] == ';')
        text[length - 1] = '\0';
    *value++ = '\0';
    for (size_t i = 0; i < count; i++) {
        if (!name_same(fields[i].key, text))
            continue;
        if (fields[i].given)
            return lines_fail(lines, "%s= appears twice: keep one", fields[i].key);
        return read_value(lines, value, &fields[i]);
    }
    return fail_key(lines, text, fields, count);
}

enum status lines_fields(const struct lines *lines, size_t first, struct field *fields, size_t count)
{
    if (count > FIELD_KEYS)
        return fail(STATUS_INTERNAL, "the field table has %zu entries: the limit is %d", count, FIELD_KEYS);
    for (size_t i = first; i < lines->count;)
        TRY(read_field(lines, &i, fields, count));
    for (size_t i = 0; i < count; i++)
        if (!fields[i].given && !fields[i].optional)
            return lines_fail(lines, "\"%s\" lacks %s=", lines->word[0], fields[i].key);
    return STATUS_OK;
}
