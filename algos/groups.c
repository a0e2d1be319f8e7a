/* groups.c - sorts workers into groups. */
#include "algos/groups.h"

#include <string.h>

enum status groups_create(struct region *memory, int workers, int count, const int *group_of, struct groups *groups)
{
    *groups = (struct groups){.workers = workers, .count = count, .smallest = workers};
    TRY(NEW_IN(memory, groups->of, (size_t)workers));
    TRY(NEW_IN(memory, groups->member, (size_t)workers));
    TRY(NEW_IN(memory, groups->first, (size_t)count + 1));
    for (int rank = 0; rank < workers; rank++) {
        groups->of[rank] = group_of != nullptr ? group_of[rank] : rank % count;
        groups->first[groups->of[rank]]++;
    }
    for (int g = 0, end = 0; g < count; g++) {
        const int size = groups->first[g];
        groups->smallest = size < groups->smallest ? size : groups->smallest;
        groups->largest = size > groups->largest ? size : groups->largest;
        end += size;
        groups->first[g] = end;
    }
    groups->first[count] = workers;
    for (int rank = workers - 1; rank >= 0; rank--)
        groups->member[--groups->first[groups->of[rank]]] = rank;
    return STATUS_OK;
}

enum status groups_copy(struct region *memory, const struct groups *from, const int *rank_of, struct groups *to)
{
    TRY(groups_create(memory, from->workers, from->count, from->of, to));
    for (int i = 0; i < from->workers; i++) {
        const int worker = from->member[i];
        to->member[i] = rank_of != nullptr ? rank_of[worker] : worker;
        to->of[to->member[i]] = from->of[worker];
    }
    return STATUS_OK;
}

enum status groups_over(struct region *memory, const char *over, const struct layout *layout, struct groups *groups,
                        const char **unit)
{
    const bool shared = layout->nodes > 1 && layout->workers > layout->nodes;
    if (strcmp(over, "sites") == 0) {
        *unit = "sites";
        return groups_create(memory, layout->workers, layout->sites > 0 ? layout->sites : 1, layout->site_of, groups);
    }
    const bool nodes = strcmp(over, "nodes") == 0 || (strcmp(over, "auto") == 0 && shared);
    *unit = nodes ? "nodes" : "workers";
    return groups_create(memory, layout->workers, nodes ? layout->nodes : layout->workers,
                         nodes ? layout->node_of : nullptr, groups);
}
