/* links.h - measures the link between each pair of hosts, and finds the slow and the unreachable ones.
 *
 * The first workers of two hosts play ping-pong, as osu_latency does. The latency is half of the shortest round trip of
 * 8 bytes. The bandwidth is 1 MiB over half of the shortest round trip of 1 MiB. The pairs of a round run at the same
 * time, and each host is in one pair at most. */
#ifndef CHORALE_CLI_DOCTOR_LINKS_H
#define CHORALE_CLI_DOCTOR_LINKS_H

#include "algos/layout.h"
#include "base/memory.h"

struct job;
struct transport;

enum link_state {
    LINK_UNTESTED,
    LINK_WORKS,
    LINK_SILENT, /* no message returns */
    LINK_STALLS, /* only small messages return */
    LINK_GARBLES
};

struct link_speed {
    double latency;   /* seconds */
    double bandwidth; /* bytes per second */
    bool at_least;    /* The latency hides the rate, so `bandwidth` is only a lower bound. */
};

struct host_link {
    enum link_state state;
    bool slow; /* set by links_judge(), and only between hosts that are not slow */
    struct link_speed speed;
    double vector_s; /* calibrate's shortest time for its vector */
};

/* Set by links_judge(). */
struct link_host {
    int tested, working;    /* numbers of links */
    struct link_speed best; /* of the working links */
    bool slow, unreachable;
};

struct links {
    int hosts;
    double slow_share, margin; /* see links_judge(); links_create() sets 0.6 and 20 us */
    int slow;                  /* the number of slow hosts and links, set by links_judge() */
    struct host_link *link;    /* use links_between() */
    struct link_host *host;
    struct link_speed usual_best, usual; /* the medians over the hosts' best links, and over all links */
    char failure[200];                   /* the error of the first link that failed */
    struct region memory;                /* Release it after the transport, which can have transfers pending. */
};

/* ---- links_judge.c: no clock and no network ---- */

enum status links_create(int hosts, struct links *links);
struct host_link *links_between(const struct links *links, int one, int other);
/* Each pair meets in one of links_rounds() rounds. A host that sits a round out is its own partner. */
int links_rounds(int hosts);
int links_partner(int hosts, int round, int host);
int links_first_worker(const struct layout *layout, int host);

/* Return the lower latency with the higher bandwidth. */
struct link_speed links_best(struct link_speed one, struct link_speed other);
/* A speed is late if it has over three times the usual latency, and `margin` seconds more. */
bool links_is_late(const struct links *links, struct link_speed speed, struct link_speed usual);
/* A speed is narrow if it has less than `slow_share` of the usual bandwidth. A lower bound is never narrow, but
 * it can show that another speed is. */
bool links_is_narrow(const struct links *links, struct link_speed speed, struct link_speed usual);
/* A speed is slow if it is late or narrow.
 * A host is slow if even its best link is slow beside `usual_best`. Other links are compared with `usual`.
 * A host is unreachable if all of its tested links failed, while a link between other hosts works. */
enum status links_judge(struct links *links);

/* ---- links_measure.c ---- */

/* Collective. The hosts are the job's nodes. A round trip may take a quarter of the job's deadline. After three rounds
 * with a failure, the remaining links stay untested. A failed link is no error of this function. Only rank 0's table is
 * filled. */
enum status links_measure(struct job *job, struct transport *transport, struct links *links);

#endif
