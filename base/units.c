/* units.c - see units.h. This file also defines parse_size() and parse_quantity() of text.h. */
#include "base/units.h"

#include <ctype.h>
#include <math.h>
#include <stdckdint.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "base/names.h"

#define DIGITS "0123456789"
constexpr double EXACT_LIMIT = 9007199254740992.0; /* 2^53: a double holds every whole number up to here */

enum { VALUE_BYTES = 512, UNIT_BYTES = 32, EXPONENT_MOST = 99999 };

/* A value, split into its parts. The exponent is kept apart, so that 25.6M can be read as 25.6e6 and is exact. */
struct parts {
    char mantissa[VALUE_BYTES];
    long exponent;
    bool infinite;
    char unit[UNIT_BYTES];  /* as typed, without blanks and with "u" for the micro sign */
    char lower[UNIT_BYTES]; /* the same in lower case */
};

static const char *copy_digits(const char *at, char **out)
{
    for (const char *first = at;
         isdigit((unsigned char)*at) || (*at == '_' && at > first && isdigit((unsigned char)at[1])); at++)
        if (*at != '_')
            *(*out)++ = *at;
    return at;
}

/* Return the end of the number at `at`, or NULL if there is none. */
static const char *split_number(const char *at, struct parts *parts)
{
    char *out = parts->mantissa;
    if (*at == '-' || *at == '+')
        *out++ = *at++;
    const size_t infinity = name_begins(at, "infinity") ? 8 : name_begins(at, "inf") ? 3 : 0;
    parts->infinite = infinity > 0;
    if (parts->infinite)
        return at + infinity;
    at = copy_digits(at, &out);
    if (*at == '.') {
        *out++ = '.';
        at = copy_digits(at + 1, &out);
    }
    if (strpbrk(parts->mantissa, DIGITS) == nullptr)
        return nullptr;
    if ((*at != 'e' && *at != 'E') || !isdigit((unsigned char)at[1 + (at[1] == '-' || at[1] == '+')]))
        return at;
    char *end;
    const long exponent = strtol(at + 1, &end, 10);
    parts->exponent = exponent > EXPONENT_MOST ? EXPONENT_MOST : exponent < -EXPONENT_MOST ? -EXPONENT_MOST : exponent;
    return end;
}

/* The micro sign in UTF-8, the Greek letter mu, or the micro sign in Latin-1. */
static size_t micro_length(const char *at)
{
    if (strncmp(at, "\xc2\xb5", 2) == 0 || strncmp(at, "\xce\xbc", 2) == 0)
        return 2;
    return *at == '\xb5';
}

static bool split(const char *text, struct parts *parts)
{
    char copy[VALUE_BYTES];
    *parts = (struct parts){};
    if (strlen(text) >= sizeof copy)
        return false;
    memcpy(copy, text, strlen(text) + 1);
    const char *at = split_number(name_unquote(copy), parts);
    for (size_t length = 0; at != nullptr && *(at += name_blanks(at)) != '\0'; length++) {
        const size_t micro = micro_length(at);
        if (length + 1 == UNIT_BYTES)
            return false;
        parts->unit[length] = (char)(micro > 0 ? 'u' : *at);
        parts->lower[length] = name_lower(parts->unit[length]);
        at += micro > 0 ? micro : 1;
    }
    return at != nullptr;
}

/* Compute the number times 10^shift, rounded once. Returns false on overflow. */
static bool shifted(const struct parts *parts, int shift, double *value)
{
    char plain[VALUE_BYTES + 32];
    if (parts->infinite)
        (void)snprintf(plain, sizeof plain, "%sinf", parts->mantissa);
    else
        (void)snprintf(plain, sizeof plain, "%se%ld", parts->mantissa, parts->exponent + shift);
    return parse_real(plain, value) == STATUS_OK;
}

/* True if `word` is one of the words of "a|b|c". An empty word matches an empty alternative. */
static bool is_one_of(const char *word, const char *words)
{
    for (;;) {
        const size_t length = strcspn(words, "|");
        if (length == strlen(word) && strncmp(words, word, length) == 0)
            return true;
        if (words[length] == '\0')
            return false;
        words += length + 1;
    }
}

static enum status ambiguous(const char *text, const char *why)
{
    return fail(STATUS_USAGE, "\"%s\" is ambiguous: %s", text, why);
}

