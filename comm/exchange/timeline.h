/* timeline.h - a worker's timeline for --trace, viewable in ui.perfetto.dev and chrome://tracing.
 *
 * One row shows the steps and their phases, and one row per bucket shows its exchanges. Times come from
 * CLOCK_MONOTONIC, so the timelines of one host's workers line up. */
#ifndef CHORALE_COMM_EXCHANGE_TIMELINE_H
#define CHORALE_COMM_EXCHANGE_TIMELINE_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

struct timeline;

/* Start recording in memory, and check that FOLDER/trace.RANK.json can be written. The folder is created if needed.
 * Together, the `size` workers remove the folder's simulated traces. Any other trace gives STATUS_REFUSED. */
enum status timeline_create(const char *folder, int rank, int size, struct timeline **timeline);
void timeline_destroy(struct timeline *timeline); /* accepts NULL */
/* Give the process the label "simulated", which viewers show beside its name. */
void timeline_mark_simulated(struct timeline *timeline);

enum { TIMELINE_STEPS, TIMELINE_BUCKETS }; /* rows; bucket b uses row TIMELINE_BUCKETS + b */

/* Record an interval of clock_ns() times. `name` is not copied. A NULL timeline is ignored. If memory runs out,
 * timeline_write() reports it. Thread-safe. */
void timeline_add(struct timeline *timeline, const char *name, size_t row, uint64_t step, uint64_t from_ns,
                  uint64_t to_ns);

enum status timeline_write(const struct timeline *timeline);

#endif
