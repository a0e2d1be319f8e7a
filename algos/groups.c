/* groups.c - sorts workers into groups. */
#include "algos/groups.h"

#include <stdlib.h>
#include <string.h>

enum status groups_create(struct region *memory, int workers, int count, const int *group_of, struct groups *groups)
{
    *groups = (struct groups){.workers = workers, .count = count, .smallest = workers};
    TRY(NEW_IN(memory, groups->of, (size_t)workers));
    TRY(NEW_IN(memory, groups->member, (size_t)workers));
    TRY(NEW_IN(memory, groups->first, (size_t)count + 1));
    for (int rank = 0; rank < workers; rank++) {
        groups->of[rank] = group_of != NULL ? group_of[rank] : rank;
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

enum status layout_of_members(const struct layout *real, const int *workers, int count, struct layout *sub)
{
    int *number; /* new number of each real node, from 1; 0 = not seen yet */
    TRY(layout_flat(count, sub));
    enum status status = NEW(number, (size_t)real->nodes);
    if (status < 0) {
        layout_release(sub);
        return status;
    }
    sub->nodes = 0;
    for (int i = 0; i < count; i++) {
        int *mine = &number[real->node_of[workers[i]]];
        if (*mine == 0)
            *mine = ++sub->nodes;
        sub->node_of[i] = *mine - 1;
    }
    free(number);
    return STATUS_OK;
}

bool groups_are_nodes(const char *over, const struct layout *layout)
{
    if (strcmp(over, "auto") == 0)
        return layout->nodes > 1 && layout->workers > layout->nodes;
    return strcmp(over, "nodes") == 0;
}
