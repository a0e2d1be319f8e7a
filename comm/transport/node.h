/* node.h - shared memory between the workers of one node. These workers are called neighbours.
 *
 * Each worker owns one block of shared memory and maps its neighbours' blocks through /proc/PID/fd/N. A block is an
 * anonymous memfd, so even a crash leaves nothing behind. A block holds two ring buffers per sender. The first
 * ring stores each message in one cache line, called a cell. The second holds payloads too long for a cell. Each
 * ring has one producer and one consumer. With many or crowded workers, unused rings take no memory.
 *
 * An arena is a separate shared allocation, listed in its owner's block. Neighbours map an arena on first use and
 * read it directly. To share data from private memory, callers must copy it into an arena. process_vm_readv() would
 * save that copy, but takes two to three times as long.
 *
 * `rank` and `peer` are ranks in the whole job. Only node_sleep() may run concurrently with other calls. */
#ifndef CHORALE_COMM_NODE_H
#define CHORALE_COMM_NODE_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "comm/control/rank_names.h"

struct device;
struct device_export;
struct idle_limits;
struct node;

constexpr int NODE_HEADER_BYTES = 32;
constexpr int NODE_PAYLOAD_BYTES_MOST = 8192;

/* Identifies a worker's shared-memory block. Workers must exchange these between node_create() and node_attach(). */
struct node_address {
    uint64_t magic; /* random id of the block; 0 if the worker has no block */
    int64_t pid;
    int64_t fd;
    uint64_t bytes;
};

/* Create the shared-memory block of worker `rank`. node_of[r] is the node of rank r; NULL means a single node. Set
 * `crowded` if workers outnumber cores; this disables busy-waiting. Send *address to the neighbours even if this
 * returns STATUS_UNAVAILABLE, because they detect the failure from *address. */
enum status node_create(int rank, int size, const int *node_of, bool crowded, struct node **node,
                        struct node_address *address);
/* Set the workers' names in later messages. The array must outlive the node. */
void node_set_names(struct node *node, struct rank_names names);
/* Map the neighbours' blocks, or return STATUS_UNAVAILABLE. `addresses` is indexed by rank. */
enum status node_attach(struct node *node, const struct node_address *addresses);
/* True if `peer` is a neighbour or this worker. */
bool node_has(const struct node *node, int peer);
void node_close(struct node *node); /* accepts NULL; frees the arenas, too */

/* --- small messages --- */

struct node_message {
    int source;
    size_t bytes; /* payload length */
    const unsigned char *header;
    const void *payload;
};

/* Returns STATUS_AGAIN if the ring is full. Messages between two workers arrive in order. Call node_kick() after one
 * or more sends to wake the receivers. */
enum status node_send(struct node *node, int peer, const unsigned char header[NODE_HEADER_BYTES], const void *payload,
                      size_t bytes);
void node_kick(struct node *node);
/* node_peek() finds a message without consuming it; node_take() consumes it. Taken messages stay readable until
 * node_release() frees them all. */
bool node_peek(struct node *node, struct node_message *message);
/* Like node_peek(), for a message from `peer` only. Spins for a few microseconds, unless workers outnumber cores. */
bool node_await(struct node *node, int peer, struct node_message *message);
void node_take(struct node *node, const struct node_message *message);
void node_release(struct node *node);

/* The limits for idle_pause() while this worker waits for its neighbours. */
const struct idle_limits *node_idle_limits(const struct node *node);
/* Sleep in two steps, so that the caller can drop its lock in between. node_prepare_sleep() returns false if a
 * message is waiting. If it returns true, call node_sleep() to wait at most `ns` for a message. */
bool node_prepare_sleep(struct node *node);
void node_sleep(struct node *node, uint64_t ns);

/* --- arenas --- */

/* The location of data in an arena, valid across processes. */
struct arena_ref {
    uint32_t arena;  /* 1 + index in the owner's arena table */
    uint32_t serial; /* detects reuse of the table entry */
    uint64_t offset;
};

/* The payload of a WIRE_OFFER, which points the receiver to a segment in an arena. */
struct node_offer {
    struct arena_ref ref;
    uint64_t bytes;
};

enum arena_kind {
    ARENA_HOST,
    ARENA_ADOPTED, /* a file that the caller has mapped */
    ARENA_BUFFERS, /* internal bounce buffers, for which part of the arena table is reserved */
    ARENA_STAGING, /* like ARENA_BUFFERS, but also pinned for copies to and from the GPU */
    ARENA_DEVICE   /* GPU memory, which neighbours open through an IPC handle */
};

/* Allocate an arena: zeroed, page-aligned host memory that neighbours can read. Returns STATUS_AGAIN if the arena table
 * is full or the file size limit (ulimit -f) is too low. Returns STATUS_NO_MEMORY if the node is out of memory.
 * node_free() returns false if `memory` is not an arena. */
enum status node_alloc(struct node *node, size_t bytes, enum arena_kind kind, void **memory);
bool node_free(struct node *node, void *memory);
enum status node_adopt(struct node *node, void *memory, size_t bytes, int fd); /* see comm_adopt() */

/* --- device memory --- */

void node_use_device(struct node *node, struct device *device); /* call before the functions below */
/* Let neighbours import a device allocation through `handle`. Returns STATUS_AGAIN if the arena table is full. Set
 * `buffers` for internal bounce buffers, which are allowed to use the table's reserved entries. */
enum status node_publish(struct node *node, void *memory, size_t bytes, const struct device_export *handle,
                         bool buffers);
/* Undo node_publish(). Returns true if neighbours still have `memory` open. In that case, do not free `memory` until
 * node_imports() returns 0 for *entry. */
bool node_withdraw(struct node *node, void *memory, int *entry);
/* Count the neighbours that still map this entry's arena. The entry can be reused only when the count is 0. */
unsigned node_imports(const struct node *node, int entry);
/* Close our IPC mappings of memory that neighbours have passed to node_withdraw(). `all` closes every IPC mapping. */
void node_release_imports(struct node *node, bool all);

/* Make a reference through which neighbours can read `data`. Returns false if `data` is outside our shared arenas. */
bool node_locate(const struct node *node, const void *data, size_t bytes, struct arena_ref *ref);
/* Translate a neighbour's reference into a local pointer. Returns STATUS_FORMAT if `ref` is out of bounds, and
 * STATUS_PEER_LOST if the arena is gone. STATUS_UNAVAILABLE means that device memory can't be imported. */
enum status node_map(struct node *node, int peer, const struct arena_ref *ref, size_t bytes, const void **data);
/* Like node_map(), for a slot that the neighbour lends us. Only ARENA_BUFFERS may be written, else STATUS_FORMAT. */
enum status node_map_writable(struct node *node, int peer, const struct arena_ref *ref, size_t bytes, void **data);
/* A failed worker no longer waits for its readers. It calls node_revoke() before it changes or frees any arena.
 * Data from node_map() was valid only if node_is_revoked() is false after reading it. */
void node_revoke(struct node *node); /* accepts NULL */
bool node_is_revoked(const struct node *node, int peer);
/* True if `ref` points to device memory. Call this only after node_map() has succeeded for `ref`. */
bool node_is_device(const struct node *node, int peer, const struct arena_ref *ref);

#endif
