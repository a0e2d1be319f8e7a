/* progression.h - the only interpreter of schedules: a pure state machine for one worker in one collective.
 *
 * The caller asks for segments to start and reports their completion. The executor, the simulator and the verifier are
 * such callers. A progression enforces rules 1-3 and 5 of schedule.h. It touches no data and is not thread-safe.
 *
 * Every op is cut into segments, counted from the start of its range. Dependencies are tracked per segment, which
 * pipelines consecutive rounds. Each segment yields these actions:
 *
 *   SEND         ACTION_SEND is complete when src may be overwritten.
 *   RECV         ACTION_POST is complete when the data is in dst. It starts only after conflicting ops.
 *   RECV_REDUCE  ACTION_POST receives into a buffer of the caller, so it may start early. ACTION_REDUCE follows.
 *   local ops    ACTION_LOCAL is complete when dst is computed.
 *
 * Segments are numbered from 0 per (peer, lane, direction) and start in that order. Sender and receiver compute the
 * same `sequence` number, and transports match segments by it.
 */
#ifndef CHORALE_ALGOS_PROGRESSION_H
#define CHORALE_ALGOS_PROGRESSION_H

#include "algos/schedule.h"

struct progression;

/* The lookahead of real and simulated workers. It must be the same for both, because it changes the times of schedules
 * whose workers have many peers. */
constexpr int PROGRESSION_LOOKAHEAD = 64;
constexpr int PROGRESSION_WINDOW_MOST = 1024;

struct progression_params {
    size_t count;       /* elements of the vector */
    size_t segment;     /* maximum elements per segment (the unit of pipelining), >= 1 */
    uint32_t window;    /* maximum outstanding receives per (peer, lane), 1 to PROGRESSION_WINDOW_MOST */
    uint32_t lookahead; /* minimum number of pending ops to keep queued, by reading ahead into later rounds */
    bool aliased;       /* in place: input and output are the same buffer */
    uint64_t disorder;  /* seed for starting ready segments in random order; 0 starts the oldest first */
    /* For messages: each worker's rank in the job, or NULL if they are the same. It must outlive the progression. */
    const int *job_ranks;
};

/* A progression reports the planes of shape.links as scratch. comm/engine/slices.h moves them to STORAGE_LINKS. */
enum storage { STORAGE_INPUT, STORAGE_VECTOR, STORAGE_SCRATCH, STORAGE_LINKS };

/* A range of elements in the input, the output or scratch. The k-th scratch vector starts at k * params.count,
 * with that count rounded up to whole pages if the shape has any. */
struct span {
    enum storage storage;
    size_t offset, count;
};

enum action_kind { ACTION_SEND, ACTION_POST, ACTION_REDUCE, ACTION_LOCAL };

/* One segment for the caller to execute and then pass to progression_complete(). */
struct action {
    enum action_kind kind;
    struct op op;
    struct span src;     /* the data to send, or the source of a local REDUCE or COPY */
    struct span dst;     /* the destination of a receive, reduction or local op */
    struct span operand; /* the old value of `dst`; it lies in the input buffer if `dst` is still unwritten */
    uint64_t sequence;   /* matches a sent segment with its receive, like an MPI tag; unused for ACTION_LOCAL */
    uint32_t slot;       /* private */
    uint32_t segment;    /* index of the segment in its op */
    bool first;          /* This segment starts a message; ops joined by OP_MORE are one message. */
};

/* `shape` must outlive the progression. Free with progression_destroy(). */
enum status progression_create(const struct shape *shape, int rank, const struct progression_params *params,
                               struct progression **progression);
void progression_destroy(struct progression *progression); /* accepts NULL */

/* Rewind, to run the same collective again without allocating. */
void progression_restart(struct progression *progression);

/* Store the next segment to start in *action. Returns STATUS_AGAIN if none is ready, or if all are done. Returns
 * STATUS_FORMAT for a malformed op, which progression_flaw() then describes. */
enum status progression_next(struct progression *progression, struct action *action);

enum flaw_kind { FLAW_NONE, FLAW_BAD_OP, FLAW_SCRATCH, FLAW_WAIT };

/* A flaw describes a malformed op. */
struct flaw {
    enum flaw_kind kind;
    unsigned round, lane;
    const char *why; /* a static text */
};

/* The kind is FLAW_NONE unless progression_next() has met a malformed op. */
struct flaw progression_flaw(const struct progression *progression);

/* Report that an action has finished. Actions may finish in any order. */
void progression_complete(struct progression *progression, const struct action *action);

/* True if all ops of all rounds are complete. */
bool progression_finished(const struct progression *progression);

/* The maximum number of segments that one op can have in flight. A larger window raises this for receives. */
constexpr int PROGRESSION_OUTSTANDING = 64;

/* Append a description of up to `limit` incomplete ops, for timeout messages. */
void progression_describe(const struct progression *progression, size_t limit, struct text *text);

/* Return the oldest incomplete op, or NULL. The pointer is valid until the next progression_*() call. */
const struct op *progression_oldest(const struct progression *progression);

#endif
