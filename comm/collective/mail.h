/* mail.h - send and receive queues on top of the transport and shared memory, with their tasks and buffers.
 * Private to comm/; callers hold the comm's lock. */
#ifndef CHORALE_COMM_MAIL_H
#define CHORALE_COMM_MAIL_H

#include <sys/queue.h>

#include "algos/interpreter/progression.h"
#include "base/memory.h"
#include "comm/engine/buffers.h"
#include "comm/engine/engine.h"
#include "comm/transport/node.h"
#include "comm/transport/transport.h"
#include "comm/transport/wire.h"

enum task_kind {
    TASK_POOL,    /* a pre-posted receive for small messages */
    TASK_SMALL,   /* outgoing small messages; `buffer` holds headers and payload */
    TASK_EARLY,   /* a small message that arrived before it was expected; `buffer` holds the payload */
    TASK_EXPECT,  /* a pending receive; a small message will bring the data or its shared-memory address */
    TASK_RECEIVE, /* a large network receive; posting it sends the grant (clear-to-send) */
    TASK_SEND,    /* a large network send, which waits for the receiver's clear-to-send */
    TASK_OFFER    /* a send through shared memory, which waits until the receiver has read the data */
};

enum task_step : uint8_t {
    STEP_RELEASE,     /* recycle the task */
    STEP_COMPLETE,    /* also complete its action */
    STEP_ACKNOWLEDGE, /* tell the sender that we have read its memory */
    STEP_SEND_SMALL,
    STEP_SEND_LARGE
};

/* The part of a collective's state that mail.c needs. */
struct task_owner {
    uint8_t team; /* team, epoch and hash are copied into each wire_header */
    uint32_t epoch;
    uint64_t hash;
    bool oldest;     /* no earlier collective of its team is still running */
    bool overtakes;  /* its payloads go before those of its team's later collectives */
    size_t outgoing; /* messages and tasks that outlast their actions; must be 0 for the collective to finish */
    size_t control_messages;
    unsigned connections; /* per peer, over which its payloads may be spread */
};

/* The state of one pending send or receive operation. */
struct task {
    struct parcel parcel; /* must be first; its `buffer` is released with the task */
    struct transfer transfer;
    enum task_kind kind;
    struct task_owner *owner; /* NULL if it belongs to no collective */
    struct action action;
    int peer;                /* rank in the comm */
    struct wire_grant grant; /* of a large network transfer; the receiver picks it */
    uint8_t class;           /* the wire_class of a TASK_EARLY */
    bool transient;          /* `data` points into a received message that will soon be released */
    bool borrowed;           /* `data` points into the sender's memory; acknowledge after reading */
    enum origin origin;      /* of `data`, while an offer waits for the others of its phase */
    uint64_t writes;         /* the collective's `writes` when this send started; an equal count means unchanged data */
    TAILQ_ENTRY(task) entry;
    struct task *link;   /* hash chain in the collective's task table */
    enum task_step step; /* follows when the engine has finished with the parcel */
};
TAILQ_HEAD(task_list, task);

struct mail {
    struct transport *transport;
    struct node *node;               /* this node's shared memory, or NULL */
    bool mixed;                      /* the job uses both shared memory and the network */
    size_t segment;                  /* bytes per segment and per bounce buffer */
    size_t network_bytes;            /* size limit of a small network message, equal on all workers */
    size_t ahead;                    /* limit on the bytes in flight on one connection */
    int sending, send_limit;         /* posted TASK_SEND tasks */
    int receiving, receive_limit;    /* number of posted TASK_RECEIVE tasks, and its limit (see next_receive()) */
    size_t outgoing;                 /* number of unsent small messages that belong to no collective */
    uint64_t tags;                   /* the tag of the latest large receive */
    struct outbox *outbox;           /* one per peer */
    struct outbox *backlog, *open;   /* lists of outboxes with queued messages (backlog) or an unsent batch (open) */
    struct task_list pool, receives; /* TASK_POOL and TASK_RECEIVE tasks that are not yet posted */
    struct task_list posted, spare;
    struct buffer_stack small;
    struct buffer_stack bounce; /* for segments; the other workers of this node can read them */
    struct region region;       /* owns all tasks and all buffers outside shared memory */
    struct engine *device;      /* releases the parcels' device memory; NULL without a device */
};

