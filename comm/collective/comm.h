/* comm.h - communicators, teams, and non-blocking collectives that run a schedule.
 *
 * A comm belongs to one job and one transport. A collective is persistent: it is created once for a schedule and a
 * vector size, and gets its buffers at each start. All workers of a team must create and start its collectives in
 * the same order. Several collectives may run at once. Only one application thread may use a comm at a time.
 *
 * Collectives advance while the caller waits. With `progress_thread` they also advance in the background, using a
 * spare core. Without that thread, call comm_drive() regularly during computation. Every wait
 * has a deadline. The timeout message names the algorithm, round, lane, peer and the segments posted and completed.
 *
 * The implementation is layered. A file calls only files in lower rows.
 *
 *   collective.c, team.c             create, start, wait, destroy
 *   comm.c                           progress loop and thread, deadlines, memory for vectors
 *   executor.c, relay.c              decide which operation or message comes next
 *   calls.c, mail.c                  running collectives and mismatch reports; send and receive queues
 *   comm/engine                      the work on the data, on the host or on a GPU
 *   transport.h, node.h, device.h    libfabric; shared memory; the GPU */
#ifndef CHORALE_COMM_COMM_H
#define CHORALE_COMM_COMM_H

#include <stddef.h>
#include <stdint.h>

#include "algos/codec.h"
#include "algos/schedule.h"
#include "base/dtype.h"
#include "base/status.h"
#include "base/text.h"
#include "comm/control/rank_names.h"

struct comm;
struct team;
struct collective;
struct device;
struct job;
struct transport;

struct comm_request {
    struct transport *transport; /* owned by the comm, even if comm_open() fails */
    struct job *job;             /* checked for failed workers during waits; may be NULL */
    /* The GPU, or NULL if all vectors are in host memory. The device must outlive the comm. If one worker passes a
     * device, all must. If both `device` and `job` are set, all workers must call comm_open() together. */
    struct device *device;
    /* Messages are split into segments of this many bytes. 0 selects the transport's default (if it has none,
     * 256 KiB, or 2 MiB with a device). */
    size_t segment;
    /* The number of pre-posted receive operations per peer and lane (a lane is like an NCCL channel). 0 selects the
     * transport's default (4 if it has none). */
    unsigned window;
    double deadline; /* timeout in seconds without progress; <= 0 means 30, INFINITY means none */
    bool progress_thread;
    void (*note)(void *context, const char *line); /* prints a warning that CUDA IPC has failed; may be NULL */
    /* Optional callback, called repeatedly while this worker waits. Use it to drive the progress of another library
     * such as MPI, in case a peer is blocked in that library. */
    enum status (*drive)(void *context);
    /* Optional callback, called after each poll of a wait. `moved` says whether that poll has made progress. */
    void (*polled)(void *context, bool moved);
    void *context;
    /* Limit on the scratch memory of one collective in bytes; 0 = 64 MiB. All workers must pass the same value. Long
     * vectors are processed in slices to stay within the limit. */
    size_t scratch;
};

enum status comm_open(const struct comm_request *request, struct comm **comm);
void comm_close(struct comm *comm); /* accepts NULL; abandons pending transfers */
/* Give a device to a comm that was opened without one. All workers call this together, while no collective runs. Vectors
 * on the device get the default segments of a device. The device must outlive the comm, even after a failure. */
enum status comm_add_device(struct comm *comm, struct device *device);
/* Advance running collectives as far as possible without blocking. Does nothing if there is a progress thread. */
enum status comm_drive(struct comm *comm);
bool comm_has_thread(const struct comm *comm);
int comm_rank(const struct comm *comm);
struct rank_names comm_names(const struct comm *comm); /* for messages */
int comm_size(const struct comm *comm);
size_t comm_segment(const struct comm *comm);
unsigned comm_window(const struct comm *comm);
const char *comm_transport(const struct comm *comm); /* "shm", "tcp", "shm+tcp", ... */
/* True if the workers of this node talk through the network. They all get the same answer. False for NULL. */
bool comm_lacks_shared_memory(const struct comm *comm);
/* These texts are NULL if they do not apply (transport.h). The comm owns them. */
struct comm_network {
    const char *provider, *adapters, *passed_over;
    unsigned connections; /* per peer; at least 1 */
    /* Whether the GPUs within every node have peer access. It is known only if the workers of a node share memory, use
     * several GPUs, and see those of each other. */
    bool knows_peer_access, has_peer_access;
};
struct comm_network comm_network(const struct comm *comm);
/* Append a description of the transport and its settings to `text`, for use in result files. */
void comm_describe(const struct comm *comm, struct text *text);
/* The sums of struct collective_traffic over all runs that have ended. Any thread may ask, without a wait. */
struct comm_totals {
    uint64_t bytes_sent, infinite, nan, flushed;
};
struct comm_totals comm_totals(const struct comm *comm);
/* Start to measure the time that this worker's threads spend on messages: starting collectives, and every poll that
 * has made progress. Idle polls and sleeps do not count. With vectors on a device, this is the time for issuing copies,
 * kernels, events and sends. With vectors in host memory, it includes the copies and reductions themselves. */
