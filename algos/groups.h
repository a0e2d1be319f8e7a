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

/* If `group_of` is NULL, each worker forms its own group, unless `count` is 1. The arrays live in `memory`. */
enum status groups_create(struct region *memory, int workers, int count, const int *group_of, struct groups *groups);

/* Copy `from`. If `rank_of` is not NULL, worker w becomes rank_of[w], and keeps its place in its group. */
enum status groups_copy(struct region *memory, const struct groups *from, const int *rank_of, struct groups *to);

static inline int group_size(const struct groups *groups, int group)
{
    return groups->first[group + 1] - groups->first[group];
}

#define OVER_CHOICES "auto|workers|nodes|sites"

/* Group the workers as the option `over` says, and set *unit to "workers", "nodes" or "sites". auto means nodes if there
 * are several, and any of them has several workers. */
enum status groups_over(struct region *memory, const char *over, const struct layout *layout, struct groups *groups,
                        const char **unit);

#endif
