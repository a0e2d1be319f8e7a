/* device.h - the interface to an accelerator's memory and queues, for collectives and the trainer.
 *
 * A dynamically loaded module (comm/cuda) or a test implements it. Queues behave like CUDA streams: each runs in
 * order, and only events order different queues. Enqueuing is asynchronous, so any later call may report an error of
 * earlier work. The host must not dereference device memory.
 *
 * Only one thread at a time may use a queue or event. Functions that take the device itself are thread-safe. */
#ifndef CHORALE_COMM_DEVICE_H
#define CHORALE_COMM_DEVICE_H

#include <stddef.h>

#include "algos/page_job.h"
#include "base/dtype.h"
#include "base/status.h"
#include "base/text.h"
#include "comm/machine/topology.h"

struct device;
struct device_queue;
struct device_event;

/* A handle with which another process on this host imports device memory (CUDA: an IPC handle). */
struct device_export {
    unsigned char bytes[64];
};

constexpr int DEVICE_IDENTITY_BYTES = 16;

/* Whether one GPU can read another's memory. It is unknown if the process does not see the other GPU. */
enum peer_access { PEER_ACCESS_UNKNOWN, PEER_ACCESS_PRESENT, PEER_ACCESS_MISSING };

/* One operand of reduce() or mix(). */
struct device_term {
    const void *data;
    double divisor; /* REDUCE_AVG divides the sum by this value after adding `data` */
    double weight;  /* mix() multiplies `data` by this value */
};

/* One range that gather() copies. */
struct device_part {
    void *to;
    const void *from;
    size_t count;
};

/* The maximum number of terms or parts in one call. */
constexpr int DEVICE_TERMS = 16;

struct device_ops {
    const char *name; /* "cuda" */

    void (*close)(struct device *device);                             /* the device must be idle */
    void (*describe)(const struct device *device, struct text *text); /* GPU, driver and library versions */

    /* --- memory --- */

    /* Allocate zeroed device memory, without pooling. An out-of-memory error states the needed and the free bytes. */
    enum status (*alloc)(struct device *device, size_t bytes, void **memory);
    void (*free)(struct device *device, void *memory); /* accepts NULL */
    /* Allocate zeroed, pinned host memory. */
    enum status (*host_alloc)(struct device *device, size_t bytes, void **memory);
    void (*host_free)(struct device *device, void *memory); /* accepts NULL */
    /* Pin whole pages of existing host memory. Returns STATUS_UNAVAILABLE if that is not possible. */
    enum status (*host_register)(struct device *device, void *memory, size_t bytes);
    void (*host_unregister)(struct device *device, void *memory);

    /* Share memory from alloc() with other processes on this host, or return STATUS_UNAVAILABLE with the reason.
     * Importers must release the memory before its owner frees it. A process can't import its own export. */
    enum status (*export_memory)(struct device *device, void *memory, struct device_export *handle);
    enum status (*import_memory)(struct device *device, const struct device_export *handle, void **memory);
    void (*import_release)(struct device *device, void *memory);
    /* Ask the driver about another GPU of this host. NULL if the device cannot tell. */
    enum peer_access (*peer_access)(struct device *device, const unsigned char identity[DEVICE_IDENTITY_BYTES]);

    /* --- queues and events --- */

    /* Create a queue for communication. If possible, give it priority over computation, so that peers wait less. */
    enum status (*queue_create)(struct device *device, struct device_queue **queue);
    void (*queue_destroy)(struct device_queue *queue);      /* accepts NULL; its work must be done */
    struct device_queue *(*compute)(struct device *device); /* the queue that runs the model; the device owns it */
    void *(*native)(struct device_queue *queue);            /* the handle for vendor libraries (cudaStream_t) */

