/* cell.c - see cell.h. */
#include "base/formats/cell.h"

#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "base/names.h"
#include "base/text.h"

#define DIGITS "0123456789"

enum { NUMBER_BYTES = 128, THOUSAND = 1000 };

double unit_value(const char *word, enum unit_kind kind)
{
    char quantity[NUMBER_BYTES];
    size_t bytes = 0;
    double value = 0;
    if (word[0] == '\0' || cell_unit(word) != nullptr || strlen(word) + sizeof "1" > sizeof quantity)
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
    for (size_t i = 0; i < countof(marks); i++)
        if (name_same(cell, marks[i]))
            return true;
    return false;
}

/* Spreadsheets insert these words in the user's language. */
bool cell_is_summary(const char *cell)
{
    static const char *const words[] = {
        "total",    "totals",         "grand total", "subtotal",   "overall",      "sum",     "average", "avg",
        "mean",     "median",         "min",         "minimum",    "max",          "maximum", "summe",   "gesamt",
        "ergebnis", "gesamtergebnis", "mittel",      "mittelwert", "durchschnitt", "somme",   "moyenne", "totale",
        "totaal",   "suma",           "promedio"};
    char word[NUMBER_BYTES];
    size_t length = strlen(cell);
    while (length > 0 && strchr(":.", cell[length - 1]) != nullptr)
        length--;
    if (length == 0 || length >= sizeof word || cell_unit(cell) != nullptr)
        return false;
    (void)snprintf(word, sizeof word, "%.*s", (int)length, cell);
    for (size_t i = 0; i < countof(words); i++)
        if (name_same(word, words[i]))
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
    const char *end = nullptr; /* The number read so far ends here. */
    while (*at != '\0') {
        const size_t digits = strspn(at, DIGITS);
        const size_t mark = strchr(".,'", *at) != nullptr ? 1 : name_blanks(at);
        if (digits == 0 && mark == 0)
            break;
        const bool is_final_point = *at == '.' && end == at;
        at += digits > 0 ? digits : mark;
        if (digits > 0 || is_final_point)
            end = at;
    }
    if (end == nullptr)
        return nullptr;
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
    if (unit == nullptr || unit - cell >= NUMBER_BYTES)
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
    if (strchr(at, group) != nullptr)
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

void decimals_learn(struct decimals *decimals, struct magnitude *column, const char *cell)
{
    double value = 0;
    const bool point = number_with(cell, '.', &value);
    const bool comma = number_with(cell, ',', &value);
    decimals->has_points |= point && !comma;
    decimals->has_commas |= comma && !point;
    if (point && strpbrk(cell, ".,") == nullptr && value > column->largest_whole)
        column->largest_whole = value;
}

bool decimals_assume_comma(const struct decimals *decimals, const char *cell)
{
    const bool has_evidence = decimals->mark != '\0' || decimals->has_points || decimals->has_commas;
    return !has_evidence && decimals->separator == ';' && strchr(cell, ',') != nullptr;
}

/* Return the decimal mark of a cell that means either `small` or a thousand times that, or 0 if it is unknown. */
static char mark_for(const struct decimals *decimals, struct magnitude column, const char *cell, double small)
{
    if (decimals->has_points || decimals->has_commas)
        return decimals->has_points == decimals->has_commas ? '\0' : decimals->has_points ? '.' : ',';
    const char *mark = strpbrk(cell, ".,");
    const bool suggests_thousands = column.largest_whole > sqrt(THOUSAND) * small; /* It is nearer on a log scale. */
    if (decimals->separator == ';')
        return *mark == ',' && !suggests_thousands ? ',' : '\0';
    if (*mark == ',')
        return decimals->separator == ',' && suggests_thousands ? '.' : '\0';
    /* Programs write 1.234 beside 900 between commas, but one that writes 1.400 would also write 900.000. */
    const bool is_from_program = decimals->separator == ',' && mark[strlen("400")] != '0';
    return !suggests_thousands || is_from_program ? '.' : '\0';
}

enum status cell_quantity(const struct decimals *decimals, struct magnitude column, const char *cell, double *value,
                          const char **unit)
{
    double with_point = 0, with_comma = 0;
    const bool point = decimals->mark != ',' && number_with(cell, '.', &with_point);
    const bool comma = decimals->mark != '.' && number_with(cell, ',', &with_comma);
    if (!point && !comma)
        return fail(STATUS_FORMAT, "\"%.60s\" is not a number", cell);
    const bool has_two_meanings = point && comma && with_point != with_comma;
    const char mark = has_two_meanings ? mark_for(decimals, column, cell, fmin(with_point, with_comma)) : '\0';
    if (has_two_meanings && mark == '\0')
        return fail(STATUS_USAGE,
                    "\"%.60s\" is ambiguous: the %s can mark decimals or thousands (it is %g with a decimal point, and "
                    "%g with a decimal comma)",
                    cell, strchr(cell, ',') != nullptr ? "comma" : "point", with_point, with_comma);
    const bool takes_point = has_two_meanings ? mark == '.' : point;
    *value = takes_point ? with_point : with_comma;
    *unit = cell_unit(cell);
    return STATUS_OK;
}
