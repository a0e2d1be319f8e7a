/* site_method.h - a site's vectors, and the training method's acts and exchanges on them.
 *
 * A pass of the log (comm/live/ledger.h) stands for a whole round of the caller's steps. Its "gradient" is the change that
 * the round has made to the model, and its update adds that change. The vector GRADIENT is also the *mailbox*, through
 * which the model goes to the caller and back.
 *
 *   site_plan.c       checks the user's method, and rewrites it for the log
 *   site_method.c     the vectors, the acts, and the undoing of an exchange
 *   site_exchange.c   meetings and joins
 *
 * Only the site's thread calls these functions while it runs, unless a comment says otherwise. */
#ifndef CHORALE_COMM_LIBRARY_SITES_SITE_METHOD_H
#define CHORALE_COMM_LIBRARY_SITES_SITE_METHOD_H

#include <pthread.h>

#include "algos/plan/meetings.h"
#include "comm/bootstrap/job.h"
#include "comm/collective/comm.h"
#include "comm/library/chorale.h"

#define VECTOR_BIT(vector) (1U << (vector))

struct site_method {
    struct method_plan *plan; /* of the log */
    struct spec spec;         /* the user's */
    uint64_t period;          /* the caller's steps in a round */
    size_t count, statistics_count;
    struct wire_format wire;
    bool is_asynchronous;           /* sites can be at different steps */
    bool has_graph;                 /* all living sites meet, and mix by the user's graph */
    struct method_plan *graph_plan; /* for the latest number of members, or NULL */
    unsigned lasting;               /* the vectors that outlast a round, which a joining site needs */
    int mirror;                     /* the one among them that equals PARAMETERS between two rounds, or NO_VECTOR */

    float *vector[MAX_VECTORS]; /* NULL if no act names it */
    float *statistics;          /* the mailbox has them too, behind the parameters */

    /* An exchange saves each vector before it changes it, until it is committed or undone. */
    float *spare[MAX_VECTORS];
    int spares_used;
    float *former[MAX_VECTORS]; /* the spare that has the vector's saved values, or NULL */
    float *former_statistics;
    bool has_former_statistics;

    /* site_method_copy_state() takes it. So it guards `former`, and any change of a vector that is not saved there. */
    pthread_mutex_t lock;
};

/* ---- site_plan.c ---- */

enum status site_open_plan(const chorale_site_options *options, struct site_method *method);
enum status site_use_graph_of(struct site_method *method, int members); /* sets `graph_plan` */

/* ---- site_method.c ---- */

/* Close the method even after a failure. */
enum status site_method_open(const chorale_site_options *options, struct site_method *method);
void site_method_close(struct site_method *method);
/* Let the next round begin from the present PARAMETERS, whichever act was due. */
void site_method_restart(struct site_method *method);

/* The state is what a checkpoint needs besides the model. Any thread may call these two. */
size_t site_method_state_count(const struct site_method *method);
void site_method_copy_state(struct site_method *method, float *state); /* without an uncommitted exchange */

void site_method_fill_mailbox(struct site_method *method); /* with the present model */
/* The caller's thread puts the result of a round into the mailbox, which must hold the model before it. Returns the
 * Euclidean norm of the update, or NAN if the result is not finite. */
double site_method_hand_in(struct site_method *method, const float *model);
void site_method_discard_round(struct site_method *method); /* makes the mailbox's round change nothing */
/* Perform an entry's updates and sums. Returns STATUS_FORMAT if a result is not finite. */
enum status site_method_perform(struct site_method *method, const struct meetings_entry *entry);

void site_method_save(struct site_method *method, int vector); /* does nothing if it is saved already */
/* The same without a copy. Returns the present values. The caller must then write the whole vector, which may have moved. */
const float *site_method_save_by_swap(struct site_method *method, int vector);
/* site_method_save() for a site that is marked as failed, with less memory. After an undo, it can only join or restart. */
void site_method_save_for_join(struct site_method *method, int vector);
void site_method_save_statistics(struct site_method *method);
void site_method_commit(struct site_method *method); /* forgets the saved values */
/* Restore the saved values. The exchange's communicator must be closed. */
void site_method_undo(struct site_method *method);

/* ---- site_exchange.c ---- */

/* Perform a meeting or a join, and add the bytes sent. The entry names its members by their ranks in `comm`. Even after a
 * failure, site_method_commit() or site_method_undo() must follow before the next exchange, except on a join's source. */
enum status site_exchange(struct site_method *method, struct comm *comm, const struct meetings_entry *entry,
                          size_t *bytes);
/* Copy `count` floats from the first of these ranks to the others, and add the bytes sent unless `bytes` is NULL. */
enum status site_copy(struct comm *comm, const int *rank, int ranks, float *values, size_t count, size_t *bytes);
/* Return a hash of the bits. It is 0 if and only if all of them are 0. */
uint64_t site_digest(const float *values, size_t count);

#endif
