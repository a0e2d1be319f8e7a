/* properties.h - checks the properties of docs/site-protocol.md. A broken one ends the seed through violation().
 *
 *   properties.c   judges what the trainers see through chorale.h, and ends the seed
 *   equations.c    recomputes every model of local SGD and DiLoCo from the methods' equations
 *   observers.c    watches a few inner calls, for what no trainer can see: generations, and the fate of each exchange */
#ifndef CHORALE_TESTS_BAD_NETWORKS_PROPERTIES_H
#define CHORALE_TESTS_BAD_NETWORKS_PROPERTIES_H

#include "comm/library/chorale.h"
#include "tests/comm/bad_networks/scenario.h"

/* What is known about one process. */
struct life {
    bool may_give_up;
    bool has_trained;           /* it has received a round */
    uint64_t step, job, rounds; /* of its latest round, or of its start */
    double round_s;             /* when that began */
    char waits_for[256];
    bool was_told_why;
    const struct life *next_restarted;

    struct version *received; /* equations.c */

    struct observed_generation *generation; /* observers.c */
    const struct replica *replica;          /* or NULL */
    struct observed_exchange *exchange;     /* its latest one */
    struct observed_exchange *forgets_from; /* its model owes nothing to this one and the earlier ones */
    bool has_founded;                       /* a log, since its latest round */
    bool knows_of_end;                      /* it was in a generation in which a site had a final model */
};

/* What a passed seed tells the main process. */
struct outcome {
    double simulated_s;
    double stall_share; /* the longest wait for progress, divided by its bound */
    int generations, undone, refounded, unconfirmed;
    bool has_two_ends; /* after a restart that the protocol cannot survive */
    uint64_t fingerprint;
};
extern struct outcome *outcome;

/* ---- properties.c; the calls without a process concern the one that runs ---- */

void properties_begin(void);
struct life *properties_new_life(void);
bool properties_has_trained(const struct process *process);
void properties_restart(const struct process *ended);

void properties_start(const struct model *model, bool may_give_up);
void properties_round(const chorale_round *round, const struct model *model);
void properties_hand_in(const struct model *model);
void properties_wait(const char *message);
void properties_error(const char *message);
void properties_closed(void);

/* ---- equations.c ---- */

void equations_start(const struct model *model);
void equations_round(const chorale_round *round, const struct model *model);
void equations_hand_in(const struct model *model);

#endif
