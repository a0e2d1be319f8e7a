/* heading.c - see heading.h. */
#include "sim/unequal/heading.h"

#include <stdio.h>
#include <string.h>

#include "base/formats/table.h"
#include "base/names.h"
#include "base/option.h"

/* docs/tables.md has the usual words of these lists. */
#define FROM "from|source|src"
#define TO "to|destination|dest|dst|target"
#define OTHER_FROM "client|origin|sender|local"
#define OTHER_TO "server|receiver|remote|peer"
#define PLACE "site|region|node|host|hostname|machine|city|location|zone|dc|datacenter|ip|address|addr|name|id"
#define DELAY "delay|latency|lat"
#define ROUND_TRIP "rtt|srtt|avgrtt|meanrtt|minrtt|maxrtt|round|roundtrip|roundtriptime|twoway"
#define PING "ping|pingtime"
#define ONE_WAY "oneway|owd"
#define RATE "rate|bandwidth|bw|throughput|goodput|bitrate|speed|capacity|upload|download"
#define UPLOAD "up|upload|uplink|forward|fwd"
#define DOWNLOAD "down|download|downlink|reverse|rev"
#define EXTREME "min|max|minimum|maximum|best|worst|peak"
#define OTHER_FIGURE                                                                                                   \
    "jitter|std|stdev|stddev|mdev|sd|deviation|var|variance|loss|error|errors|retransmit|retransmits|count|samples"
#define PACKETS "packets|bytes|sent|transmitted|received|recv|lost|hops|ttl"
#define OTHER_TIME "duration|elapsed|interval|timeout|timestamp|start|end"

enum { WORDS_MOST = 24, WORD_BYTES = 32 };

struct words {
    char typed[WORDS_MOST][WORD_BYTES]; /* A unit needs its letter case. */
    char lower[WORDS_MOST][WORD_BYTES];
    int count;
};

/* ---- words ---- */

static bool is_lower(char c)
{
    return c >= 'a' && c <= 'z';
}

static bool is_upper(char c)
{
    return c >= 'A' && c <= 'Z';
}

static bool is_digit(char c)
{
    return c >= '0' && c <= '9';
}

static bool is_in_word(const char *at)
{
    const bool is_wide = (unsigned char)*at > 127 && name_blanks(at) == 0;
    return is_lower(*at) || is_upper(*at) || is_digit(*at) || is_wide;
}

/* A capital begins a word in "avgRtt", but not in "MiB" or "kB". A number after a word is a word too, as in "host1". */
static bool begins_word(const char *word, const char *at)
{
    const bool is_prefix = at - word <= 2 && *at == 'B';
    const bool is_percentile = at - word == 1 && name_lower(*word) == 'p';
    if (is_digit(*at))
        return !is_digit(at[-1]) && !is_percentile;
    return is_lower(at[-1]) && is_upper(*at) && !is_prefix;
}

static struct words split(const char *text)
{
    struct words words = {.count = 0};
    while (*text != '\0' && words.count < WORDS_MOST) {
        const char *word = text;
        if (!is_in_word(text)) {
            text += name_blanks(text) > 0 ? name_blanks(text) : 1;
            continue;
        }
        text++;
        while (is_in_word(text) && !begins_word(word, text))
            text++;
        for (int i = 0; word + i < text && i + 1 < WORD_BYTES; i++) {
            words.typed[words.count][i] = word[i];
            words.lower[words.count][i] = name_lower(word[i]);
        }
        words.count++;
        if (strncmp(text, "'s ", 3) == 0) /* This "s" is no second. */
            text += 2;
    }
    return words;
}

static bool is_one_of(const struct words *words, int index, const char *list)
{
    return index < words->count && choice_index(list, words->lower[index]) >= 0;
}

/* Return the index of the first word in the list, or the number of words. */
static int find(const struct words *words, const char *list)
{
    int index = 0;
    while (index < words->count && !is_one_of(words, index, list))
        index++;
    return index;
}

static bool has(const struct words *words, const char *list)
{
    return find(words, list) < words->count;
}

static bool has_phrase(const struct words *words, const char *first, const char *second)
{
    for (int index = 0; index < words->count; index++)
        if (is_one_of(words, index, first) && is_one_of(words, index + 1, second))
            return true;
    return false;
}

static bool follows_number(const struct words *words, int index)
{
    return index > 0 && is_digit(words->lower[index - 1][0]);
}

