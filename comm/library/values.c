/* values.c - lets programs that have only the library read times and sizes as the command chorale does. */
#include <math.h>

#include "base/units.h"
#include "comm/library/chorale.h"

static enum status parse(const char *text, chorale_unit unit, double *value)
{
    switch (unit) {
    case CHORALE_SECONDS:
        return units_seconds(text, value);
    case CHORALE_BYTES:
        return units_bytes(text, value);
    case CHORALE_NUMBER:
        return units_number(text, value);
    }
    return fail(STATUS_USAGE, "parse: unit %d is unknown: use CHORALE_SECONDS, CHORALE_BYTES or CHORALE_NUMBER",
                (int)unit);
}

int chorale_parse(const char *text, chorale_unit unit, double *value)
{
    double parsed = 0;
    if (text == nullptr || value == nullptr)
        return fail(STATUS_USAGE, "parse: an argument is NULL: pass a text and the address of a double");
    TRY(parse(text, unit, &parsed));
    if (!isfinite(parsed) || parsed < 0)
        return fail(STATUS_FORMAT, "\"%s\" is out of range: use a finite value of at least 0", text);
    *value = parsed;
    return STATUS_OK;
}
