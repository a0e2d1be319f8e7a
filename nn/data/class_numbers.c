/* class_numbers.c - see class_numbers.h. */
#include "nn/data/class_numbers.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#define DIGITS "0123456789"

/* Return the length of the start that all names share, such as "v2_class", without the digits at its end. */
static size_t shared_start(const struct data_set *set)
{
    const char *first = set->class_name[0], *last = set->class_name[set->classes - 1]; /* The names are sorted. */
    size_t length = 0;
    while (first[length] != '\0' && first[length] == last[length])
        length++;
    while (length > 0 && isdigit((unsigned char)first[length - 1]))
        length--;
    return length;
}

bool class_numbers_of_names(const struct data_set *set, long *number)
{
    const size_t start = shared_start(set);
    for (int c = 0; c < set->classes; c++) {
        const char *name = set->class_name[c] + start, *digits = name + strcspn(name, DIGITS);
        number[c] = *digits != '\0' ? strtol(digits, nullptr, 10) : NO_CLASS_NUMBER;
        for (int earlier = 0; earlier < c; earlier++)
            if (number[earlier] == number[c])
                return false;
    }
    return set->classes > 1;
}

int class_out_of_order(const struct data_set *set, const long *number)
{
    for (int c = 0; c + 1 < set->classes; c++) {
        const bool have_numbers = number != nullptr && number[c] >= 0 && number[c + 1] >= 0;
        if (have_numbers ? number[c] > number[c + 1] : strcasecmp(set->class_name[c], set->class_name[c + 1]) > 0)
            return c;
    }
    return -1;
}
