/* engine.h - does the work on the data of a collective, on the host (host.c) or on a GPU (device.c). Private to comm/.
 *
 * A driver, such as the executor, decides what comes next and to whom. It posts that to an engine, which orders later
 * work after it. So an operation within the vectors counts as complete as soon as it is posted.
 *
 * A function returns STATUS_AGAIN if memory outside the engine's order is still being read or written. The driver then
 * passes a parcel to watch(), and continues when test() returns it. The host's engine finishes everything at once, and
 * has no functions for waiting. One thread at a time may use an engine. */
#ifndef CHORALE_COMM_ENGINE_H
#define CHORALE_COMM_ENGINE_H

#include <sys/queue.h>

#include "comm/engine/slices.h"
#include "comm/engine/wire_state.h"
#include "comm/machine/device.h"

/* One worker's data in one collective. The driver sets all fields but `gate`. */
struct work {
    struct engine *engine;
    size_t count, size; /* elements; bytes per element */
    enum dtype dtype;
    enum reduce_op op;
    int workers;
    bool mixes;              /* The sums are gossip's weighted ones. */
    bool scales;             /* The input is scaled down first, so that a mean in 16 bits does not overflow. */
    bool input_ready;        /* A device has finished writing the input before each run. */
    struct wire_state *wire; /* NULL if messages are not encoded */
    struct wire_pages pages; /* zeroed unless the format has pages */
    struct slices *running;  /* NULL between runs */
    const unsigned char *input;
    const unsigned char *unscaled; /* the caller's input; `input` is the output if the run scales */
    unsigned char *output;
    void *scratch;
    void *links;              /* see struct collective_request */
    struct device_mark *gate; /* the event after which a device has the input; NULL once it has passed */
};

/* The data of one message, or of another operation that an engine finishes later. */
struct parcel {
    struct work *work; /* NULL if it belongs to no run any more */
    const struct action *action;
    const void *data; /* the memory to send from, receive into or reduce from */
    size_t bytes;
    bool is_copy;  /* A packed send no longer needs its source. */
    bool is_coded; /* An operand is still in pages. */
    void *buffer;  /* from a buffer_stack; the owner of the parcel gives it back */

    /* Only device.c uses the remaining fields, and release() frees them. */
    struct device_buffer *staging, *slot; /* in pinned host memory, and on the device */
    struct device_mark *mark;
    /* the host's part, after a copy */
    enum sequel : uint8_t { SEQUEL_NONE, SEQUEL_ENCODE, SEQUEL_ROUND, SEQUEL_ENCODED, SEQUEL_SHARE } sequel;
    TAILQ_ENTRY(parcel) entry;
};

/* Reductions into one range that run in one pass: dst = first (+) term[0] (+) term[1] ... */
struct batch {
    size_t terms; /* 0 if the batch is empty, and its other fields are undefined */
    size_t parcels;
    struct span dst;
    const unsigned char *first;
    double first_weight; /* Gossip multiplies `first` by this. */
    struct device_term term[DEVICE_TERMS];
    struct parcel *parcel[DEVICE_TERMS]; /* those that hold the terms' data */
    bool is_coded;                       /* The only term is in pages, and `coded` is its reduction. */
    struct action coded;
};

/* Who reads a packed send, and when. */
enum reader {
    READER_CALLER,    /* The driver copies it at once. */
    READER_NETWORK,   /* It must stay in host memory. */
    READER_NEIGHBOUR, /* Another worker of this node reads the engine's own memory; see can_lend(). */
    READER_OF_COPY    /* Such a worker reads a copy in shared host memory. */
};

/* Where a received message lies. */
enum origin {
    ORIGIN_TRANSIENT,       /* in host memory that the driver soon reuses */
    ORIGIN_RESERVED,        /* where reserve() has put the parcel */
    ORIGIN_NEIGHBOUR,       /* in the sender's host memory */
    ORIGIN_NEIGHBOUR_DEVICE /* in the sender's device memory */
};

struct engine_ops {
    /* ---- Operations. Only apply.c calls these. ---- */