    enum status (*event_create)(struct device *device, struct device_event **event);
    void (*event_destroy)(struct device_event *event);                             /* accepts NULL */
    enum status (*record)(struct device_queue *queue, struct device_event *event); /* like cudaEventRecord() */
    /* The same for a stream of the caller, on the event's GPU. Any thread may call it. */
    enum status (*record_native)(void *stream, struct device_event *event);
    /* Make future work in the queue wait for the event, like cudaStreamWaitEvent(). The event may be reused at once. */
    enum status (*order)(struct device_queue *queue, struct device_event *event);
    enum status (*query)(struct device_event *event);       /* STATUS_AGAIN until the event is complete */
    enum status (*wait)(struct device_event *event);        /* blocks the caller */
    enum status (*query_queue)(struct device_queue *queue); /* STATUS_AGAIN until all its work is complete */

    /* --- work --- */

    /* `to` and `from` may each be device or host memory. With unpinned host memory the call may block. */
    enum status (*copy)(struct device_queue *queue, void *to, const void *from, size_t bytes);
    /* These kernels match comm/kernels/kernels.h bit for bit. All ranges are device memory; inputs may be a peer's. `out`
     * may equal an input, but must not overlap one partly. `terms` is 1 to DEVICE_TERMS.
     *     reduce: out = (first (op) term[0]) (op) term[1] ..., each step with its divisor
     *     mix:    out = first + weight[0] * term[0] + ..., for f32 and f64 */
    enum status (*reduce)(struct device_queue *queue, enum dtype dtype, enum reduce_op op, void *out, const void *first,
                          const struct device_term *term, size_t terms, size_t count);
    enum status (*mix)(struct device_queue *queue, enum dtype dtype, void *out, const void *first,
                       const struct device_term *term, size_t terms, size_t count);
    enum status (*scale)(struct device_queue *queue, enum dtype dtype, void *out, const void *from, double weight,
                         size_t count);
    /* Convert between f32 and f16 or bf16, rounding to nearest even. */
    enum status (*convert)(struct device_queue *queue, enum dtype to_type, void *to, enum dtype from_type,
                           const void *from, size_t count);
    /* Copy 1 to DEVICE_TERMS ranges of device memory, which may come from peers, in one kernel. None overlaps another. */
    enum status (*gather)(struct device_queue *queue, enum dtype dtype, const struct device_part *part, size_t parts);
    /* Run the jobs in one kernel. If this is NULL, the host codes all pages. */
    enum status (*code_pages)(struct device_queue *queue, const struct page_jobs *jobs);
};

/* A module embeds this as the first member of its own struct. */
struct device {
    const struct device_ops *ops;
    int number; /* GPU index in this process; depends on CUDA_VISIBLE_DEVICES */
    unsigned char
        identity[DEVICE_IDENTITY_BYTES]; /* the GPU's UUID; if it is all zero, compare GPUs by host and `number` */
    bool lacks_bf16;                     /* the GPU has no bf16 and tf32 products: compute capability below 8.0 */
    struct topology_pci pci;
};

#define DEVICE_MODULE_VERSION 10u
#define DEVICE_MODULE_SYMBOL "chorale_device"

struct device_request {
    int number;     /* GPU index; negative = local_rank modulo the number of GPUs */
    int local_rank; /* this worker's rank within its host */
};

/* The table that chorale-device-NAME.so exports. The program must call `share` first, so that the module writes its
 * error messages to the program's buffer. */
struct device_module {
    unsigned version;
    void (*share)(status_buffer_fn *buffer);
    /* Returns STATUS_UNAVAILABLE with advice if the driver or GPU is missing, or a library has the wrong version. */
    enum status (*open)(const struct device_request *request, struct device **device);
    const void *backend; /* the device's compute backend; opaque to comm/ */
};

enum device_use {
    DEVICE_COMMUNICATES, /* chorale-device-NAME-comm.so, which needs none of the trainer's libraries */
    DEVICE_TRAINS        /* chorale-device-NAME.so, which adds the backend */
};

/* Load a module permanently, or return STATUS_UNAVAILABLE. See base/module.h for the search path. */
enum status device_module_load(const char *name, enum device_use use, const struct device_module **module);

#endif
