/* overlap.h - when a step's exchanges may run, for real and simulated workers. All functions are pure.
 *
 * The last layers' gradients come first, and the next forward pass needs their parameters last. With OVERLAP_FORWARD,
 * some of their buckets are therefore postponed, and are exchanged while that pass computes the first layers.
 *
 * Source: P3 (Jayarajan et al., SysML 2019) and ByteScheduler (Peng et al., SOSP 2019).
 * Deviation: both choose the next message by its priority at run time. Here the order is fixed and follows from the
 * buckets' sizes alone, so the workers need neither a profile nor an agreement. */
#ifndef CHORALE_ALGOS_PLAN_OVERLAP_H
#define CHORALE_ALGOS_PLAN_OVERLAP_H

#include <stddef.h>

#include "base/status.h"

struct bucket;
struct layout;
struct shape;
struct wire_format;

enum overlap {
    OVERLAP_NONE,   /* a gradient is used after the backward pass */
    OVERLAP_BUCKET, /* each bucket is used as soon as the backward pass has computed it */
    OVERLAP_FORWARD /* in addition, a layer of the next forward pass waits only for its own bucket */
};
#define OVERLAP_CHOICES "none|bucket|forward" /* in the order of the enum */

const char *overlap_name(enum overlap overlap);

/* Fill `order` with the numbers of all buckets, in the order in which OVERLAP_FORWARD exchanges them. Buckets change
 * places only within their fragment. */
void overlap_order(const struct bucket *bucket, size_t buckets, size_t *order);

/* Find out how many collectives of a process group may run at once under OVERLAP_FORWARD. Each further one takes
 * bandwidth from the bucket that the pass needs next. So the answer is 1 if the schedule keeps the outermost link busy
 * in every round, as a ring does. Otherwise it is 2 to 4: as many buckets of `count` floats as take 1 MiB in `wire`,
 * which may be NULL. This emits all rounds for the workers of one node or site. */
enum status overlap_in_flight(const struct shape *shape, const struct layout *layout, const struct wire_format *wire,
                              size_t count, unsigned *most);

#endif
