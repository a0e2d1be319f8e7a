/* election.h - decides which sites form the next generation of a job, and which of them leads it.
 *
 * docs/site-protocol.md describes the states, the messages and the timeouts. Each site has a monitor thread that keeps
 * probing all other sites, so the sites know which links work. A generation is a majority in which all links work.
 *
 *   election.c   the calls below
 *   monitor.c    the monitor thread: sends probes, and answers those of the other sites
 *   lookup.c     resolves the names of peers without blocking that thread
 *   message.c    the format of a probe and its answer
 *   peers.c      what this site has learned about the others, and whom it suspects
 *   voting.c     turns that knowledge into votes and generations
 *   clique.c     finds the largest majority in which all links work
 *   explain.c    tells the user what a site is waiting for
 *
 * Times are in seconds. One thread at a time may call these functions. */
#ifndef CHORALE_COMM_ELECTION_ELECTION_H
#define CHORALE_COMM_ELECTION_ELECTION_H

#include "base/text.h"
#include "comm/bootstrap/job.h"
#include "comm/election/site_set.h"

constexpr int ELECTION_SETTINGS = 5;

/* All sites of a job must have the same value. */
struct election_setting {
    const char *name; /* completes "the site has another ..." */
    const char *value;
    const char *cure;
};

/* The request and all that it points to must outlive the election. */
struct election_request {
    int site, sites;
    int primary;             /* of two equal parts of the job, the one with this site is the majority */
    const char *host;        /* this site listens here, */
    int port;                /* on JOB_PORT_COUNT ports from this one on */
    const char *const *peer; /* "HOST:PORT" */
    int peers;
    const char *secret;
    const char *release; /* of chorale */
    struct election_setting setting[ELECTION_SETTINGS];
    double deadline;
    const atomic_bool *stops; /* once any thread sets this, the present generation's waits end with an error */
};

struct election;

/* Listen, and start the monitor thread. Returns STATUS_UNAVAILABLE if one of the ports is taken. */
enum status election_open(const struct election_request *request, struct election **election);
void election_close(struct election *election); /* accepts NULL */

/* ---- forming a generation ---- */

/* Leave the present generation, whose job the caller must have destroyed, and begin to vote. `freshness` is 0 if this
 * process has never had a model of the job. Otherwise it ranks the site: a higher number means a newer model. */
void election_begin(struct election *election, uint64_t freshness);
/* Wait until this site is a member of a new generation. The caller must then pass *generation to job_join(), which
 * takes ownership of its listener. Returns STATUS_AGAIN after `seconds`, and STATUS_REFUSED if this site does not belong
 * to the job. */
enum status election_await(struct election *election, double seconds, struct job_generation *generation);
/* Returns true if a job runs without this site, and nothing is known that would keep it from admitting the site. */
bool election_is_welcome(struct election *election);
/* Append what the site is waiting for, in words that follow "waits for", and return the cure. */
const char *election_explain_wait(struct election *election, struct text *text);

/* ---- what happens in a generation ---- */

/* job_join() has succeeded, so the job's control channel finds lost members from now on. */
void election_note_connected(struct election *election);
/* A meeting of this site was committed. `training` has the members that hold the job's model. */
void election_note_progress(struct election *election, site_set training);
/* A connection to this port of the leader, begun at `began_s` of clock_seconds(), has failed. This waits up to 3 s to see
 * whether the leader has merely given the generation up. */
void election_blame_leader(struct election *election, enum job_port port, double began_s);
/* The transport carries no data between this site and these. */
void election_blame_links(struct election *election, site_set sites);
/* So many generations have failed since this site's latest meeting, although all members were connected. */
void election_blame_exchange(struct election *election, int failures);
/* Returns true on the leader if it should end the generation, so that the next one can admit a waiting site. */
bool election_admits_joiner(struct election *election);
/* Append a sentence about each site that a broken link keeps out of the job, unless an earlier call has named it. */
void election_report_left_out(struct election *election, struct text *text);

/* Return the time after which a site that answers no probe counts as unreachable. */
double election_silence_s(double deadline);

#endif