bool heading_is(const char *text, const char *other)
{
    const struct words words = split(text), others = split(other);
    return words.count > 0 && words.count == others.count && memcmp(words.lower, others.lower, sizeof words.lower) == 0;
}

/* ---- units ---- */

enum unit_kind heading_unit_kind(enum role role)
{
    return role == ROLE_RATE ? UNIT_BANDWIDTH : UNIT_TIME;
}

double heading_unit(const char *unit, enum role role)
{
    return unit_value(unit, heading_unit_kind(role));
}

/* True if "s" or "per second" follows this word. */
static bool is_per_second(const struct words *words, int index)
{
    const int next = is_one_of(words, index + 1, "per") ? index + 2 : index + 1;
    return is_one_of(words, next, "s|sec|second");
}

static double rate_unit_at(const struct words *words, int index)
{
    char unit[WORD_BYTES + 2];
    (void)snprintf(unit, sizeof unit, "%s%s", words->typed[index], is_per_second(words, index) ? "/s" : "");
    return heading_unit(unit, ROLE_RATE);
}

/* True for a unit of rate that may mean bits or bytes, such as "mb_s". */
static bool has_doubtful_rate(const struct words *words)
{
    for (int index = 0; index < words->count; index++)
        if (is_one_of(words, index, "kb|mb|gb|kib|mib|gib") && is_per_second(words, index))
            return true;
    return has(words, "kbps|mbps|gbps");
}

/* The second of "packets per second" is no unit of time, and neither is the country of "to US" or "us_east". */
static double time_unit_at(const struct words *words, int index)
{
    const double unit = unit_value_among_words(words->typed[index], UNIT_TIME);
    const bool follows_per = index > 0 && is_one_of(words, index - 1, "per");
    const bool follows_direction = index > 0 && is_one_of(words, index - 1, "from|to");
    const bool begins_region = is_one_of(words, index + 1, "east|west|central");
    const bool is_country = is_one_of(words, index, "us") && (follows_direction || begins_region);
    return !follows_per && !is_country ? unit : 0;
}

struct found_unit {
    bool exists;
    double value; /* 0 if the heading has two different ones */
};

static void add_unit(struct found_unit *found, double value)
{
    found->value = !found->exists || found->value == value ? value : 0;
    found->exists = true;
}

/* A unit after a number, as in "over 10 s", counts only if the heading has no other. The same holds for "US". */
static struct found_unit find_unit(const struct words *words, enum role role)
{
    struct found_unit plain = {0};
    struct found_unit doubtful = {0};
    for (int index = 0; index < words->count; index++) {
        const double value = role == ROLE_RATE ? rate_unit_at(words, index) : time_unit_at(words, index);
        const bool may_be_country = strcmp(words->typed[index], "US") == 0;
        if (value > 0)
            add_unit(follows_number(words, index) || may_be_country ? &doubtful : &plain, value);
    }
    return plain.exists ? plain : doubtful;
}

/* Return a heading's words, without the unit of a quantity such as "(10 s)". */
static struct words without_counted_unit(const char *text)
{
    char unit[WORD_BYTES];
    char rest[LINE_BYTES];
    const char *counted = table_counted_unit(text);
    if (counted == NULL)
        return split(text);
    const size_t length = strcspn(counted, " ,)]");
    (void)snprintf(unit, sizeof unit, "%.*s", (int)length, counted);
    if (heading_unit(unit, ROLE_DELAY) == 0 && heading_unit(unit, ROLE_RATE) == 0)
        return split(text);
    (void)snprintf(rest, sizeof rest, "%.*s%s", (int)(counted - text), text, counted + length);
    return split(rest);
}

/* ---- roles ---- */

/* Beside the word for an end, a heading may name only the kind of place. "Site A" and "host2" name ends too. */
static enum fit fit_of_end(const struct words *words, const char *usual, const char *other, const char *numbered)
{
    int places = 0;
    for (int index = 0; index < words->count; index++)
        places += is_one_of(words, index, PLACE);
    if (words->count != places + 1)
        return FIT_NONE;
    if (has(words, usual))
        return places == 0 ? FIT_PLAIN : FIT_NAMED;
    return has(words, other) || (places > 0 && has(words, numbered)) ? FIT_WEAK : FIT_NONE;
}

