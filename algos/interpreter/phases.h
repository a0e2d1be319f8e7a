/* phases.h - lets a worker read all peers of a phase at once, with one kernel of a GPU.
 *
 * A driver notes each joint receive (struct op) that it has posted, and each that has arrived. It leaves the data where
 * they are until phases_take() hands them back. That happens when each peer's oldest receive in the round has arrived. A
 * peer can always send that one, so waiting for it causes no deadlock. The executor and the simulator are such drivers.
 *
 * A zeroed struct is empty. One thread at a time may use it. */
#ifndef CHORALE_ALGOS_PHASES_H
#define CHORALE_ALGOS_PHASES_H

#include "algos/interpreter/progression.h"

constexpr int PHASE_PEERS_MOST = 16; /* A phase with more peers is read in several parts. */

struct phase_receive {
    int peer;
    uint16_t lane;
    uint32_t round, slice;
    uint64_t sequence;
    uint32_t record; /* the driver's own number for it */
    bool has_arrived;
};

struct phases {
    struct phase_receive *receive; /* in the order of posting */
    size_t count, capacity;
};

/* `slice` tells apart the runs of a schedule that are under way together. */
enum status phases_post(struct phases *phases, const struct action *post, uint32_t slice, uint32_t record);
/* Return false if `post` has not been noted. */
bool phases_arrive(struct phases *phases, const struct action *post);
/* Remove the receives that can be read together now, and return their number, which may be 0. Post all actions that are
 * ready before calling this, or a phase is cut short. */
size_t phases_take(struct phases *phases, struct phase_receive taken[PHASE_PEERS_MOST]);
void phases_release(struct phases *phases); /* leaves it empty */

#endif
