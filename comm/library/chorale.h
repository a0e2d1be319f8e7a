/* chorale.h - libchorale: collectives, gossip and training methods between processes.
 * The manual's page docs/reference/c.md is generated from the comments in this header.
 *
 * libchorale runs collectives between processes with any of the algorithms that `chorale list` shows. Each process is
 * a worker, which corresponds to an MPI rank, and a group of workers corresponds to a communicator.
 *
 *     chorale_group *group;
 *     if (chorale_open(NULL, &group) < 0 ||
 *         chorale_allreduce(group, "ring", data, data, count, CHORALE_F32, CHORALE_SUM, NULL) < 0)
 *         fprintf(stderr, "%s\n", chorale_error());
 *     chorale_close(group);
 *
 * Order of calls. All workers of a group must make the same collective calls in the same order. A group runs its calls
 * one at a time, while different groups run concurrently.
 *
 * Errors. Functions return a chorale_status, which is negative on failure. CHORALE_USAGE and CHORALE_REFUSED reject a
 * single call, and the group stays usable. Any other failure of a running collective ends the group on all workers:
 * their pending and later calls fail with the same cause, and the only useful call is then chorale_close(). The library
 * prints nothing and never exits the process. It installs no signal handler itself, but libfabric's shm provider does.
 *
 * Threads. Any thread may call any function, but chorale_close() must be the last call on a group, and only one thread
 * at a time may use a chorale_work. A blocking call on an idle group runs in the caller's thread. Other calls run in
 * the group's own threads, which block all signals. chorale_open() may call setenv() to configure libfabric, so it must
 * not race with setenv() in another thread.
 *
 * Forked processes. After fork(), the child cannot use its parent's groups. Calls on them return CHORALE_USAGE, and
 * chorale_close(), chorale_abort() and chorale_free() do nothing. The child may open groups of its own.
 *
 * Versions. As long as the soname is libchorale.so.0, releases only add to this interface. */
#ifndef CHORALE_H
#define CHORALE_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* ---- version, errors and basic types ---- */

/* The release of chorale that this header belongs to. */
#define CHORALE_VERSION "0.10.0"

/* The result of a library call. Negative values are failures, and chorale_error() then explains the cause. */
typedef enum {
    CHORALE_OK = 0,
    CHORALE_AGAIN = 1,        /* the call is not complete yet */
    CHORALE_USAGE = -1,       /* an argument or an environment variable is invalid */
    CHORALE_REFUSED = -2,     /* the algorithm does not support this call, for example this worker count */
    CHORALE_NO_MEMORY = -3,   /* an allocation failed */
    CHORALE_IO = -4,          /* an operation on a file or the network failed */
    CHORALE_FORMAT = -5,      /* a file or a message is malformed */
    CHORALE_TIMEOUT = -6,     /* a worker hangs or is stopped */
    CHORALE_PEER_LOST = -7,   /* a worker died, exited or called chorale_abort() */
    CHORALE_MISMATCH = -8,    /* the workers made different calls, or one closed the group early */
    CHORALE_UNAVAILABLE = -9, /* a transport, library or resource is missing */
    CHORALE_INTERNAL = -10,   /* a bug in chorale */
    CHORALE_INTERRUPTED = -11 /* `chorale run` received a signal */
} chorale_status;

/* The type of a buffer's elements: float, double, int32_t, int64_t, IEEE half precision or bfloat16. */
typedef enum { CHORALE_F32, CHORALE_F64, CHORALE_I32, CHORALE_I64, CHORALE_F16, CHORALE_BF16 } chorale_dtype;
/* The operator of a reduction. With CHORALE_AVG, the mean of integers is truncated. */
typedef enum { CHORALE_SUM, CHORALE_MIN, CHORALE_MAX, CHORALE_AVG } chorale_op;

/* An opaque handle of a group of workers, which chorale_open() creates and chorale_close() frees. */
typedef struct chorale_group chorale_group;
/* An opaque handle of a non-blocking call, like an MPI_Request. Pass it to chorale_wait() or chorale_forget(). */
typedef struct chorale_work chorale_work;

/* Return the version of the loaded library, which can be newer than the CHORALE_VERSION of your build. */
const char *chorale_version(void);
/* Return one line that explains the failure which the library has just returned to this thread. The text is valid until
 * the thread's next call of the library. */
const char *chorale_error(void);
/* Return a short name for a chorale_status, such as "timeout" or "peer-lost". */
const char *chorale_status_name(int status);

/* ---- parsing times and sizes ---- */

/* The kind of value that chorale_parse() reads, and the unit of its result. CHORALE_NUMBER is a plain number such as
 * "10k", and exists since 0.8.0. */
typedef enum { CHORALE_SECONDS, CHORALE_BYTES, CHORALE_NUMBER } chorale_unit;
/* Convert a time such as "15ms" to seconds, or a size such as "8GiB" to bytes, as chorale's command-line options do.
 * docs/values.md lists the accepted spellings. A number without a unit is taken to be in `unit` already. The result is
 * finite and not negative, and a size is not rounded to whole bytes.
 *
 * The function returns CHORALE_FORMAT if the text is not a time or size, and CHORALE_USAGE if it is ambiguous, as the
 * time "5m" is. On failure, `*value` is unchanged. */
int chorale_parse(const char *text, chorale_unit unit, double *value);

/* ---- groups ---- */

/* A key-value store through which the workers find each other when they open a group without a launcher. You can
 * implement it with torch's Store, Redis or a shared folder, for example. Each group needs its own key space, and one
 * of the stored values is the secret that authenticates the group's workers.
 *
 * Keys and values are ASCII strings of fewer than 1000 characters, without spaces or slashes. Only chorale_open() calls
 * the store's two functions, in the caller's thread, and they must return 0 on success. */
typedef struct {
    void *context;  /* passed to `set` and `get` */
    int rank, size; /* this worker's rank, and the number of workers (at most 1024) */
    /* Store a value under a key. */
    int (*set)(void *context, const char *key, const char *value);
    /* Wait up to `seconds` for the key. Copy its value and the final NUL into `value`, which has room for `bytes`. */
    int (*get)(void *context, const char *key, double seconds, char *value, size_t bytes);
} chorale_store;

/* The options of chorale_open(). Initialise the struct with `{sizeof(chorale_options)}`, which selects all defaults.
 * All workers must pass the same transport and wire format. */
