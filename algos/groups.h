/* groups.h - the workers of a team, sorted into groups such as nodes. */
#ifndef CHORALE_ALGOS_GROUPS_H
#define CHORALE_ALGOS_GROUPS_H

#include "algos/layout.h"
#include "base/memory.h"

struct groups {
    int workers, count;
    int smallest, largest; /* group sizes */
    int *of;               /* each worker's group */
    int *member;           /* all ranks, sorted by group */
    int *first;            /* each group's start in `member`; has count + 1 entries */
};

/* If `group_of` is NULL, each worker forms its own group. The arrays live in `memory`. */
enum status groups_create(struct region *memory, int workers, int count, const int *group_of,
                          struct groups *groups) MUST_CHECK;

static inline int group_size(const struct groups *groups, int group)
{
    return groups->first[group + 1] - groups->first[group];
}

/* Build the layout of a subset of the workers. Nodes are renumbered in order of first appearance. */
enum status layout_of_members(const struct layout *real, const int *workers, int count, struct layout *sub) MUST_CHECK;

/* Interpret the option `over`, which is auto, workers or nodes. auto means nodes if there are several, and any of them
 * has several workers. */
bool groups_are_nodes(const char *over, const struct layout *layout);

#endif
