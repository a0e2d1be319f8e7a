/* engine.h - the event engine, which simulates every schedule. Only files in sim/ use it. */
#ifndef CHORALE_SIM_ENGINE_H
#define CHORALE_SIM_ENGINE_H

#include "sim/route.h"

/* *result must be zeroed. A deadlock is STATUS_INTERNAL. */
enum status engine_events(const struct exchange *exchange, struct sim_result *result) MUST_CHECK;
/* The STATUS_REFUSED of a simulation that has reached request.events_most. */
enum status engine_refuse(void) MUST_CHECK;

#endif