static enum status refuse(const char *text, const char *expected)
{
    const char *comma = strchr(text, ',');
    if (comma != nullptr && comma > text && isdigit((unsigned char)comma[-1]) &&
        isdigit((unsigned char)comma[1 + strspn(comma + 1, " ")]))
        return ambiguous(text, "a comma can separate decimals, thousands or values: write one number, as in 1.5 or "
                               "1500");
    return fail(STATUS_FORMAT, "\"%s\" is not %s", text, expected);
}

/* ---- numbers ---- */

static const struct {
    const char *names;
    int shift, doublings;
} multiples[] = {
    {"", 0, 0},
    {"%|percent", -2, 0},
    {"k|thousand", 3, 0},
    {"m|million", 6, 0},
    {"g|b|bn|billion", 9, 0},
    {"t|trillion", 12, 0},
    {"ki", 0, 10},
    {"mi", 0, 20},
    {"gi", 0, 30},
};

static bool multiple(const struct parts *parts, double *value)
{
    for (size_t i = 0; i < countof(multiples); i++) {
        if (is_one_of(parts->lower, multiples[i].names) && shifted(parts, multiples[i].shift, value)) {
            *value = ldexp(*value, multiples[i].doublings);
            return parts->infinite || isfinite(*value);
        }
    }
    return false;
}

static enum status number(const char *text, const char *expected, double *value)
{
    struct parts parts;
    double parsed;
    if (!split(text, &parts) || !multiple(&parts, &parsed))
        return refuse(text, expected);
    if (strcmp(parts.unit, "m") == 0)
        return ambiguous(text, "m can mean milli or million: write e-3 or M");
    *value = parsed;
    return STATUS_OK;
}

enum status units_number(const char *text, double *value)
{
    return number(text, "a number", value);
}

enum status units_whole(const char *text, long long *value)
{
    struct parts parts;
    double parsed;
    if (!split(text, &parts) || is_one_of(parts.lower, "%|percent") || !multiple(&parts, &parsed) ||
        floor(parsed) != parsed)
        return refuse(text, "a whole number");
    if (parts.unit[0] == '\0' && parts.exponent == 0 && !parts.infinite && strchr(parts.mantissa, '.') == nullptr)
        return parse_int(parts.mantissa, value);
    if (fabs(parsed) >= EXACT_LIMIT)
        return fail(STATUS_FORMAT, "\"%s\" is too large for this notation: write all its digits", text);
    *value = (long long)parsed;
    return STATUS_OK;
}

enum status units_percent(const char *text, double *percent)
{
    struct parts parts;
    if (!split(text, &parts) || !is_one_of(parts.lower, "|%|percent") || !shifted(&parts, 0, percent))
        return refuse(text, "a percentage");
    return STATUS_OK;
}

void units_resolve_commas(char *text)
{
    char *digits = text + (*text == '-' || *text == '+'), *comma = digits + strspn(digits, DIGITS), *end = comma;
    size_t groups = 0;
    if (*comma != ',' || comma == digits || !isdigit((unsigned char)comma[1]))
        return;
    for (; *digits != '0' && comma - digits <= 3 && *end == ',' && strspn(end + 1, DIGITS) == 3; end += 4)
        groups++;
    if (groups == 0 && strpbrk(comma + 1, ",.") == nullptr)
        *comma = '.';
    if (*end == ',' || groups == 0 || (groups == 1 && *end != '.'))
        return;
    for (const char *from = comma; (*comma = *from) != '\0'; from++)
        comma += from >= end || *from != ',';
}

/* ---- sizes ---- */

/* Read the prefix of a lower-case unit, such as "k", "ki" or "kilo". Return its length, which may be 0. *power counts
 * the factors of 1000 or 1024. */
static size_t read_prefix(const char *unit, int *power, bool *binary)
{
    static const char *const names[][4] = {{"kibi", "kilo", "ki", "k"},
                                           {"mebi", "mega", "mi", "m"},
                                           {"gibi", "giga", "gi", "g"},
                                           {"tebi", "tera", "ti", "t"}};
    for (size_t i = 0; i < countof(names); i++) {
        for (size_t form = 0; form < countof(names[i]); form++) {
            if (name_begins(unit, names[i][form])) {
                *power = (int)i + 1;
                *binary = form % 2 == 0;
                return strlen(names[i][form]);
            }
        }
    }
    *power = 0;
    *binary = false;
    return 0;
}

