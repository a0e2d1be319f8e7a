/* table_units.c - see table_units.h. */
#include "base/formats/table_units.h"

#include <stdio.h>
#include <string.h>

#include "base/formats/table.h"
#include "base/text.h"

enum { QUANTITY_BYTES = 64 };

const char *const *units_usual(enum unit_kind kind)
{
    static const char *const times[] = {"ms", "us", "ns", "s", NULL};
    static const char *const sizes[] = {"B", "bytes", "KiB", "KB", "MiB", "MB", "GiB", "GB", NULL};
    static const char *const bandwidths[] = {"Mbit/s", "MB/s",  "Gbit/s", "GB/s", "MiB/s", "GiB/s", "kbit/s",
                                             "kB/s",   "KiB/s", "Tbit/s", "TB/s", "bit/s", "B/s",   NULL};
    static const char *const *const lists[] = {[UNIT_TIME] = times, [UNIT_SIZE] = sizes, [UNIT_BANDWIDTH] = bandwidths};
    return lists[kind];
}

double unit_value(const char *word, enum unit_kind kind)
{
    char quantity[QUANTITY_BYTES];
    const bool begins_with_number = table_unit(word) != NULL;
    const bool is_too_long = strlen(word) + sizeof "1" > sizeof quantity;
    if (begins_with_number || is_too_long)
        return 0;

    (void)snprintf(quantity, sizeof quantity, "1%s", word);
    if (kind == UNIT_SIZE) {
        size_t bytes = 0;
        return parse_size(quantity, &bytes) == STATUS_OK ? (double)bytes : 0;
    }
    double value = 0;
    const char *dimension = kind == UNIT_TIME ? "s" : "B/s";
    return parse_quantity(quantity, dimension, &value) == STATUS_OK ? value : 0;
}

double unit_value_among_words(const char *word, enum unit_kind kind)
{
    const double value = unit_value(word, kind);
    const bool is_long_time = kind == UNIT_TIME && value > 1;
    const bool is_bare_prefix = kind == UNIT_SIZE && strpbrk(word, "bB") == NULL;
    return is_long_time || is_bare_prefix ? 0 : value;
}
