/* similar.h - proofs that take a fraction of a second, on a layout or on a smaller one of its kind.
 *
 * The functions keep no state. */
#ifndef CHORALE_ALGOS_VERIFY_SIMILAR_H
#define CHORALE_ALGOS_VERIFY_SIMILAR_H

#include "algos/spec.h"
#include "algos/verify/verify.h"

constexpr int VERIFY_QUICK_WORKERS = 128;

/* Make a layout of at most VERIFY_QUICK_WORKERS from some workers of `layout`, or from all if they are so few. It has
 * the first and the last node, and others in between. Its numbers of nodes and of workers per node stay odd, even or
 * powers of two. Release it with layout_release(). */
enum status verify_similar_layout(const struct layout *layout, struct layout *similar);
/* Prove the schedule that `spec` has for `request`, on the similar layout unless it refuses that. Errors are those of
 * spec_shape_for() and verify_shape(). */
enum status verify_quickly(const struct spec *spec, const struct shape_request *request, struct verify_result *result);

#endif
