/* list.c - see list.h. */
#include "base/list.h"

#include <ctype.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "base/memory.h"
#include "base/names.h"
#include "base/units.h"

/* True if a blank at `at` stands between two numbers, and not inside a range or before a unit. */
static bool separates_numbers(const char *item, const char *at)
{
    const size_t blanks = name_blanks(at);
    return blanks > 0 && at > item && name_blanks(at - 1) == 0 && strchr(".:xX*-", at[-1]) == nullptr &&
           isdigit((unsigned char)at[blanks]);
}

/* Return the separator after the entry that starts at `item`, or the end of the text. */
static char *item_end(char *item, bool numbers)
{
    char *at = item;
    for (long depth = 0; *at != '\0'; at++) {
        depth += (*at == '[') - (*at == ']');
        if (depth <= 0 && (*at == ',' || (numbers && (*at == ';' || separates_numbers(item, at)))))
            break;
    }
    return at;
}

/* True for 1,024 and 1,048,576. Only a leading zero tells a thousands mark from a separator, and only if the first
 * number is not padded with zeros too. */
static bool has_thousands_mark(const char *text)
{
    for (const char *comma = strchr(text, ','); *text != '0' && comma != nullptr; comma = strchr(comma + 1, ','))
        if (comma > text && isdigit((unsigned char)comma[-1]) && comma[1] == '0' &&
            strspn(comma + 1, "0123456789") == 3)
            return true;
    return false;
}

static enum status split_storage(struct text_list *list, bool numbers)
{
    size_t capacity = 0;
    char *at = numbers ? name_unquote(list->storage) : list->storage;
    const size_t length = strlen(at);
    if (numbers && length >= 2 && ((*at == '[' && at[length - 1] == ']') || (*at == '(' && at[length - 1] == ')'))) {
        at[length - 1] = '\0';
        at++;
    }
    if (numbers && has_thousands_mark(at))
        return fail(STATUS_USAGE, "a comma separates entries here, so write numbers without thousands marks");
    for (bool more = true; more;) {
        char *item = at + name_blanks(at), *end = item_end(item, numbers);
        more = *end != '\0';
        at = end + (name_blanks(end) > 0 ? name_blanks(end) : more);
        *end = '\0';
        if (*name_trim(item) == '\0')
            return fail(STATUS_USAGE, "the list has an empty entry");
        if (list->count == LIST_MOST)
            return fail(STATUS_USAGE, "the list has more than the limit of %d entries", LIST_MOST);
        TRY(GROW(list->item, capacity, list->count + 1));
        list->item[list->count++] = item;
    }
    return STATUS_OK;
}

static enum status split(const char *text, bool numbers, struct text_list *list)
{
    *list = (struct text_list){};
    TRY(memory_string(&list->storage, text));
    const enum status status = split_storage(list, numbers);
    if (status < 0)
        list_release(list);
    return status;
}

enum status list_split(const char *text, struct text_list *list)
{
    return split(text, false, list);
}

enum status list_split_numbers(const char *text, struct text_list *list)
{
    return split(text, true, list);
}

void list_release(struct text_list *list)
{
    free(list->item);
    free(list->storage);
    *list = (struct text_list){};
}

/* ---- ranges ---- */

struct series {
    enum status (*read)(const char *text, const struct series *series, size_t *value);
    long long least, most; /* of counts */
    long long factor;      /* A range without its own factor uses this one. 1 gives consecutive numbers. */
    size_t *value, count, capacity;
};

static enum status read_count(const char *text, const struct series *series, size_t *value)
{
    long long whole;
    TRY(units_whole(text, &whole));
    if (whole < series->least)
        return fail(STATUS_USAGE, "%lld is below %lld", whole, series->least);
    if (whole > series->most)
        return fail(STATUS_USAGE, "%lld is above the limit", whole);
    *value = (size_t)whole;
    return STATUS_OK;
}

static enum status read_size(const char *text, const struct series *, size_t *value)
{
    return parse_size(text, value);
}

/* Cut "FIRST..LAST" or "FIRST-LAST" after FIRST. Returns LAST, or NULL for a single value. */
static char *cut_range(char *item)
{
    char *dots = strstr(item, ".."), *dash = strchr(item, '-');
    if (dots == nullptr && (dash == nullptr || dash == item || name_lower(dash[-1]) == 'e'))
        return nullptr;
    *(dots != nullptr ? dots : dash) = '\0';
    return dots != nullptr ? dots + 2 + (dots[2] == '.') : dash + 1;
}

static enum status cut_factor(char *last, long long *factor)
{
    char *colon = strchr(last, ':');
    if (colon == nullptr)
        return STATUS_OK;
    const char *step = name_trim(colon + 1);
    *colon = '\0';
    if ((name_lower(*step) != 'x' && *step != '*') || units_whole(step + 1, factor) < 0 || *factor < 2)
        return fail(STATUS_USAGE, "\":%s\" is not a factor such as :x2", step);
    return STATUS_OK;
}

static enum status add_item(struct series *series, char *item)
{
    size_t from = 0, to = 0;
    long long factor = series->factor;
    char *last = cut_range(item);
    if (last != nullptr)
        TRY(cut_factor(last, &factor));
    TRY(series->read(item, series, &from));
    TRY(series->read(last != nullptr ? last : item, series, &to));
    if (to < from)
        return fail(STATUS_USAGE, "the range ends before it begins");
    for (size_t value = from; value <= to; value = factor > 1 ? value * (size_t)factor : value + 1) {
        if (series->count == LIST_MOST)
            return fail(STATUS_USAGE, "the list has more than the limit of %d entries", LIST_MOST);
        TRY(GROW(series->value, series->capacity, series->count + 1));
        series->value[series->count++] = value;
        if ((value == 0 && factor > 1) || value > SIZE_MAX / (size_t)factor)
            break;
    }
    return STATUS_OK;
}

static enum status read_series(const char *text, struct series *series)
{
    struct text_list list;
    enum status status = list_split_numbers(text, &list);
    for (size_t i = 0; status >= 0 && i < list.count; i++)
        status = add_item(series, list.item[i]);
    list_release(&list);
    if (status < 0) {
        free(series->value);
        series->value = nullptr;
        series->count = 0;
    }
    return status == STATUS_FORMAT ? STATUS_USAGE : status;
}

static enum status read_counts(const char *text, int least, int most, int **counts, size_t *count)
{
    struct series series = {.read = read_count, .least = least, .most = most, .factor = 1};
    *counts = nullptr;
    *count = 0;
    TRY(read_series(text, &series));
    const enum status status = NEW(*counts, series.count);
    for (; status >= 0 && *count < series.count; ++*count)
        (*counts)[*count] = (int)series.value[*count];
    free(series.value);
    return status;
}

enum status list_counts(const char *text, int most, int **counts, size_t *count)
{
    return read_counts(text, 1, most, counts, count);
}

enum status list_indices(const char *text, int most, int **indices, size_t *count)
{
    return read_counts(text, 0, most, indices, count);
}

enum status list_sizes(const char *text, size_t **sizes, size_t *count)
{
    struct series series = {.read = read_size, .factor = 2};
    const enum status status = read_series(text, &series);
    *sizes = series.value;
    *count = series.count;
    return status;
}
