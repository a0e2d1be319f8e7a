/* neighbours.h - the memory of emulated peers: the shared memory of those on this node, and the contents of all their
 * messages. Private to comm/peers. */
#ifndef CHORALE_COMM_PEERS_NEIGHBOURS_H
#define CHORALE_COMM_PEERS_NEIGHBOURS_H

#include "comm/peers/mirror.h"
#include "comm/transport/node.h"

/* Random values, as a message holds them. */
struct filler {
    size_t count;
    bool is_encoded;
    const void *data; /* in host memory */
    size_t bytes;
    void *on_device;       /* a copy, or NULL */
    struct arena_ref *ref; /* by rank: where that neighbour offers it; zeroed if it does not */
    struct filler *next;
};

struct neighbours {
    const struct layout *layout;
    struct device *device; /* may be NULL */
    struct node **node;    /* by rank; NULL for other nodes, and if rank 0 is alone on its own */
    int *rank, count;      /* the other workers of that node */
    struct filler *fillers;
    struct region memory;
};

/* `layout` and `device` must be set. Call neighbours_close() even after a failure. */
enum status neighbours_open(struct neighbours *neighbours);
void neighbours_close(struct neighbours *neighbours);
/* Set the filler of a receive, and let its sender offer that if it has to. */
enum status neighbours_fill(struct neighbours *neighbours, struct segment *receive);
/* Return the length of a receive's message, whose data is that of its filler. */
size_t neighbours_bytes(const struct segment *receive);

#endif
