/* clock.h - the simulated time at which each worker ends each step.
 *
 * Times never depend on data, so one training run can be joined with the clocks of many platforms. Evaluation,
 * checkpoints and data loading take no time.
 *
 * With a gathering, the run also yields its list of meetings. Step k then ends for all workers when pass number
 * (k + 1) x workers begins. The survivors of a death continue, and restart= has no effect.
 *
 * With fixed partners, a death (base/inject.h) stops the whole job. The job waits for the worker's join=. Without one,
 * a spare replaces the worker at once. After the time of restart=, all workers resume from their last common checkpoint.
 * Resuming changes no bit, so a death only delays the steps that some worker had not ended yet. */
#ifndef CHORALE_SIM_CLOCK_H
#define CHORALE_SIM_CLOCK_H

#include "algos/plan/meetings.h"
#include "sim/sim.h"

/* The arrays have steps + 1 rows. Row k describes the end of step k, counted from 0. Row `steps` describes the end of
 * the run, after the method's final acts and all exchanges. */
struct sim_clock {
    int workers;
    uint64_t steps;
    double *end_s;   /* end_s[k * workers + rank]; the run begins at 0 */
    uint64_t *bytes; /* bytes[k] is the sum over all workers and all exchanges that have started until then */
    int restarts;
    uint64_t repeated_steps;   /* steps that all workers had ended, and ran again after a restart */
    struct meetings *meetings; /* NULL for fixed partners; the clock owns the list */
};

/* Simulate request->steps steps. Release the clock with sim_clock_release(); a failure leaves it empty. */
enum status sim_clock_run(const struct sim_train_request *request, struct sim_clock *clock);
/* Fill the clock with the times of a complete list. clock->meetings stays NULL. */
enum status sim_clock_recall(const struct meetings *list, struct sim_clock *clock);
void sim_clock_release(struct sim_clock *clock);

/* Return the time at which the last worker reaches the end of `row`. */
double sim_clock_time(const struct sim_clock *clock, uint64_t row);

#endif
