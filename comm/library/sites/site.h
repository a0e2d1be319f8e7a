/* site.h - the inside of a chorale_site.
 *
 * A site is one worker of a tolerant list of meetings (comm/live/ledger.h), as in a live run of the trainer. A pass of
 * that list stands for a whole round of the caller's steps, so the matchmaker is asked once per round. Its "gradient" is
 * the change that the round has made to the model, and its update adds that change.
 *
 *   site.c           the public calls, in the caller's thread
 *   site_options.c   checks the options
 *   site_method.c    turns the user's method into one for that list, and performs its acts
 *   site_thread.c    the background thread: one generation of the job after another
 *   site_forks.c     keeps forked processes from holding the site's sockets */
#ifndef CHORALE_COMM_LIBRARY_SITES_SITE_H
#define CHORALE_COMM_LIBRARY_SITES_SITE_H

#include <pthread.h>
#include <stdio.h>
#include <sys/queue.h>
#include <sys/types.h>

#include "comm/collective/comm.h"
#include "comm/library/chorale.h"
#include "comm/live/ledger.h"
#include "comm/transport/sockets.h"

enum { SITE_MESSAGE_BYTES = 1024 };

/* Only the background thread uses this while it runs. */
struct site_method {
    struct method_plan *plan; /* of the list */
    struct spec spec;         /* the user's */
    uint64_t period;          /* the caller's steps in a round */
    size_t count, statistics_count;
    struct wire_format wire;
    bool has_graph;                        /* all living sites meet, and mix by the user's graph */
    struct method_plan *graph_plan;        /* for the latest number of members, or NULL */
    unsigned lasting;                      /* the vectors that a joining site needs, with one bit each */
    float *vector[MAX_VECTORS];            /* NULL if no act names it; GRADIENT is also the round's mailbox */
    float *former[MAX_VECTORS];            /* for those that a meeting can change */
    unsigned changed;                      /* the vectors that the latest meeting has saved in `former` */
    float *statistics, *former_statistics; /* the mailbox has them too, behind the parameters */
    bool statistics_changed;               /* by the latest meeting */
    int member[JOB_SITES_MOST];
};

/* The lock guards this, and the mailbox. */
struct site_round {
    enum {
        ROUND_NONE,
        ROUND_OFFERED, /* the mailbox has the model of `offer`, and the caller has not taken it */
        ROUND_TAKEN    /* the caller trains, and the mailbox still has the model that it began with */
    } phase;
    chorale_round offer;
    bool is_waiting; /* the caller is in chorale_site_next() */
    double beat_s;   /* the clock_seconds() of the caller's latest call */
    char waits_for[SITE_MESSAGE_BYTES];
    enum status failure;
    char cause[SITE_MESSAGE_BYTES];
};

struct chorale_site {
    struct region memory; /* the strings of `job` */
    struct job_sites job;
    uint64_t seed, steps, start_step;
    bool has_start_note;
    unsigned char start_note[CHORALE_NOTE_BYTES];
    double deadline, patience;
    struct site_method method;
    struct ledger *ledger;

    pthread_mutex_t lock;
    pthread_cond_t changed;
    struct site_round round;

    pthread_t thread;
    bool has_thread;
    pid_t pid; /* of the process that has opened it */
    LIST_ENTRY(chorale_site) link;
    atomic_int leaders_port;       /* the first port of the present generation's leader, or 0 */
    const struct sockets *sockets; /* of its transport, or NULL; only site_forks.c uses this */
};

/* ---- site_options.c ---- */

/* Fill in site->job and the numbers. site->method must be open. */
enum status site_read_options(const chorale_site_options *options, chorale_site *site) MUST_CHECK;

/* ---- site_method.c ---- */

/* Close the method even after a failure. */
enum status site_method_open(const chorale_site_options *options, struct site_method *method) MUST_CHECK;
void site_method_close(struct site_method *method);
void site_method_fill_mailbox(struct site_method *method); /* with the present model */
/* Put the result of a round into the mailbox, which must hold the model before it. Returns false unless it is finite. */
bool site_method_hand_in(struct site_method *method, const float *model);
/* Perform an entry's updates and sums. Returns STATUS_FORMAT if a result is not finite. */
enum status site_method_perform(struct site_method *method, const struct meetings_entry *entry) MUST_CHECK;
/* Perform a meeting or a join, and add the bytes sent. The entry names its members by their ranks in `comm`. */
enum status site_method_transfer(struct site_method *method, struct comm *comm, const struct meetings_entry *entry,
                                 size_t *bytes) MUST_CHECK;
/* Restore the vectors of the latest meeting. Its communicator must be closed. */
void site_method_undo(struct site_method *method);

/* ---- site_thread.c ---- */

/* The background thread's function. It ends with the last offer or a failure in site->round, or when the job stops. */
void *site_run(void *site);

/* ---- site_forks.c ---- */

void site_watch_forks(chorale_site *site);
void site_set_sockets(chorale_site *site, const struct sockets *sockets); /* borrowed until the next call */
void site_ignore_forks(chorale_site *site);

#endif
