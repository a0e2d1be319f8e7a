/* device_link.h - the queues, events, buffers and vectors of a device's engine. Private to comm/; callers hold the comm's
 * lock.
 *
 * Three queues (CUDA streams) run concurrently: IN copies to the device, WORK computes, and OUT copies from the
 * device. Each queue runs in order. Events, called marks here, order the work of different queues.
 *
 * Each call into the driver costs host time, so a mark's event is recorded only if another queue waits for it, or once in
 * a few operations. The host learns of any other mark from a later event, or by finding its queue empty. */
#ifndef CHORALE_COMM_DEVICE_LINK_H
#define CHORALE_COMM_DEVICE_LINK_H

#include "comm/bootstrap/job.h"
#include "comm/engine/engine.h"
#include "comm/transport/node.h"
#include "comm/transport/transport.h"

enum side { SIDE_IN, SIDE_WORK, SIDE_OUT, SIDES };

/* A reference-counted position in a queue. */
struct device_mark {
    struct device_event *event;
    enum side side;
    uint64_t number; /* number of operations that precede the event in its queue */
    unsigned users;
    bool recorded;                    /* `event` is in the queue */
    struct device_mark *next, *older; /* links in device_link.spare and device_link.marks */
};

struct device_side {
    struct device_queue *queue;
    uint64_t number;              /* operations enqueued so far */
    uint64_t done;                /* operations that a query has found complete */
    uint64_t recorded;            /* operations that precede a recorded mark */
    uint64_t after[SIDES];        /* for each other queue, how many of its operations this queue waits for */
    struct device_mark *latest;   /* the most recent mark, or NULL */
    TAILQ_HEAD(, parcel) waiting; /* parcels that wait for marks of this queue, oldest first */
};

/* A shelf is a free list for one kind of buffer. */
enum shelf {
    SHELF_SMALL,   /* pinned host memory for a small message */
    SHELF_STAGING, /* pinned host memory for a segment; other workers on this node can read it */
    SHELF_PAGES,   /* the same, but private, and always within a kernel's reach */
    SHELF_SLOT,    /* device memory for a segment */
    SHELVES
};
struct device_buffer {
    void *memory;
    enum shelf shelf;
    struct device_mark *mark; /* the next user must wait for this mark; may be NULL */
    STAILQ_ENTRY(device_buffer) entry;
};
struct device_shelf {
    STAILQ_HEAD(, device_buffer) free; /* least recently used first */
    size_t bytes, slab;                /* size of one buffer; number of buffers to allocate when the list is empty */
};

/* The last operation of WORK while it still takes jobs, and is not enqueued yet (device_pages.c). */
struct page_launch {
    uint64_t number; /* of the operation, or 0 if no launch is open */
    struct page_jobs jobs;
};

constexpr int DEVICE_REASON_BYTES = 256;

/* All pointers must outlive the link. */
struct device_link_request {
    struct device *device;
    const struct transport *transport; /* names this worker and its neighbours */
    struct node *node;                 /* this node's shared memory, or NULL */
    struct job *job;                   /* NULL if all workers are in this process */
    size_t segment_bytes, small_bytes; /* of the two kinds of messages */
    double deadline;
    void (*note)(void *context, const char *line); /* may be NULL */
    void *context;
};

struct device_link {
    struct engine engine; /* must be first */
    struct device_link_request request;
    struct region region; /* owns the marks, slabs and per-rank arrays */
    struct device *device;
    struct device_side side[SIDES];
    struct page_launch launch;
    struct device_mark *vector_copy;      /* event that follows the latest copy of received data into a vector */
    struct device_mark *spare[SIDES + 1]; /* free marks per queue; the last list is for the compute queue */
    struct device_mark *marks;            /* all marks, for destroying their events */
    struct device_shelf shelf[SHELVES];
    struct device_slab *slabs;
    void *half_buffer[SIDES];         /* per queue: device buffer for converting a segment to or from f16/bf16 */
    bool shares;                      /* the workers of this node can read each other's device memory (CUDA IPC) */
    bool stuck;                       /* the test of IPC has timed out; closing must not wait for the device */
    enum side pending;                /* has the work that last returned STATUS_AGAIN */
    enum side tested;                 /* The engine's test() asks this one next. */
    struct device_memory *vectors;    /* allocations of device_memory_alloc() */
    char no_ipc[DEVICE_REASON_BYTES]; /* why this node, or else another one, has no CUDA IPC; empty if all have it */
    enum peer_access peer_access;     /* between the GPUs of each node of the job */
};

