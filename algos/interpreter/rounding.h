/* rounding.h - adapts a schedule to a lossy wire format (rule 7 of schedule.h).
 *
 * A receiver decodes rounded values. If the sender kept its exact values, the workers would end with different results.
 * So a rounding op (OP_ROUND_SOURCE) is inserted before each SEND whose data the sender uses again. Data that was
 * received or rounded earlier needs no such op. A SEND with OP_KEEP_SOURCE gets none.
 */
#ifndef CHORALE_ALGOS_ROUNDING_H
#define CHORALE_ALGOS_ROUNDING_H

#include "algos/schedule.h"

enum rounding {
    /* For formats that round each element separately (f16, bf16). Final sums are rounded even if never sent. */
    ROUNDING_ELEMENTS,
    /* For formats that encode a whole segment with error feedback (top-k, sign). The worker that produces a value
     * rounds it once, before first sending it. The algorithm must never send partial sums (TRAIT_WHOLE_INPUTS). */
    ROUNDING_SEGMENTS
};

constexpr int ROUNDING_ALL_RANKS = -1;

/* Create *rounded, a version of the schedule `shape` with rounding ops for `rank` (or ROUNDING_ALL_RANKS). *rounded
 * can't run reduce-scatter and allgather separately. Free *rounded with shape_destroy() before freeing `shape`.
 * ROUNDING_SEGMENTS returns STATUS_REFUSED if a worker compresses scratch memory, compresses a chunk twice, or splits a
 * compressed range. */
enum status rounding_shape(const struct shape *shape, int rank, enum rounding kind, struct shape **rounded);

#endif