    enum status (*copy)(struct work *work, void *to, const void *from, size_t count);
    enum status (*scale)(struct work *work, void *to, const void *from, double weight, size_t count);
    /* STATUS_AGAIN concerns only the terms in a neighbour's memory, and those in pages. */
    enum status (*reduce)(struct work *work, const struct batch *batch);
    /* Write what the wire format makes of the action's operand to its destination. After STATUS_AGAIN, the action is
     * complete only when the parcel returns. */
    enum status (*round)(struct work *work, struct parcel *parcel);
    /* Compute what wire_state_keep_error() describes. */
    enum status (*keep_error)(struct work *work, const struct action *action);
    /* Returns STATUS_AGAIN while the input is still being computed. The driver then calls it again. */
    enum status (*begin)(struct work *work);

    /* ---- Messages. A parcel's `bytes` are first those of work_most_bytes(). ---- */

    bool (*can_lend)(const struct work *work, const struct action *send);
    /* Encode the parcel's send, and set its `data`, `bytes` and `is_copy`. They are valid once the work is finished. */
    enum status (*pack)(struct work *work, struct parcel *parcel, enum reader reader);
    /* Set `data` to host memory into which the network can write the parcel's message. */
    enum status (*reserve)(struct work *work, struct parcel *parcel);
    /* Decode a message into its destination. For a reduction, set `data` to the operand instead, which may remain
     * `bytes`. STATUS_AGAIN means that the message is still being read. Corrupt bytes can give STATUS_FORMAT. */
    enum status (*unpack)(struct work *work, struct parcel *parcel, const void *bytes, size_t length,
                          enum origin origin);
    /* Copy the messages of up to DEVICE_TERMS receives, whose `data` are in neighbours' device memory, to their
     * destinations at once. NULL if the engine reads each neighbour by itself. */
    enum status (*gather)(struct work *work, struct parcel *const *parcel, size_t parcels);
    /* Copy an operand that unpack() has left in place. STATUS_AGAIN has the same meaning. */
    enum status (*keep)(struct work *work, struct parcel *parcel);

    /* ---- Waiting. These are NULL if the engine never returns STATUS_AGAIN. ---- */

    /* Returns STATUS_AGAIN, so that the driver can watch the end of all work that it has posted. */
    enum status (*finish)(struct work *work);
    /* Hold the parcel until the work that last returned STATUS_AGAIN is finished. */
    enum status (*watch)(struct engine *engine, struct parcel *parcel);
    /* Return one parcel whose work is finished, or STATUS_AGAIN. Never blocks. */
    enum status (*test)(struct engine *engine, struct parcel **finished);
    /* Detach the watched parcels from a run that is abandoned. Returns true if there were any. */
    bool (*forget)(struct work *work);
    void (*release)(struct engine *engine, struct parcel *parcel);
};

/* An engine embeds this as the first member of its own struct. */
struct engine {
    const struct engine_ops *ops;
    int watched;          /* parcels */
    bool awaits_requests; /* Neighbours cannot read its memory, so each receiver asks for a copy. */
};

static inline unsigned char *work_write(const struct work *work, const struct span *span)
{
    unsigned char *base = span->storage == STORAGE_SCRATCH ? work->scratch : work->output;
    if (span->storage == STORAGE_LINKS)
        base = work->links;
    return base + span->offset * work->size;
}

static inline const unsigned char *work_read(const struct work *work, const struct span *span)
{
    return span->storage == STORAGE_INPUT ? work->input + span->offset * work->size : work_write(work, span);
}

/* True if the message of a send or receive travels in the wire format. */
static inline bool work_encodes(const struct work *work, const struct action *action)
{
    return work->wire != nullptr && wire_format_encodes(&work->wire->format, &action->op);
}

static inline bool action_is_paged(const struct action *action)
{
    return (action->op.coding & CODING_BYTES) != 0;
}

/* Return the most bytes that the message of a send or receive can have. Both ends know them. */
static inline size_t work_most_bytes(const struct work *work, const struct action *action)
{
    const size_t count = action->kind == ACTION_SEND ? action->src.count : action->dst.count;
    return work_encodes(work, action) ? wire_format_bound(&work->wire->format, count) : count * work->size;
}

#endif