static enum status refuse_size(const char *text)
{
    return refuse(text, "a size: use bytes with an optional K, M, G or T (1K = 1KB = 1KiB = 1024)");
}

/* Sizes above 2^53 do not fit a double, so plain digits are multiplied as integers. */
static enum status exact_size(const char *text, const char *digits, size_t unit, size_t *bytes)
{
    size_t value = 0;
    bool fits = true;
    for (; *digits != '\0'; digits++)
        fits = fits && !ckd_mul(&value, value, 10) && !ckd_add(&value, value, (size_t)(*digits - '0'));
    if (!fits || ckd_mul(&value, value, unit))
        return fail(STATUS_FORMAT, "\"%s\" is larger than the address space", text);
    *bytes = value;
    return STATUS_OK;
}

/* Split a size, and store the bytes of its unit in *unit. Returns false if the text is no size. */
static bool split_size(const char *text, struct parts *parts, size_t *unit)
{
    int power;
    bool binary;
    if (!split(text, parts) || parts->infinite)
        return false;
    const size_t prefix = read_prefix(parts->lower, &power, &binary);
    *unit = (size_t)1 << (10 * power);
    return is_one_of(parts->lower + prefix, "|b|byte|bytes");
}

enum status units_bytes(const char *text, double *bytes)
{
    struct parts parts;
    size_t unit;
    double value;
    if (!split_size(text, &parts, &unit) || !shifted(&parts, 0, &value))
        return refuse_size(text);
    *bytes = value * (double)unit;
    return STATUS_OK;
}

enum status parse_size(const char *string, size_t *bytes)
{
    struct parts parts;
    size_t unit;
    double value;
    if (!split_size(string, &parts, &unit))
        return refuse_size(string);
    if (parts.exponent == 0 && parts.mantissa[strspn(parts.mantissa, DIGITS)] == '\0')
        return exact_size(string, parts.mantissa, unit, bytes);
    if (!shifted(&parts, 0, &value))
        return refuse_size(string);
    value *= (double)unit;
    /* 25.6M is rounded to whole bytes. Rounding must not yield 0, which often has a meaning of its own. */
    if (!(value == 0 || (value >= 1 && value <= EXACT_LIMIT)) || (unit == 1 && floor(value) != value))
        return refuse_size(string);
    *bytes = (size_t)round(value);
    return STATUS_OK;
}

void units_add_size(struct text *text, size_t bytes)
{
    static const char *const suffixes[] = {"", "K", "M", "G"};
    size_t suffix = 0;
    while (bytes != 0 && bytes % 1024 == 0 && suffix < 3) {
        bytes /= 1024;
        suffix++;
    }
    text_addf(text, "%zu%s", bytes, suffixes[suffix]);
}

/* ---- quantities ---- */

/* Microseconds are converted by dividing by 1e6. Multiplying by 1e-6 would be less accurate, as 1e-6 is inexact. */
struct scale {
    double multiply, divide;
    const char *doubt; /* set if the unit has two meanings */
};

static bool time_scale(struct parts *parts, struct scale *scale)
{
    static const struct {
        const char *names;
        struct scale scale;
    } times[] = {
        {"s|sec|secs|second|seconds", {1, 1, nullptr}},
        {"ms|msec|msecs|msecond|mseconds|millis|millisec|millisecs|millisecond|milliseconds", {1, 1e3, nullptr}},
        {"us|usec|usecs|usecond|useconds|micros|microsec|microsecs|microsecond|microseconds", {1, 1e6, nullptr}},
        {"ns|nsec|nsecs|nsecond|nseconds|nanos|nanosec|nanosecs|nanosecond|nanoseconds", {1, 1e9, nullptr}},
        {"ps|psec|psecs|psecond|pseconds|picos|picosec|picosecs|picosecond|picoseconds", {1, 1e12, nullptr}},
        {"min|mins|minute|minutes", {60, 1, nullptr}},
        {"h|hr|hrs|hour|hours", {3600, 1, nullptr}},
        {"m", {1, 1, "m can mean minutes or milliseconds: write min or ms"}},
    };
    for (size_t i = 0; i < countof(times); i++) {
        if (is_one_of(parts->lower, times[i].names)) {
            *scale = times[i].scale;
            return true;
        }
    }
    return false;
}