typedef struct {
    size_t size; /* the size of this struct */
    /* With NULL, the workers find each other through their launcher: torchrun, mpirun, srun, `chorale run`, or the
     * variables RANK, WORLD_SIZE, MASTER_ADDR and MASTER_PORT. A process can join its launcher only once. Without a
     * store and without a launcher, the group has one worker. */
    const chorale_store *store;
    /* "shm", "tcp", or a libfabric provider such as "verbs", "efa" or "cxi". A name such as "shm+verbs" adds shared
     * memory within hosts. NULL means "auto": shared memory within hosts, and the best working provider between
     * them. */
    const char *transport;
    const char *interface; /* network interfaces or adapters, such as "eth0" or "mlx5_0,mlx5_1"; NULL is automatic */
    /* The timeout: a call fails after this many seconds without progress. With 0, the timeout is the value of the
     * environment variable CHORALE_DEADLINE, or else 30. */
    double deadline;
    /* The compression of the messages of chorale_allreduce(), such as "bf16" or "top-k:ratio=0.01", or NULL for
     * none. It applies to sums and means of f32, f16 and bf16. The format "f32", and the format that names a buffer's
     * own type, leave that buffer as it is. For any other format, the library reduces an f32 copy of a 16-bit buffer,
     * and rounds the result to the buffer's type.
     *
     * A format with pages, such as "quantized:bits=4", compresses only messages between nodes, and only for vectors
     * of at least 1024 elements.
     *
     * A format with error feedback remembers what it left out of one call, and adds that to the next call for the
     * same buffer. The library recognises a buffer by its input address and the call's other arguments, so reuse
     * your buffers, or call chorale_allreduce_with_residual(). */
    const char *wire;
    /* For a group that is a part of a larger job: the members' ranks in that job, in the order of their ranks in the
     * group. Error messages then name workers by these numbers. Arguments and results, such as `root` and
     * chorale_rank(), keep the group's numbering. The list needs a `store`, and has `store->size` different numbers
     * that are not negative. chorale_open() copies it. With NULL, messages use the ranks in the group. */
    const int *job_ranks;
} chorale_options;

/* Wait for all workers and open a group. `options` may be NULL for the defaults. On failure, `*group` is NULL. */
int chorale_open(const chorale_options *options, chorale_group **group);
/* Finish the pending calls, wait for the other workers, and free the group with its memory and its chorale_work
 * handles. The group's timeout applies to this wait, so close the group before one worker starts a long task of its
 * own. `group` may be NULL.
 *
 * If the group has failed, chorale_close() frees it without waiting for the other workers, and returns the failure. The
 * group stays open only if the result is CHORALE_USAGE, which happens when a completion callback calls this
 * function. */
int chorale_close(chorale_group *group);
/* End the group on all workers. Their calls fail with CHORALE_PEER_LOST and the message "rank R on HOST: CAUSE", and
 * calls in other threads of this process are interrupted too. The process may exit as soon as this function returns.
 * If the group has failed already, it keeps the cause of that first failure. */
void chorale_abort(chorale_group *group, const char *cause);
/* Change the timeout of this worker's later calls. With 0 seconds, restore the initial timeout of chorale_open(). The
 * function sends no message and never waits.
 *
 * This function does not help when you pause a process in a debugger, because the workers detect a stopped process
 * with the timeout that chorale_open() received. Pass a long timeout there instead. chorale_describe() also shows
 * that initial timeout. */
int chorale_set_deadline(chorale_group *group, double seconds);
/* Make the algorithms behave as if every `node_workers` consecutive ranks shared a node, for example to reproduce a
 * cluster's results on one host. The results are bitwise identical to those on a cluster with such nodes, although
 * messages still use the real transport. If you use this function, all workers must call it once, before the group's
 * first collective or training method. */
int chorale_place(chorale_group *group, int node_workers);
/* Return this worker's rank in the group, counted from 0. */
int chorale_rank(const chorale_group *group);
/* Return the number of workers in the group. */
int chorale_size(const chorale_group *group);
/* Return a line that describes the transport and the settings in use. The group owns the text. */
const char *chorale_describe(const chorale_group *group);

/* ---- collectives ----
 *
 * The argument `spec` of a collective names an algorithm and its options, such as "ring" or
 * "hierarchical:intra=ring,inter=rhd", and NULL selects the default. docs/reference/algorithms.md lists the names.
 * Buffers are in host memory and need no alignment. Input and output may overlap, and an empty buffer may be NULL.
 *
 * A collective blocks if its argument `work` is NULL. Otherwise it returns at once, and you must pass `*work` to
 * chorale_wait() or chorale_forget(). Do not touch the buffers until the call is complete. After a failure the output
 * is undefined. If chorale_describe() names libfabric's shm provider, leave the buffers of a failed call untouched
 * until chorale_close(). */

/* Reduce `count` elements over all workers, and give every worker the result. The default `spec` is "auto". */
int chorale_allreduce(chorale_group *group, const char *spec, const void *input, void *output, size_t count,
                      chorale_dtype dtype, chorale_op op, chorale_work **work);
/* Like chorale_allreduce(), but you own the state of the compression, so that you can save, rescale or discard it.
 * `residual` has `count` aligned floats, which start as zeros. A wire format with error feedback adds them to the input,
 * and replaces them by what it has left out. Other formats do not touch them. `seed` selects the elements of
 * "random-k". Pass the same seed on all workers, and a new one in each call. If `residual` is NULL, the call equals
 * chorale_allreduce(). Since 0.7.0. */
int chorale_allreduce_with_residual(chorale_group *group, const char *spec, const void *input, void *output,
                                    size_t count, chorale_dtype dtype, chorale_op op, float *residual, uint32_t seed,
                                    chorale_work **work);
/* Like chorale_allreduce(), but without the group's wire format, as a sum of metrics needs. Since 0.9.0. */
int chorale_allreduce_uncompressed(chorale_group *group, const char *spec, const void *input, void *output,
                                   size_t count, chorale_dtype dtype, chorale_op op, chorale_work **work);
/* Copy the buffer `data` of the rank `root` to all workers. The default `spec` is "broadcast". */
int chorale_broadcast(chorale_group *group, const char *spec, void *data, size_t bytes, int root, chorale_work **work);
/* Gather the inputs of all workers into `output`, in rank order. `bytes` is the size of one worker's input. The default
 * `spec` is "allgather". */
int chorale_allgather(chorale_group *group, const char *spec, const void *input, void *output, size_t bytes,
                      chorale_work **work);
/* Reduce over all workers, and give each worker one block of the result. `input` has one block of `count` elements per
 * worker, and rank r receives the reduction of block r. The default `spec` is "reduce-scatter". */
int chorale_reduce_scatter(chorale_group *group, const char *spec, const void *input, void *output, size_t count,
                           chorale_dtype dtype, chorale_op op, chorale_work **work);
/* Run one gossip step on f32 or f64 elements: the output is the weighted mean of this worker's input and its
 * neighbours' inputs. `graph` names a gossip graph, such as "ring" or "torus:rows=2", and the default is
 * "one-peer-exponential". `step` selects the neighbours in graphs that change from step to step. */
int chorale_mix(chorale_group *group, const char *graph, uint64_t step, const void *input, void *output, size_t count,
                chorale_dtype dtype, chorale_work **work);
/* Wait until all workers have called this function. */
int chorale_barrier(chorale_group *group, chorale_work **work);

/* Identifies a collective for the functions that check, simulate or export one. CHORALE_MIX is chorale_mix(). */
typedef enum {
    CHORALE_ALLREDUCE,
    CHORALE_BROADCAST,
    CHORALE_ALLGATHER,
    CHORALE_REDUCE_SCATTER,
    CHORALE_MIX
} chorale_collective;
/* Check that `spec` is valid for a collective, and that it supports the group's worker count and wire format. The
 * function sends no message, so you can use it to reject a bad configuration at start-up. */
int chorale_check(chorale_group *group, chorale_collective collective, const char *spec);

/* ---- memory on a GPU ----
 *
 * An allreduce can run on an NVIDIA GPU, as in `chorale train`: workers of one node read each other's memory through
 * CUDA IPC, the GPU adds and encodes, and only the messages between nodes pass through the host. This needs a build of
 * chorale with CUDA. Both functions can change the current device of the calling thread to the group's GPU. */

