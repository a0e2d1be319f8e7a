/* calls.h - a communicator's state: teams (groups of ranks), running collectives, and messages that arrived too early.
 * Private to comm/. Callers must hold the communicator's lock. */
#ifndef CHORALE_COMM_CALLS_H
#define CHORALE_COMM_CALLS_H

#include <stdatomic.h>

#include "algos/interpreter/phases.h"
#include "comm/collective/comm.h"
#include "comm/collective/mail.h"
#include "comm/engine/host.h"

constexpr int EARLY_LISTS =
    64; /* hash buckets per team for early messages, keyed by the collective's sequence number */

/* A small message that arrived before its team or collective existed here. */
struct early {
    struct wire_header header;
    struct early *next;
    unsigned char payload[];
};

struct team {
    struct comm *comm;
    uint8_t id; /* 0 for the team of all workers */
    int rank, size;
    int *ranks;          /* each member's rank in the comm */
    int *job_ranks;      /* the same in the job, for messages */
    uint32_t next_epoch; /* sequence number of the next collective to start */
    struct early *early[EARLY_LISTS];
    TAILQ_HEAD(, collective) running; /* oldest first */
    struct team *next;
};

/* The counters behind comm_totals(). Only the holder of the lock writes them, but readers need no lock. */
struct totals {
    _Atomic uint64_t bytes_sent, infinite, nan, flushed;
};

/* The communicator state that executor.c needs to run collectives. */
struct calls {
    struct job *job; /* may be NULL */
    struct mail mail;
    struct host_engine host;
    struct device_link *link;               /* the other engine; NULL without a device */
    bool *cannot_map_us, *cannot_be_mapped; /* by rank: it cannot read our device memory, or we cannot read its */
    void (*note)(void *context, const char *line); /* may be NULL */
    void *context;
    unsigned window; /* of shared memory; a long network path can have a larger one */
    struct team *teams;
    int active;                 /* number of running collectives */
    int gated;                  /* those whose input is still being computed */
    struct early *early;        /* messages that set up a team, or belong to a team not yet created here */
    struct task_list transient; /* pending reductions that must copy their data before its buffer is reused */
    uint64_t mismatch_until;    /* deadline for the peer's reply to mismatch_report(), or 0 */
    char mismatch[512];         /* the error message if no reply arrives */
    struct totals totals;
};

/* The half of a vector that a relay sends or reduces. All fields count bytes. */
struct relay_half {
    size_t offset, bytes, done;
};

/* The state of relay.c. */
struct relay {
    bool possible;
    enum { RELAY_OFF, RELAY_ASKING, RELAY_ON } state;
    struct relay_half sent, reduced;
    size_t piece;         /* bytes per slot */
    struct task *task;    /* owns the buffer of the slots; NULL between runs */
    struct arena_ref ref; /* the location of that buffer */
};

struct collective {
    struct task_owner owner; /* must be first */
    struct team *team;
    struct calls *calls;
    struct mail *mail; /* shortcut to calls->mail */
    const struct shape *shape;
    char *name;
    struct work work;
    bool on_device, compressed;
    unsigned in_flight; /* see struct collective_request */
    bool held;          /* this run still waits for older collectives */
    bool gated;         /* its input is still being computed */
    /* Execution state for out-of-place ([0]) and in-place ([1]) runs, each created on first use. */
    struct slices *slices[2];
    size_t slice;        /* elements per slice */
    size_t lent_bytes;   /* of the scratch memory, if it is borrowed for each run (scratch.h) */
    uint64_t signature;  /* hash of the arguments that all workers must agree on */
    struct task **table; /* hash table that matches arriving messages to waiting sends and receives */
    size_t table_size, tabled;
    struct task_list offers;   /* outgoing shared-memory messages that are not acknowledged yet */
    struct task_list uncopied; /* outgoing messages that wait for a bounce buffer */
    uint64_t writes;           /* counts the started actions that may overwrite the source of an earlier send */
    struct task_list borrowed; /* pending reductions that will read directly from the sender's memory */
    struct phases phases;      /* receives from neighbours that the engine reads together; their tasks are in `table` */
    /* Workers that have no data for each other use WIRE_HELLO to check that they called the same collective. This
     * worker sends WIRE_HELLO to team rank r if greets[r] is set, and expects one from r if awaits[r] is set. */
    bool *greets, *awaits;
    int hellos;            /* number of WIRE_HELLO messages still expected */
    bool exchanges;        /* use the fast path in which two workers swap small vectors */
    size_t exchange_piece; /* the most bytes in one of its messages */
    size_t exchanged;      /* the bytes of the peer's vector that it has added */
    struct op addition;    /* the reduction of the fast path or the relay */
    struct relay relay;
    bool chooses;               /* `trial` decides whether to copy */
    bool copies;                /* this run copies the vector even if the peer could read it directly */
    struct copy_trial trial[2]; /* for out-of-place and in-place runs */
    struct collective_traffic traffic;
    struct mirror *mirror; /* the part of emulated peers, or NULL */
    bool closing;          /* all messages are done; waiting for the engine to finish */
    TAILQ_ENTRY(collective) entry;
};

static inline struct collective *collective_of(const struct task *task)
{
    return (struct collective *)task->owner;
}

static inline struct team *team_find(struct calls *calls, uint8_t id)
{
    for (struct team *team = calls->teams; team != nullptr; team = team->next)
        if (team->id == id)
            return team;
    return nullptr;
}

static inline struct collective *collective_find(const struct team *team, uint32_t epoch)
{
    for (struct collective *c = TAILQ_FIRST(&team->running); c != nullptr; c = TAILQ_NEXT(c, entry))
        if (c->owner.epoch == epoch)
            return c;
    return nullptr;
}

/* True for two real workers of one node that exchange host vectors without compression. */
static inline bool collective_is_near_pair(const struct collective *c)
{
    return c->shape->workers == 2 && is_near(c->mail, c->team->ranks[1 - c->team->rank]) && !c->on_device &&
           c->work.wire == nullptr && c->mail->transport->peers == nullptr;
}

static inline bool collective_has_exchanged(const struct collective *c)
{
    return c->exchanged == c->work.count * c->work.size;
}

#pragma GCC visibility push(hidden)

/* Fill team->job_ranks from team->ranks. */
enum status team_set_job_ranks(struct team *team, struct rank_names names);
/* Register an initialised team. The team takes over any of its messages that arrived early. */
void calls_add_team(struct calls *calls, struct team *team);
void calls_remove_team(struct calls *calls, struct team *team); /* also frees its ranks and early messages */

void collective_link(struct collective *c);   /* mark `c` as running and give it the team's next sequence number */
void collective_unlink(struct collective *c); /* end the run, and add its traffic to the totals */
/* Describe the running collectives for a timeout error. List at most `ops` pending operations per collective. */
void calls_describe(struct calls *calls, size_t ops, struct text *text);

enum status early_add(struct early **list, const struct wire_header *header, const void *payload);
void early_free(struct early **list);

/* Call this if `peer` called a different collective. Sends our arguments to `peer` and sets a deadline for a reply. */
enum status mismatch_report(struct calls *calls, const struct collective *c, int peer);
/* The same for a message whose collective is finished here. A broadcast can finish before all workers have called it. */
enum status mismatch_report_late(struct calls *calls, const struct team *team, const struct wire_header *header);
/* Handle a peer's mismatch report: return an error that describes both calls. `c` is our call, or NULL if none runs. */
enum status mismatch_received(struct calls *calls, const struct collective *c, const struct wire_header *header,
                              const void *payload);

#pragma GCC visibility pop

#endif
