/* nccl_names.c - see nccl_names.h. */
#include "comm/machine/nccl_names.h"

#include <stdlib.h>
#include <string.h>

/* An entry is NAME, NAME:PORT, or that with further fields. */
static bool matches(const char *entry, bool exact, const char *name, int port)
{
    const size_t length = strcspn(entry, ":,");
    const long wanted_port = entry[length] == ':' ? strtol(entry + length + 1, nullptr, 10) : 0;
    const bool has_prefix = length > 0 && strncmp(name, entry, length) == 0;
    const bool has_name = has_prefix && (!exact || name[length] == '\0');
    return has_name && (wanted_port <= 0 || wanted_port == port);
}

bool nccl_names_allow(const char *list, const char *name, int port)
{
    const bool negated = list[0] == '^', exact = list[negated] == '=';
    const char *entry = list + negated + exact;
    while (!matches(entry, exact, name, port)) {
        entry = strchr(entry, ',');
        if (entry == nullptr)
            return negated;
        entry++;
    }
    return !negated;
}
