/* slices.h - limits a collective's scratch memory by processing a long vector in slices, two slices at a time.
 *
 * The interface mirrors the schedule interpreter in progression.h. The returned actions (sends, receives and local
 * operations) have offsets into the whole vector. Their sequence numbers are unique across slices. A vector is sliced
 * only if its scratch memory would exceed the limit. The algorithm partitions each slice separately, so slicing can
 * change the order of additions. A schedule with links has one slice, and its links lie in STORAGE_LINKS. */
#ifndef CHORALE_COMM_SLICES_H
#define CHORALE_COMM_SLICES_H

#include "algos/interpreter/progression.h"
#include "algos/plan/traffic.h"
#include "comm/transport/wire.h"

/* `action.sequence` is (slice number << WIRE_SLICE_SHIFT) + segment number. */

struct slices;

/* Compute the scratch memory needed if each slice has `slice` elements. Returns STATUS_NO_MEMORY on overflow. */
enum status slices_scratch(const struct shape *shape, size_t count, size_t size, size_t slice, size_t *bytes);

/* Cut params->count elements into slices of `slice` elements each. `slice` must be positive unless the vector is empty.
 * `shape` must outlive *slices. Returns the same errors as progression_create(). */
enum status slices_create(const struct shape *shape, int rank, const struct progression_params *params, size_t slice,
                          struct slices **slices);
void slices_destroy(struct slices *slices); /* accepts NULL */
void slices_restart(struct slices *slices);
enum status slices_next(struct slices *slices, struct action *action);
void slices_complete(struct slices *slices, const struct action *action);
/* Return the offset in the vector of the data that an action sends or writes, even if it lies in scratch memory. */
size_t slices_position(const struct slices *slices, const struct action *action);
bool slices_finished(const struct slices *slices);
void slices_describe(const struct slices *slices, size_t limit, struct text *text);

#endif
