/* progress.h - prints lines on stderr while a slow computation runs, so that it does not seem to hang.
 *
 * Every line begins with "chorale: progress: ". A thread prints the first after three seconds, and later ones at
 * growing intervals of up to a minute. A process has one computation at a time, which its main thread begins and ends. */
#ifndef CHORALE_CLI_PROGRESS_H
#define CHORALE_CLI_PROGRESS_H

#include "sim/sim.h"

enum progress_kind {
    PROGRESS_STEADY,  /* The work advances evenly, so the remaining time is printed too. */
    PROGRESS_REUSING, /* Later work reuses earlier results, so the time so far says little about the rest. */
    PROGRESS_FORKED   /* Child processes do the work. */
};

/* The printf-style text names the computation. If no thread can be started, nothing is printed. */
void progress_begin(enum progress_kind kind, const char *format, ...) __attribute__((format(printf, 2, 3)));
void progress_rename(const char *format, ...) __attribute__((format(printf, 1, 2)));
void progress_end(void);

/* Print an estimate at once, if one exchange of `items` messages or segments takes long. It is printed only once. */
void progress_estimate(double items, const char *unit, double items_per_s);
/* Return the callbacks through which the simulator reports its progress. */
struct sim_progress progress_of_simulator(void);

#endif
