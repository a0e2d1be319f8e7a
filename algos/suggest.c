/* suggest.c - see suggest.h. */
#include "algos/suggest.h"

#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "base/names.h"

enum {
    TYPED_BYTES = 128,
    SHORTEST_PREFIX = 4, /* letters of a shortened word */
    SHORTEST_MATCH = 3   /* letters that two names must share */
};

/* Copy `typed` in lower case, with hyphens between its words. Leave out "allreduce", which tells no names apart. */
static void normalise(const char *typed, char words[TYPED_BYTES])
{
    static const char *const fillers[] = {"allreduce", "all-reduce"};
    size_t length = 0;
    for (; typed[length] != '\0' && length + 1 < TYPED_BYTES; length++)
        words[length] = (char)(typed[length] == '_' ? '-' : name_lower(typed[length]));
    words[length] = '\0';
    for (size_t i = 0; i < countof(fillers); i++) {
        char *filler = strstr(words, fillers[i]);
        if (filler == nullptr)
            continue;
        const char *rest = filler + strlen(fillers[i]);
        const bool follows_hyphen = filler > words && filler[-1] == '-';
        memmove(follows_hyphen ? filler - 1 : filler, rest, strlen(rest) + 1);
    }
}

static const char *next_word(const char *word)
{
    word += strcspn(word, "-");
    return word + strspn(word, "-");
}

static bool has_word(const char *name, const char *word, size_t length)
{
    for (; *name != '\0'; name = next_word(name)) {
        const bool is_enough = length == strcspn(name, "-") || length >= SHORTEST_PREFIX;
        if (is_enough && strncmp(name, word, length) == 0)
            return true;
    }
    return false;
}

/* Count the letters of those of the `words` that `name` has too. */
static size_t shared_letters(const char *words, const char *name)
{
    size_t letters = 0;
    for (const char *word = words; *word != '\0'; word = next_word(word)) {
        const size_t length = strcspn(word, "-");
        if (has_word(name, word, length))
            letters += length;
    }
    return letters;
}

/* Return the shortest of the names that share the most letters with `words`, or NULL. */
static const char *nearest_by_words(const char *words, const char *const *names, size_t count)
{
    const char *nearest = nullptr;
    size_t most = SHORTEST_MATCH;
    for (size_t i = 0; i < count; i++) {
        const size_t letters = shared_letters(words, names[i]);
        const bool is_shorter = nearest == nullptr || strlen(names[i]) < strlen(nearest);
        if (letters > most || (letters == most && is_shorter)) {
            nearest = names[i];
            most = letters;
        }
    }
    return nearest;
}

static const char *nearest_name(const char *words, const char *const *names, size_t count)
{
    const char *by_words = nearest_by_words(words, names, count);
    const char *by_spelling = nearest_spelling(words, names, count);
    const bool has_all_words = by_words != nullptr && shared_letters(words, by_words) == shared_letters(words, words);
    return has_all_words || by_spelling == nullptr ? by_words : by_spelling;
}

const char *suggest_name(const char *typed, struct text *names)
{
    char words[TYPED_BYTES] = "";
    const char **list = nullptr;
    size_t count = 0;
    char *rest = nullptr;
    if (names->failed || names->length == 0 || NEW(list, names->length) != STATUS_OK)
        return nullptr;
    for (char *name = strtok_r(names->data, " ", &rest); name != nullptr; name = strtok_r(nullptr, " ", &rest))
        list[count++] = name;
    normalise(typed, words);
    const char *nearest = nearest_name(words, list, count);
    free(list);
    return nearest;
}
