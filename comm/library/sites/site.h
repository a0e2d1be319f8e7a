/* site.h - the inside of a chorale_site. docs/site-protocol.md describes the protocol that these files implement.
 *
 * The caller's thread trains. The site's thread runs one generation of the job after another (replica.h), and the two
 * meet in `struct site_round`. The caller also uses the few functions of the ledger and the method that allow any thread.
 *
 *   site.c           the public calls, in the caller's thread
 *   site_options.c   checks the options
 *   site_round.c     hands rounds, warnings and errors from the site's thread to the caller
 *   site_forks.c     keeps forked processes from holding the site's sockets
 *   site_method.h    the vectors and the training method */
#ifndef CHORALE_COMM_LIBRARY_SITES_SITE_H
#define CHORALE_COMM_LIBRARY_SITES_SITE_H

#include <stdio.h>
#include <sys/queue.h>
#include <sys/types.h>

#include "comm/election/election.h"
#include "comm/library/sites/site_method.h"
#include "comm/live/ledger.h"
#include "comm/transport/sockets.h"

constexpr int SITE_MESSAGE_BYTES = 1024;

/* The site's lock guards this, and the mailbox. */
struct site_round {
    enum {
        ROUND_NONE,    /* the mailbox belongs to the site's thread */
        ROUND_OFFERED, /* the mailbox has the model of `offer`, and the caller has not taken it */
        ROUND_TAKEN    /* the caller trains, and the mailbox still has the model that it began with */
    } phase;
    chorale_round offer;
    bool is_waiting; /* the caller is in chorale_site_next() */
    double beat_s;   /* the clock_seconds() of the caller's latest call */
    char waits_for[SITE_MESSAGE_BYTES];
    char warning[SITE_MESSAGE_BYTES];       /* for the next round that the caller takes */
    char taken_warning[SITE_MESSAGE_BYTES]; /* chorale_round.warning points here */
    enum status failure;
    char cause[SITE_MESSAGE_BYTES];
};

struct chorale_site {
    /* The options, which do not change. */
    struct region memory; /* the strings of `request` */
    struct election_request request;
    uint64_t seed, steps, start_step, start_job, start_rounds;
    bool has_start_note;
    unsigned char start_note[CHORALE_NOTE_BYTES];
    double patience, wait_patience; /* seconds */
    double update_limit;            /* INFINITY if there is none */

    struct site_method method;
    struct ledger *ledger;
    atomic_bool stops; /* asks the site's thread to end */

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

/* Fill in the options of the site. site->method must be open. */
enum status site_read_options(const chorale_site_options *options, chorale_site *site);

/* ---- site_round.c; for the site's thread ---- */

/* Give the caller the present model with this round. */
void round_offer(chorale_site *site, chorale_round round);
/* Ignore the result of the caller's round, because it belongs to a model that the job no longer has. */
void round_withdraw(chorale_site *site);
void round_fail(chorale_site *site, enum status status); /* with status_message() */
void round_warn(chorale_site *site, const char *format, ...) __attribute__((format(printf, 2, 3)));
void round_note_wait(chorale_site *site, const char *what); /* in words that follow "waits for" */
bool round_caller_hangs(chorale_site *site);

/* ---- site_thread.c ---- */

/* The function of the site's thread. It ends with the last offer or a failure in site->round, or after `stops`. */
void *site_run(void *site);

/* ---- site_forks.c ---- */

void site_watch_forks(chorale_site *site);
void site_set_sockets(chorale_site *site, const struct sockets *sockets); /* borrowed until the next call */
void site_ignore_forks(chorale_site *site);

#endif
