/* connections.c - see connections.h. */
#include "algos/plan/connections.h"

#include <math.h>

#include "base/names.h"
#include "base/text.h"

constexpr double LIMITED = 0.8; /* A smaller difference between two rates can be noise. */

enum status connections_parse(const char *name, const char *text, unsigned *connections)
{
    long long number = CONNECTIONS_AUTO;
    if (!name_same(text, "auto") && (parse_int(text, &number) < 0 || number < 1 || number > CONNECTIONS_MOST))
        return fail(STATUS_USAGE, "%s=%.40s: use auto, or a number from 1 to %d", name, text, CONNECTIONS_MOST);
    *connections = (unsigned)number;
    return STATUS_OK;
}

bool connections_are_limited(double one, double many)
{
    return one < LIMITED * many;
}

unsigned connections_needed(double one, double many)
{
    if (!connections_are_limited(one, many))
        return 1;
    /* Each further connection makes all of them slower, so that the last segment of a round arrives later. */
    return (unsigned)fmin(floor(many / one) + 1, CONNECTIONS_MOST);
}
