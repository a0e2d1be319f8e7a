/* network.h - the network of a simulated training run, with the exchanges that are in flight. Only files in sim/ use it.
 *
 * As in the executor, an exchange starts when its input is ready, even if earlier ones are still running. Its times are
 * those that it has alone (outcomes.h), plus what it loses to the others (sharing.h). A later exchange can thus delay an
 * earlier one, so the network advances only when the caller waits. Exchanges are numbered from 1.
 *
 * The losses are computed once for all workers, on the clock of the last one. Ports stay busy after an exchange, so a
 * worker that is ahead still competes with the others for its node's interface. */
#ifndef CHORALE_SIM_NETWORK_H
#define CHORALE_SIM_NETWORK_H

#include "algos/plan/agenda.h"
#include "algos/plan/plan_links.h"
#include "base/event_queue.h"
#include "sim/outcomes.h"
#include "sim/sharing.h"
#include "sim/together.h"

/* All that changes while the network advances. */
struct network_traffic {
    struct flight *flight; /* the exchanges after number `dropped` */
    double *row_s;         /* for each of them and each worker: when the input is ready, and later when it has ended */
    size_t flight_capacity, row_capacity;
    uint64_t dropped, ended; /* All exchanges up to `ended` have ended. */
    struct team_queue *team;
    size_t running;
    bool is_held;             /* by an exchange that runs alone */
    struct event_queue turns; /* the end of each running exchange's turn, with the low bits of its number */
    struct sharing sharing;
    double now_s;   /* the clock of the running exchanges */
    double ended_s; /* its time when the latest one ended */
    double *free_s; /* the times of workers and ports (outcomes.h) after the exchanges that have ended */
};

struct network {
    struct outcomes outcomes;
    uint64_t added, awaited; /* the latest exchange that was added, and the latest that was waited for */
    uint64_t *sent;          /* bytes that each worker has sent; the caller may reset them */
    size_t messages, bytes;  /* of all workers */
    size_t launches;         /* likewise */
    double coder_s;          /* a GPU's time for the pages of the exchanges; the caller may reset it */

    /* The caller may set these before the first exchange. */
    bool in_turn; /* Only one exchange runs at a time. */
    /* An allreduce starts when the last worker's input is ready. Set this if inputs come at random times, because no
     * exchange would repeat otherwise. Exchanges over a graph are not affected. */
    bool aligns;
    /* After so many events, an allreduce starts for all workers together, so that it repeats an earlier one. That loses
     * only the head start of some workers. 0 means never. */
    uint64_t apart_events_most;
    /* Each step has the same exchanges of one team, and the caller waits for all of them before it adds the next step's.
     * That allows together.h. */
    bool steps_are_apart;
    struct link_starts starts; /* Without them, the links of gossip have started before the first exchange. */
    struct sim_trace trace;
    size_t buckets; /* for the trace */

    /* The remaining fields are private. */
    struct region *region;
    size_t workers, teams;
    struct network_traffic traffic;
    struct together together;
    double *scratch_s; /* for the times of workers and ports */
};

/* `plan` supplies the layout. It and `region` must outlive the network. Release the network even after a failure. */
enum status network_init(struct network *network, const struct sim_request *request, const struct method_plan *plan,
                         struct region *region);
void network_release(struct network *network); /* accepts a zeroed one */
/* Add the exchange of a bucket of `count` floats. Worker r has its input at ready_s[r], provided that all exchanges up to
 * number `after` have ended. */
enum status network_add(struct network *network, const struct act_task *task, size_t count, const double *ready_s,
                        uint64_t after);
/* Raise each worker's clock to the end of all exchanges up to this one, except those that were waited for before. */
enum status network_wait(struct network *network, uint64_t exchange, double *clock_s);
/* Find when each worker would end all exchanges if no more were added. The exchanges stay in flight. */
enum status network_forecast(struct network *network, double *end_s);
/* Drop all exchanges in flight, so that workers and ports are free. */
void network_clear(struct network *network);
/* Return the events, engines, messages and bytes so far. */
struct sim_result network_totals(const struct network *network);

#endif
