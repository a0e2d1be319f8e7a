/* network.h - the network of a simulated training run. It simulates one bucket's exchange at a time.
 *
 * A worker's exchanges run one after another. Ports stay busy from one exchange to the next, so a worker that is ahead
 * still competes with the others for its node's interface. */
#ifndef CHORALE_SIM_NETWORK_H
#define CHORALE_SIM_NETWORK_H

#include "algos/plan/agenda.h"
#include "base/memory.h"
#include "sim/sim.h"

struct network {
    struct sim_request request;
    const struct method_plan *plan;
    double *free_s;           /* when each worker's latest exchange ends; the ports' times follow */
    uint64_t *sent;           /* bytes that each worker has sent; the caller may reset them */
    struct sim_result totals; /* only events, engines, messages and bytes are set */
    bool could_drift;         /* see struct sim_train_result */
    /* An allreduce starts when the last worker's input is ready. Set this if inputs come at random times, because no
     * exchange would repeat otherwise. Exchanges over a graph are not affected. */
    bool aligns;
    bool blocks;      /* An allreduce holds all workers and ports, from the last start to the last end. */
    size_t in_flight; /* the floats of all buckets that real workers can exchange at the same time, or 0 */

    /* The remaining fields are private. */
    struct region *region;
    size_t workers, times; /* `times` is the length of free_s */
    struct outcome *cache;
    size_t capacity;
    size_t outcomes; /* the number of exchanges that were simulated */
};

/* `region` owns all of the network's memory. `plan` supplies the layout and must outlive the network. */
enum status network_init(struct network *network, const struct sim_request *request, const struct method_plan *plan,
                         struct region *region) MUST_CHECK;
/* Exchange a bucket of `count` floats, and advance free_s. Worker r has its input at ready_s[r]. */
enum status network_exchange(struct network *network, const struct act_task *task, size_t count,
                             const double *ready_s) MUST_CHECK;
/* Drop all messages in flight, so that workers and ports are free. */
void network_clear(struct network *network);

#endif
