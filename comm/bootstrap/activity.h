/* activity.h - the word in which a worker's heartbeat reports its phase, and whether that has changed.
 *
 * Bits 0 and 1 hold the phase, and bits 2 to 30 count its changes. JOB_COMPUTES_ALONE does not fit into two bits, so it
 * is sent as JOB_FILES with bit 31 set. A launcher of a release up to 0.4.0 takes that bit for a part of the counter,
 * and suspends the deadline all the same. */
#ifndef CHORALE_COMM_BOOTSTRAP_ACTIVITY_H
#define CHORALE_COMM_BOOTSTRAP_ACTIVITY_H

#include <stdint.h>

#include "comm/bootstrap/job.h"

#define ACTIVITY_PHASE UINT32_C(0x00000003)
#define ACTIVITY_COUNTER UINT32_C(0x7ffffffc)
#define ACTIVITY_ONE_CHANGE UINT32_C(0x00000004)
#define ACTIVITY_ALONE UINT32_C(0x80000000)

static inline enum job_phase activity_phase(uint32_t activity)
{
    const enum job_phase phase = (enum job_phase)(activity & ACTIVITY_PHASE);
    if (phase == JOB_FILES && (activity & ACTIVITY_ALONE) != 0)
        return JOB_COMPUTES_ALONE;
    return phase;
}

/* Return the activity that follows `before` when the worker enters `phase`. */
static inline uint32_t activity_after(uint32_t before, enum job_phase phase)
{
    const uint32_t counter = (before + ACTIVITY_ONE_CHANGE) & ACTIVITY_COUNTER;
    if (phase == JOB_COMPUTES_ALONE)
        return counter | ACTIVITY_ALONE | (uint32_t)JOB_FILES;
    return counter | (uint32_t)phase;
}

#endif