/* Give the group the GPU with this number, as in cudaSetDevice(). All workers call this once, and it blocks. If any of
 * them cannot use its GPU, all get CHORALE_REFUSED, and the group stays usable for host memory. Since 0.10.0. */
int chorale_use_gpu(chorale_group *group, int number);
/* Like chorale_allreduce(), for buffers in the memory of the group's GPU, or from cudaHostAlloc(). They must be aligned,
 * and either equal or disjoint. `stream` is a cudaStream_t of that GPU, and must not be capturing a graph. The library
 * reads the input once the work that is now in this stream has finished, and a non-blocking call does not wait for that.
 * When the call is complete, work in any stream sees the output.
 *
 * The library keeps a copy of up to 2^24 elements on the GPU, and reduces a longer vector in pieces. Up to that length,
 * the result has the bits of chorale_allreduce(). A wire format with error feedback gives CHORALE_REFUSED, and the
 * last three fields of chorale_traffic do not count these calls. Since 0.10.0. */
int chorale_allreduce_on_gpu(chorale_group *group, const char *spec, const void *input, void *output, size_t count,
                             chorale_dtype dtype, chorale_op op, void *stream, chorale_work **work);

/* ---- what a group sends ----
 *
 * These functions send no message, and do not wait for a running collective. */

/* One worker's totals since its group was opened. They cover the collectives that are complete, including a training
 * method's exchanges, but not the messages that your own code sends for a chorale_program. Initialise the struct with
 * `{sizeof(chorale_traffic)}`.
 *
 * The last three fields count what the wire format did to the values that this worker encoded, which include partial
 * sums. A value counts once for each encoding that has such an effect. Formats with pages are not counted.
 * Since 0.6.0. */
typedef struct {
    size_t size; /* the size of this struct */
    /* The payload after compression, without headers. Data that a peer reads from shared memory counts as sent. */
    uint64_t bytes_sent;
    /* The finite values that became infinite, in a message or when a result returned to its 16-bit buffer. */
    uint64_t infinite;
    uint64_t nan;     /* the values that were decoded as NaN */
    uint64_t flushed; /* the values that were not zero and were decoded as zero, such as those that top-k leaves out */
} chorale_traffic;

/* Fill in this worker's totals. The function is cheap enough to call in every step. Since 0.6.0. */
int chorale_read_traffic(const chorale_group *group, chorale_traffic *traffic);
/* Find out how chorale_allreduce() runs with these arguments, or return the error with which it rejects them.
 * `schedule` receives the canonical name of the algorithm, which for "auto" is the algorithm that it chooses. `wire`
 * receives the canonical name of the wire format, such as "sign". If nothing is compressed, as with one worker, `wire`
 * receives the name of `dtype`, such as "bf16" or "f64". That is also the case for f16 and bf16 elements if the format
 * has error feedback and the algorithm sends partial sums, as "ring" does. A call with f32 elements is rejected then.
 *
 * Each of the two buffers has room for `bytes`, and a name that does not fit gives CHORALE_USAGE. Since 0.6.0. */
int chorale_resolve_allreduce(const chorale_group *group, const char *spec, size_t count, chorale_dtype dtype,
                              chorale_op op, char *schedule, char *wire, size_t bytes);

/* ---- non-blocking calls ---- */

/* Return CHORALE_AGAIN if a non-blocking call is still running, and otherwise its result. `work` stays valid. */
int chorale_test(chorale_work *work);
/* Wait for a non-blocking call, return its result and free `work`. If the call is still running after `seconds`, return
 * CHORALE_AGAIN and keep `work` valid. With 0 seconds, only the group's timeout limits the wait. */
int chorale_wait(chorale_work *work, double seconds);
/* The completion callback of chorale_forget(). `status` is the result of the call. `error` is the error message, or an
 * empty string on success, and is valid until the callback returns. */
typedef void chorale_done(void *context, int status, const char *error);
/* Detach a non-blocking call: when it completes, free `work` and call `done` once, unless `done` is NULL. The callback
 * runs in one of the group's threads, or inside this function if the call is complete already. Callbacks start in the
 * order of their calls, but can overlap. A callback may make further calls and wait for them, but must not close the
 * group. */
void chorale_forget(chorale_work *work, chorale_done *done, void *context);

/* ---- shared memory ----
 *
 * Workers on the same host can read each other's shared buffers directly, which saves a copy in each collective. A
 * worker can share up to 240 buffers per group. The functions that manage shared buffers are not collective, but they
 * wait until a running collective has ended. A forked child gets no private copy of a shared buffer, so its writes
 * change the parent's data. */

/* Allocate a zeroed, page-aligned shared buffer. If the memory cannot be shared, you get ordinary memory instead. */
int chorale_alloc(chorale_group *group, size_t bytes, void **memory);
/* Share a buffer that you have mapped yourself. `memory` must map the first `bytes` of the file `fd` with MAP_SHARED,
 * where the file comes from memfd_create() or shm_open(). You may close `fd` afterwards. Keep the mapping and the
 * file's length until chorale_free() or chorale_close(), neither of which unmaps the buffer. CHORALE_UNAVAILABLE means
 * that the buffer could not be shared, but collectives still accept it. */
int chorale_adopt(chorale_group *group, void *memory, size_t bytes, int fd);
/* Free a buffer from chorale_alloc(), or stop sharing one from chorale_adopt(). This worker's calls on the buffer must
 * be complete. `memory` may be NULL. The host's other workers can keep an adopted buffer mapped until another shared
 * buffer takes its place. */
void chorale_free(chorale_group *group, void *memory);

/* ---- training methods ----
 *
 * libchorale can run a training method, such as gossip or DiLoCo, on your own model and with your own optimizer. The
 * library owns the model as a vector of f32, and performs the method's averaging and communication. Your code runs a
 * loop of turns. A turn is the next piece of work that the library needs from you, such as a forward and backward pass
 * (CHORALE_PASS) or an optimizer update (CHORALE_UPDATE). The same loop runs either one real worker of a group, or all
 * workers of a simulation in one process:
 *
 *     chorale_turn turn = {sizeof turn};
 *     while (chorale_method_next(method, rate, &turn) == CHORALE_OK && turn.kind != CHORALE_OVER)
 *         perform_turn(&turn); // for the worker turn.rank
 *
 * In most methods, who communicates with whom does not depend on timing. In each step of such a method, your loop
 * first gets one CHORALE_PASS for each of its workers, in rank order. The CHORALE_UPDATE turns follow, and one
 * CHORALE_STEP_END closes the step.
 *
 * A simulation and a real run compute bitwise identical models if both place the same ranks on each node. With
 * compression such as top-k, the real run must also use shared memory or another transport that cuts long messages
 * into pieces of 256 KiB, because each piece is compressed separately. TCP uses another size.
 *
 * In an asynchronous method, the partners of each exchange depend on timing. Such a method runs on simulated workers.
 * Real workers can only replay the exchanges of an earlier run, which you pass in `options.meetings`.
 *
 * In an asynchronous run, fast workers make more forward and backward passes than stragglers. With N workers, the
 * run therefore counts one step whenever the workers together have made N passes. The run ends just before its
 * fastest worker would exceed `options.steps` passes. Each optimizer update uses the learning rate that you gave for
 * that worker's latest pass.
 *
 * When real workers replay an asynchronous run, each worker gets a different sequence of turns, but all of them get
 * every CHORALE_JOIN and CHORALE_STEP_END. At those two turns you can safely call collectives on the group, for
 * example to evaluate the model.
 *
 * Only one thread at a time may use a chorale_method. On real workers, chorale_method_open(), chorale_method_next() and
 * chorale_method_average() are collective calls of the group. */

