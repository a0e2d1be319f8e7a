/* activity.h - the word in which a worker's heartbeat reports its phase, and whether that has changed.
 *
 * Bits 0 to 2 hold the phase, and the other bits count its changes. */
#ifndef CHORALE_COMM_BOOTSTRAP_ACTIVITY_H
#define CHORALE_COMM_BOOTSTRAP_ACTIVITY_H

#include <stdint.h>

#include "comm/bootstrap/job.h"

constexpr int ACTIVITY_PHASES = 8;
static_assert((int)JOB_COMPUTES_ALONE < ACTIVITY_PHASES, "a phase needs another bit");

static inline enum job_phase activity_phase(uint32_t activity)
{
    return (enum job_phase)(activity % ACTIVITY_PHASES);
}

/* Return the activity that follows `before` when the worker enters `phase`. */
static inline uint32_t activity_after(uint32_t before, enum job_phase phase)
{
    const uint32_t changes = before / ACTIVITY_PHASES + 1;
    return changes * ACTIVITY_PHASES + (uint32_t)phase;
}

#endif
