/* matching.h - the event loop that decides who meets whom, and so writes a list of meetings (meetings.h).
 *
 * The simulator and the matchmaker of a live run both use it. The simulator knows when a pass or a transfer ends as soon
 * as it begins. Real workers report the end later. The loop sees no vector and reads no clock. Times are in seconds.
 * One thread at a time may use it. */
#ifndef CHORALE_ALGOS_MATCHING_H
#define CHORALE_ALGOS_MATCHING_H

#include "algos/plan/meetings.h"
#include "base/inject.h"

/* Both functions advance *end_s from the start of the list's newest entry to its end. */
struct matching_times {
    enum status (*pass)(void *context, const struct meetings_entry *entry, double *end_s);
    /* A meeting or a join. The members average `means` vectors, and those that are behind receive `copies` vectors. */
    enum status (*transfer)(void *context, struct meetings_entry *entry, int means, int copies, double *end_s);
};

/* Everything is borrowed, and must outlive the loop. */
struct matching_request {
    const struct method_plan *plan;
    struct meetings *list; /* the loop continues it */
    uint64_t seed;
    const struct inject *inject; /* deaths and joins; may be NULL, and must be NULL without `times` */
    /* NULL for real workers, whose times come from matching_report(). One thread of such a worker computes, so its updates and
     * sums wait for the end of its pass. */
    const struct matching_times *times;
    double report_s; /* with `times`: each end of a pass or meeting is heard of after a random time of up to this */
    void (*runs_out)(void *context, double now_s); /* a worker is ready for a pass, but the run has none left for it */
    /* Real workers under a tolerant plan need this. It announces a meeting or join, which enters the list only with the
     * report of its last member. The entry has its members, and a join also has its source. */
    enum status (*propose)(void *context, const struct meetings_entry *entry);
    void *context;
};

struct matching;

enum status matching_create(const struct matching_request *request, struct matching **loop);
void matching_destroy(struct matching *loop); /* accepts NULL */

/* A loop that takes over the list of real workers learns this first: the worker has not reported its latest pass. */
void matching_expect_pass(struct matching *loop, int rank);
/* Let a dead real worker join as a copy of the most advanced living one, when that is ready for a pass. */
void matching_admit(struct matching *loop, int rank);

/* Let all workers go on, but withhold further passes once the list has `passes`. Call this first, and after a pause. */
enum status matching_allow(struct matching *loop, uint64_t passes);
/* Lower that limit. */
void matching_withhold(struct matching *loop, uint64_t passes);
/* Begin the final acts, or go on with them. Nothing may be in flight. */
enum status matching_finish(struct matching *loop);

/* Add the entries that begin up to `until_s`, which may be INFINITY. Returns STATUS_INTERNAL if the gathering chooses a
 * worker that cannot come. */
enum status matching_run(struct matching *loop, double until_s);
/* A real worker has ended its pass, or its part in a meeting or join (ENTRY_MEETING). `now_s` must not fall. Returns
 * STATUS_FORMAT if the worker has no such entry in flight. */
enum status matching_report(struct matching *loop, int rank, enum entry_kind kind, double now_s);

struct matching_state {
    int unreported;  /* the reports that real workers still owe */
    bool withholds;  /* a worker is ready for a pass beyond the limit */
    double gather_s; /* the time at which the gathering wants to be asked again, or INFINITY */
    uint64_t events;
};
const struct matching_state *matching_state(const struct matching *loop);

/* Returns true if a living worker has steps left. */
bool matching_has_work(const struct matching *loop);
/* Return the time at which the last entry ends. Nothing may be unreported. */
double matching_idle_s(const struct matching *loop);
/* Fail because work is left, although nothing is in flight and the gathering forms no meeting. */
enum status matching_stuck(const struct matching *loop);

#endif
