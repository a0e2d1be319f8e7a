/* rounds.h - the fast engine: one loop over the rounds, without events.
 *
 * Both ends of a message have the same round (rule 1 of schedule.h), so a round needs only times of earlier ones. This
 * engine books ports and processors in the order of the rounds, and the event engine in the order of time. It therefore
 * checks at each booking that both orders agree. This check is its certificate; it gives up at the first exception. It
 * also leaves lanes, local ops, rendezvous, processor time per message and unequal platforms to the event engine. Results
 * name it "sweep".
 *
 * There is one approximation. A ring of 64 or more workers, whose messages are single segments, pays the processor time
 * per message in the order of its rounds, without a certificate, and does not round its own chunk. That changes its time by less than 1 %. */
#ifndef CHORALE_SIM_ROUNDS_H
#define CHORALE_SIM_ROUNDS_H

#include "sim/route.h"

/* False if rounds_run() would give up at once. */
bool rounds_is_possible(const struct sim_request *request, const struct shape *shape);
/* Returns STATUS_AGAIN, and changes no time, if the result cannot be certified. */
enum status rounds_run(const struct exchange *exchange, struct sim_result *result);

/* ---- fold.c ---- */

/* Return the number of workers after which the schedule and the machine repeat, or all workers. */
int fold_period(const struct sim_request *request, const struct layout *layout, const struct shape *shape);
/* The same for an exchange, whose chunks must be equal, and whose start times and busy ports must repeat too. */
int fold_exchange(const struct exchange *exchange);
/* Copy the times of the ports of the first `period` workers to all others. `free_s` has the ports of one direction. */
void fold_spread(const struct exchange *exchange, int period, double *free_s);

#endif
