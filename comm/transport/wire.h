/* wire.h - the format of small messages.
 *
 * A small message (eager payload or control) starts with a header. It arrives in a pre-posted buffer, possibly batched
 * with others, or through a shared-memory ring (node.h). Payload above the eager limit has a unique tag instead of a
 * header. The receiver picks that tag, posts a receive, and sends the tag in a clear-to-send (WIRE_GRANT). */
#ifndef CHORALE_COMM_WIRE_H
#define CHORALE_COMM_WIRE_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

enum wire_class {
    WIRE_EAGER = 1, /* payload follows */
    WIRE_GRANT,     /* clear-to-send: the receive for segment `sequence` is posted */
    WIRE_HELLO,     /* sent when there is no data to send, so that the peer can still detect mismatched calls */
    WIRE_CALL,      /* the sender's collective arguments as text, for the error message about mismatched calls */
    WIRE_OFFER,     /* a segment is ready in the sender's shared memory; the payload holds its location */
    WIRE_READ,      /* reply to WIRE_OFFER: segment `sequence` was read, so its memory can be reused */
    WIRE_TEAM,      /* negotiates a team id: members send the ids in use, and member 0 replies with a free one */
    WIRE_CLASSES
};

struct wire_header {
    uint8_t class;
    uint8_t team;
    uint16_t lane;
    uint16_t source;   /* rank in the comm */
    uint32_t bytes;    /* payload length */
    uint32_t epoch;    /* counts the collective calls of the team (sub-communicator) */
    uint64_t sequence; /* segment number, counted separately per peer, direction and `lane` (parallel channel) */
    uint64_t hash;     /* hash of the call's arguments, to detect mismatches */
};
constexpr int WIRE_HEADER_BYTES = 32;

void wire_encode(const struct wire_header *header, unsigned char bytes[WIRE_HEADER_BYTES]);
/* Decode the first message in `total` bytes. Returns STATUS_FORMAT if it is truncated or its class is unknown. */
enum status wire_decode(const unsigned char *bytes, size_t total, struct wire_header *header);

constexpr int WIRE_EPOCHS = 4096;      /* the most collectives of one team that run at once */
constexpr uint64_t WIRE_TAG_SMALL = 0; /* the tag of all small messages */
/* Long vectors are processed in slices (slices.h). `sequence >> WIRE_SLICE_SHIFT` is the slice number. */
constexpr int WIRE_SLICE_SHIFT = 40;

/* The payload of a WIRE_GRANT. Decoding returns STATUS_FORMAT for another length. */
struct wire_grant {
    uint64_t tag;         /* of 48 bits */
    unsigned connections; /* the sender may choose among this many */
};
constexpr int WIRE_GRANT_BYTES = 8;
void wire_encode_grant(struct wire_grant grant, unsigned char bytes[WIRE_GRANT_BYTES]);
enum status wire_decode_grant(const void *payload, size_t bytes, struct wire_grant *grant);

#endif
