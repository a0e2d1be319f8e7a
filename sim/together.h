/* together.h - times all exchanges of one step by following every message. Only files in sim/ use it.
 *
 * The approximation in sharing.h lets the oldest exchange go first. A real worker does so only among the messages to one
 * peer. So that approximation is too fast for a schedule with changing peers, such as halving-doubling, if the pass
 * waits for single buckets. Following every message takes much longer, so steps of nearly equal pace share one result. */
#ifndef CHORALE_SIM_TOGETHER_H
#define CHORALE_SIM_TOGETHER_H

#include "sim/outcomes.h"

constexpr size_t TOGETHER_MESSAGES_MOST = 200000; /* of all workers in a step; this takes about half a second */

/* An exchange whose input is ready on all workers at `ready_s`. */
struct step_exchange {
    const struct outcome *aligned;
    double ready_s;
};

/* The steps that have been followed. A zeroed one is empty, and the outcomes' region owns its memory. */
struct together {
    struct followed_step *step;
    size_t steps, capacity;
};

/* The exchanges start in order, on an idle network. Each step must have the same ones. Worker r ends exchange k at
 * (*end_s)[k * workers + r] after the last `ready_s`. */
enum status together_find(struct together *together, struct outcomes *outcomes, const struct step_exchange *exchange,
                          size_t count, const double **end_s);

#endif
