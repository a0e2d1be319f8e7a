/* node_internal.h - the layout of a worker's shared block, for node.c (rings) and arena.c (arenas). */
#ifndef CHORALE_COMM_NODE_INTERNAL_H
#define CHORALE_COMM_NODE_INTERNAL_H

#include <stdatomic.h>

#include "base/memory.h"
#include "comm/machine/device.h"
#include "comm/machine/idle.h"
#include "comm/transport/node.h"

constexpr size_t PAGE = 4096;
constexpr int LINE = 64;
constexpr int NODE_CELLS = 128;  /* cells per ring */
constexpr int NODE_ARENAS = 256; /* arenas per worker */
constexpr int NODE_WORDS = 16;   /* 64-bit doorbell words, enough for 1024 neighbours */

/* A cell holds one message in one cache line. The sender writes `lap` last, to mark the message as ready. `lap` is 1 on
 * the first pass through the ring, 2 on the second, and so on. */
struct cell {
    alignas(LINE) _Atomic uint32_t lap;
    uint32_t bytes; /* payload length */
    unsigned char header[NODE_HEADER_BYTES];
    union {
        unsigned char inlined[24]; /* a short payload */
        struct {
            uint64_t begin, end; /* position of a longer payload in the payload ring */
        } far;
    };
};

/* The cells and payload bytes that the receiver has consumed. The sender reads these only when the ring looks full. */
struct taken {
    alignas(LINE) _Atomic uint64_t cells;
    _Atomic uint64_t payload;
};

struct ring {
    struct taken taken;
    struct cell cell[NODE_CELLS];
    alignas(LINE) unsigned char payload[];
};

/* Describes one shared allocation to the neighbours. The owner writes `serial` last; serial 0 marks a free entry. */
struct published_arena {
    _Atomic uint32_t serial;
    _Atomic uint32_t kind; /* enum arena_kind */
    _Atomic int32_t fd;
    _Atomic uint32_t imports; /* number of neighbours that import this device memory */
    _Atomic uint64_t bytes;
    _Atomic uint64_t address; /* device pointer; workers in the owner's process use it instead of `handle` */
    struct device_export handle;
};

/* The header of a block. One ring of `stride` bytes per sender follows. */
struct block {
    uint64_t magic, stride, payload_bytes;
    _Atomic uint32_t revoked;              /* see node_revoke(); no other write touches this cache line */
    alignas(LINE) _Atomic uint32_t asleep; /* futex word; 1 while a thread of the owner sleeps */
    /* On nodes with many workers, each sender sets its bit here to announce a message. */
    alignas(LINE) _Atomic uint64_t bells[NODE_WORDS];
    alignas(LINE) _Atomic uint64_t arena_bytes; /* total size of the owner's arenas */
    struct published_arena arena[NODE_ARENAS];
};

struct arena {
    unsigned char *memory;
    size_t bytes;
    uint32_t serial;
    int fd;
    enum arena_kind kind;
};

/* Our mapping of a neighbour's arena. */
struct foreign_arena {
    unsigned char *memory;
    size_t bytes;
    uint32_t serial;
    bool mapped, imported; /* `mapped` = opened with mmap(); `imported` = opened through a GPU IPC handle */
    bool writable;         /* an ARENA_BUFFERS */
    bool registered;       /* pinned for our device */
};

struct neighbour {
    struct block *block;
    int64_t pid;
    int rank;
    struct ring *out;            /* our send ring, in the neighbour's block */
    uint64_t sent, sent_payload; /* positions of the next cell and payload */
    uint64_t room, room_payload; /* cached copy of out->taken */
    struct ring *in;             /* our receive ring, in our block */
    uint64_t polled, polled_payload;
    uint64_t released;
    bool kick;                   /* we have sent to this neighbour since the last node_kick() */
    struct foreign_arena *arena; /* NODE_ARENAS entries, allocated on first use */
};

constexpr int NOT_HERE = -1;

struct node {
    struct region region;
    int self, count; /* our local rank; number of workers on this node */
    int size;        /* workers of the job */
    struct rank_names names;
    int *local; /* local rank of each worker, or NOT_HERE */
    bool bells;
    struct idle_limits limits;
    int fd;
    struct block *block;
    size_t block_bytes;
    struct neighbour *neighbour; /* indexed by local rank */
    int cursor;                  /* the local rank to poll next */
    int *dirty, dirties;         /* local ranks that node_kick() must wake */
    int *held, helds;            /* local ranks with messages taken but not yet released */
    struct arena arena[NODE_ARENAS];
    uint32_t entries; /* all later entries of `arena` have never been used */
    uint32_t serials;
    struct device *device; /* may be NULL */
};

static inline struct neighbour *neighbour_of(const struct node *node, int peer)
{
    return &node->neighbour[node->local[peer]];
}

/* Open a neighbour's memfd as *out, which the caller must close. Returns STATUS_UNAVAILABLE if the memfd is
 * inaccessible or too small. With `sealed`, it must also be sealed against shrinking. */
enum status node_open_fd(int64_t pid, int64_t fd, size_t bytes, bool sealed, int *out);
void arenas_close(struct node *node);

#endif
