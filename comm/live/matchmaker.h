/* matchmaker.h - decides who meets whom in a live run, from the reports of real workers. It sees no vector.
 *
 * It drives the simulator's loop (algos/plan/matching.h), sends each new entry to its members, and writes the entries to
 * a log. Its memory does not grow with the length of the run. Its clock counts seconds, and stands still in a pause.
 * Under a tolerant plan it sends a journal instead, and ledger.h creates it and has the log and the rows.
 *
 * The matchmaker does not time a worker out. The control channel finds dead workers, and each worker watches its own
 * passes. While matchmaker_run() or matchmaker_finish() runs, other threads may call only matchmaker_take_row() and
 * matchmaker_stop(). */
#ifndef CHORALE_COMM_LIVE_MATCHMAKER_H
#define CHORALE_COMM_LIVE_MATCHMAKER_H

#include "comm/live/matchmaker_rows.h"
#include "comm/live/meetings_log.h"

/* Everything is borrowed, and must outlive the matchmaker. */
struct matchmaker_request {
    const struct method_plan *plan;
    struct meetings *list; /* new, or from meetings_continue(); its entries are forgotten once they are in the log */
    struct meetings_log *log;
    uint64_t seed;
    const int *socket; /* of each worker (live/star.h); under a tolerant plan, -1 for a missing one */
    double deadline;   /* for one message */
    /* Only for a tolerant plan. A dead worker that has a socket joins. */
    const bool *passing; /* one flag per worker: its latest pass has not been reported; is read only at creation */
    bool odd_marks;      /* the journal has had an odd number of marks */
    size_t mark_bytes;   /* the least distance between two marks */
};

struct matchmaker;

enum status matchmaker_create(const struct matchmaker_request *request, struct matchmaker **maker);
void matchmaker_destroy(struct matchmaker *maker); /* accepts NULL */

/* Lead the workers to a pause after `steps` steps, or after the next step if one of them reports SIGTERM. The log and
 * the rows are then complete up to the pause. Returns STATUS_PEER_LOST if a worker's connection ends, and
 * STATUS_INTERNAL if the gathering fails. After an error, only matchmaker_destroy() is allowed. */
enum status matchmaker_run(struct matchmaker *maker, uint64_t steps);
/* After the last step, lead the workers through the method's final acts to a last pause, and end the log. */
enum status matchmaker_finish(struct matchmaker *maker);
/* Let those two functions return STATUS_INTERRUPTED within 0.1 s. */
void matchmaker_stop(struct matchmaker *maker);

/* Get the next step's row, if it is complete. The run's last step ends when a worker finds no pass left. */
bool matchmaker_take_row(struct matchmaker *maker, struct matchmaker_row *row);
double matchmaker_time_s(const struct matchmaker *maker);

#endif
