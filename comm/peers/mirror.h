/* mirror.h - pairs the segments that rank 0 sends in a collective with those that it receives. Private to comm/peers.
 *
 * The k-th send of a round stands for its k-th receive. Their lengths can differ, because chunks do, so segments are
 * matched by their share of the op. If the send is empty, an earlier one takes its place. */
#ifndef CHORALE_COMM_PEERS_MIRROR_H
#define CHORALE_COMM_PEERS_MIRROR_H

#include <sys/queue.h>

#include "comm/peers/peers.h"

/* One send and its receive, and the links that this send takes on all workers. */
struct pair {
    struct op send, receive;
    int senders[REACHES];  /* workers whose message has this reach */
    int sharers[REACHES];  /* the most of those messages that pass one link */
    bool encodes[REACHES]; /* they are in the wire format */
};

struct segment {
    struct mirror *mirror;
    const struct pair *pair;
    bool is_send;
    uint64_t sequence;
    uint32_t index; /* within its op */
    size_t count;   /* elements */
    enum reach reach;
    enum wire_class class; /* WIRE_EAGER, WIRE_OFFER, or WIRE_GRANT for a large message between nodes */
    bool is_granted;       /* it waits for a clear-to-send */

    /* A receive is due when its source has arrived, and so many further rounds have passed. A send needs the
     * clear-to-send of its source. Without a source, both follow the beginning of the run. */
    struct segment *source;
    uint32_t rounds;
    struct segment *first, *end; /* the segments of the other direction whose source this one can be */

    /* peers.c owns the remaining fields. */
    const struct filler *filler; /* the contents of a receive */
    struct transfer *transfer;   /* the pending one, for WIRE_GRANT */
    uint64_t arrival_ns;         /* of a receive; 0 until its source is sent */
    uint64_t granted_ns;         /* when its clear-to-send leaves this worker; 0 until then */
    enum wire_class reply;       /* what the peer does at `due_ns`; WIRE_CLASSES completes `transfer` */
    uint64_t due_ns;
    TAILQ_ENTRY(segment) entry;
};

struct mirror {
    struct peers_call call;
    struct pair *pair;
    size_t pairs;
    struct segment *segment; /* the sends, and then the receives, each in the order of the schedule */
    size_t sends, segments;
    struct segment **by_name; /* sorted for mirror_find() */
    struct region memory;

    /* peers.c owns the remaining fields. */
    struct wire_header header; /* of the latest run */
    uint64_t first_send_ns;    /* 0 until that run has sent something */
    LIST_ENTRY(mirror) entry;
};

static inline const struct op *segment_op(const struct segment *segment)
{
    return segment->is_send ? &segment->pair->send : &segment->pair->receive;
}

/* Fill a zeroed mirror whose `call` is set. The caller releases mirror->memory, also after a failure. */
enum status mirror_build(struct mirror *mirror, const struct layout *layout);
/* Return the segment that a message names, or NULL. */
struct segment *mirror_find(const struct mirror *mirror, bool is_send, int peer, const struct wire_header *header);
size_t mirror_bytes(const struct mirror *mirror, bool is_encoded, size_t count);

#endif
