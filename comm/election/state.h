/* state.h - the state and the timeouts of an election, which the files of this folder share. Times are in seconds.
 *
 * The caller of each function here holds election->lock. None of them waits or reads the clock: they use `now_s`, so a
 * pause of the process cannot make two parts of one decision see different times. */
#ifndef CHORALE_COMM_ELECTION_STATE_H
#define CHORALE_COMM_ELECTION_STATE_H

#include <pthread.h>

#include "comm/election/clique.h"
#include "comm/election/message.h"

constexpr double SILENCE_LEAST_S = 3.0;  /* election_silence_s() is at least this, */
constexpr int SILENCES_PER_DEADLINE = 3; /* and otherwise a third of the deadline */
constexpr int PROBES_PER_SILENCE = 3;    /* A site also probes all others whenever its status changes. */
constexpr double UNREACHED_PROBE_S =
    1.0;                               /* A voting site tries an address that does not answer, or a name, this often. */
constexpr double PARDON_S = 3.0;       /* A site that finds no quorum for this long drops its suspicions. */
constexpr double LEADER_GRACE_S = 3.0; /* Members learn within this time that their leader has given up. */
constexpr int OUTAGES_SUSPECT = 2;     /* A site that is lost this often between two meetings is suspected. */
constexpr int FAILURES_SUSPECT = 2;    /* After so many failed exchanges without a known cause, a site guesses one. */
constexpr int LATE_DEADLINES = 2;      /* A site that has not left a broken generation after these is suspected. */
constexpr int BACK_OFF_MOST = 8;       /* deadlines between two admissions of a site that keeps failing */

/* Why two sites cannot be in one generation. */
struct broken_link {
    enum { LINK_WORKS, LINK_UNREACHABLE, LINK_SUSPECTED } kind;
    int from, to; /* `from` does not reach `to`, or suspects it */
    enum suspicion suspicion;
};

/* What this site knows about one site. Its own entry has its own status. */
struct peer {
    uint64_t incarnation; /* 0 until a message has come */
    char address[ADDRESS_BYTES];
    struct site_status status;
    uint64_t invited_ballot; /* the ballot of this site that it has counted as a leader, or 0 */
    double first_heard_s;    /* since when its messages have come without a gap */
    double heard_s;          /* when its latest message came */
    double answered_s;       /* when it last answered a probe at `address` */
    double in_step_s;        /* while this site votes: when it was last not in a generation that others have left */
    double lost_s;           /* when this site last stopped reaching it */
    int outages;             /* how often it was lost since this site's latest meeting */
    int admissions;          /* how often it has entered this site's generations since it last trained in one */

    /* The process that is a member of this site's generation, and its ballot. */
    uint64_t member_incarnation, member_ballot;
    bool has_entered; /* its status has shown this generation */

    struct broken_link exclusion; /* the latest reason for which it was no member */
    bool is_reported;             /* by election_report_left_out() */
};

struct election {
    /* These do not change. */
    const struct election_request *request;
    unsigned char token[AUTH_TOKEN_BYTES];
    struct message blank; /* from message_init() */
    double opened_s;
    struct monitor *monitor;
    int alarm; /* an eventfd that is readable once the present generation is broken */

    pthread_mutex_t lock;   /* guards all the rest */
    pthread_cond_t changed; /* the site has entered a generation, is refused, or the alarm has rung */
    double now_s;
    struct peer peer[JOB_SITES_MOST];
    struct site_status *own;      /* in peer[] */
    struct site_status published; /* `own` when its version last rose */
    double had_quorum_s;          /* when the site last found a quorum to vote for */
    site_set guessed;             /* the sites that only peers_guess_culprit() has made suspect */
    bool sits_out;                /* it has guessed that this site itself is the cause */

    /* The present generation, or the previous one while the site votes. */
    site_set members;
    double entered_s;
    double broken_s;   /* when the alarm rang, or INFINITY */
    bool is_connected; /* see election_note_connected() */
    bool admits;       /* this leader ends it on purpose */
    int listener;      /* the leader's socket for the control channel until election_await() takes it, or -1 */

    /* Facts for messages. */
    char refusal[768];                 /* why this site must leave, or empty */
    struct difference stranger;        /* of the latest site that this one has refused */
    char nat_host[ADDRESS_HOST_BYTES]; /* where the others see this site's probes come from, if that is not this host */
    char twin_address[ADDRESS_BYTES];  /* of another process with this site's number */
    double twin_first_s, twin_heard_s;
};

static inline bool is_member(const struct site_status *status)
{
    return status->generation != 0;
}

/* ---- monitor.c; the caller of these three does not need the lock ---- */

/* Start the thread. The monitor owns `listener`, even after a failure. Call monitor_stop() in either case. */
enum status monitor_start(struct election *election, int listener);
void monitor_wake(const struct monitor *monitor); /* makes the thread call voting_decide() at once */
void monitor_stop(struct monitor *monitor);       /* accepts NULL */

/* ---- peers.c ---- */

/* Take a message of this job. `probed` is the address at which it came as an answer, or NULL if it is a probe. */
void peers_hear(struct election *election, const struct message *message, const char *probed);
/* A site of another job has answered at this address. */
void peers_hear_refusal(struct election *election, const struct greeting *answer, const char *probed,
                        const struct difference *difference);
/* Nothing of this job listens at this address. */
void peers_lose_address(struct election *election, const char *address);
/* Give up the sites that have been silent for too long. */
void peers_expire(struct election *election);
/* Return the site that answers probes at this address, or -1. */
int peers_reached_at(const struct election *election, const char *address);
/* Return this site and those from which a message has come recently. */
site_set peers_heard(const struct election *election);
void peers_guess_culprit(struct election *election, int failures); /* see election_blame_exchange() */
/* Withdraw that guess about this site itself, if a later leader has failed too. */
void peers_end_sitting_out(struct election *election);
/* Drop all suspicions. */
void peers_pardon(struct election *election);
/* Return the first link between `site` and one of `others` that does not work, according to their statuses. */
struct broken_link peers_find_broken_link(const struct election *election, int site, site_set others);
void peers_graph(const struct election *election, struct site_graph *graph);

/* ---- voting.c ---- */

/* Bring the site's status up to date with all that it has heard. This can enter a generation, or ring the alarm. */
void voting_decide(struct election *election);
void voting_leave(struct election *election);
bool voting_admits_joiner(const struct election *election);
/* Return the members of a generation that runs without this site, or the empty set. */
site_set voting_other_generation(const struct election *election, bool needs_progress);

/* ---- explain.c ---- */

/* Update each site's `exclusion`. */
void explain_note_exclusions(struct election *election);
const char *explain_wait(const struct election *election, struct text *text);
void explain_left_out(struct election *election, struct text *text);

#endif
