/* lane_order.h - the happens-before order between one worker's streams of ops, or lanes (rule 3 of schedule.h).
 *
 * An op's position holds its round in the upper 32 bits and its index within the round in the lower 32 bits.
 * Each lane has a vector clock: its next op comes after all ops of lane l whose position is below clock[l].
 * WAIT and FENCE advance the clocks transitively.
 *
 * progression.c uses this order to delay ops, and the verifier uses it to find races.
 */
#ifndef CHORALE_ALGOS_LANE_ORDER_H
#define CHORALE_ALGOS_LANE_ORDER_H

#include "algos/schedule.h"

#define LANE_CLOCK_NONE UINT32_MAX /* the clock of a lane that has waited for nothing */

/* A record of one WAIT or FENCE that changed a lane's vector clock. */
struct lane_step {
    uint64_t position;
    uint32_t clock, previous; /* indices of the new clock and of the lane's previous record (or LANE_CLOCK_NONE) */
};

/* Set up by lane_order_init(); fields are private. */
struct lane_order {
    uint16_t lanes;
    uint32_t *latest; /* for each lane, the index of its newest entry in `step` */
    struct lane_step *step;
    size_t steps, step_capacity;
    uint64_t *clock; /* all clocks, with `lanes` entries each */
    size_t clocks, clock_capacity;
};

/* `lanes` must be at least 1. Nothing is allocated before the first WAIT or FENCE. */
void lane_order_init(struct lane_order *order, uint16_t lanes);
void lane_order_release(struct lane_order *order);
void lane_order_restart(struct lane_order *order); /* resets the clocks and keeps the memory */

/* Record a WAIT or FENCE. Ops must be valid and arrive in emission order. */
enum status lane_order_take(struct lane_order *order, uint64_t position, const struct op *op);

/* The current clock of `lane`. */
uint32_t lane_order_clock(const struct lane_order *order, uint16_t lane);

/* True if the op at `position` in `lane` is ordered before any op whose vector clock is `clock`. */
bool lane_order_precedes(const struct lane_order *order, uint16_t lane, uint64_t position, uint32_t clock);

#endif
