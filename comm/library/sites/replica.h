/* replica.h - the state of the site's thread, which no other thread uses. docs/site-protocol.md describes the protocol.
 *
 * A generation goes through these steps. Any failure ends it, and the next one begins with a new election.
 *
 *   site_thread.c     elects a generation, runs the steps below, and decides whether to try again
 *   site_recovery.c   finds the model from which the job goes on, and brings the replicas of the log up to date
 *   site_links.c      opens the transport, tests all its links, and keeps long transfers from timing out
 *   site_follower.c   performs the orders of the log: rounds, acts and exchanges
 *   site_outliers.c   decides whether a round's update is too large
 *   site_final.c      agrees on the final model */
#ifndef CHORALE_COMM_LIBRARY_SITES_REPLICA_H
#define CHORALE_COMM_LIBRARY_SITES_REPLICA_H

#include "comm/library/sites/site.h"

constexpr double SITE_TICK_S = 0.05; /* The site's thread notices `stops` and a waiting site within this time. */

/* The metadata of the log, which its founder sets. */
struct log_origin {
    uint64_t job;                      /* identifies the job in checkpoints; never 0 */
    uint64_t first_step, first_rounds; /* of the founder's model */
};

/* The model in the site's vectors, apart from an exchange that is in doubt. */
struct held_model {
    uint64_t job;    /* 0 if that is unknown */
    uint64_t step;   /* the steps that it has made */
    uint64_t rounds; /* that all sites together had begun when this site got it */
    bool is_live;    /* it comes from the running job, and not from the options */
};

/* What the site keeps from one generation to the next. */
struct replica {
    chorale_site *site;
    struct election *election; /* NULL while the caller hangs */
    uint64_t epoch;            /* of the latest generation whose claims this site has seen */
    struct held_model held;
    uint64_t final_epoch; /* in which the site has accepted its model as the final one, or 0 */

    /* An exchange is in doubt from its beginning until the log has committed or aborted it. */
    enum { DOUBT_NONE, DOUBT_MEETING, DOUBT_JOIN } doubt;
    struct held_model incoming; /* DOUBT_JOIN: the source's model, */
    int incoming_donor;         /* and its number */

    /* The acts that apply a suspicious round wait for the next order, by which time other sites have reported theirs. */
    bool has_deferred;
    struct meetings_entry deferred;
    bool has_new_round;    /* the next acts apply a round */
    double largest_update; /* the largest norm among this site's rounds that were applied */

    bool is_fatal; /* the latest error must end the site */

    /* These count from the site's latest meeting. A stall is a generation that has failed in a way that may repeat. */
    int stalls;
    double stalled_s;        /* when the first one ended */
    int failed_exchanges;    /* the stalls after PHASE_FORMING */
    site_set failed_members; /* of the latest generation that has ended */

    /* For the caller. */
    int donor; /* of a join that no offer has mentioned yet, or -1 */
    uint64_t bytes_sent, discarded;
    bool has_warned_of_start;
    atomic_uint measured_connections;
};

struct generation {
    struct job_generation elected;
    enum { PHASE_FORMING, PHASE_IDLE, PHASE_BUSY } phase; /* An idle site waits for records. */
    struct job *job; /* only the generation's control channel, with its collectives and heartbeats */

    struct comm *comm;
    const struct sockets *sockets; /* of its transport, or NULL */
    struct transfer_watch {
        double began_s, moved_s, checked_s;
    } transfer;         /* see links_begin_transfer() */
    float *final_model; /* a buffer of site_final.c, or NULL; it must outlive the communicator */

    struct star star;              /* carries the log and the reports */
    struct matchmaker *matchmaker; /* only on the leader, where it has a thread */
    pthread_t thread;
    bool has_thread;
    atomic_int matchmaker_failure; /* a status other than a lost connection, which is set after its message */
    char matchmaker_cause[SITE_MESSAGE_BYTES];
    bool is_finishing; /* the log's final acts began in an earlier generation */
};

static inline site_set generation_members(const struct generation *generation)
{
    site_set members = 0;
    for (int rank = 0; rank < generation->elected.size; rank++)
        members |= set_of(generation->elected.site[rank]);
    return members;
}

/* ---- site_recovery.c ---- */

/* How a generation goes on. All its members have the same plan. */
struct recovery {
    enum {
        RECOVERY_CONTINUE, /* with the most up-to-date log */
        RECOVERY_FOUND,    /* with a new log, from the founder's model */
        RECOVERY_FINISH    /* without a log, because a member has a final model, or the founder's has made all steps */
    } kind;
    int founder;     /* a rank, or -1 */
    bool begins_job; /* no member has a live model */
};

/* Collective. Compare the members' models, and raise replica->epoch. Nothing else changes. */
enum status recovery_plan(struct replica *replica, struct job *job, struct recovery *plan);
/* Collective. Carry the plan out. Another collective must lie between the two calls, which proves that a majority knows
 * the epoch. Otherwise a later generation could get the same one. */
enum status recovery_run(struct replica *replica, struct job *job, const struct recovery *plan);
struct log_origin recovery_origin(const struct replica *replica); /* of the site's present log */
/* Return the job's count of rounds after so many passes of all sites in the log. */
uint64_t recovery_rounds_after(const struct replica *replica, uint64_t passes);
/* Return the job's step after so many passes of one site in the log. */
uint64_t recovery_step_after(const struct replica *replica, uint64_t passes);

/* ---- site_links.c ---- */

/* Collective. Open generation->comm. If a link does not work, its ends suspect each other, and all members fail. */
enum status links_open(struct replica *replica, struct generation *generation);
void links_close(struct replica *replica, struct generation *generation);
/* These enclose every use of generation->comm. While a long transfer moves, no other member's wait times out. */
void links_begin_transfer(struct generation *generation);
void links_end_transfer(struct generation *generation);

/* ---- site_follower.c ---- */

/* Collective. Train until the log has ended. Call follower_close() in any case. */
enum status follower_run(struct replica *replica, struct generation *generation);
void follower_close(struct replica *replica, struct generation *generation);
/* If the log has committed the exchange in doubt, make it permanent. Returns true if that was a meeting. */
bool follower_note_commit(struct replica *replica);
void follower_undo(struct replica *replica); /* the exchange in doubt, if there is one */
/* Give up all work for the present log. The site keeps the model that it holds. */
void follower_abandon(struct replica *replica);
void follower_offer(struct replica *replica, uint64_t step, uint64_t steps, site_set living);

/* ---- site_outliers.c ---- */

/* Returns true if the round that is about to be applied is far larger than this site's earlier ones. */
bool outliers_is_suspicious(const struct replica *replica);
/* Discard that round, with a warning, if it is also far larger than those of most other sites. */
void outliers_judge(struct replica *replica);

/* ---- site_final.c ---- */

/* Collective. At least one member must have a `final_epoch`. Succeeds once all members have the same final model. */
enum status final_agree(struct replica *replica, struct generation *generation);

#endif
