/* text.c - growable strings, locale-independent numbers, and spelling hints. */
#include "base/text.h"

#include <ctype.h>
#include <errno.h>
#include <locale.h>
#include <math.h>
#include <stdarg.h>
#include <stdckdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "base/names.h"

static bool text_reserve(struct text *text, size_t more)
{
    size_t needed;
    if (!text->failed)
        text->failed = ckd_add(&needed, text->length, more) || ckd_add(&needed, needed, 1) ||
                       GROW(text->data, text->capacity, needed) < 0;
    return !text->failed;
}

void text_add_bytes(struct text *text, const char *bytes, size_t length)
{
    if (!text_reserve(text, length))
        return;
    if (length != 0)
        memcpy(text->data + text->length, bytes, length);
    text->length += length;
    text->data[text->length] = '\0';
}

void text_add(struct text *text, const char *string)
{
    text_add_bytes(text, string, strlen(string));
}

void text_addf(struct text *text, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    int length = vsnprintf(nullptr, 0, format, arguments);
    va_end(arguments);
    text->failed |= length < 0;
    if (!text_reserve(text, (size_t)length))
        return;
    va_start(arguments, format);
    (void)vsnprintf(text->data + text->length, (size_t)length + 1, format, arguments);
    va_end(arguments);
    text->length += (size_t)length;
}

const char *plural(size_t count)
{
    return count == 1 ? "" : "s";
}

