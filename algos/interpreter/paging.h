/* paging.h - adapts an allreduce to a wire format with pages (codec.h).
 *
 * The adapted schedule cuts its chunks at whole pages, and each op states what it does with the format (enum op_coding
 * in schedule.h). Encoding decoded values again could change them, so no value is encoded twice on its way:
 *
 *  - A value is an input, a partial sum or a complete sum of one chunk. It is encoded only if some worker sends it to
 *    another node.
 *  - The workers that compute such a value encode it, and whoever uses the value uses the decoded numbers. Workers that
 *    add in the same order therefore get equal bits, on whichever nodes they are.
 *  - A worker that passes the value on towards another node forwards the bytes. All other messages are f32.
 *
 * The results depend on the layout, but not on the segment size. */
#ifndef CHORALE_ALGOS_INTERPRETER_PAGING_H
#define CHORALE_ALGOS_INTERPRETER_PAGING_H

#include "algos/schedule.h"

/* Shorter vectors travel as f32. They gain nothing from compression, and are often losses or counts. */
#define PAGING_COUNT_LEAST 1024

/* True if a format with `page` values per page encodes an allreduce of `count` elements. `page` may be 0. */
static inline bool paging_applies(size_t page, const struct layout *layout, size_t count)
{
    return page > 0 && layout->nodes > 1 && count >= PAGING_COUNT_LEAST;
}

/* Create *paged, which borrows `shape`. It cannot run reduce-scatter and allgather separately. `shape` must not be
 * gossip. Returns STATUS_FORMAT for a faulty schedule. */
enum status paging_create(const struct shape *shape, const struct layout *layout, size_t page,
                          struct shape **paged) MUST_CHECK;
/* Like paging_create(), but replace *shape by a schedule that owns it. A failure destroys *shape. */
enum status paging_adapt(const struct layout *layout, size_t page, struct shape **shape) MUST_CHECK;

#endif
