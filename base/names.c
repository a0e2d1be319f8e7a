/* names.c - see names.h. */
#include "base/names.h"

#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* Two words are synonyms if one row holds both. */
static const char *const synonyms[] = {
    "f64|fp64|float64|double|torch.float64",
    "f32|fp32|float32|float|single|torch.float32",
    "f16|fp16|float16|half|torch.float16",
    "bf16|bfloat16|torch.bfloat16",
    "tf32|tensorfloat32",
    "i64|int64|long|torch.int64",
    "i32|int32|int|torch.int32",
    "int8|i8|torch.int8",
    "1|yes|true|on",
    "0|no|false|off",
    "none|never|no|false|off",
    "avg|mean|average",
    "min|minimum",
    "max|maximum",
    "cuda|gpu",
    "cosine|cos",
    "polynomial|poly",
    "shm|shared-memory",
    "ethernet-1g|1gbe|gbe|1gige|gige|gigabit-ethernet",
    "ethernet-10g|10gbe|10gige",
    "ethernet-25g|25gbe|25gige",
    "ethernet-100g|100gbe|100gige",
};

struct span {
    const char *begin, *end;
};

static struct span span_of(const char *text)
{
    return (struct span){text, text + strlen(text)};
}

/* Take the next word of a list with one-character separators. Returns false at the end of the list. */
static bool next_word(const char **list, const char *separator, struct span *word)
{
    *word = (struct span){*list, *list + strcspn(*list, separator)};
    *list = word->end + (*word->end != '\0');
    return *word->begin != '\0';
}

char name_lower(char c)
{
    return (char)(c >= 'A' && c <= 'Z' ? c - 'A' + 'a' : c);
}

bool name_begins(const char *text, const char *prefix)
{
    for (; *prefix != '\0' && name_lower(*text) == *prefix; text++)
        prefix++;
    return *prefix == '\0';
}

static size_t blank_length(const char *at)
{
    if (*at == ' ' || (*at >= '\t' && *at <= '\r'))
        return 1;
    if (*at == '\xc2')
        return at[1] == '\xa0' ? 2 : 0;
    return *at == '\xe2' && at[1] == '\x80' && (at[2] == '\x89' || at[2] == '\xaf') ? 3 : 0;
}

size_t name_blanks(const char *text)
{
    size_t length = 0;
    for (size_t one; (one = blank_length(text + length)) > 0;)
        length += one;
    return length;
}

char *name_trim(char *text)
{
    text += name_blanks(text);
    char *end = text;
    for (char *at = text; *at != '\0'; at += name_blanks(at))
        end = ++at;
    *end = '\0';
    return text;
}

char *name_unquote(char *text)
{
    static const char *const quotes[][2] = {
        {"\"", "\""}, {"'", "'"}, {"\xe2\x80\x9c", "\xe2\x80\x9d"}, {"\xe2\x80\x98", "\xe2\x80\x99"}};
    text = name_trim(text);
    const size_t length = strlen(text);
    for (size_t i = 0; i < countof(quotes); i++) {
        const size_t size = strlen(quotes[i][0]);
        if (length >= 2 * size && strncmp(text, quotes[i][0], size) == 0 &&
            strstr(text + size, quotes[i][1]) == text + length - size) {
            text[length - size] = '\0';
            return text + size;
        }
    }
    return text;
}

static bool is_letter(char c)
{
    return name_lower(c) >= 'a' && name_lower(c) <= 'z';
}

/* Skip a separator inside a name. It must touch a letter, so that -1 is not 1 and 3-2 is not 32. */
static const char *skip_separator(struct span name, const char *at)
{
    const bool inside = at > name.begin && name.end - at > 1;
    return at + (inside && (*at == '-' || *at == '_' || *at == ' ') && (is_letter(at[-1]) || is_letter(at[1])));
}

