/* blocks.h - as in the first release; algos/compat/plugins.cmake puts it in front of today's. */
#ifndef CHORALE_COMPAT_ALGOS_BLOCKS_H
#define CHORALE_COMPAT_ALGOS_BLOCKS_H

#include <stdlib.h>
#include <string.h>

#include_next "algos/algorithms/blocks.h"

/* Build the sets in a region, and copy them into one block that block_sets_destroy() can free. */
static inline enum status block_sets_on_heap(const uint32_t *set_of, uint32_t blocks, uint32_t sets, uint32_t radix,
                                             struct block_sets **made)
{
    struct region memory = {0};
    struct block_sets *built = NULL;
    void *copy = NULL;
    const size_t head = sizeof *built + ((size_t)sets + 1) * sizeof(uint32_t);
    enum status status = block_sets_create(&memory, set_of, blocks, sets, radix, &built);
    if (status >= 0)
        status = memory_zeroed(&copy, 1, head + blocks * sizeof(uint32_t));
    *made = copy;
    if (status >= 0) {
        memcpy(copy, built, head);
        (*made)->delta = memcpy((char *)copy + head, built->delta, built->first[sets] * sizeof(uint32_t));
    }
    region_release(&memory);
    return status;
}
#define block_sets_create block_sets_on_heap

static inline void block_sets_destroy(struct block_sets *sets)
{
    free(sets);
}

#endif
