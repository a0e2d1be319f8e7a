/* meetings.h - the record of an asynchronous run: everything that time contributes to its result.
 *
 * A plan with a gathering (plan->gathering != NULL) runs from such a list, without an agenda. The loop of matching.h
 * writes the list, for the simulator or during a live run. One process can perform all entries in order. Or each worker performs, in order, the entries that it is a
 * member of. That cannot deadlock, and gives the same bits. Every act of the run is in an entry and covers whole
 * vectors, so an executor keeps no position of its own.
 *
 * ENTRY_PASS     The member computes GRADIENT at its current PARAMETERS, on its batch number `batch`. Later entries may
 *                change PARAMETERS before the gradient is used.
 * ENTRY_ACTS     The member performs updates and sums.
 * ENTRY_MEETING  The members perform exchanges, one after the other, on their current vectors.
 *                - A mean is an allreduce with REDUCE_AVG among all members, including the visited ones. member[i] is
 *                  rank i of plan_shape(). Buckets, segments and the wire format are those of a synchronous run.
 *                - An act with `latest` copies the vector of worker `source` to the members that are `behind`. The
 *                  copy is exact in every wire format.
 *                A meeting with one member changes nothing.
 * ENTRY_DEATH    The member stops. It is in no entry until it joins, and its model does not count in any result.
 * ENTRY_JOIN     The member that is `behind` becomes an exact copy of worker `source`. It gets all vectors, including
 *                GRADIENT, the optimizer's count of updates, and the batch norms' running statistics. It continues at
 *                the source's next act, which may be in the middle of a step, but with its own batches.
 *
 * A run has workers x steps passes in all, so a fast worker makes more than `steps` of them. The learning rate follows
 * the passes of all workers. If every meeting needs all workers (plan->lockstep), each worker counts its own steps.
 *
 * After the last pass, a worker that still waits for a quorum skips the rest of its step. All living workers then
 * perform the method's final acts, whose meetings include them all. These acts are ordinary entries too.
 *
 * Under a tolerant plan (plan_tolerate()), a worker can also die during the final acts. A meeting or join enters such a
 * list only when all its members have completed it, and has the time of that moment.
 */
#ifndef CHORALE_ALGOS_MEETINGS_H
#define CHORALE_ALGOS_MEETINGS_H

#include "algos/plan/plan.h"

enum entry_kind { ENTRY_PASS, ENTRY_ACTS, ENTRY_MEETING, ENTRY_DEATH, ENTRY_JOIN };

struct meeting_member {
    int rank;
    bool visited; /* another worker began the meeting; this one joins between two of its own acts */
    bool behind;  /* it receives a copy from `source` */
};

struct meetings_entry {
    enum entry_kind kind;
    int members;
    const struct meeting_member *member; /* by rising rank */
    int source;                          /* MEETING, JOIN: the rank of the member whose vectors are copied */

    /* PASS, ACTS, MEETING: the entry covers `acts` acts of worker `rank`'s step. meetings_script() lists them. */
    int rank, first_act, acts;
    uint64_t step;
    bool finishes;      /* these are final acts */
    uint64_t rate_step; /* use the learning rate that a synchronous run has in this step; less than `steps` */
    uint64_t round;     /* worker `rank`'s round when the entry begins */
    uint64_t batch;     /* PASS: counts the worker's own passes 0, 1, 2, ...; can exceed `steps` */

    uint64_t passes; /* passes of all workers before this entry; "after step k" is before pass number k x workers */
    double time_s;   /* the time at which the entry begins; never falls */
    uint64_t bytes;  /* MEETING, JOIN: the bytes of the timed model that all members send together */

    struct meeting_member *owned_member; /* private */
};

/* A worker's position after the last entry of the list. */
struct meetings_worker {
    bool alive;
    uint64_t passes;           /* this worker's passes so far */
    uint64_t round;            /* each arrival at a meeting sets this to 1 + the members' highest round */
    uint64_t steps, rate_step; /* the steps that it has begun, and the rate of the last one */
    int act, acts;             /* the next act of that step, and their number */
};