static bool is_spelling(struct span a, struct span b)
{
    const char *x = a.begin, *y = b.begin;
    while (x < a.end && y < b.end && name_lower(*x) == name_lower(*y)) {
        x = skip_separator(a, x + 1);
        y = skip_separator(b, y + 1);
    }
    return x == a.end && y == b.end;
}

static bool has_word(const char *list, const char *separator, struct span wanted)
{
    for (struct span word; next_word(&list, separator, &word);)
        if (is_spelling(word, wanted))
            return true;
    return false;
}

enum likeness { UNLIKE, SYNONYM, SPELLING, EQUAL };

/* A word to look up, and the rows of `synonyms` that hold it. */
struct query {
    struct span word;
    bool rows_are_known; /* Many searches end before they need the rows. */
    bool is_in_row[countof(synonyms)];
};

static bool is_synonym(struct query *query, struct span name)
{
    for (size_t i = 0; !query->rows_are_known && i < countof(synonyms); i++)
        query->is_in_row[i] = has_word(synonyms[i], "|", query->word);
    query->rows_are_known = true;
    for (size_t i = 0; i < countof(synonyms); i++)
        if (query->is_in_row[i] && has_word(synonyms[i], "|", name))
            return true;
    return false;
}

static enum likeness compare(struct query *query, struct span b)
{
    const struct span a = query->word;
    if (a.end - a.begin == b.end - b.begin && memcmp(a.begin, b.begin, (size_t)(a.end - a.begin)) == 0)
        return EQUAL;
    if (is_spelling(a, b))
        return SPELLING;
    return is_synonym(query, b) ? SYNONYM : UNLIKE;
}

bool name_same(const char *a, const char *b)
{
    return is_spelling(span_of(a), span_of(b));
}

int name_find(const char *word, const char *const *names, size_t count)
{
    enum likeness best = UNLIKE;
    struct query query = {.word = span_of(word)};
    int found = -1;
    for (size_t i = 0; i < count && best != EQUAL; i++) {
        const enum likeness likeness = compare(&query, span_of(names[i]));
        found = likeness > best ? (int)i : found;
        best = likeness > best ? likeness : best;
    }
    return found;
}

int name_choose(const char *word, const char *choices, struct text *canonical)
{
    enum likeness best = UNLIKE;
    struct query query = {.word = span_of(word)};
    struct span choice, chosen = {choices, choices};
    int found = -1;
    for (int i = 0; best != EQUAL && next_word(&choices, "|", &choice); i++) {
        const enum likeness likeness = compare(&query, choice);
        if (likeness > best) {
            best = likeness;
            chosen = choice;
            found = i;
        }
    }
    if (found >= 0 && canonical != nullptr)
        text_add_bytes(canonical, chosen.begin, (size_t)(chosen.end - chosen.begin));
    return found;
}

enum status name_find_part(const char *word, const char *const *names, size_t count, int *index)
{
    struct text matches = {};
    size_t found = 0;
    *index = name_find(word, names, count);
    if (*index >= 0)
        return STATUS_OK;
    for (size_t i = 0; i < count; i++) {
        if (has_word(names[i], "-", span_of(word))) {
            text_addf(&matches, "%s%s", found++ > 0 ? " or " : "", names[i]);
            *index = found == 1 ? (int)i : -1;
        }
    }
    const enum status status =
        found > 1 ? fail(STATUS_USAGE, "%s is ambiguous: use %s", word, text_string(&matches)) : STATUS_OK;
    text_release(&matches);
    return status;
}

void path_expand(struct text *text, const char *path)
{
    const bool tilde = path[0] == '~' && (path[1] == '/' || path[1] == '\0');
    const char *home = tilde ? getenv("HOME") : nullptr; /* NOLINT(concurrency-mt-unsafe): no concurrent setenv() */
    if (home != nullptr && home[0] != '\0' && access(path, F_OK) != 0) {
        text_add(text, home);
        path++;
    }
    text_add(text, path);
}