/* An opaque handle of one training run, which chorale_method_open() creates and chorale_method_close() frees. */
typedef struct chorale_method chorale_method;

/* The options of chorale_method_open(), which copies all that it needs. Initialise the struct with
 * `{sizeof(chorale_method_options)}`. The fields `workers`, `platform`, `pass_seconds`, `inject` and `reduces_on_gpu`
 * apply only to simulated workers. To simulate times or an asynchronous method, you must set `steps`, `platform` and
 * `pass_seconds`. */
typedef struct {
    size_t size;        /* the size of this struct */
    const char *method; /* the training method, such as "diloco:period=50"; NULL means "synchronous" */
    const char *wire;   /* the wire format; NULL means the method's default, not the group's wire format */
    /* The number of elements in each of the model's tensors, first layer first. A method that exchanges the model in
     * fragments, such as Streaming DiLoCo, splits it only between tensors. */
    const size_t *tensor_sizes;
    size_t tensors; /* the length of `tensor_sizes` */
    /* The initial parameters. Real workers all get those of rank 0. Pass NULL if you do not train, and only call
     * chorale_method_describe() or simulate times. */
    const float *start;
    uint64_t seed;  /* the seed of random graphs, random compression and the injected `vary=` */
    uint64_t steps; /* the length of each worker's training loop; 0 runs until chorale_method_finish() */

    int workers; /* the number of simulated workers */
    /* The simulated cluster: a name from chorale_platform_name(), or a file as in docs/formats.md. NULL puts all
     * workers on one node. */
    const char *platform;
    double pass_seconds;  /* the time of a forward and backward pass; gradients are sent only after the whole pass */
    const char *inject;   /* stragglers and failures, as in "straggler=2:1.5,vary=0.1" or "die=3@20s,restart=30s:100" */
    const char *meetings; /* `facts.meetings` of an earlier asynchronous run, to replay it and its times; or NULL */
    /* If not 0, the simulator assumes that a GPU adds and averages the vectors, unless the platform's own speed for
     * that work is higher. A method's wire formats other than f32, f16 and bf16 then pass through host memory. Since 0.6.0. */
    int64_t reduces_on_gpu;
    /* Set this to 1 if your optimizer is SGD, and keeps its momentum in the turn's `momentum` when the method uses it.
     * `double-buffered` then means `predict=local`, which tolerates much higher learning rates, and otherwise it means
     * `predict=none`. `facts.method` shows the choice. Since 0.9.0. */
    int64_t can_predict;
} chorale_method_options;

/* The properties of an open training method, as returned by chorale_method_describe(). The comments of other
 * functions write `facts.steps`, for example, for a field of this struct.
 *
 * A method keeps several model-sized vectors, which have numbers such as CHORALE_MOMENTUM. The fields
 * `saved_vectors`, `model_vectors` and `scratch_vectors` are sets of these vectors, with the bit `1 << number` for
 * each. */
typedef struct {
    const char *method, *wire; /* the resolved method and the wire format, in their canonical spellings */
    const char *platform;      /* the name of the simulated cluster, or an empty string */
    /* The exchanges of an asynchronous run in the format of meetings.txt, or an empty string. */
    const char *meetings;
    size_t count;       /* the number of elements in each vector */
    size_t state_bytes; /* the size of the buffer that chorale_method_save() needs */
    uint64_t steps;     /* `options.steps`, or the number of steps of an asynchronous run */
    /* A hash of the algorithms and messages that the method uses on this platform. If two platforms give the same
     * hash, a method that is not asynchronous trains the same model on both. You can then train once, and only
     * predict the time on the second platform. */
    uint64_t schedules;
    int workers;      /* the number of workers */
    int asynchronous; /* the partners of an exchange depend on timing */
    int exact;        /* all workers end every step with equal parameters */
    int replicated;   /* all workers also make equal updates, so simulated workers can share one optimizer state */
    /* Whether the method needs access to the optimizer's momentum (SGD's momentum or Adam's first moment), and to
     * its squares (Adam's second moment). If a flag is set, your optimizer must store that state in the field
     * `momentum` or `squares` of chorale_turn. Otherwise the field is NULL. */
    int uses_momentum, uses_squares;
    int needs_sgd;         /* the method is valid only with the momentum of SGD or Nesterov */
    int keeps_vectors;     /* a worker's state includes more than its model and its optimizer's state */
    int node_workers;      /* the number of workers on a node of the platform; 0 without a platform */
    const char *allreduce; /* the allreduce algorithm of plain synchronous training; empty for all other methods */

    unsigned saved_vectors;   /* the vectors that a saved state holds */
    unsigned model_vectors;   /* the vectors that start as rank 0's initial parameters; all others start as zeros */
    unsigned scratch_vectors; /* the vectors whose contents need not be kept from one step to the next */
    int shared_vector;        /* the vector with a model that is equal on all workers, as in DiLoCo; or -1 */
    int push_sum;             /* the parameters are derived from another vector, so a change to them would be lost */
    /* A line for the user that lists the simulator's assumptions, such as one worker per node. The line is empty unless
     * `options.platform` is only a bandwidth such as "1Gbit/s", or a table of measurements between pairs of hosts. */
    const char *platform_note;
    size_t fragments;             /* the number of parts of the model that are exchanged separately; usually 1 */
    const size_t *fragment_start; /* the first element of each fragment, in ascending order */
    int measured_sums;            /* `chorale calibrate` has measured the platform's cost of sums. Since 0.6.0. */
    uint64_t sites;               /* A hash of which workers share a site. Since 0.6.0. */
    /* The vector at which a pass computes its gradient. It is CHORALE_PARAMETERS, unless the method predicts the
     * weights. After a load or an assignment at a CHORALE_PASS turn, chorale_method_parameters() returns this vector
     * until the next turn. Since 0.8.0. */
    int pass_vector;
} chorale_method_facts;

/* The kind of work that a chorale_turn asks your training loop to do. */
typedef enum {
    /* Run a forward and backward pass at `parameters`, which are read-only, and write the result to `gradient`. */
    CHORALE_PASS,
    /* Run the optimizer on `parameters` with the learning rate `rate`. The `gradient` is read-only, so clip a copy. */
    CHORALE_UPDATE,
    /* A failed worker rejoins as a copy of the worker `donor`. Copy the state that the library does not hold, such as
     * the optimizer's own state and the model's buffers. */
    CHORALE_JOIN,
    /* The step with the number `step` is complete. Evaluate the model at this turn. */
    CHORALE_STEP_END,
    /* The run has ended after `step` steps, including the method's final exchanges. Further calls repeat this turn. */
    CHORALE_OVER,
    /* Perform the operations that chorale_method_acts() lists. This kind replaces CHORALE_UPDATE if the method was
     * opened with chorale_method_open_acts(). */
    CHORALE_ACTS
} chorale_turn_kind;

/* One piece of work for your training loop, which chorale_method_next() fills in. Initialise the struct with
 * `{sizeof(chorale_turn)}`. The vectors are valid only until the next turn, because their addresses change. */