static inline struct device_link *link_of(const struct work *work)
{
    return (struct device_link *)work->engine;
}

/* Create the link. The caller must close *link even after a failure. If request->job is set and shared memory is in
 * use, all workers must call this together. They then test whether they can read each other's device memory. */
enum status device_link_open(const struct device_link_request *request, struct device_link **link);
/* Drain the queues and release imported memory. Accepts NULL. Call before closing the transport. If `wait` is set,
 * give neighbours a short time to release their imports of our memory. */
void device_link_release(struct device_link *link, bool wait);
void device_link_close(struct device_link *link); /* accepts NULL; call after closing the transport */
void device_link_describe(const struct device_link *link, struct text *text);

/* Return a queue for one more operation. Call this once for each operation that is enqueued. */
struct device_queue *device_enqueue(struct device_link *link, enum side side);
/* True if the host knows that queue `side` has finished its first `number` operations. Asks no device. */
bool device_has_done(const struct device_link *link, enum side side, uint64_t number);

/* Set a mark at the current end of a queue. Release the mark with device_mark_give(). */
enum status device_mark_take(struct device_link *link, enum side side, struct device_mark **mark);
/* Record an event (mark) in the queue that runs the model. Do not pass this mark to device_after(). */
enum status device_mark_compute(struct device_link *link, struct device_mark **mark);
void device_mark_give(struct device_link *link, struct device_mark *mark); /* accepts NULL */
/* Ask the device once about the queue's waiting parcels, the first of which must not be known to be done. STATUS_OK means
 * that device_has_done() now holds for that one, and STATUS_AGAIN that nothing new is known. */
enum status device_poll(struct device_link *link, enum side side);
/* device_after() makes future work in queue `side` wait for `mark`, which may be NULL. device_after_all() makes it wait
 * for everything enqueued so far in queue `other`. */
enum status device_after(struct device_link *link, enum side side, struct device_mark *mark);
enum status device_after_all(struct device_link *link, enum side side, enum side other);

enum status device_buffer_take(struct device_link *link, enum shelf shelf, struct device_buffer **buffer);
/* Recycle a buffer and take ownership of `mark`, the event after its last use. Pass NULL for an idle buffer. */
void device_buffer_give(struct device_link *link, struct device_buffer *buffer, struct device_mark *mark);

/* --- device.c --- */

extern const struct engine_ops device_engine_ops;

/* --- device_pages.c; all work goes to the stream WORK --- */

/* True if the device has a kernel for the work's format, which must have pages. */
bool device_codes_pages(const struct work *work);
/* Enqueue the open launch, if there is one. This must precede any kernel, event or query of WORK. */
enum status device_pages_flush(struct device_link *link);
/* The next three need a parcel with a buffer of SHELF_PAGES, and use that until WORK has run the launch. */
enum status device_pages_decode(struct work *work, const struct parcel *parcel);
enum status device_pages_add(struct work *work, const struct batch *batch);
/* Perform a send or a rounding, with its results in that buffer. Then call device_pages_encoded(). */
enum status device_pages_encode(struct work *work, const struct parcel *parcel);
void device_pages_encoded(struct work *work, const struct parcel *parcel);

/* --- device_memory.c --- */

/* Allocate device memory and, if possible, share it with this node's workers. Only a limited number of allocations can
 * be shared. Set `buffers` for internal buffers, which have a reserved quota. */
enum status device_memory_alloc(struct device_link *link, size_t bytes, bool buffers, void **memory);
void device_memory_free(struct device_link *link, void *memory);
bool device_memory_owns(const struct device_link *link, const void *memory); /* accepts interior pointers */
void device_memory_close(struct device_link *link);                          /* frees all vectors */
void device_unshare(struct device_link *link, bool wait);

/* --- device_probe.c --- */

enum status device_share(struct device_link *link); /* tests CUDA IPC; sets link->shares and link->no_ipc */

#endif
