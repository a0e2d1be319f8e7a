/* ledger.h - one worker's replica of the log of a fault-tolerant run, which lets the run outlive any worker.
 *
 * docs/site-protocol.md describes the protocol. The leader's matchmaker writes its decisions as records of one log, the
 * journal (journal.h). Every worker has a prefix of it, which includes all that this worker has done. Applying the records
 * gives a list of meetings (algos/plan/meetings.h), which has each worker's position in the training method.
 *
 * An exchange ("meeting") is a two-phase commit. After the proposal, its members exchange their vectors, and keep the
 * former values. The commit follows once all have reported, and no member uses those vectors before.
 *
 * After a failure, the job's next generation adopts the most up-to-date replica. If that has the commit, all members have
 * the result. Otherwise no survivor has used it, and all restore their former values. Each survivor then performs the passes
 * and acts that it has missed, and rank 0 starts a new matchmaker. A worker that is missing, or whose replica has diverged,
 * is marked as failed. It is not "alive" until it has joined by copying the vectors of a living worker.
 *
 * A ledger also keeps the lines of meetings.txt that might not be on disk yet, and the rows since the last pause.
 * Each worker receives about 180 bytes for every pass of every worker. All hosts must have the same byte order.
 *
 * After STATUS_NO_MEMORY, a record may be only half applied. The ledger must then be destroyed, and never regroup.
 *
 * Threads: one at a time may use a ledger. Meanwhile, any other may call the functions that say so. */
#ifndef CHORALE_COMM_LIVE_LEDGER_H
#define CHORALE_COMM_LIVE_LEDGER_H

#include "comm/live/matchmaker.h"
#include "comm/live/star.h"

struct ledger;

struct ledger_request {
    int workers, self;     /* the number of workers in the list, and this worker's number */
    bool has_results;      /* keep the lines and the rows */
    size_t metadata_bytes; /* see ledger_metadata() */
};

enum status ledger_create(const struct ledger_request *request, struct ledger **ledger);
void ledger_destroy(struct ledger *ledger); /* accepts NULL */

/* Begin a run, because this worker has a model and no other has a run. `start` is new, or from meetings_continue(), and
 * the ledger takes ownership of it. `mark` is the end of its log. The others may begin with equal values, or join. */
void ledger_begin(struct ledger *ledger, struct meetings *start, struct meetings_log_mark mark, const void *metadata);
/* Right after ledger_begin(), make this log differ from all others. Then no other worker has a prefix of it, not even one
 * that has begun an earlier run, and so all must join. */
void ledger_make_unique(struct ledger *ledger, uint64_t random);
/* Right after ledger_begin(), set the note that ledger_note() gives for this worker until its first report. */
void ledger_set_first_note(struct ledger *ledger, const unsigned char note[MATCHMAKER_NOTE_BYTES]);
/* Return 0 if this worker has no model of a run. Otherwise the number rises with each generation that it takes part in. */
uint64_t ledger_epoch(const struct ledger *ledger);
/* A caller that numbers its generations itself sets that number after ledger_begin() and ledger_regroup(). */
void ledger_set_epoch(struct ledger *ledger, uint64_t epoch);
/* The length of the log in bytes. Of two replicas with the same epoch, the longer one is more up to date. */
uint64_t ledger_position(const struct ledger *ledger);

/* ---- the beginning of a generation, in this order ---- */

/* Collective. Agree on the log, and mark the other workers as failed. `plan` must be tolerant, and outlive the generation.
 * If *undoes is set, the caller must restore the vectors of its latest meeting at once. That can be so even after a
 * failure. Returns STATUS_MISMATCH if no worker has a model. */
enum status ledger_regroup(struct ledger *ledger, struct job *job, const struct method_plan *plan, bool *undoes);
/* On rank 0: open the log at this mark, and let the ledger write all later lines to it. The log is borrowed. */
struct meetings_log_mark ledger_log_mark(const struct ledger *ledger);
enum status ledger_write_to(struct ledger *ledger, struct meetings_log *log);
/* Follow the matchmaker at the hub of `star`. Rank 0 gets that new matchmaker, and must run it. `deadline` is the time
 * in seconds for one message. */
enum status ledger_connect(struct ledger *ledger, const struct star *star, uint64_t seed, double deadline,
                           struct matchmaker **matchmaker);
/* Stop using the star and the log. Destroy the matchmaker first. */
void ledger_disconnect(struct ledger *ledger);

/* ---- following the matchmaker ---- */

/* Read what has arrived, without a wait. Returns STATUS_PEER_LOST if the connection has ended. */
enum status ledger_receive(struct ledger *ledger);
/* Take this worker's next order. Returns false if none has arrived. A meeting or join names its members and its source
 * by their ranks in this generation, and is valid until the next call of ledger_receive(). */
bool ledger_next(struct ledger *ledger, struct matchmaker_order *order);
/* Return the pass or acts that ledger_next() has just given, because they were not performed. */
void ledger_put_back(struct ledger *ledger);
/* Any thread may call this. The report of a pass is sent again in the next generation if it gets lost, and is dropped if
 * this worker is marked as failed. ledger_receive() finds a broken connection. */
void ledger_report(struct ledger *ledger, struct matchmaker_report report);

/* ---- queries ---- */

const struct meetings *ledger_list(const struct ledger *ledger); /* without old entries; NULL until the run is known */
bool ledger_is_alive(const struct ledger *ledger);
bool ledger_may_undo(const struct ledger *ledger);       /* this worker's latest meeting is not committed yet */
uint64_t ledger_next_batch(const struct ledger *ledger); /* that of the next pass that ledger_next() will give */
double ledger_time_s(const struct ledger *ledger);
uint64_t ledger_final_bytes(const struct ledger *ledger); /* that all workers have sent in the final acts */
/* Returns true from the proposal of a meeting or join with this worker, also as a source, until its commit or abort. */
bool ledger_is_exchanging(const struct ledger *ledger);
/* Return the `loss` in a worker's latest report of a pass, or 0 if it has sent none since its last join. */
double ledger_reported_loss(const struct ledger *ledger, int worker);
/* Copy the note of a worker's latest reported pass. Returns false if it has sent none since its last join.
 * Any thread may call this. */
bool ledger_note(struct ledger *ledger, int worker, unsigned char note[MATCHMAKER_NOTE_BYTES]);
/* Like matchmaker_take_row(). Each generation gives the rows from ledger_settled() on. Any thread may call this. */
bool ledger_take_row(struct ledger *ledger, struct matchmaker_row *row);

/* A pause is settled once the next pass or the final acts are in the list. Until then, a failure makes the run repeat
 * it. Return the steps before the latest settled pause, or before the beginning. */
uint64_t ledger_settled(const struct ledger *ledger);
/* The metadata holds the caller's facts at such a point. All workers must set equal values in each pause. */
const void *ledger_metadata(const struct ledger *ledger);
void ledger_set_metadata(struct ledger *ledger, const void *metadata);

struct ledger_change {
    uint64_t passes; /* of all workers, before the change */
    double time_s;
    int worker;
    int living; /* after the change */
    bool joins;
};
constexpr int LEDGER_CHANGES = 256;
/* Any thread may call these. The changes are numbered from 0, and only the last LEDGER_CHANGES are known. */
uint64_t ledger_changes(struct ledger *ledger);
struct ledger_change ledger_change(struct ledger *ledger, uint64_t number);
/* Return the passes per second of the whole run, divided by those before the first change, or NAN if that was early. */
double ledger_throughput_kept(const struct ledger *ledger);

#endif