typedef struct {
    size_t size;            /* the size of this struct */
    chorale_turn_kind kind; /* what to do */
    int rank;               /* the worker whose turn it is */
    int for_all;            /* in CHORALE_UPDATE: all simulated workers share this update, so only rank 0 gets it */
    int donor;              /* in CHORALE_JOIN: the worker to copy from */
    uint64_t step;          /* counted from 0; in CHORALE_PASS and CHORALE_UPDATE, this worker's own step */
    uint64_t number;        /* in CHORALE_UPDATE: the number of this worker's update, counted from 1 */
    double rate;            /* in CHORALE_UPDATE: the learning rate to use */
    /* The worker's vectors, each with one element per model parameter. `momentum` and `squares` (Adam's second moment)
     * are NULL unless the method uses them. */
    float *parameters, *gradient, *momentum, *squares;
} chorale_turn;

/* Return the name of the training method with this index, counted from 0, or NULL after the last one. */
const char *chorale_method_name(size_t index);
/* Return the name of the built-in simulated cluster with this index, counted from 0, or NULL after the last one. */
const char *chorale_platform_name(size_t index);

/* Start a training run in which this process is one worker of `group`. If `group` is NULL, simulate `options->workers`
 * workers in this process instead. On failure, `*method` is NULL. */
int chorale_method_open(chorale_group *group, const chorale_method_options *options, chorale_method **method);
/* Wait for the running exchanges and free the method. Call this function before chorale_close(). `method` may be
 * NULL. */
void chorale_method_close(chorale_method *method);
/* Return the properties of an open method. The method owns the struct. */
const chorale_method_facts *chorale_method_describe(const chorale_method *method);
/* Test whether the method makes SGD unstable at this learning rate and momentum, by running it on a quadratic loss. If
 * so, `*warning` is one line with the cause and the remedies, and otherwise it is an empty string. The text is valid
 * until the next call of this function, which is not collective. docs/methods.md describes the limits of the test. */
int chorale_method_stability(chorale_method *method, double rate, double momentum, int nesterov, const char **warning);

/* Report that the current turn is complete, and get the next one. `rate` is the learning rate of the current step, and
 * is ignored unless the completed turn is a CHORALE_PASS. The function returns CHORALE_FORMAT if a gradient or a sum is
 * infinite or NaN. After a failure of the run, you can only close the method and its group. */
int chorale_method_next(chorale_method *method, double rate, chorale_turn *turn);
/* End the training loop at the last complete step. You can call this function at a CHORALE_STEP_END turn, or at a
 * CHORALE_PASS turn instead of computing that pass. Real workers must all call it at the same turn.
 *
 * After chorale_method_finish(), continue the loop until CHORALE_OVER, because the method may still need optimizer
 * updates. An asynchronous run cannot end early. */
int chorale_method_finish(chorale_method *method);

/* ---- reading, saving and restoring a training run ----
 *
 * You can read, save or restore a model at any point of the training loop, and before it starts, except while the
 * current turn of chorale_method_next() is a CHORALE_UPDATE. */

/* Return a worker's model. The pointer is valid until the next chorale_method_next() or chorale_method_load(). The
 * result is NULL if the worker has failed or runs in another process. */
const float *chorale_method_parameters(const chorale_method *method, int rank);
/* Write the mean of the living workers' models to `average`. The workers' own models do not change. */
int chorale_method_average(chorale_method *method, float *average);
/* Write a checkpoint of one worker to `state`, which must have room for `facts.state_bytes` bytes. The checkpoint holds
 * the worker's vectors, error-feedback residuals and counters after the last complete step. */
int chorale_method_save(chorale_method *method, int rank, void *state);
/* Resume a worker from a state that chorale_method_save() wrote on a real or a simulated worker. Load each worker's
 * state before that worker's next forward and backward pass. If you have already received the CHORALE_PASS turn, its
 * `parameters` pointer becomes stale, so get a new one from chorale_method_parameters().
 *
 * You normally save one state per worker. One state is enough for all workers if they make equal updates, as in
 * synchronous training (`facts.replicated`), and use no error feedback.
 *
 * A state cannot be resumed if it was saved after the end of the run, when the method may have averaged the models
 * one last time. Asynchronous runs cannot resume at all.
 *
 * If an earlier release of chorale began the run, loading its state switches the method and the wire format to that
 * release's defaults and behaviour. Call chorale_method_describe() again after loading to see the settings in use,
 * including a possibly smaller `state_bytes`. */
int chorale_method_load(chorale_method *method, int rank, const void *state, size_t bytes);

/* Resume like chorale_method_load() when only one worker's state was saved, so that all workers continue as copies of
 * that worker. The function returns CHORALE_REFUSED for gossip methods that keep additional vectors on each worker,
 * such as gradient tracking, because copies of those vectors would bias the training. */
int chorale_method_load_copy(chorale_method *method, int rank, const void *state, size_t bytes);
/* Replace a real worker's model, for example after you have clamped its weights. The function waits for running
 * exchanges, but is not collective. It returns CHORALE_REFUSED for push-sum methods, which recompute the model from an
 * internal vector, and would lose your change. */
int chorale_method_assign(chorale_method *method, const float *parameters);

/* ---- simulating the time of a training run ---- */

/* Predict the time and the traffic of a run on the simulated cluster, without training. Each of the two arrays needs
 * one element more than the run has steps (the field `steps` of chorale_method_describe()).
 *
 * `seconds[i]` is the time at which the slowest worker completes step i, and `bytes[i]` is the number of bytes that
 * an average worker has sent by then. The last element adds the communication that ends the run, such as a final
 * average of the models. */
int chorale_method_times(chorale_method *method, double *seconds, double *bytes);

/* A collective that your training loop calls in addition to the method's own exchanges, such as the allreduce of a
 * logged loss. chorale_method_times_with() includes such calls in its prediction. */
typedef struct {
    uint64_t step; /* the step of the call, counted from 0; `facts.steps` means after the method's final operations */
    /* The moment within the step at which the call starts. A value below 1 is a fraction of the forward and backward
     * pass, so 0.5 means halfway through it. The value 1 means the end of the step, after the method has
     * communicated and updated the model. */
    double at;
    chorale_collective collective; /* the function that is called */
    const char *spec;              /* the algorithm, as in the real call; NULL means the default */
    chorale_dtype dtype;           /* the element type of an allreduce, a reduce-scatter or a chorale_mix() */
    size_t count;                  /* the argument `count` or `bytes` of the real call */
    uint64_t turn;                 /* the argument `step` of chorale_mix() */
    int compressed;                /* the method's wire format applies to the call, as a group's format would */
    /* The size of the call's process group, and the distance between its ranks. With 8 ranks in all, `workers=4` and
     * `spacing=2` mean that the groups {0, 2, 4, 6} and {1, 3, 5, 7} each make the call. */
    int workers, spacing;
} chorale_call;

/* Predict like chorale_method_times(), but include your training loop's own collectives. `calls` lists `count` of them,
 * sorted by step. The method must not be asynchronous.
 *
 * The simulator runs the listed calls one after another, and ends a step after its last call. Each call waits for
 * the slowest worker, except for chorale_mix(). The simulator also gives the calls the full bandwidth even while the
 * method communicates, so the prediction is too optimistic if both happen at once.
 *
 * Pass `shards=1` unless the model is sharded. With FSDP, `shards` is the number of consecutive ranks that hold one
 * copy of the model, and each of the method's workers stands for that many ranks. For example, 4 workers with 8
 * shards are 32 ranks, each of which exchanges its own eighth of the model. Ranks on the same node share that node's
 * bandwidth equally. */