void comm_measure_issuing(struct comm *comm);
double comm_issue_seconds(const struct comm *comm);        /* the total so far; any thread may ask, without a wait */
void comm_set_deadline(struct comm *comm, double seconds); /* replaces the request's; must be positive */
/* After a failure, stop other workers' adapters from reading this worker's vectors, so that it may change them. */
void comm_revoke(struct comm *comm);

/* Allocate a zeroed, page-aligned vector. Workers of one node can read it without a copy if they share memory.
 * Collectives accept any other memory too. STATUS_NO_MEMORY reports the needed and available bytes. comm_free() or
 * comm_close() frees the vector. */
enum status comm_alloc(struct comm *comm, size_t bytes, void **memory);
void comm_free(struct comm *comm, void *memory); /* accepts NULL; all workers must have finished using the memory */
/* Let the node's workers read `memory` without a copy until comm_free(), which leaves it mapped. `memory` must be a
 * shared mapping of the first `bytes` of `fd` (else STATUS_USAGE). STATUS_UNAVAILABLE means that it stays private. */
enum status comm_adopt(struct comm *comm, void *memory, size_t bytes, int fd);

/* Like comm_alloc() and comm_free(), for device memory. Returns STATUS_USAGE if the comm has no device. */
enum status comm_device_alloc(struct comm *comm, size_t bytes, void **memory);
void comm_device_free(struct comm *comm, void *memory); /* queued device work on the memory must be complete */

/* The team of all workers, owned by the comm. */
struct team *comm_world(struct comm *comm);
/* Create a team of the listed workers, in that order. Only the members call this, all with the same list. Workers
 * that share several teams must create them in the same order. At most 255 teams exist at once. Returns STATUS_USAGE
 * if a rank is out of range or repeated, or the caller is not listed. Destroy a team after its collectives and
 * before its comm. */
enum status team_create(struct comm *comm, const int *ranks, int count, struct team **team);
void team_destroy(struct team *team); /* accepts NULL */
int team_rank(const struct team *team);

struct collective_request {
    struct team *team;
    const struct shape *shape; /* the algorithm's schedule for this team size; must outlive the collective */
    /* The algorithm's name and options, for error messages. All workers must pass the same string. It is copied. */
    const char *name;
    /* Elements of the whole vector. Broadcast and allgather count bytes at any alignment, and ignore `dtype` and `op`.
     * In allgather and reduce-scatter, both buffers hold the chunks of all workers (enum goal in schedule.h). */
    size_t count;
    enum dtype dtype;
    /* Gossip algorithms support only REDUCE_SUM of f32 or f64. With f16 and bf16 elements, REDUCE_SUM can overflow to
     * infinity. REDUCE_AVG avoids overflow by scaling the inputs down first (kernels.h). */
    enum reduce_op op;
    const struct wire_format *wire; /* compression format, or NULL for none; collective_create() copies it */
    /* The vectors of all workers are in device memory. This needs a comm with a device (else STATUS_USAGE). Wire
     * formats with error feedback return STATUS_REFUSED. The host encodes those with pages. */
    bool on_device;
    /* With on_device: the device has finished writing the input before each start. A run then does not wait for the
     * compute queue, and any thread may start it. */
    bool input_ready;
    /* The caller corrects compression errors and uses collective_start_compressed(). No residual is kept. On a device,
     * every wire format returns STATUS_REFUSED. */
    bool compressed;
    /* Optional memory for `count` error-feedback residuals, which must outlive the collective. Collectives that never
     * run at the same time may share it. */
    float *residual;
    /* The state of a schedule with links: shape->links times mixing_link_elements() floats, on the side of the vectors.
     * It must outlive the collective. */
    float *links;
    /* If not 0, a run is held back while so many older collectives of its team are running on this worker. They then
     * get the whole bandwidth. The fast paths for two workers of one node send at once. */
    unsigned in_flight;
};

