/* heading.c - see heading.h. */
#include "base/formats/heading.h"

#include <stdio.h>
#include <string.h>

#include "base/names.h"
#include "base/option.h"
#include "base/text.h"

enum { WORD_BYTES = 32, PADDING = 3 };

struct word {
    char typed[WORD_BYTES]; /* A unit needs its letter case. */
    char lower[WORD_BYTES];
    bool ends_phrase; /* A bracket, a comma or the heading's end follows. */
};

/* ---- words ---- */

static bool is_digit(char c)
{
    return c >= '0' && c <= '9';
}

static bool is_lower(char c)
{
    return c >= 'a' && c <= 'z';
}

static bool is_in_word(const char *at)
{
    const bool is_wide = (unsigned char)*at > 127 && name_blanks(at) == 0;
    return is_lower(name_lower(*at)) || is_digit(*at) || is_wide;
}

/* A capital begins a word in "avgRtt", but not in "MiB" or "kB". A number is a word too, except in "p99". */
static bool begins_word(const char *word, const char *at)
{
    const bool is_percentile = at - word == 1 && name_lower(*word) == 'p';
    if (is_digit(*at) != is_digit(at[-1]))
        return !is_percentile;
    const bool ends_prefix = at - word <= 2 && *at == 'B';
    return is_lower(at[-1]) && *at != name_lower(*at) && !ends_prefix;
}

/* Return the number of words. */
static int split(const char *text, struct word *words)
{
    int count = 0;
    for (const char *at = text; *at != '\0';) {
        const char *begin = at;
        at += name_blanks(at) > 0 ? name_blanks(at) : 1;
        if (count > 0 && strchr("()[],;:|", *begin) != nullptr)
            words[count - 1].ends_phrase = true;
        if (!is_in_word(begin) && *begin != '/')
            continue;
        while (*begin != '/' && is_in_word(at) && !begins_word(begin, at))
            at++;
        struct word *word = &words[count++];
        *word = (struct word){.ends_phrase = false};
        for (int i = 0; begin + i < at && i + 1 < WORD_BYTES; i++) {
            word->typed[i] = begin[i];
            word->lower[i] = name_lower(begin[i]);
        }
    }
    if (count > 0)
        words[count - 1].ends_phrase = true;
    return count;
}

static bool is_one_of(const struct word *word, const char *list)
{
    return choice_index(list, word->lower) >= 0;
}

/* ---- units ---- */

struct unit {
    int words; /* 0 if there is no unit */
    enum unit_kind kind;
    double value;
};

/* Read "Mbps", "Mbit/s" or "bits per second". "mb_s" is a unit too, but has no value, as it can mean bits or bytes. */
static struct unit read_rate(const struct word *word)
{
    char quantity[WORD_BYTES + sizeof "1/s"];
    const int second = is_one_of(word + 1, "/|per") ? 2 : 1;
    const bool is_per_second = is_one_of(word + second, "s|sec|second");
    struct unit unit = {.words = is_per_second ? second + 1 : 1, .kind = UNIT_BANDWIDTH};
    (void)snprintf(quantity, sizeof quantity, "1%s%s", word->typed, is_per_second ? "/s" : "");
    const bool ends_in_bits = word->ends_phrase && strstr(word->lower, "bit") != nullptr; /* not "Gigabit Ethernet" */
    const bool is_spelled_out = is_per_second || strstr(word->lower, "ps") != nullptr || ends_in_bits;
    if (!is_spelled_out || strchr(word->lower, 'b') == nullptr ||
        parse_quantity(quantity, "B/s", &unit.value) == STATUS_FORMAT)
        unit.words = 0;
    return unit;
}

/* Short units are also other words, as in "us_east" or "second run", so they count only at the end of a phrase. */
static bool may_be_unit(const struct word *word)
{
    const bool is_country = strcmp(word->typed, "US") == 0 && is_one_of(word - 1, "in");
    if (is_country || is_one_of(word - 1, "from|to|per") || is_one_of(word, "min|mins|h|hr|hour"))
        return false;
    const bool is_distinct = strcmp(word->typed, "ms") == 0 || (strlen(word->typed) > 2 && !is_one_of(word, "second"));
    return is_distinct || word->ends_phrase || is_one_of(word + 1, "avg|mean|median|min|max|p50");
}

static struct unit read_unit(const struct word *word)
{
    const struct unit rate = read_rate(word);
    if (rate.words > 0 || !may_be_unit(word))
        return rate;
    const enum unit_kind kind = strchr(word->lower, 'b') != nullptr ? UNIT_SIZE : UNIT_TIME;
    const double value = unit_value(word->typed, kind);
    return (struct unit){.words = value > 0 ? 1 : 0, .kind = kind, .value = value};
}

/* In "(10 ms)", the number may be a factor or a remark. In "RTT/2 ms" it is neither. */
static bool follows_count(const struct word *word)
{
    return is_digit(word[-1].lower[0]) && !word[-1].ends_phrase && !is_one_of(word - 2, "/");
}

static void add_unit(struct heading *heading, struct unit unit)
{
    const bool contradicts = heading->has_unit[unit.kind] && heading->unit[unit.kind] != unit.value;
    heading->unit[unit.kind] = contradicts ? 0 : unit.value;
    heading->has_unit[unit.kind] = true;
}

/* ---- the heading ---- */

static void append(char *text, size_t size, const char *word, const char *end)
{
    const size_t length = strlen(text);
    (void)snprintf(text + length, size - length, "%s%s", word, end);
}

struct heading heading_read(const char *text)
{
    struct heading heading = {.words = " "};
    struct word padded[PADDING + HEADING_BYTES + PADDING]; /* Empty words surround the real ones. */
    struct word *words = padded + PADDING;
    const int count = strlen(text) < HEADING_BYTES ? split(text, words) : 0;
    memset(padded, 0, PADDING * sizeof *padded);
    memset(words + count, 0, PADDING * sizeof *words);
    for (int i = 0; i < count; i++)
        append(heading.words, sizeof heading.words, words[i].lower, " ");
    for (const struct word *word = words; word < words + count;) {
        const struct unit unit = read_unit(word);
        const bool announces_unit = is_one_of(word, "in") && read_unit(word + 1).words > 0;
        if (unit.words > 0 && !follows_count(word))
            add_unit(&heading, unit);
        else if (!announces_unit)
            append(heading.name, sizeof heading.name, word->lower, "");
        word += unit.words > 0 ? unit.words : 1;
    }
    return heading;
}

const char *heading_find(const struct heading *heading, const char *phrases)
{
    for (const char *word = heading->words + 1; *word != '\0'; word += strcspn(word, " ") + 1) {
        for (const char *phrase = phrases; *phrase != '\0'; phrase += strspn(phrase, "|")) {
            const size_t length = strcspn(phrase, "|");
            if (strncmp(word, phrase, length) == 0 && word[length] == ' ')
                return word;
            phrase += length;
        }
    }
    return nullptr;
}

bool heading_has(const struct heading *heading, const char *phrases)
{
    return heading_find(heading, phrases) != nullptr;
}
