/* sharing.h - how exchanges that are in flight together slow each other down.
 *
 * Each exchange passes through the stages of its usage (usage.h) in turns, which stand for its rounds. A turn books its
 * work on each kind of resource, which serves the bookings in order, as a port does. The turn ends when all of its work
 * is done, but no sooner than it would alone. So one bucket fills the gaps that another leaves on a link, and no link
 * carries more than its bandwidth.
 *
 * This is an approximation. tests/sim/test_sharing.c compares it with the event engine on the same exchanges. */
#ifndef CHORALE_SIM_SHARING_H
#define CHORALE_SIM_SHARING_H

#include "sim/usage.h"

/* When each kind of resource becomes free. All are free in a zeroed one. */
struct sharing {
    double free_s[USAGE_KINDS];
};

/* An exchange in flight. */
struct sharer {
    const struct usage *usage;
    double turn_s;     /* the usual length of a turn */
    bool has_priority; /* It books each stage in one turn, so the others queue behind all of that. */
    int stage;
    double left_s; /* of that stage, after the current turn */
    double lost_s; /* how much later the exchange ends because of the others */
};

/* Put a sharer at the point from which it needs `left_s` alone. Any time beyond its usage goes to the first stage. */
void sharer_place(struct sharer *sharer, double left_s);
bool sharer_has_turns(const struct sharer *sharer);
/* Begin the sharer's next turn at `now_s`, and return when it ends. Calls must come in the order of time. */
double sharing_take_turn(struct sharing *sharing, struct sharer *sharer, double now_s);

#endif