int chorale_method_times_with(chorale_method *method, int shards, const chorale_call *calls, size_t count,
                              double *seconds, double *bytes);

/* The kind of a chorale_event. */
typedef enum {
    CHORALE_EVENT_CALL,   /* a blocking collective, as in chorale_method_times_with() */
    CHORALE_EVENT_START,  /* the start of a non-blocking collective, which can run during later steps */
    CHORALE_EVENT_WAIT,   /* the wait for the end of a non-blocking collective */
    CHORALE_EVENT_COMPUTE /* computation in addition to the forward and backward pass, such as a compression */
} chorale_event_kind;

/* Something that all workers of your training loop do in addition to the method's own work. Since 0.6.0. */
typedef struct {
    chorale_event_kind kind; /* what happens */
    chorale_call call;       /* the collective; a wait or a computation uses only `step`, and happens at its end */
    size_t start;            /* for a wait: the index of an earlier CHORALE_EVENT_START in the list */
    double seconds;          /* for a computation: its duration, which a straggler's factor multiplies */
} chorale_event;

/* Predict like chorale_method_times_with(), but also include non-blocking collectives and extra computation. `events`
 * lists `count` events, sorted by step.
 *
 * Non-blocking collectives run one after another in the order of their starts, as they do in one group. They neither
 * delay a blocking collective nor take bandwidth from it. The run ends when the last of them has ended. Since 0.6.0. */
int chorale_method_times_with_events(chorale_method *method, int shards, const chorale_event *events, size_t count,
                                     double *seconds, double *bytes);

/* ---- training methods on your own vectors ----
 *
 * A real worker can keep all of a method's vectors in its own memory, for example on a GPU. The library then only lists
 * the operations to perform, which are called acts, and your code performs them in order.
 *
 * With your own vectors, you still loop over chorale_method_next(), but the vector pointers in chorale_turn are
 * NULL. Instead of a CHORALE_UPDATE turn you get a CHORALE_ACTS turn, at which chorale_method_acts() lists the
 * operations. Because the library cannot see your vectors, your code must check them for infinities and NaNs. When a
 * failed worker rejoins (CHORALE_JOIN), your code must also copy all vectors to it from the worker `turn.donor`.
 *
 * When you keep the vectors, chorale_method_parameters() and chorale_method_assign() are not available. To use
 * chorale_method_average(), pass a copy of your parameters, which the function overwrites with the mean.
 *
 * To checkpoint your own vectors, copy them into the `state` buffer before chorale_method_save(), and out of it
 * after chorale_method_load(). No exchange may be running at that time. The vectors begin at byte
 * CHORALE_STATE_VECTORS of the buffer, as f32 arrays in the order of their numbers. Only the vectors in
 * `facts.saved_vectors` are stored. */

/* The numbers by which a chorale_act refers to vectors. CHORALE_OWN and all higher numbers are the method's own
 * vectors, such as DiLoCo's outer momentum. */
enum { CHORALE_PARAMETERS, CHORALE_GRADIENT, CHORALE_MOMENTUM, CHORALE_SQUARES, CHORALE_OWN };
/* The offset in bytes at which the vectors begin in a state of chorale_method_save(). */
enum { CHORALE_STATE_VECTORS = 64 };

/* The kind of operation that a chorale_act describes. */
typedef enum {
    /* Run the optimizer on `vector`, with the vector `term[0]` as the gradient. */
    CHORALE_ACT_UPDATE = 1,
    /* Compute `vector = factor[0] * term[0] + factor[1] * term[1] + ...` in f32, from left to right and without fused
     * multiply-adds. */
    CHORALE_ACT_COMBINE,
    /* Exchange `vector` with other workers. The exchange may run in the background, but it must complete before a
     * later operation uses the same elements of `vector` or `sent`. */
    CHORALE_ACT_EXCHANGE
} chorale_act_kind;

/* The communication backends that can perform an exchange. chorale_method_exchange() can perform every exchange, but
 * for some exchanges you can use another library, such as NCCL, instead. */
typedef enum {
    CHORALE_BY_LIBRARY,   /* use chorale_method_exchange() */
    CHORALE_BY_ALLREDUCE, /* another library's allreduce can compute this mean */
    CHORALE_BY_MESSAGES   /* another library can send the messages that chorale_method_messages() lists */
} chorale_carrier;

/* One operation of a training method on your vectors, as listed by chorale_method_acts(). The fields `sent`, `carrier`,
 * `averages` and `early` apply only to exchanges. */
typedef struct {
    chorale_act_kind kind; /* what to do */
    int vector;            /* the number of the vector that the act writes */
    const char *name;      /* the name of that vector */
    int terms, term[4];    /* how many vectors the act reads, and their numbers */
    float factor[4];       /* the coefficient of each term */
    size_t offset, count;  /* the range of elements that the act covers, which consists of whole tensors */

    int sent;                /* the vector that receives this worker's input as the other workers decode it; or -1 */
    chorale_carrier carrier; /* how the exchange can be performed */
    int averages;            /* all workers get the same result */
    int early;               /* you may start the exchange at the CHORALE_PASS, and then do not start it again */
} chorale_act;

/* Start a training run like chorale_method_open() with a group, but on vectors that you keep yourself. The function
 * ignores `options->start`. */
int chorale_method_open_acts(chorale_group *group, const chorale_method_options *options, chorale_method **method);
/* Get the operations of the current CHORALE_ACTS turn. The array is valid until the next chorale_method_next() or
 * chorale_method_load().
 *
 * To start communication during the backward pass, you can also call this function at a CHORALE_PASS turn, unless
 * the method is asynchronous. The list then shows the operations that will follow the pass, although their
 * coefficients (`factor`) can still change. At all other turns, `*count` is 0. */
int chorale_method_acts(chorale_method *method, const chorale_act **acts, size_t *count);
/* Let libchorale perform one of the exchanges that chorale_method_acts() has listed. `index` is the position of the
 * exchange in that list. Its chorale_act names up to two vectors by their numbers, in the fields `vector` and
 * `sent`. Pass the host addresses of those whole vectors, and NULL for `sent` if that field is -1.
 *
 * The result overwrites `vector`. `*work` is NULL if the exchange is complete already. Otherwise pass it to
 * chorale_wait() before you close the method. */
int chorale_method_exchange(chorale_method *method, size_t index, float *vector, float *sent, chorale_work **work);
/* List the operations of future steps, so that you can allocate their memory in advance. A method has only a few
 * kinds of step. DiLoCo, for example, has local steps and steps with an exchange. To see all kinds, call this
 * function with `kind` 0, 1, 2 and so on, until it returns CHORALE_AGAIN. `*final` is set if the listed operations
 * occur only at the end of the run.
 *
 * You can call chorale_method_preview() only at a CHORALE_PASS turn, and not with an asynchronous method. To prepare
 * the messages of a previewed exchange, pass its position to chorale_method_program() before your next call of
 * chorale_method_acts(). */