/* Wire formats. The sender encodes each segment and the receiver decodes it; sums are computed in f32. The sender
 * replaces its own copy with the decoded values (algos/interpreter/rounding.h), so both sides hold the same numbers. Results
 * that are identical on all workers without compression therefore stay identical with compression.
 *
 * f16 and bf16 work with any schedule and op. REDUCE_AVG scales the inputs down first. REDUCE_SUM in f16 can
 * overflow on the wire; collective_traffic() counts such values.
 *
 * Formats with pages need REDUCE_SUM or REDUCE_AVG, and an allreduce from spec_shape_paged(). They encode only what
 * travels between nodes (algos/interpreter/paging.h), and keep no state.
 *
 * top-k, random-k, sign and int8 need REDUCE_SUM or REDUCE_AVG, and a schedule that sends no partial sums
 * (TRAIT_WHOLE_INPUTS). They use error feedback. The collective keeps each element's encoding error as an f32
 * residual and adds it, times `decay`, before the next encoding. A worker keeps residuals only for values that it
 * produces (its input or a reduced result), not for values that it forwards.
 * Non-finite values leave no residual. Residuals start at 0; use collective_feedback() to save and restore them. */

/* This worker's traffic in the latest run. Bytes count payload only. A message counts once, even if it is sent in
 * several segments. The start and finish times come from CLOCK_MONOTONIC. A held run starts at its release. */
struct collective_traffic {
    size_t bytes_sent, messages_sent;
    size_t control_messages; /* messages without vector data, such as clear-to-send and acknowledgements */
    uint64_t started_ns, finished_ns;
    struct codec_statistics wire; /* compression losses, summed over all encodings; zero if a device encodes */
};

enum status collective_create(const struct collective_request *request, struct collective **collective);
/* Accepts NULL. Destroying a running collective aborts it, and all later calls on the comm fail. */
void collective_destroy(struct collective *collective);

/* Start a run. `input` and `output` must be equal (in place) or disjoint, with `count` aligned elements. Don't touch
 * them until the run completes or, after a failure, until the comm is closed. With count 0 they may be NULL, and the
 * call is not a barrier. Returns STATUS_USAGE for invalid buffers, a collective that is already running, or 4096
 * running collectives in the team.
 *
 * With on_device, call this from the thread that uses the compute queue. The run begins once the work now in that
 * queue is complete; other collectives continue meanwhile. After collective_test() or collective_wait() returns
 * STATUS_OK, new work in any queue sees the result. */
enum status collective_start(struct collective *collective, const void *input, void *output);
/* Start a run of a collective with `compressed` set. First `sent` becomes the input as the other workers decode it, or
 * a copy without a wire format. Then the workers' `sent` vectors are reduced into `output`. This also holds for one
 * worker. `sent` must not overlap the other buffers, and is in use until the run completes.
 *
 * `key` selects the elements of random-k. All workers pass the same key, and a new one for each step and bucket. The
 * collective keeps no state between runs, so checkpoints need nothing from it. */
enum status collective_start_compressed(struct collective *collective, const void *input, void *output, void *sent,
                                        uint64_t key);
/* Poll once. Returns STATUS_OK if the run is complete, otherwise STATUS_AGAIN. */
enum status collective_test(struct collective *collective);
/* Block until the run is complete. Fails with STATUS_TIMEOUT, STATUS_PEER_LOST, STATUS_IO or STATUS_MISMATCH. A
 * mismatch message describes both workers' calls. After a failure the comm can only be closed. */
enum status collective_wait(struct collective *collective);
/* Like collective_wait(), but return when any of `count` >= 1 collectives of one comm is complete. */
enum status collective_wait_any(struct collective *const *collectives, size_t count);
/* Predict the bytes and messages that this worker sends in one run. `size` is the bytes per element on the wire. */
enum status collective_due(const struct collective *collective, size_t size, size_t *bytes_sent, size_t *messages);
/* The bytes of scratch memory for `count` elements of `size` bytes, under the default scratch limit. */
size_t collective_scratch(const struct shape *shape, size_t count, size_t size);
void collective_traffic(const struct collective *collective, struct collective_traffic *traffic);

/* The state that a lossy wire format keeps between runs, owned by the collective. The thread that starts the
 * collective may read and write it between runs. */
struct collective_feedback {
    float *residual; /* one value per element, or NULL without error feedback */
    uint32_t *runs;  /* run counter that seeds random compression formats; NULL without compression */
};
struct collective_feedback collective_feedback(struct collective *collective);
/* Replace the request's `residual` between two runs. This does nothing to a collective without error feedback. */
void collective_use_residual(struct collective *collective, float *residual);

#endif
