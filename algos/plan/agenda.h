/* agenda.h - decides which acts of a training method may run now. docs/architecture.md lists its users.
 *
 * An agenda is a state machine for one worker and touches no data. The caller adds steps, asks for tasks (one act on
 * one bucket), and reports finished tasks. The trainer drives it with memory, the simulator with times, and the checks
 * with random orders.
 *
 * Arenas. A vector is a name, and an arena is the memory behind it. At the start, vector v is in arena v. A copy makes
 * two vectors share an arena, and the first one to be written moves to a free arena. A gossip exchange also writes to
 * a free arena, because neighbours are still reading the input. So there is one arena per vector, plus one for gossip.
 *
 * Order. Two acts conflict if one writes an arena that the other reads or writes. A task may start when all earlier
 * conflicting acts have finished its bucket. A pass needs whole arenas, and passes never overlap each other.
 * The k-th exchanges of all steps start in the same order on every worker, so they can share one team (communicator).
 *
 * Forward overlap (overlap.h). A pass then starts without waiting for its arenas, and the caller asks for each bucket
 * before the pass first touches it. All other acts process their buckets in the order of overlap_order().
 */
#ifndef CHORALE_ALGOS_AGENDA_H
#define CHORALE_ALGOS_AGENDA_H

#include "algos/plan/bucket.h"
#include "algos/plan/plan.h"

enum { MAX_ARENAS = MAX_VECTORS + 1, NO_ARENA = -1 };

struct agenda;

struct agenda_request {
    const struct method_plan *plan; /* must outlive the agenda */
    int rank;
    const struct bucket *bucket; /* from buckets_cut() with plan->facts.fragments; must outlive the agenda */
    size_t buckets;
    /* An update waits for whole arenas, so the caller can run all of it in the task of bucket 0. Clipping needs this. */
    bool whole_updates;
    bool one_team; /* All exchanges start in emission order, because they share the communicator of MPI or NCCL. */
    /* 0: prefer exchanges, then local acts, then a pass. Otherwise a seed for a random legal order. */
    uint64_t shuffle;
    bool pass_first;       /* prefer a pass instead, because the caller starts the other tasks while the pass runs */
    bool overlaps_forward; /* see above; excludes whole_updates */
    /* The caller computes a prediction (algos/prediction.h) from the task's `origin`, and only reads the optimizer's
     * state. The agenda then adds no copies of the parameters and the momentum. */
    bool direct_predictions;
};

/* One act on one bucket. Use the arenas below, not the act's vectors. The agenda adds COMBINE tasks that copy an
 * arena, and turns emit_debias() into a plain factor. */
struct act_task {
    struct act act;
    struct plan_step when;
    size_t bucket;
    int from[MAX_TERMS]; /* the arena of each term */
    int to;              /* the arena that is written; an UPDATE also reads it, unless it is `direct` */
    bool direct;         /* UPDATE: it is a direct prediction from the weights in arena `origin` */
    int origin;
    /* UPDATE: the arenas of the optimizer's state. Unless facts.uses_squares is set, arena SQUARES appears only in
     * `squares`, so optimizers without a second moment need no memory for it. */
    int momentum, squares;
    int sent;        /* EXCHANGE: the arena of act.sent, or -1 */
    uint64_t number; /* UPDATE: counts this worker's updates from 1. EXCHANGE: its index within the step, from 0. */
    uint64_t id;     /* equal for all tasks of one act; rises in emission order */
};

enum status agenda_create(const struct agenda_request *request, struct agenda **agenda);
void agenda_destroy(struct agenda *agenda); /* accepts NULL */
int agenda_arenas(const struct method_plan *plan);
/* Return the arena that holds `vector` once all added acts have finished. */
int agenda_arena(const struct agenda *agenda, int vector);
/* Give `vector` an arena of its own, and return it. The agenda must be idle, and the caller must fill the arena. */
int agenda_detach(struct agenda *agenda, int vector);

/* Add the acts of the next step. Earlier acts may still be running. */
enum status agenda_add(struct agenda *agenda, struct plan_step when);
/* Add a sum into memory of the caller, such as a moving average. Its tasks are COMBINEs of this one term with `to` set to
 * NO_ARENA. They see the vector as the acts added so far leave it, and such sums keep their order. */
enum status agenda_add_outside_sum(struct agenda *agenda, struct plan_step when, struct term term);
/* Get a task that may start now. Returns false if no task is ready. A pass is one task for all buckets. */
bool agenda_next(struct agenda *agenda, struct act_task *task);
/* True if the running pass may read the bucket's parameters and write its gradient. The answer then stays true. Without
 * forward overlap, it is true from the start. */
bool agenda_pass_may_use(const struct agenda *agenda, const struct act_task *pass, size_t bucket);
/* Report that the task's act has finished its next bucket. Buckets of an act must finish in the order in which they
 * started. For a pass, call this once per bucket from 0 on, when backward has computed the bucket's gradient and no
 * longer reads its parameters. */
void agenda_done(struct agenda *agenda, const struct act_task *task);

/* True if the passes have finished and PARAMETERS is up to date. Other acts may still be running. */
bool agenda_step_is_over(const struct agenda *agenda);
bool agenda_passes_are_over(const struct agenda *agenda);   /* PARAMETERS may still wait for exchanges */
bool agenda_exchanges_started(const struct agenda *agenda); /* all added exchanges have started all buckets */
bool agenda_is_idle(const struct agenda *agenda);           /* all added acts have finished */

/* The state that a checkpoint needs besides the vectors. It may be read and written while the agenda is idle. */
struct agenda_state {
    uint64_t updates; /* the number of optimizer steps so far */
    double *weights;  /* vectors x workers push-sum weights (weights.h); NULL unless facts.weighted is set */
};
struct agenda_state *agenda_state(struct agenda *agenda);

#endif