int chorale_method_preview(chorale_method *method, size_t kind, const chorale_act **acts, size_t *count, int *final);
/* Split the communication among several processes that hold equal vectors, such as the GPUs of one DDP replica. Every
 * exchange and average of this process then covers only slice `index` of `slices`. Call this function before the first
 * exchange.
 *
 * For example, with 4 replicas of 8 GPUs, open 8 groups of 4 processes. Group i consists of GPU i of every replica,
 * and exchanges slice i. After an exchange, your code must allgather the slices within each replica.
 *
 * Slice i of a vector with n elements starts at element `i * (n / slices) + min(i, n % slices)`. If the method
 * exchanges the model in fragments, as Streaming DiLoCo does, this formula applies to each fragment separately. */
int chorale_method_slice(chorale_method *method, int index, int slices);
/* Return whether a worker is alive. The result is 0 if the worker has failed or runs in another process. */
int chorale_method_is_alive(const chorale_method *method, int rank);

/* One send or receive that your code performs with another communication library. Below, x is the part of your
 * vector that the fields `offset` and `count` select. A send transmits the values from before its round, so start
 * all messages with the same `round` before you change x.
 *
 * For a send, transmit x, and then round your own x to the precision of the wire format. For a receive, compute
 * `x = (own * x + weight * received) / divisor`. */
typedef struct {
    unsigned round;             /* the round of the schedule that the message belongs to */
    int sends;                  /* 1 for a send, and 0 for a receive */
    int peer;                   /* the other worker; with -1, nothing is received and x is only scaled */
    size_t offset, count;       /* the elements of the vector that form x */
    float own, weight, divisor; /* the coefficients of a receive; if `own` is 0, x is overwritten */
} chorale_message;
/* The callback that chorale_method_messages() and chorale_messages() call once for each message. */
typedef void chorale_on_message(void *context, const chorale_message *message);

/* List this worker's sends and receives for one exchange, so that you can perform them with another library such as
 * NCCL. The function passes each message, in order, to your callback `report`. Performing the messages gives a
 * result that is bitwise identical to libchorale's.
 *
 * `index` is the position of the exchange in the list of operations from chorale_method_acts(). Only an exchange
 * whose field `carrier` is CHORALE_BY_MESSAGES can be listed in this way. */
int chorale_method_messages(chorale_method *method, size_t index, chorale_on_message *report, void *context);
/* List this worker's sends and receives for one gossip step on `count` floats, as chorale_mix() would perform them.
 * The function passes each message, in order, to your callback `report`. If `graph` is NULL, the function instead
 * lists the messages of a ring allreduce that computes the mean. */
int chorale_messages(chorale_group *group, const char *graph, uint64_t step, size_t count, chorale_on_message *report,
                     void *context);

/* ---- running an algorithm on another communication library ----
 *
 * You can run any of chorale's allreduce algorithms or gossip graphs on a library that sends in batches, such as NCCL
 * with its group calls. libchorale then creates a program, which is the list of one worker's sends, receives and sums.
 * If your code performs these steps in order, the result is bitwise identical to libchorale's. Creating a program sends
 * nothing, but its cost grows with the number of messages of all workers. So each group and each method keeps up to
 * 64 MiB of steps, and a program that repeats costs only a copy of this worker's steps. A graph that never repeats,
 * such as random-matching, has the full cost in every call. */

/* The kind of a chorale_step in a program. */
typedef enum {
    CHORALE_STEP_SEND,    /* add a send of `from` to the batch */
    CHORALE_STEP_RECEIVE, /* add a receive into `to` to the batch; messages between two workers match in order */
    CHORALE_STEP_RUN,     /* start the batch, and wait for all of it */
    CHORALE_STEP_COPY,    /* compute `to = from`, rounded to the type of `to` */
    CHORALE_STEP_ADD,     /* compute `to = (own * to + weight * from) / divisor`, without fused multiply-adds */
    CHORALE_STEP_SCALE,   /* compute `to = weight * to` */
    CHORALE_STEP_ROUND    /* round `to` to the precision of the program's `mail_type` */
} chorale_step_kind;

/* The buffer that a chorale_step reads or writes. Your code allocates the scratch buffer and the message buffer, with
 * the sizes given in chorale_program. */
typedef enum {
    CHORALE_IN_VECTOR,  /* the vector that is reduced in place */
    CHORALE_IN_SCRATCH, /* the scratch buffer, which has the vector's element type */
    CHORALE_IN_MAIL     /* the message buffer, which has the element type of the wire format, if there is one */
} chorale_memory;

/* A position in one of a program's buffers. */
typedef struct {
    chorale_memory memory; /* the buffer */
    size_t offset;         /* the position, in elements */
} chorale_address;

/* One step of a program. Its `kind` determines which of the other fields apply. */
typedef struct {
    chorale_step_kind kind;      /* what to do */
    int peer;                    /* the other worker of a send or receive */
    chorale_address to, from;    /* the destination and the source */
    size_t count;                /* the number of elements */
    double own, weight, divisor; /* the coefficients of CHORALE_STEP_ADD and CHORALE_STEP_SCALE */
} chorale_step;

/* One worker's part of an allreduce or a gossip step, as a list of steps. Free it with chorale_program_release(). */
typedef struct {
    const chorale_step *step; /* the steps, in order */
    size_t steps;             /* the number of steps */
    size_t scratch, mail;     /* the number of elements that the scratch buffer and the message buffer need */
    chorale_dtype mail_type;  /* the element type of the message buffer; the vector's type without a wire format */
    int mixes;                /* the program is a gossip step, not an allreduce */
} chorale_program;

/* List this worker's sends, receives and sums for one collective in `*program`. Two collectives are supported.
 * CHORALE_ALLREDUCE is an in-place allreduce of floats with CHORALE_SUM or CHORALE_AVG. CHORALE_MIX is a gossip
 * step, for which `turn` is the step number that selects the neighbours.
 *
 * `room` is the largest message buffer that you are willing to allocate, in elements. Messages are split to fit, so all
 * workers must pass the same value.
 *
 * A program applies the group's wire format only to an f32 vector, and its `mail_type` is the type that is sent. To
 * compress a 16-bit vector as chorale_allreduce() does, run the program for CHORALE_F32 on an f32 copy, and round the
 * copy back. The function returns CHORALE_REFUSED if the program would need compression other than f16 or bf16. On
 * failure, `*program` is empty. */
int chorale_program_create(chorale_group *group, chorale_collective collective, const char *spec, uint64_t turn,
                           size_t count, chorale_dtype dtype, chorale_op op, size_t room, chorale_program *program);
/* Create a program like chorale_program_create(), but for one exchange of a training method. `index` is the position
 * of the exchange in the list of operations from chorale_method_acts(). The program's offsets count from the start
 * of the whole vector, even if the exchange covers only a part. An asynchronous method is rejected with
 * CHORALE_REFUSED.
 *
 * Some methods need to know the rounded values that this worker sends. The exchange's chorale_act then has a vector
 * number in its field `sent`, instead of -1. In that case, round the vector that you exchange to the program's
 * `mail_type` before you run the program, and copy the result to vector `sent`. */
int chorale_method_program(chorale_method *method, size_t index, size_t room, chorale_program *program);
/* Free the steps of a program. */
void chorale_program_release(chorale_program *program);

