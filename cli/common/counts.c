/* counts.c - see counts.h. */
#include "cli/common/counts.h"

#include "base/list.h"

enum status counts_parse(const char *text, int most, int **counts, size_t *count)
{
    const enum status status = list_counts(text, most, counts, count);
    if (status != STATUS_USAGE)
        return status;
    return fail(status, "-n %s: %s: expected numbers from 1 to %d, as in 4 or 2,3,5 or 1..64 or 1..64:x2", text,
                status_message(), most);
}
