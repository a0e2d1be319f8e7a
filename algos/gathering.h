/* gathering.h - how a gathering is written. algos/gatherings/pair.c is a complete example.
 *
 * A gathering chooses the members of an exchange, from the times at which workers reach it. Such an exchange is a
 * meeting. A method's option can name a gathering in place of an allreduce algorithm or a graph.
 *
 *  1. A meeting works on whole vectors. Consecutive exchanges of a step form one meeting.
 *  2. A member has either come to the meeting, or is visited between two of its own acts.
 *  3. A worker is in one meeting at a time. Its acts wait until the meeting has released their vectors.
 *  4. A pass keeps the parameters that it began with, so a worker can meet during a pass.
 *
 * algos/plan/meetings.h defines the results down to the bits.
 */
#ifndef CHORALE_ALGOS_GATHERING_H
#define CHORALE_ALGOS_GATHERING_H

#include "base/option.h"

#define MEETING_ALLREDUCE "ring" /* the algorithm of every meeting's mean */

/* A method lists the styles under which its equations hold. */
enum gathering_style {
    GATHERS_ARRIVED = 1, /* all members have come to the meeting */
    GATHERS_VISITED = 2, /* a mean may include workers that are anywhere in their step */
    GATHERS_NEWEST = 4   /* one worker comes, and visits the worker with the highest round */
};

struct gathering_arrival {
    int rank;
    double at_s;
    double luck; /* a random number in [0, 1) that is fixed while the worker waits */
};

struct gathering_worker {
    bool alive;
    bool free;      /* it is alive and in no meeting */
    bool waits;     /* it is one of the arrivals */
    uint64_t round; /* see struct meetings_worker */
};

/* The input of a gathering. */
struct gathering_input {
    const struct option_values *options;
    const struct gathering_arrival *arrived; /* the free workers that wait for a meeting, the earliest first */
    const struct gathering_worker *worker;
    int arrivals, living, workers; /* each is at least 1 */
    double now_s;
    int quorum; /* the result of the gathering's quorum(); in a run that tolerates deaths, for the living workers */
};

enum attendance { ATTENDS_NOT, ATTENDS_ARRIVED, ATTENDS_VISITED };

struct gathering {
    const char *name;
    const char *summary; /* one line for `chorale list` */
    const char *source;
    const struct option *options; /* may be NULL */
    enum gathering_style style;
    /* Mark the members of one meeting that begins now, if any. attends[rank] starts as ATTENDS_NOT. This pure function is
     * called after all other events of a moment. It returns a later time at which to be called again, or 0. */
    double (*gather)(const struct gathering_input *now, enum attendance *attends);
    /* Return the least number of workers that must come to a meeting. NULL means 1. */
    int (*quorum)(const struct option_values *options, int workers);
};

/* The entries of catalogue.def, in file order. */
const struct gathering *const *catalogue_gatherings(size_t *count);
const struct gathering *gathering_find(const char *name); /* NULL for an unknown name */

#endif
