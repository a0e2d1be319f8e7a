/* inject.h - the entries of --inject, as in --inject=straggler=2:1.5,vary=0.1. comm/transport/inject.h applies them to real runs,
 * and sim/ to simulated ones.
 *
 * Real and simulated runs:
 *   straggler=RANK:FACTOR       This worker's passes take FACTOR times as long. A real run also slows its sends, and
 *                               assumes 10 us and 1 GB/s without delay= and bandwidth=. A simulation does not.
 *   vary=SHARE                  Each worker's pass takes longer by a uniformly random share of up to SHARE.
 * Real runs only:
 *   delay=TIME[@FROM-TO]        Delay each message (microseconds, or with a unit such as 2ms).
 *   jitter=TIME[@FROM-TO]       Add a uniformly random delay of up to TIME.
 *   bandwidth=RATE[@FROM-TO]    Limit each link to this rate (100MB/s, 1Gbit/s).
 *   node-bandwidth=RATE         Limit the traffic into and out of each node to this rate (comm/transport/node_links.h).
 *   die=RANK@STEP[:kill|stop|exit0]  Raise SIGKILL (default) or SIGSTOP, or exit with 0.
 *                               STEP counts training steps or benchmark calls from 0.
 * Simulated runs only:
 *   die=RANK@TIME               The worker dies at this simulated time, which needs a unit: die=3@20s.
 *   join=RANK@TIME              A dead worker returns.
 *   restart=TIME:STEPS          A restart takes TIME, and a checkpoint is written every STEPS steps. Only methods with
 *                               fixed partners restart after a death (sim/clock.h).
 *   report=TIME                 The matchmaker of an asynchronous method hears of the end of each pass and meeting after
 *                               a uniformly random time of up to TIME (default 200us). With 0, equal workers tie.
 *
 * straggler=, die= and join= may be repeated. @FROM-TO restricts an entry to one direction of one link, and the last
 * matching entry wins. drop= is refused, because a lost message would deadlock any schedule. */
#ifndef CHORALE_BASE_INJECT_H
#define CHORALE_BASE_INJECT_H

#include <stdint.h>

#include "base/status.h"
#include "base/text.h"

enum { INJECT_MOST = 64, INJECT_EVERY = -1 };

enum inject_kind { INJECT_DELAY, INJECT_JITTER, INJECT_BANDWIDTH };

struct inject_rule {
    enum inject_kind kind;
    double value; /* seconds for delay and jitter; bytes per second for bandwidth */
    int from, to; /* ranks of sender and receiver; both are INJECT_EVERY for all links */
};

struct inject_straggler {
    int rank;
    double factor;
};

/* The death of a real process. */
struct inject_crash {
    int rank;
    uint64_t step;
    enum inject_death { INJECT_KILL, INJECT_STOP, INJECT_EXIT } how;
};

/* A death or a join at a simulated time. */
struct inject_event {
    int rank;
    bool joins;
    double time_s;
};

/* A parsed --inject option. All zero means no injection. */
struct inject {
    int rules, stragglers, crashes, events;
    struct inject_rule rule[INJECT_MOST];
    struct inject_straggler straggler[INJECT_MOST];
    struct inject_crash crash[INJECT_MOST];
    struct inject_event event[INJECT_MOST]; /* sorted by time; a worker's events alternate, and begin with a death */
    double vary;
    double node_bandwidth; /* bytes per second; 0 = unlimited */
    double restart_s;
    uint64_t checkpoint_steps; /* 0 without restart= */
    bool has_report;
    double report_s;

    /* The state of a real process. */
    uint64_t calls; /* number of calls that `chorale bench` has made; serves as the step number for die= */
    bool restarted; /* the process replaces a dead one, so it ignores die= */
};

/* Parse --inject. Returns STATUS_USAGE for malformed or contradictory entries, and STATUS_REFUSED for drop=. */
enum status inject_parse(const char *text, struct inject *inject);
/* Append the settings to `text` in the syntax of --inject. Appends nothing if no fault is configured. */
void inject_describe(const struct inject *inject, struct text *text);

/* Both checks return STATUS_USAGE if a rank is out of range, or if an entry needs the other kind of run. */
enum status inject_check_real(const struct inject *inject, int workers);
enum status inject_check_simulated(const struct inject *inject, int workers); /* accepts NULL */

/* Returns true if only messages between nodes are impaired, so that shared memory within a node can stay on. */
bool inject_spares_nodes(const struct inject *inject);

/* The remaining functions are pure, and return the same bits on every machine. */

/* Return the factor (at least 1) by which straggler= and vary= lengthen a worker's pass. `inject` may be NULL. */
double inject_pass_factor(const struct inject *inject, uint64_t seed, int rank, uint64_t step);
double inject_report_s(const struct inject *inject); /* report= or its default; `inject` may be NULL */
/* Return delay plus jitter in seconds for message `number` (from 0) on a link. */
double inject_lateness(const struct inject *inject, uint64_t seed, int from, int to, uint64_t number);
double inject_seconds_per_byte(const struct inject *inject, int from, int to);

#endif
