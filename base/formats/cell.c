/* cell.c - see cell.h. */
#include "base/formats/cell.h"

#include <stdio.h>
#include <string.h>

#include "base/names.h"
#include "base/text.h"

#define DIGITS "0123456789"

enum { NUMBER_BYTES = 128 };

double unit_value(const char *word, enum unit_kind kind)
{
    char quantity[NUMBER_BYTES];
    size_t bytes = 0;
    double value = 0;
    if (word[0] == '\0' || cell_unit(word) != NULL || strlen(word) + sizeof "1" > sizeof quantity)
        return 0;
    (void)snprintf(quantity, sizeof quantity, "1%s", word);
    if (kind == UNIT_SIZE)
        return parse_size(quantity, &bytes) == STATUS_OK ? (double)bytes : 0;
    return parse_quantity(quantity, kind == UNIT_TIME ? "s" : "B/s", &value) == STATUS_OK ? value : 0;
}

bool cell_is_missing(const char *cell)
{
    static const char *const marks[] = {"",   "-",   "--",   "\xe2\x80\x93", "\xe2\x80\x94", "?",   "x",
                                        "na", "n/a", "#n/a", "nan",          "null",         "none"};
    for (size_t i = 0; i < sizeof marks / sizeof *marks; i++)
        if (name_same(cell, marks[i]))
            return true;
    return false;
}

/* "~8" is as good as any measured 8. */
static const char *skip_tilde(const char *cell)
{
    return *cell == '~' ? cell + 1 + name_blanks(cell + 1) : cell;
}

static const char *skip_sign(const char *number)
{
    return *number == '-' || *number == '+' ? number + 1 : number;
}

const char *cell_unit(const char *cell)
{
    const char *at = skip_sign(skip_tilde(cell));
    const char *end = NULL; /* The number read so far ends here. */
    while (*at != '\0') {
        const size_t digits = strspn(at, DIGITS);
        const size_t mark = strchr(".,'", *at) != NULL ? 1 : name_blanks(at);
        if (digits == 0 && mark == 0)
            break;
        const bool is_final_point = *at == '.' && end == at;
        at += digits > 0 ? digits : mark;
        if (digits > 0 || is_final_point)
            end = at;
    }
    if (end == NULL)
        return NULL;
    const char *exponent = name_lower(*end) == 'e' ? skip_sign(end + 1) : end;
    if (strspn(exponent, DIGITS) > 0)
        end = exponent + strspn(exponent, DIGITS);
    return end + name_blanks(end);
}

/* Parse a cell's number with this decimal mark. Any other mark must stand between groups of three digits. */
static bool number_with(const char *cell, char decimal, double *value)
{
    char number[NUMBER_BYTES];
    const char *unit = cell_unit(cell);
    cell = skip_tilde(cell);
    if (unit == NULL || unit - cell >= NUMBER_BYTES)
        return false;
    (void)snprintf(number, sizeof number, "%.*s", (int)(unit - cell), cell);

    const char group = decimal == '.' ? ',' : '.';
    const char *digits = skip_sign(name_trim(number));
    const size_t leading = strspn(digits, DIGITS);
    const bool may_have_groups = leading >= 1 && leading <= 3 && *digits != '0';
    char *at = number + (digits - number) + leading;
    while (may_have_groups) {
        const size_t mark = *at == group || *at == '\'' ? 1 : name_blanks(at);
        if (mark == 0 || strspn(at + mark, DIGITS) != 3)
            break;
        memmove(at, at + mark, strlen(at + mark) + 1);
        at += 3;
    }
    if (strchr(at, group) != NULL)
        return false;
    if (*at == decimal)
        *at = '.';
    return parse_real(number, value) == STATUS_OK;
}

bool cell_is_number(const char *cell)
{
    double value;
    if (!number_with(cell, '.', &value) && !number_with(cell, ',', &value))
        return false;
    const char *unit = cell_unit(cell);
    for (enum unit_kind kind = 0; kind < UNIT_KINDS; kind++)
        if (unit_value(unit, kind) > 0)
            return true;
    return *unit == '\0';
}

void decimals_learn(struct decimals *decimals, const char *cell)
{
    double value;
    const bool point = number_with(cell, '.', &value);
    const bool comma = number_with(cell, ',', &value);
    decimals->has_points |= point && !comma;
    decimals->has_commas |= comma && !point;
}

/* Return the decimal mark of a cell that has two meanings, or 0 if it is unknown. Programs write 12.345 with a decimal
 * point, so that needs no evidence. */
static char mark_for(const struct decimals *decimals, const char *cell)
{
    if (decimals->has_points != decimals->has_commas)
        return decimals->has_points ? '.' : ',';
    const bool is_plain = strchr(cell, ',') == NULL && !decimals->doubts_point && !decimals->has_commas;
    return is_plain ? '.' : '\0';
}

enum status cell_quantity(const struct decimals *decimals, const char *cell, double *value, const char **unit)
{
    double with_point = 0, with_comma = 0;
    const bool point = decimals->mark != ',' && number_with(cell, '.', &with_point);
    const bool comma = decimals->mark != '.' && number_with(cell, ',', &with_comma);
    if (!point && !comma)
        return fail(STATUS_FORMAT, "\"%.60s\" is not a number", cell);
    const bool has_two_meanings = point && comma && with_point != with_comma;
    if (has_two_meanings && mark_for(decimals, cell) == '\0')
        return fail(STATUS_USAGE,
                    "\"%.60s\" is ambiguous: the %s can mark decimals or thousands (it is %g with a decimal point, and "
                    "%g with a decimal comma)",
                    cell, strchr(cell, ',') != NULL ? "comma" : "point", with_point, with_comma);
    const bool takes_point = has_two_meanings ? mark_for(decimals, cell) == '.' : point;
    *value = takes_point ? with_point : with_comma;
    *unit = cell_unit(cell);
    return STATUS_OK;
}