/* ---- training between sites that can fail ----
 *
 * A site is one participant in a fault-tolerant training job, such as one cluster. Each site is started on its own, and
 * needs no launcher and no chorale_group. The job continues as long as a majority of its sites can reach each other,
 * and a site that is restarted joins with the model of a running one. docs/pytorch/sites.md explains the rules.
 *
 * Your code trains in rounds of local steps with its own optimizer. Between two rounds, the library takes your model,
 * performs the training method's exchange, and returns the model from which to continue:
 *
 *     chorale_round round = {sizeof round};
 *     while (chorale_site_next(site, model, NULL, 0, &round) == CHORALE_OK && round.steps > 0)
 *         for (uint64_t step = round.step; step < round.step + round.steps; step++) {
 *             train_one_step(model, learning_rate(step));
 *             chorale_site_beat(site);
 *         }
 *
 * A background thread of the library talks to the other sites over TCP, also while you compute. It keeps the method's
 * vectors in host memory. An exchange takes effect on all its surviving participants or on none. Only one thread at a
 * time may use a chorale_site. Since 0.6.0. */

/* An opaque handle of this process's part in a job of sites, which chorale_site_open() creates. */
typedef struct chorale_site chorale_site;

/* The options of chorale_site_open(), which copies all that it needs. Initialise the struct with
 * `{sizeof(chorale_site_options)}`. The job refuses a site that differs from it in any of the fields from `method` to
 * `token`. */
typedef struct {
    size_t size; /* the size of this struct */
    /* The training method: "local", "diloco" or "gossip", or the asynchronous "diloco:inner=quorum" or "ad-psgd".
     * Options that need fragments, a delay, a warm-up, another allreduce or the optimizer's state are refused. */
    const char *method;
    const char *wire; /* "f16" or "bf16"; NULL means "f32" */
    uint64_t seed;    /* the seed of the method's random partners */
    size_t count;     /* the number of parameters */
    /* The number of further floats that follow the parameters in every array of the model, such as the running
     * statistics of batch norms. Each site keeps its own. A joining site copies them, and the job ends with their mean. */
    size_t statistics;
    uint64_t model_id; /* any number that identifies the model, such as a hash of its shapes */
    uint64_t steps;    /* the job ends when its fastest site has made this many steps */
    int sites;         /* the number of sites, from 2 to 64 */
    int primary;       /* if the sites split into two equal parts, the part with this site continues */
    const char *token; /* the job's secret, of at least 16 characters; NULL means the variable CHORALE_JOB_TOKEN */

    int site; /* this site's number, counted from 0 */
    /* Where this site listens, as "HOST:PORT", "HOST" or ":PORT". The site uses that port and the next three. The
     * default host is this machine's address on the route to the first peer, and the default port is 29600. */
    const char *listen;
    /* The `listen` addresses of some other sites, separated by commas. The list may include this site. A site learns
     * the remaining addresses from those that answer. */
    const char *peers;
    /* This site's initial parameters, and the steps that they have been trained for. A job begins once all its sites
     * are present, from the parameters with the most steps, or else from those of site 0. */
    const float *start;
    uint64_t start_step;
    /* NULL, or a note as in chorale_site_next(). If the job begins from this site's parameters, the other sites can
     * read this note from their first round on, for example to learn the job's learning rate. */
    const void *start_note;
    /* A site that does not answer for this many seconds counts as failed. With 0, the value is that of the environment
     * variable CHORALE_DEADLINE, or else 30. */
    double deadline;
    /* The site fails if it has waited this many seconds for the other sites to begin the job, to admit it, or to form
     * a majority. It also leaves the job temporarily if your code calls neither chorale_site_beat() nor
     * chorale_site_next() for this long. With 0, the value is 600. */
    double patience;

    /* If `start` comes from a checkpoint, the `job` of the chorale_round in which it was saved. If a running job has
     * fallen behind one of its own checkpoints, it continues from that checkpoint. This and the following fields exist
     * since 0.7.0. */
    uint64_t start_job;
    uint64_t start_rounds;    /* the `rounds` of that chorale_round */
    const float *start_state; /* NULL, or the checkpoint's result of chorale_site_state() */
    size_t start_state_count; /* the number of floats in `start_state` */
    double wait_patience;     /* unless it is 0, this replaces `patience` as the limit on waiting for other sites */
    /* This site's round is discarded if the norm of its update exceeds, by this factor, both that of most other sites
     * and that of all its own earlier rounds. With 0, the factor is 30. INFINITY keeps all rounds. */
    double update_limit;
} chorale_site_options;

/* The next round of local steps, which chorale_site_next() fills in. Initialise the struct with
 * `{sizeof(chorale_round)}`. */
typedef struct {
    size_t size;    /* the size of this struct */
    uint64_t step;  /* the steps that the returned model has made in the job; use it for your learning rate */
    uint64_t steps; /* the steps to make before the next call; 0 if the job has ended */
    /* The sites that are training, with the bit `1 << site` for each. At the end of the job, these are the sites that are
     * known to have the same final model. */
    uint64_t living;
    /* If this site has just joined the job, the number of the site whose model it has copied, and otherwise -1. A site
     * also joins again after it was cut off from the others. */
    int donor;
    uint64_t bytes_sent; /* the payload that this site has sent in complete exchanges */
    /* Identifies the job, so store it in your checkpoints. This and the following fields exist since 0.7.0. */
    uint64_t job;
    /* The rounds that all sites together have begun before this one. Store it too: under an asynchronous method, it tells
     * which of two models is newer. */
    uint64_t rounds;
    uint64_t discarded; /* the number of this site's rounds that `update_limit` has discarded */
    /* NULL, or one or more lines for the user, such as why a site is left out. The text is valid until the next call. */
    const char *warning;
} chorale_round;

/* The size of a note in chorale_site_next() and chorale_site_note(). */
enum { CHORALE_NOTE_BYTES = 48 };

/* Check the options, and begin to look for the other sites in the background. On failure, `*site` is NULL. */
int chorale_site_open(const chorale_site_options *options, chorale_site **site);
/* End the present round, and wait for the next one. `parameters` holds your model after the round's steps, and receives
 * the model from which to continue. The first call only receives. At the end of the job, it receives the final
 * model. `note` is NULL, or CHORALE_NOTE_BYTES bytes of your choice that the other sites can read.
 *
 * If no round has begun after `seconds`, the function returns CHORALE_AGAIN, and chorale_error() says what the site is
 * waiting for. Call it again then, without training in between. With 0 seconds, only `options.patience` limits the
 * wait.
 *
 * The function returns CHORALE_FORMAT for a model that is not finite, CHORALE_REFUSED if the job does not admit this
 * site, and CHORALE_TIMEOUT if the other sites are missing. After a failure, you can only close the site. */
int chorale_site_next(chorale_site *site, float *parameters, const void *note, double seconds, chorale_round *round);
/* Tell the library that your training loop is making progress. The function sends no message, and is cheap enough to
 * call after every step. */
void chorale_site_beat(chorale_site *site);
/* Copy the latest note that this site has received from the site `number`, even if that one has failed since. The
 * function returns CHORALE_AGAIN if that site has sent none since it last joined. */
int chorale_site_note(chorale_site *site, int number, void *note);
/* Copy the method's state for a checkpoint, such as DiLoCo's outer momentum. `*count` is the number of floats in `state`,
 * and receives the number that the method has, which can be 0. If `state` is NULL, the function only sets `*count`.
 * Since 0.7.0. */
int chorale_site_state(chorale_site *site, float *state, size_t *count);
/* Free the site. Before the end of the job, the other sites treat this like a failure. `site` may be NULL. */
void chorale_site_close(chorale_site *site);

#ifdef __cplusplus
}
#endif
#endif