/* The fields are read-only. A list does not refer to its plan. */
struct meetings {
    int workers;
    uint64_t steps, passes;
    struct meetings_entry *entry;
    size_t entries;
    struct meetings_worker *worker;
    bool finishing;   /* the final acts have begun, */
    size_t finish_at; /* with this entry; equals `entries` if the method has none */
    double end_s;     /* the time at which the run ends */
    double latest_s;  /* the time of the latest entry */
    const char *method;
    bool live;     /* the times were measured on real workers, and exclude their pauses; otherwise they are simulated */
    int threads;   /* of each worker, because the bits depend on them; 0 if the workers' numbers differ */
    bool tolerant; /* its plan is; only a live list can be */
    /* No worker may begin more than `steps` steps, and no pass begins once a worker has completed them. The list is then
     * `closed`. Such a list has no file. */
    bool bounded, closed;

    struct region memory; /* private */
    size_t capacity;
};

void meetings_destroy(struct meetings *list); /* accepts NULL */

/* ---- following a list ---- */

/* Return the index of `rank` in entry->member, or -1. */
int meetings_member(const struct meetings_entry *entry, int rank);
/* Return the number of entries in the first `steps` steps. The final acts belong to no step. */
size_t meetings_after(const struct meetings *list, uint64_t steps);
/* List exactly the acts of the entry. `rate` is the learning rate of entry->rate_step. */
enum status meetings_script(const struct method_plan *plan, const struct meetings_entry *entry, double rate,
                            struct script *script);
/* Create the schedule of a meeting's mean, which is `ring` for every vector size. Free it with shape_destroy(). */
enum status meetings_shape(int members, struct shape **shape);

/* ---- files ---- */

/* Append a complete list in the format of meetings.txt, which meetings_file.c describes. */
void meetings_text(const struct meetings *list, struct text *text);
/* Append the parts of that text: the first line, an entry, the line before the final acts, and the last line. */
void meetings_text_head(const struct meetings *list, struct text *text);
void meetings_text_entry(const struct meetings *list, const struct meetings_entry *entry, struct text *text);
void meetings_text_finish(struct text *text);
void meetings_text_end(const struct meetings *list, struct text *text);
/* Return the `threads` of a file that begins with `line`. Returns 1 unless that is the first line of a live list. */
int meetings_threads(const char *line);
/* Parse the contents of file `name`. Returns STATUS_USAGE if the list is truncated or impossible, or if it was made for
 * another method, worker count or number of steps. steps = 0 accepts any number. The list of a tolerant run makes the
 * plan tolerant. */
enum status meetings_parse(const char *text, const char *name, struct method_plan *plan, uint64_t steps,
                           struct meetings **list);

/* ---- writing a list; an impossible entry or ending returns STATUS_USAGE ---- */

enum status meetings_create(const struct method_plan *plan, uint64_t steps, struct meetings **list);
/* Append an entry. Set its kind, time_s, and the members' `rank` and `visited`. ACTS also needs `acts`, and JOIN needs
 * `source`. `bytes` is kept, and the other fields are derived. */
enum status meetings_add(struct meetings *list, const struct method_plan *plan, struct meetings_entry entry);
/* Derive the fields of a meeting or join as meetings_add() would now, but leave the list unchanged. `member` holds the
 * entry's members, and receives their derived fields. */
enum status meetings_preview(struct meetings *list, const struct method_plan *plan, struct meetings_entry *entry,
                             struct meeting_member *member);
int meetings_living(const struct meetings *list);
/* List the acts that remain in the worker's current step. */
enum status meetings_pending(const struct meetings *list, const struct method_plan *plan, int rank,
                             struct script *script);
bool meetings_has_pass(const struct meetings *list, const struct method_plan *plan,
                       int rank);                                                   /* it may begin another */
enum status meetings_finish(struct meetings *list, const struct method_plan *plan); /* begin the final acts */
enum status meetings_end(struct meetings *list, double end_s);

/* A live run holds only the end of its list. Such a list can be continued, but not followed. */

/* Drop the first `entries` entries. The indices of the others fall by that number. */
void meetings_forget(struct meetings *list, size_t entries);
/* Let a new list continue another one that ended at `time_s`, before its final acts. `worker` has its positions. */
enum status meetings_continue(struct meetings *list, const struct method_plan *plan,
                              const struct meetings_worker *worker, double time_s);
/* Let a list without entries go on where `other` has ended. They must have the same plan. */
void meetings_adopt(struct meetings *list, const struct meetings *other);

#endif