static bool cost_scale(struct parts *parts, struct scale *scale)
{
    char *slash = strchr(parts->lower, '/');
    if (slash == nullptr || !is_one_of(slash + 1, "b|byte"))
        return false;
    *slash = '\0';
    return time_scale(parts, scale);
}

static size_t prefix_scale(const struct parts *parts, struct scale *scale)
{
    int power;
    bool binary;
    const size_t length = read_prefix(parts->lower, &power, &binary);
    for (*scale = (struct scale){1, 1, nullptr}; power > 0; power--)
        scale->multiply *= binary ? 1024 : 1000;
    return length;
}

static bool bytes_scale(struct parts *parts, struct scale *scale)
{
    return is_one_of(parts->lower + prefix_scale(parts, scale), "b|byte|bytes");
}

/* Letter case matters only for a lone b or B, as in Gb/s and GB/s. */
static bool rate_scale(struct parts *parts, struct scale *scale)
{
    static const char doubt[] = "it can mean bits or bytes per second: write bit/s or B/s, as in 10Gbit/s or 10GB/s";
    if (is_one_of(parts->lower, "gbe|gige")) {
        *scale = (struct scale){1e9, 8, nullptr};
        return true;
    }
    const size_t prefix = prefix_scale(parts, scale);
    const char *rest = parts->lower + prefix;
    const size_t length = name_begins(rest, "byte") ? 4 : name_begins(rest, "bit") ? 3 : rest[0] == 'b';
    const char *per = rest + length + (length > 1 && rest[length] == 's');
    const bool bytes = length == 4 || (length == 1 && parts->unit[prefix] == 'B');
    if (!is_one_of(per, "|/s|/sec|/second|ps|persecond") || (per[0] == '\0' && (bytes || prefix + length == 0)))
        return false;
    const bool all_lower = strcmp(parts->unit, parts->lower) == 0 && strcmp(per, "ps") != 0;
    if (length == 0 || (length == 1 && (all_lower || strcmp(parts->unit + prefix, "BPS") == 0)))
        scale->doubt = doubt;
    scale->divide = bytes ? 1 : 8;
    return true;
}

static bool images_scale(struct parts *parts, struct scale *scale)
{
    *scale = (struct scale){1, 1, nullptr};
    return is_one_of(parts->lower, "images/s|images/sec|img/s|img/sec");
}

enum status parse_quantity(const char *string, const char *dimension, double *value)
{
    static const struct {
        const char *name;
        bool (*scale)(struct parts *parts, struct scale *scale);
        const char *expected;
    } dimensions[] = {
        {"s", time_scale, "a number with its unit: use one of s, ms, us, ns, ps, min, h"},
        {"B/s", rate_scale, "a number with its unit: use a bandwidth such as 10Gbit/s, 100Mbps, 12.5GB/s or 1GiB/s"},
        {"s/B", cost_scale, "a number with its unit: use one of s/B, us/B, ns/B, ps/B"},
        {"B", bytes_scale, "a number with its unit: use one of B, kB, MB, GB, TB, KiB, MiB, GiB, TiB"},
        {"images/s", images_scale, "a number with its unit: use images/s"},
    };
    struct parts parts;
    struct scale scale;
    double plain;
    for (size_t i = 0; i < countof(dimensions); i++) {
        if (strcmp(dimensions[i].name, dimension) != 0)
            continue;
        if (!split(string, &parts) || !dimensions[i].scale(&parts, &scale) || !shifted(&parts, 0, &plain))
            return refuse(string, dimensions[i].expected);
        if (scale.doubt != nullptr)
            return ambiguous(string, scale.doubt);
        *value = plain * scale.multiply / scale.divide;
        return STATUS_OK;
    }
    return number(string, "a plain number (it takes no unit)", value);
}

enum status units_seconds(const char *text, double *seconds)
{
    struct parts parts;
    if (split(text, &parts) && parts.unit[0] == '\0' && shifted(&parts, 0, seconds))
        return STATUS_OK;
    return parse_quantity(text, "s", seconds);
}
