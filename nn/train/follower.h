/* follower.h - the thread with which a worker of a live run takes the matchmaker's orders (live.h).
 *
 * The follower performs the meetings, and hands every other entry to the main thread, which calls the functions below.
 * It takes no further order until the main thread releases it. Between follower_start() and follower_join(), only the
 * follower may use the communicator.
 *
 * The follower also watches the main thread. It ends the job if a computation takes longer than the job's deadline plus
 * a usual pass. That is the first pass of the fastest worker, or this worker's longest one.
 *
 * With --tolerate, the orders come from a ledger. The follower then also performs joins, and on rank 0 it ends the
 * generation when a restarted worker waits. */
#ifndef CHORALE_NN_TRAIN_FOLLOWER_H
#define CHORALE_NN_TRAIN_FOLLOWER_H

#include "comm/live/ledger.h"
#include "nn/train/undo.h"

struct follower;

/* Everything is borrowed. */
struct follower_request {
    const struct trainer *trainer;
    int socket;
    struct ledger *ledger; /* NULL without --tolerate */
    struct undo *undo;     /* NULL without a ledger, or without values to restore */
};
enum status follower_create(const struct follower_request *request, struct follower **follower);
void follower_destroy(struct follower *follower); /* accepts NULL; the thread must not run */

/* Follow the orders up to the next pause. The thread inherits the caller's floating-point mode. */
enum status follower_start(struct follower *follower);
/* Wait for a pass or for acts. Returns false at the pause, and if the follower has failed. */
bool follower_next(struct follower *follower, struct meetings_entry *entry);
/* Let the follower go on. Its meetings may change any vector then. Only GRADIENT waits for follower_end_pass(). */
void follower_release(struct follower *follower);
/* Report the end of a pass to the matchmaker. */
enum status follower_end_pass(struct follower *follower, const struct matchmaker_report *report);
/* Tell the watch that a computation begins or ends. Waits for images and injected delays are no computations. */
void follower_watch(struct follower *follower, bool computes);
/* End the thread, and return its error. Before the pause, this waits only for a meeting that has begun. */
enum status follower_join(struct follower *follower, struct matchmaker_pause *pause);

/* The thread must have ended. */
size_t follower_final_bytes(const struct follower *follower); /* sent in the method's final acts */
bool follower_has_joined(const struct follower *follower);    /* this worker has received all of a join */
bool follower_admits(const struct follower *follower);        /* it has failed only because a restarted worker waits */

#endif