void text_add_shell_word(struct text *text, const char *value)
{
    static const char plain[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789+,-./:=_";
    const bool needs_quotes = value[strspn(value, plain)] != '\0';
    if (!needs_quotes) {
        text_add(text, value);
        return;
    }
    text_add(text, "'");
    for (; *value != '\0'; value++) {
        if (*value == '\'')
            text_add(text, "'\\''");
        else
            text_add_bytes(text, value, 1);
    }
    text_add(text, "'");
}

const char *text_string(const struct text *text)
{
    return text->data != nullptr ? text->data : "";
}

enum status text_check(const struct text *text)
{
    if (text->failed)
        return fail(STATUS_NO_MEMORY, "out of memory: cannot grow a string beyond %zu bytes", text->length);
    return STATUS_OK;
}

void text_clear(struct text *text)
{
    text->length = 0;
    text->failed = false;
    if (text->data != nullptr)
        text->data[0] = '\0';
}

void text_release(struct text *text)
{
    free(text->data);
    *text = (struct text){};
}

/* Numbers must use a decimal point in every locale. So the thread switches to the C locale for each conversion. */

struct locale_scope {
    locale_t c, previous;
};

static struct locale_scope locale_enter(void)
{
    struct locale_scope scope = {.c = newlocale(LC_ALL_MASK, "C", (locale_t)0)};
    scope.previous = uselocale(scope.c);
    return scope;
}

static void locale_leave(struct locale_scope scope)
{
    uselocale(scope.previous);
    if (scope.c != (locale_t)0)
        freelocale(scope.c);
}

void text_add_real(struct text *text, double value, int digits)
{
    value = isnan(value) ? (double)NAN : value; /* Avoid printing "-nan". */
    char buffer[64];
    struct locale_scope scope = locale_enter();
    for (int precision = 1; precision <= digits || precision == 1; precision++) {
        (void)snprintf(buffer, sizeof buffer, "%.*g", precision, value);
        if (strtod(buffer, nullptr) == value)
            break;
    }
    /* %g may print 30 as 3e+01. Print whole numbers below 1e15 without an exponent instead. */
    const double size = fabs(value);
    if (strchr(buffer, 'e') != nullptr && size >= 10 && size < 1e15 &&
        strtod(buffer, nullptr) == floor(strtod(buffer, nullptr)))
        (void)snprintf(buffer, sizeof buffer, "%.0f", strtod(buffer, nullptr));
    locale_leave(scope);
    text_add(text, buffer);
}

void text_add_fixed(struct text *text, double value, int decimals)
{
    value = isnan(value) ? (double)NAN : value; /* Avoid printing "-nan". */
    struct locale_scope scope = locale_enter();
    text_addf(text, "%.*f", decimals, value);
    locale_leave(scope);
}

/* Parse a decimal number at the start of `string`. Rejects leading space, hexadecimal, nan and overflow. */
static bool scan_real(const char *string, double *value, const char **end)
{
    const char *body = string + (*string == '-' || *string == '+');
    bool hexadecimal = body[0] == '0' && (body[1] == 'x' || body[1] == 'X');
    if (hexadecimal || !(isdigit((unsigned char)*body) || *body == '.' || *body == 'i'))
        return false;
    char *stop;
    struct locale_scope scope = locale_enter();
    errno = 0;
    double parsed = strtod(string, &stop);
    bool overflow = errno == ERANGE && fabs(parsed) > 1.0;
    locale_leave(scope);
    if (stop == string || overflow)
        return false;
    *value = parsed;
    *end = stop;
    return true;
}

enum status parse_real(const char *string, double *value)
{
    const char *end;
    double parsed;
    if (!scan_real(string, &parsed, &end) || *end != '\0')
        return fail(STATUS_FORMAT, "\"%s\" is not a number", string);
    *value = parsed;
    return STATUS_OK;
}

enum status parse_int(const char *string, long long *value)
{
    const char *body = string + (*string == '-' || *string == '+');
    char *end;
    errno = 0;
    long long parsed = strtoll(string, &end, 10);
    if (!isdigit((unsigned char)*body) || *end != '\0')
        return fail(STATUS_FORMAT, "\"%s\" is not a whole number", string);
    if (errno == ERANGE)
        return fail(STATUS_FORMAT, "\"%s\" does not fit 64 bits", string);
    *value = parsed;
    return STATUS_OK;
}

constexpr int SPELLING_LIMIT = 64; /* longer words get no spelling hint */

/* Levenshtein distance, computed one table row at a time. */
static size_t edit_distance(const char *a, size_t a_length, const char *b, size_t b_length)
{
    size_t row[SPELLING_LIMIT + 1];
    for (size_t j = 0; j <= b_length; j++)
        row[j] = j;
    for (size_t i = 1; i <= a_length; i++) {
        size_t diagonal = row[0];
        row[0] = i;
        for (size_t j = 1; j <= b_length; j++) {
            size_t above = row[j];
            size_t best = diagonal + (name_lower(a[i - 1]) != name_lower(b[j - 1]));
            if (above + 1 < best)
                best = above + 1;
            if (row[j - 1] + 1 < best)
                best = row[j - 1] + 1;
            diagonal = above;
            row[j] = best;
        }
    }
    return row[b_length];
}

const char *nearest_spelling(const char *word, const char *const *candidates, size_t count)
{
    size_t length = strlen(word);
    if (length > SPELLING_LIMIT)
        return nullptr;
    const char *nearest = nullptr;
    size_t nearest_distance = (length / 3 > 2 ? length / 3 : 2) + 1;
    for (size_t i = 0; i < count; i++) {
        size_t candidate_length = strlen(candidates[i]);
        if (candidate_length > SPELLING_LIMIT)
            continue;
        size_t distance = edit_distance(word, length, candidates[i], candidate_length);
        /* Avoid far-fetched suggestions, such as "avg" for "all". At least half of the letters must match, or the
         * candidate must contain every letter of `word` ("tcp" for "tpc"). */
        size_t longer = length > candidate_length ? length : candidate_length;
        if (distance < nearest_distance &&
            (2 * distance <= longer || (length > 1 && strspn(word, candidates[i]) == length))) {
            nearest = candidates[i];
            nearest_distance = distance;
        }
    }
    return nearest;
}

enum status fail_unknown(const char *what, const char *name, const char *const *known, size_t count)
{
    struct text list = {};
    for (size_t i = 0; i < count; i++)
        text_addf(&list, "%s%s", i != 0 ? ", " : "", known[i]);
    const char *nearest = nearest_spelling(name, known, count);
    if (nearest != nullptr)
        (void)fail(STATUS_USAGE, "unknown %s %s: did you mean %s? (%s)", what, name, nearest, text_string(&list));
    else
        (void)fail(STATUS_USAGE, "unknown %s %s: use one of %s", what, name, text_string(&list));
    text_release(&list);
    return STATUS_USAGE;
}
