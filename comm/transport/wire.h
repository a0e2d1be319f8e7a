/* wire.h - the header of small messages and the tags of large ones.
 *
 * A small message (eager payload or control) starts with a header. It arrives in a pre-posted buffer, possibly batched
 * with others, or through a shared-memory ring (node.h). Payload above the eager limit has a unique tag instead of a
 * header. The receiver posts a receive for that tag, then sends a clear-to-send (WIRE_GRANT). */
#ifndef CHORALE_COMM_WIRE_H
#define CHORALE_COMM_WIRE_H

#include <stdbool.h>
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
#define WIRE_HEADER_BYTES 32

void wire_encode(const struct wire_header *header, unsigned char bytes[WIRE_HEADER_BYTES]);
/* Decode the first message in `total` bytes. Returns STATUS_FORMAT if it is truncated or its class is unknown. */
enum status wire_decode(const unsigned char *bytes, size_t total, struct wire_header *header) MUST_CHECK;

/* The fields of a 60-bit tag, with their widths in bits: class 2, team 8, epoch 12, slice 10, lane 8, sequence 20. */
#define WIRE_EPOCHS 4096 /* a tag stores the collective's call number (epoch) modulo this value */
#define WIRE_TAG_SMALL ((uint64_t)0)
#define WIRE_TAG_IGNORE ((((uint64_t)1) << 58) - 1) /* ignore mask that matches every small message */
/* Long vectors are processed in slices (slices.h). `sequence >> WIRE_SLICE_SHIFT` is the slice number. */
#define WIRE_SLICE_SHIFT 40
uint64_t wire_payload_tag(uint8_t team, uint32_t epoch, uint16_t lane, uint64_t sequence);

#endif
