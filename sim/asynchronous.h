/* asynchronous.h - a simulated training run whose partners depend on time. Only files in sim/ use it. */
#ifndef CHORALE_SIM_ASYNCHRONOUS_H
#define CHORALE_SIM_ASYNCHRONOUS_H

#include "algos/plan/meetings.h"
#include "sim/training.h"

/* The work that is done when the first worker runs out of passes. The rest of a run is not typical of it. */
struct throughput {
    double elapsed_s;
    double computed_s; /* summed over the workers */
    double *passes;    /* each worker's pass count, which can be fractional; training->region owns the array */
    uint64_t bytes;
};

/* Simulate a training that was just opened. The caller destroys *list, even after a failure. */
enum status asynchronous_run(struct training *training, uint64_t steps, struct meetings **list,
                             struct throughput *throughput);

#endif