static int ways_of(const char *text, const struct words *words)
{
    const bool one_way = has(words, ONE_WAY) || has_phrase(words, "one|1|each|per|single", "way");
    const bool round_trip = has(words, ROUND_TRIP) || has_phrase(words, "two|2|both", "way|ways");
    if ((round_trip || has(words, PING)) && strstr(text, "/2") != NULL)
        return 1;
    if (has(words, "half") && !has_phrase(words, "half", "duplex"))
        return round_trip || has(words, PING) ? 1 : WAYS_CONTRADICT;
    if (one_way)
        return round_trip ? WAYS_CONTRADICT : 1;
    return round_trip || has(words, PING) ? 2 : 0;
}

static bool is_extreme(const struct words *words)
{
    for (int index = 0; index < words->count; index++)
        if (words->lower[index][0] == 'p' && is_digit(words->lower[index][1]) && !is_one_of(words, index, "p50"))
            return true;
    return has(words, EXTREME);
}

/* "Under loss", "100 samples" and "end to end" only describe the measurement. */
static bool is_remark(const struct words *words, int index)
{
    const bool is_condition = index > 0 && is_one_of(words, index - 1, "no|zero|with|without|under|at|during");
    const bool is_counted = follows_number(words, index) && is_one_of(words, index, "samples");
    const bool is_path = is_one_of(words, index, "end") && has_phrase(words, "to", "end");
    return is_condition || is_counted || is_path;
}

static bool names(const struct words *words, const char *list)
{
    for (int index = 0; index < words->count; index++)
        if (is_one_of(words, index, list) && !is_remark(words, index))
            return true;
    return false;
}

static enum fit fit_of_delay(const struct words *words, const struct heading *heading, bool has_unit)
{
    const bool is_numbering = words->count == 1 && has(words, "round|lat"); /* a repetition, or a latitude */
    const bool is_stray_half = has(words, "half") && heading->ways == WAYS_CONTRADICT && !has_unit;
    const bool is_named = has(words, DELAY) || (heading->ways != 0 && !is_stray_half);
    if (names(words, OTHER_FIGURE) || names(words, OTHER_TIME))
        return has_unit ? FIT_DOUBTFUL : FIT_NONE;
    if (is_named && !is_numbering)
        return is_extreme(words) ? FIT_WEAK : FIT_NAMED;
    if (!has_unit)
        return FIT_NONE;
    return is_extreme(words) ? FIT_DOUBTFUL : FIT_UNIT;
}

static enum fit fit_of_rate(const struct words *words, bool has_unit)
{
    if (names(words, OTHER_FIGURE) || !(has_unit || has(words, RATE)))
        return FIT_NONE;
    if (is_extreme(words))
        return FIT_WEAK;
    return has_unit ? FIT_PLAIN : FIT_NAMED;
}

struct heading heading_read(const char *text)
{
    const struct words words = without_counted_unit(text);
    const struct found_unit rate = find_unit(&words, ROLE_RATE);
    struct heading heading = {.ways = ways_of(text, &words), .unit[ROLE_RATE] = rate.value};
    const bool has_rate_unit = rate.exists || has_doubtful_rate(&words);
    heading.fit[ROLE_FROM] = fit_of_end(&words, FROM, OTHER_FROM, "a|1");
    heading.fit[ROLE_TO] = fit_of_end(&words, TO, OTHER_TO, "b|2");
    heading.fit[ROLE_RATE] = fit_of_rate(&words, has_rate_unit);
    if (!has_rate_unit) {
        const struct found_unit time = find_unit(&words, ROLE_DELAY);
        heading.unit[ROLE_DELAY] = time.value;
        heading.fit[ROLE_DELAY] = fit_of_delay(&words, &heading, time.exists);
    }
    const int sender = find(&words, FROM "|" OTHER_FROM);
    heading.names_receiver_first = sender < words.count && find(&words, TO "|" OTHER_TO) < sender;
    heading.names_other_figure = has(&words, OTHER_FIGURE "|" PACKETS) || (words.count == 1 && is_extreme(&words));
    heading.names_units = has(&words, "unit|units") && !heading.names_other_figure;
    heading.is_upload = has(&words, UPLOAD) && !has(&words, DOWNLOAD);
    heading.is_download = has(&words, DOWNLOAD) && !has(&words, UPLOAD);
    return heading;
}