/* True if the peer is reached through shared memory instead of the transport. */
static inline bool is_near(const struct mail *mail, int peer)
{
    return mail->node != nullptr && (!mail->mixed || node_has(mail->node, peer));
}

/* The name of a worker of the communicator in messages. */
static inline struct rank_name peer_name(const struct mail *mail, int peer)
{
    return rank_name(mail->transport->names, peer);
}

/* The largest payload of a small message to this peer. */
static inline size_t eager_most(const struct mail *mail, int peer)
{
    return is_near(mail, peer) ? NODE_PAYLOAD_BYTES_MOST : mail->network_bytes - WIRE_HEADER_BYTES;
}

/* The largest segment that is sent without waiting for the receiver. Large vectors need flow control, so there is none
 * if even a full segment would fit into a small message. */
static inline size_t eager_segment_most(const struct mail *mail, bool is_neighbour)
{
    const size_t limit = is_neighbour ? NODE_PAYLOAD_BYTES_MOST : mail->network_bytes - WIRE_HEADER_BYTES;
    return mail->segment > limit ? limit : 0;
}

/* The kind of memory that a neighbour has offered. node_map() must have succeeded for `ref`. */
static inline enum origin mail_origin(const struct mail *mail, int peer, const struct arena_ref *ref)
{
    return mail->device != nullptr && node_is_device(mail->node, peer, ref) ? ORIGIN_NEIGHBOUR_DEVICE
                                                                            : ORIGIN_NEIGHBOUR;
}

/* Give back what an engine holds for the task's parcel. */
static inline void task_release_parcel(struct mail *mail, struct task *task)
{
    if (mail->device != nullptr)
        mail->device->ops->release(mail->device, &task->parcel);
}

#pragma GCC visibility push(hidden)

/* The caller must zero `mail` and set mail->transport first. Call mail_close() even if mail_open() fails. mail_close()
 * also closes the transport. */
enum status mail_open(struct mail *mail, size_t segment);
void mail_close(struct mail *mail);

/* Get an unused task. Error paths need not recycle it, because mail_close() frees all tasks. */
enum status task_take(struct mail *mail, enum task_kind kind, struct task **task);
void task_give(struct mail *mail, struct task *task); /* recycles the task and its buffers */
/* Post a send or receive, or queue it if the transport is full. */
enum status task_submit(struct mail *mail, struct task *task);

/* Send a copy of a small message, filling in header->source and header->bytes. `owner` may be NULL.
 * Network messages with the same owner and peer are batched until mail_flush(). */
enum status mail_send(struct mail *mail, struct task_owner *owner, int peer, struct wire_header *header,
                      const void *payload, size_t bytes);
enum status mail_grant(struct mail *mail, const struct task *receive);
enum status mail_flush(struct mail *mail);

/* Post queued tasks until the transport is full. Sets *moved if any was posted. */
enum status mail_post_receives(struct mail *mail, bool *moved);
enum status mail_post_sends(struct mail *mail, bool *moved);
/* Update the queues and counters after the transport has completed `task`. Returns the transfer's error, if any. */
enum status mail_completed(struct mail *mail, struct task *task);
/* Detach all tasks from `owner` before it is destroyed, and cancel posted receives among them. True if any existed. */
bool mail_orphan(struct mail *mail, const struct task_owner *owner);

#pragma GCC visibility pop

/* Like mail_send(), but builds the header from `owner`, `class` and `action`. It is inline to reduce latency. */
static inline enum status mail_send_for(struct mail *mail, struct task_owner *owner, int peer, enum wire_class class,
                                        const struct action *action, const void *payload, size_t bytes)
{
    struct wire_header header = {.class = (uint8_t) class,
                                 .team = owner->team,
                                 .lane = action->op.lane,
                                 .epoch = owner->epoch,
                                 .sequence = action->sequence,
                                 .hash = owner->hash};
    owner->control_messages += class != WIRE_EAGER && class != WIRE_OFFER;
    return mail_send(mail, owner, peer, &header, payload, bytes);
}

#endif
