/* bound.h - the time that no allreduce by messages can beat on a platform. docs/planning.md has the argument.
 *
 * The bound holds for exact schedules whose workers start together, with any segment size. It does not hold for gossip,
 * for sums inside switches, or for the times of NCCL and MPI that a platform stores. */
#ifndef CHORALE_SIM_INVENT_BOUND_H
#define CHORALE_SIM_INVENT_BOUND_H

#include "sim/sim.h"

struct bound {
    double time_s;
    char link[256]; /* the limit that sets it, such as "the interface of node 5"; "nothing" if the time is 0 */
    char site[SITE_NAME_BYTES]; /* the name of the site that `link` gives by a number, or else empty */
};

/* Find the bound for `count` elements of `size` bytes. This reads the request's platform, wire format and layout, which
 * must not be NULL. On an unequal platform, the work grows with the square of the nodes. Thread-safe. */
enum status sim_bound(const struct sim_request *request, size_t count, size_t size, struct bound *bound);

#endif
