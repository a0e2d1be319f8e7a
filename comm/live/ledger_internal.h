/* ledger_internal.h - the state that the files ledger*.c share. */
#ifndef CHORALE_COMM_LIVE_LEDGER_INTERNAL_H
#define CHORALE_COMM_LIVE_LEDGER_INTERNAL_H

#include <pthread.h>

#include "comm/live/journal.h"
#include "comm/live/ledger.h"

/* A position in the journal, with the hash_bytes() of all that precedes it. */
struct journal_point {
    uint64_t bytes, hash;
};

/* What the log says about one worker, besides its position in the list. */
struct ledger_worker {
    bool passing; /* the worker's latest pass has not been reported */
    bool has_note;
    uint64_t pass_step; /* the row of that pass */
    double loss;
    unsigned char note[MATCHMAKER_NOTE_BYTES];
};

/* Workers with the same prefix of the journal have equal values. */
struct ledger_state {
    uint64_t generations;
    struct journal_point journal_start, journal_end; /* of the part that is kept */
    struct meetings_log_mark lines_start;
    size_t journal_marked, lines_marked; /* the bytes of the kept parts that precede the latest mark */
    bool odd_marks;
    bool is_paced;
    bool is_paused;
    uint64_t paused, settled; /* steps */
    double now_s;
    uint64_t first_passes; /* the list's at the beginning, */
    double first_s;        /* and its time */
    double undisturbed;    /* passes per second before the first change, or 0 */
    uint64_t final_bytes;
    uint64_t changes;
    struct ledger_change change[LEDGER_CHANGES];
};

struct ledger {
    struct ledger_request request;
    struct region memory;

    /* What all workers share. */
    struct ledger_state state;
    struct meetings *list;
    struct ledger_worker *worker;
    struct text journal, lines;
    struct matchmaker_rows *rows;
    char *metadata, *next_metadata; /* of the settled pause, and of the present one */

    /* This worker's own work. */
    struct matchmaker_order *order; /* those from `next_order` on have not been taken */
    size_t orders, next_order, order_capacity;
    struct meeting_member *proposed; /* the members of the one meeting or join among them */
    bool may_undo, undoes, is_exchanging;
    enum { PASS_NONE, PASS_RUNS, PASS_HAS_ENDED } pass; /* the latest one that was taken, until its end is recorded */
    struct matchmaker_report pass_report;
    double heard_s; /* the clock_seconds() of the latest record */

    /* The present generation. */
    const struct method_plan *plan;
    int *rank_of; /* by worker; -1 for a missing one */
    int socket;   /* -1 while there is none */
    double deadline;
    struct text inbox; /* the beginning of a record */
    struct meeting_member *member;
    struct meetings_log *log;
    size_t written; /* the bytes of `lines` that are in the log */
    uint64_t log_due_ns;
    struct meetings *matchmakers_list;
    int *hub; /* by worker */

    /* It guards `socket`, `pass`, `pass_report`, the notes, the changes and `odd_marks` against ledger.h's other threads. */
    pthread_mutex_t lock;
};

/* Apply all whole records of `bytes`, and set *used to their length. */
enum status ledger_apply(struct ledger *ledger, const char *bytes, size_t length, size_t *used);
/* Drop this worker's orders, because it has no model. */
void ledger_drop_work(struct ledger *ledger);

/* Append all that the workers share. */
void ledger_save_snapshot(const struct ledger *ledger, struct text *bytes);
/* Replace all that the workers share, and drop this worker's orders. */
enum status ledger_load_snapshot(struct ledger *ledger, const char *at, size_t length);

#endif
