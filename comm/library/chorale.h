/* chorale.h - libchorale: collectives and gossip between processes, by any schedule that `chorale list` shows.
 *
 *     chorale_group *group;
 *     if (chorale_open(NULL, &group) < 0 ||
 *         chorale_allreduce(group, "ring", data, data, count, CHORALE_F32, CHORALE_SUM, NULL) < 0)
 *         fprintf(stderr, "%s\n", chorale_error());
 *     chorale_close(group);
 *
 * Order. All workers of a group make the same collective calls in the same order. A group runs them one at a time.
 * Different groups run concurrently.
 *
 * Errors. Functions return a chorale_status, which is negative on failure. CHORALE_USAGE and CHORALE_REFUSED reject one
 * call, and the group stays usable. Any other failure of a running collective ends the group on all workers. Their
 * pending and later calls then fail with the same cause, and only chorale_close() remains to be called.
 * The library prints nothing, installs no signal handler and never exits.
 *
 * Threads. Any thread may call any function, but chorale_close() must be a group's last call. One thread at a time may
 * use a chorale_work. A blocking call on an idle group runs in the caller's thread. Other calls run in the group's
 * threads, which block all signals. chorale_open() may call setenv() for libfabric, so it must not race with setenv().
 *
 * fork(). A child cannot use its parent's groups: calls return CHORALE_USAGE, and chorale_close(), chorale_abort() and
 * chorale_free() do nothing. The child may open its own groups.
 *
 * Versions. This interface only grows while the soname is libchorale.so.0. */
#ifndef CHORALE_H
#define CHORALE_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define CHORALE_VERSION "0.6.0"

typedef enum {
    CHORALE_OK = 0,
    CHORALE_AGAIN = 1,    /* the call is not complete yet */
    CHORALE_USAGE = -1,   /* an argument or an environment variable is invalid */
    CHORALE_REFUSED = -2, /* the algorithm does not support this call, for example this worker count */
    CHORALE_NO_MEMORY = -3,
    CHORALE_IO = -4,
    CHORALE_FORMAT = -5,      /* a file or a message is malformed */
    CHORALE_TIMEOUT = -6,     /* a worker hangs or is stopped */
    CHORALE_PEER_LOST = -7,   /* a worker died, exited or called chorale_abort() */
    CHORALE_MISMATCH = -8,    /* the workers made different calls, or one closed the group early */
    CHORALE_UNAVAILABLE = -9, /* a transport, library or resource is missing */
    CHORALE_INTERNAL = -10,
    CHORALE_INTERRUPTED = -11 /* `chorale run` received a signal */
} chorale_status;

typedef enum { CHORALE_F32, CHORALE_F64, CHORALE_I32, CHORALE_I64, CHORALE_F16, CHORALE_BF16 } chorale_dtype;
typedef enum { CHORALE_SUM, CHORALE_MIN, CHORALE_MAX, CHORALE_AVG } chorale_op; /* integer means are truncated */

typedef struct chorale_group chorale_group;
typedef struct chorale_work chorale_work;

const char *chorale_version(void); /* the loaded library's CHORALE_VERSION */
/* Return one line that explains the failure just returned to this thread. It is valid until the thread's next call. */
const char *chorale_error(void);
const char *chorale_status_name(int status); /* "timeout", "peer-lost", ... */

/* ---- values ---- */

typedef enum { CHORALE_SECONDS, CHORALE_BYTES } chorale_unit;
/* Convert a time such as "15ms", or a size such as "8GiB", as the program's options do. docs/values.md has the
 * spellings. A bare number is in `unit` already. The value is finite and not negative, and a size is not rounded.
 * Text that is no such value returns CHORALE_FORMAT. Ambiguous text, such as the time "5m", returns CHORALE_USAGE.
 * On failure *value is unchanged. */
int chorale_parse(const char *text, chorale_unit unit, double *value);

/* ---- groups ---- */

/* A key-value store that all workers share, such as torch's Store, Redis or a folder. Each group needs its own key
 * space. Keys and values are ASCII strings of fewer than 1000 characters, without spaces or slashes. One value is the
 * group's secret. Only chorale_open() calls the functions, in the caller's thread. They return 0 on success. */
typedef struct {
    void *context;
    int rank, size; /* this worker's rank, and the number of workers (at most 1024) */
    int (*set)(void *context, const char *key, const char *value);
    /* Wait up to `seconds` for the key. Copy its value and the final NUL into `value`, which holds `bytes`. */
    int (*get)(void *context, const char *key, double seconds, char *value, size_t bytes);
} chorale_store;

/* Initialise with {sizeof(chorale_options)}. All workers pass the same transport and wire format. */
typedef struct {
    size_t size;
    /* NULL selects the launcher: torchrun, mpirun, srun, `chorale run`, or RANK, WORLD_SIZE, MASTER_ADDR and
     * MASTER_PORT. A process can join its launcher only once. Without a launcher the group has one worker. */
    const chorale_store *store;
    /* "shm", "tcp", or a libfabric provider such as "verbs", "efa" or "cxi". "shm+verbs" and so on add shared memory
     * within hosts. NULL = "auto": shm within hosts, and between them the best provider that works. */
    const char *transport;
    const char *interface; /* network interfaces or adapters, such as "eth0" or "mlx5_0,mlx5_1"; NULL = automatic */
    double deadline;       /* timeout in seconds without progress; 0 = CHORALE_DEADLINE, or else 30 */
    /* The compression of chorale_allreduce()'s f32 sums and means, such as "bf16" or "top-k:ratio=0.01"; NULL = none.
     * Formats with error feedback add their error to the next equal call that has the same input address. */
    const char *wire;
} chorale_options;

/* Wait for all workers and open a group. `options` may be NULL. On failure *group is NULL. */
int chorale_open(const chorale_options *options, chorale_group **group);
/* Finish pending calls, wait for the other workers, and free the group with its memory and its chorale_work handles.
 * The deadline applies, so close a group before one worker starts a long task of its own.
 * A failed group is freed without waiting for other workers, and its failure is returned. Accepts NULL.
 * Only CHORALE_USAGE, which a callback gets, leaves the group open. */
int chorale_close(chorale_group *group);
/* End the group. Calls on all workers fail with CHORALE_PEER_LOST and "rank R on HOST: CAUSE". This also interrupts
 * calls in other threads. The process may exit once this function returns. A failed group keeps its first cause. */
void chorale_abort(chorale_group *group, const char *cause);
/* Change the deadline of this worker's later calls; 0 restores the initial one. This sends no message and never waits.
 * The initial deadline still limits how long a process may be stopped, and chorale_describe() still shows it. */
int chorale_set_deadline(chorale_group *group, double seconds);
/* Choose schedules as if each `node_workers` consecutive workers shared a node. Results then have the bits of such a
 * cluster. Messages travel as before. All workers call this once, before the group's first collective or method. */
int chorale_place(chorale_group *group, int node_workers);
int chorale_rank(const chorale_group *group);
int chorale_size(const chorale_group *group);
const char *chorale_describe(const chorale_group *group); /* the transport and settings in use; owned by the group */

/* ---- collectives ----
 *
 * `spec` names a schedule and its options, such as "ring" or "hierarchical:intra=ring,inter=rhd". NULL selects the
 * default. Buffers are in host memory, at any address. Input and output may overlap. Empty buffers may be NULL.
 *
 * With work == NULL a call blocks. Otherwise it returns at once, and *work must go to chorale_wait() or
 * chorale_forget(). Do not touch the buffers until the call is complete. After a failure the output is undefined.
 * With verbs, efa or libfabric's shm provider, leave the buffers of a failed call untouched until chorale_close(). */

/* The default spec is "auto". The next three functions default to "broadcast", "allgather" and "reduce-scatter". */
int chorale_allreduce(chorale_group *group, const char *spec, const void *input, void *output, size_t count,
                      chorale_dtype dtype, chorale_op op, chorale_work **work);
int chorale_broadcast(chorale_group *group, const char *spec, void *data, size_t bytes, int root, chorale_work **work);
/* `input` has `bytes`. `output` receives the inputs of all workers in rank order. */
int chorale_allgather(chorale_group *group, const char *spec, const void *input, void *output, size_t bytes,
                      chorale_work **work);
/* `input` has one block of `count` elements per worker. Rank r receives the reduction of all blocks r. */
int chorale_reduce_scatter(chorale_group *group, const char *spec, const void *input, void *output, size_t count,
                           chorale_dtype dtype, chorale_op op, chorale_work **work);
/* Run one gossip step on f32 or f64: the output is the weighted mean of this worker's and its neighbours' inputs.
 * `graph` is a spec such as "ring" or "torus:rows=2"; the default is "one-peer-exponential". `step` selects the
 * neighbours in graphs that change over time. */
int chorale_mix(chorale_group *group, const char *graph, uint64_t step, const void *input, void *output, size_t count,
                chorale_dtype dtype, chorale_work **work);
int chorale_barrier(chorale_group *group, chorale_work **work);

typedef enum {
    CHORALE_ALLREDUCE,
    CHORALE_BROADCAST,
    CHORALE_ALLGATHER,
    CHORALE_REDUCE_SCATTER,
    CHORALE_MIX
} chorale_collective;
/* Check at start-up that a spec is valid and supports the group's workers and wire format. This sends no message. */
int chorale_check(chorale_group *group, chorale_collective collective, const char *spec);

/* ---- non-blocking calls ---- */

/* Return CHORALE_AGAIN or the call's result. `work` stays valid. */
int chorale_test(chorale_work *work);
/* Wait for the call, return its result and free `work`. After `seconds`, return CHORALE_AGAIN and keep `work`.
 * With 0 seconds, only the group's deadline applies. */
int chorale_wait(chorale_work *work, double seconds);
/* `error` is "" on success, and is valid until the callback returns. */
typedef void chorale_done(void *context, int status, const char *error);
/* Free `work` when it completes, and call `done` once unless it is NULL. The callback runs in one of the group's
 * threads, or in this function if the call is complete already. Callbacks start in the order of the calls, but can
 * overlap. A callback may make further calls and wait for them, but must not close the group. */
void chorale_forget(chorale_work *work, chorale_done *done, void *context);

/* ---- shared memory ----
 *
 * Workers of one host read each other's shared buffers directly, which saves a copy. A worker can share up to 240
 * buffers per group. These functions are not collective, but they wait for a running collective. */

/* Allocate zeroed, page-aligned memory. It is ordinary memory if it cannot be shared. */
int chorale_alloc(chorale_group *group, size_t bytes, void **memory);
/* Share `memory`, which maps the first `bytes` of `fd` with MAP_SHARED (memfd_create, shm_open). `fd` may be closed
 * afterwards. Keep the mapping and the file's length until chorale_free() or chorale_close(), which leave it mapped.
 * CHORALE_UNAVAILABLE means that the memory is not shared; collectives accept it nevertheless. */
int chorale_adopt(chorale_group *group, void *memory, size_t bytes, int fd);
/* Undo chorale_alloc() or chorale_adopt(). This worker's calls on the memory must be complete. Accepts NULL. */
void chorale_free(chorale_group *group, void *memory);

/* ---- training methods ----
 *
 * One loop runs a training method of the catalogue, on one real worker or on all simulated workers. The library owns
 * the f32 vectors, and performs sums and exchanges. The caller performs passes and updates, so any optimizer works:
 *
 *     chorale_turn turn = {sizeof turn};
 *     while (chorale_method_next(method, rate, &turn) == CHORALE_OK && turn.kind != CHORALE_OVER)
 *         perform the turn for worker turn.rank;
 *
 * With fixed partners, each step has one PASS per worker in rank order, then the UPDATEs, then one STEP_END.
 * Simulated and real workers compute equal bits if their nodes are equal. Wire formats that encode whole segments, such
 * as top-k, also need the segments of 256 KiB that one host uses.
 *
 * In an asynchronous method the partners depend on time. It needs simulated workers, or options.meetings of an earlier
 * run, which real workers repeat. A step is then `workers` passes of any workers. The run has as many steps as fit
 * without any worker exceeding options.steps passes. Slow workers therefore make fewer passes. Each update uses the rate
 * of the worker's own last pass. All real workers get each JOIN and STEP_END, and can use their group at these turns.
 *
 * One thread at a time may use a method. On real workers, open, next and average are collective calls of the group. */

typedef struct chorale_method chorale_method;

/* Initialise with {sizeof(chorale_method_options)}. chorale_method_open() copies all that it needs. */
typedef struct {
    size_t size;
    const char *method;         /* such as "diloco:period=50"; NULL = "synchronous" */
    const char *wire;           /* NULL = the method's default; the group's wire format does not apply */
    const size_t *tensor_sizes; /* the elements of each tensor, first layer first; fragments consist of whole tensors */
    size_t tensors;
    const float *start; /* the initial parameters; real workers get rank 0's. NULL = only facts and times are wanted */
    uint64_t seed;      /* for random graphs, random compression and vary= */
    uint64_t steps;     /* the length of each worker's loop; 0 = until chorale_method_finish() */

    /* All but `meetings` is for simulated workers. Times and asynchronous training need steps, platform and pass_seconds. */
    int workers;
    const char *platform; /* a name from chorale_platform_name(), or a file; NULL puts all workers on one node */
    double pass_seconds;  /* forward and backward; gradients are sent only after the whole pass */
    const char *inject;   /* such as "straggler=2:1.5,vary=0.1" or "die=3@20s,restart=30s:100"; may be NULL */
    const char *meetings; /* facts.meetings of an earlier run, to repeat it and its times; may be NULL */
    /* If not 0, sums, encoding and mixing take at most a GPU's time, as with `chorale sim --reduce-on=gpu`. Since 0.6.0. */
    int64_t reduces_on_gpu;
} chorale_method_options;

typedef struct {
    const char *method, *wire; /* the canonical spellings of what is used */
    const char *platform;      /* its name, or "" */
    const char *meetings;      /* an asynchronous run in the format of meetings.txt, or "" */
    size_t count;              /* the elements of each vector */
    size_t state_bytes;        /* for chorale_method_save() */
    uint64_t steps;            /* options.steps, or the steps of the asynchronous run */
    uint64_t schedules;        /* With fixed partners, platforms with an equal hash here can share one training run. */
    int workers;
    int asynchronous;
    int exact;      /* all workers end every step with equal parameters */
    int replicated; /* their updates are equal too, so simulated workers can share one optimizer state */
    /* The method reads or writes SGD's momentum or Adam's first moment, and Adam's second moment. The optimizer must
     * then keep that state in the turn's vector. Otherwise the vector is NULL, and the optimizer keeps its own. */
    int uses_momentum, uses_squares;
    int needs_sgd;         /* the method is valid only with the momentum of SGD or Nesterov */
    int keeps_vectors;     /* a worker's state has more than its model and its optimizer's state */
    int node_workers;      /* the workers on a node of the platform; 0 without a platform */
    const char *allreduce; /* the schedule of plain synchronous training; "" for all other methods */
    /* These describe the vectors of chorale_act. In a set, bit v stands for vector v. */
    unsigned saved_vectors;   /* a state holds these */
    unsigned model_vectors;   /* these start as rank 0's initial parameters, and all others as zeros */
    unsigned scratch_vectors; /* no step reads what an earlier step has left in these */
    int shared_vector;        /* a model that is equal on all workers, as DiLoCo's is; or -1 */
    int push_sum;             /* the parameters are derived from another vector, which undoes a change to them */
    /* If the platform is a rate such as "1Gbit/s", one line with the other figures that it assumes; otherwise "". */
    const char *platform_note;
    size_t fragments;             /* the parts of the vectors that an act can cover; 1 for most methods */
    const size_t *fragment_start; /* the first element of each, in rising order */
    int measured_sums;            /* chorale calibrate has measured the platform's cost of sums. Since 0.6.0. */
} chorale_method_facts;

typedef enum {
    CHORALE_PASS,     /* Write the `gradient` at `parameters`, which are read-only. */
    CHORALE_UPDATE,   /* Run the optimizer on `parameters` at `rate`. The `gradient` is read-only, so clip a copy. */
    CHORALE_JOIN,     /* A dead worker returns as a copy of `donor`. Copy the optimizer's own state and the buffers. */
    CHORALE_STEP_END, /* Step `step` is complete. This is the moment to evaluate. */
    CHORALE_OVER,     /* The final acts are complete too, after `step` steps. Further calls repeat this turn. */
    CHORALE_ACTS      /* Perform chorale_method_acts(). This replaces UPDATE after chorale_method_open_acts(). */
} chorale_turn_kind;

/* Initialise with {sizeof(chorale_turn)}. The vectors are valid until the next turn, and their addresses change. */
typedef struct {
    size_t size;
    chorale_turn_kind kind;
    int rank;
    int for_all; /* UPDATE: all simulated workers share this update, so only rank 0 gets the turn */
    int donor;
    uint64_t step;   /* counted from 0; in PASS and UPDATE, the worker's own */
    uint64_t number; /* UPDATE: counts the worker's updates from 1 */
    double rate;
    float *parameters, *gradient, *momentum, *squares;
} chorale_turn;

/* These list the catalogue's methods and the built-in platforms. They return NULL after the last one. */
const char *chorale_method_name(size_t index);
const char *chorale_platform_name(size_t index);

/* With group == NULL, simulate options->workers workers. On failure *method is NULL. */
int chorale_method_open(chorale_group *group, const chorale_method_options *options, chorale_method **method);
/* Wait for running exchanges and free the method. Call this before chorale_close(). Accepts NULL. */
void chorale_method_close(chorale_method *method);
const chorale_method_facts *chorale_method_describe(const chorale_method *method); /* owned by the method */
/* Test whether the method makes SGD unstable at this rate and momentum, by running it on a quadratic loss. If so,
 * *warning is one line with the cause and the cures, and otherwise "". It is valid until the next such call. This is
 * not collective. docs/methods.md has the limits of the test. */
int chorale_method_stability(chorale_method *method, double rate, double momentum, int nesterov, const char **warning);

/* Complete the current turn and get the next one. `rate` is read only after a PASS, as that step's learning rate.
 * CHORALE_FORMAT means that a gradient or sum is not finite. A failure of the run ends the method and its group. */
int chorale_method_next(chorale_method *method, double rate, chorale_turn *turn);
/* End the run of all workers after the last complete step. Call this at a STEP_END, or in place of performing a PASS.
 * Then continue the loop, because the final acts can include updates. Real workers must all finish at the same turn.
 * An asynchronous run cannot end early. */
int chorale_method_finish(chorale_method *method);

/* The next six functions can be called at any turn except an UPDATE, and before the first turn. */

/* Return a worker's model, valid until the next turn or load. Returns NULL for a dead worker or another process's. */
const float *chorale_method_parameters(const chorale_method *method, int rank);
/* Store the mean of the living workers' models, which do not change. */
int chorale_method_average(chorale_method *method, float *average);
/* Store a worker's vectors, residuals and counters after the last complete step, in facts.state_bytes bytes. */
int chorale_method_save(chorale_method *method, int rank, void *state);
/* Resume from a state of a real or simulated worker. Each worker loads its own, before it completes its next PASS.
 * Get the parameters of a current PASS anew from chorale_method_parameters(). A replicated method without error
 * feedback accepts the state of any rank. Asynchronous runs cannot resume, nor can a state saved after final acts.
 * A run that an earlier release began keeps that release's meaning of options.method and options.wire. The facts then
 * show it, and facts.state_bytes can shrink. */
int chorale_method_load(chorale_method *method, int rank, const void *state, size_t bytes);

/* Like chorale_method_load(), when only one worker's state was saved and all continue as copies of it. That would bias a
 * method that balances vectors between neighbours, such as gradient tracking, which returns CHORALE_REFUSED. */
int chorale_method_load_copy(chorale_method *method, int rank, const void *state, size_t bytes);
/* Replace a real worker's model, as a caller does that clamps its weights. This waits for running exchanges, but is
 * not collective. Push-sum derives the model from another vector, and returns CHORALE_REFUSED. */
int chorale_method_assign(chorale_method *method, const float *parameters);

/* Simulate the clock, which needs no training. Both arrays get facts.steps + 1 values: one for the end of each step,
 * and one after the final acts. `seconds` is the slowest worker's time, and `bytes` the mean sent per worker so far. */
int chorale_method_times(chorale_method *method, double *seconds, double *bytes);

/* A collective that a training makes besides the method's exchanges, such as the mean of a logged loss. */
typedef struct {
    uint64_t step; /* from 0; facts.steps = after the final acts */
    double at;     /* below 1: it can start after this share of the pass. 1: it follows the method's acts. */
    chorale_collective collective;
    const char *spec;     /* as for the real call; NULL = the default */
    chorale_dtype dtype;  /* of allreduce, reduce-scatter and mix */
    size_t count;         /* the real call's `count` or `bytes` */
    uint64_t turn;        /* the `step` of a mix */
    int compressed;       /* it uses the method's wire format */
    int workers, spacing; /* its group is ranks 0, spacing, 2 spacing and so on; all other such groups call too */
} chorale_call;

/* Like chorale_method_times(), with `count` calls in the order of their steps, for fixed partners. Calls run one after
 * another, and a step ends after its last one. All but a mix wait for the slowest worker. They do not compete with the
 * method's exchanges for links. With several `shards`, each of the method's workers stands for so many consecutive ranks,
 * which each exchange their own part of the model. Groups with members on one node share its bandwidth equally. */
int chorale_method_times_with(chorale_method *method, int shards, const chorale_call *calls, size_t count,
                              double *seconds, double *bytes);

/* ---- training methods on the caller's vectors ----
 *
 * A real worker can keep all vectors itself, for example on a GPU. The library then lists the acts, and the caller
 * performs them in order. The loop of turns stays the same, but turns have no addresses, and ACTS replaces UPDATE.
 * The caller checks that values are finite, and copies all vectors at a JOIN. The functions above change as follows:
 *
 *   average     replaces the caller's copy of its parameters by the mean
 *   save, load  skip the vectors. These begin at CHORALE_STATE_VECTORS, as f32 in the order of their numbers. Store them
 *               before saving, and read them after loading. No exchange may be running.
 *   parameters and assign are not available */

enum { CHORALE_PARAMETERS, CHORALE_GRADIENT, CHORALE_MOMENTUM, CHORALE_SQUARES, CHORALE_OWN /* and higher */ };
enum { CHORALE_STATE_VECTORS = 64 };

typedef enum {
    CHORALE_ACT_UPDATE = 1, /* Run the optimizer on `vector`, with the gradient term[0]. */
    CHORALE_ACT_COMBINE,    /* vector = factor[0] term[0] + ..., from left to right in f32, without fused operations */
    CHORALE_ACT_EXCHANGE    /* It may run in the background until an act needs its part of `vector` or `sent`. */
} chorale_act_kind;

/* chorale_method_exchange() can perform every exchange. For some, the caller can use another library instead. */
typedef enum { CHORALE_BY_LIBRARY, CHORALE_BY_ALLREDUCE, CHORALE_BY_MESSAGES } chorale_carrier;

typedef struct {
    chorale_act_kind kind;
    int vector;       /* the vector that the act writes */
    const char *name; /* of that vector */
    int terms, term[4];
    float factor[4];
    size_t offset, count; /* the elements that the act covers, which are whole tensors */
    /* The rest is for exchanges. */
    int sent; /* this vector receives the input as the other workers decode it; or -1 */
    chorale_carrier carrier;
    int averages; /* all workers get the same result */
    int early;    /* it may start at the PASS, and is then not started again */
} chorale_act;

/* Like chorale_method_open() with a group, but options->start is ignored. */
int chorale_method_open_acts(chorale_group *group, const chorale_method_options *options, chorale_method **method);
/* Get the acts of an ACTS turn. At a PASS with fixed partners, get those that will follow, without their final factors.
 * Other turns have none. The array is valid until the next turn or load. */
int chorale_method_acts(chorale_method *method, const chorale_act **acts, size_t *count);
/* Start the exchange acts[index] in place, on whole vectors in host memory. `sent` is NULL unless the act names it.
 * Pass *work to chorale_wait() before the method is closed. It is NULL if the exchange is complete already. */
int chorale_method_exchange(chorale_method *method, size_t index, float *vector, float *sent, chorale_work **work);
/* At a PASS with fixed partners, get the acts of each kind of step that the run can have, so as to allocate its memory
 * early. `kind` counts from 0, and the last kinds are final acts. After them, the result is CHORALE_AGAIN. Until the next
 * chorale_method_acts(), these acts are the current ones for chorale_method_program(). */
int chorale_method_preview(chorale_method *method, size_t kind, const chorale_act **acts, size_t *count, int *final);
/* Cut each fragment into `slices`, and let each exchange and average cover only slice `index`. This serves several
 * workers with equal vectors. Each runs the method in a group of its own, and then passes its slice to the others.
 * Slice i of n elements starts at i (n / slices) + min(i, n % slices). Call this before the first exchange. */
int chorale_method_slice(chorale_method *method, int index, int slices);
int chorale_method_is_alive(const chorale_method *method, int rank); /* 0 for a dead worker or another process's */

/* One step of a schedule, on the part x of a vector. A round's messages all start before any of them changes x. */
typedef struct {
    unsigned round;
    int sends; /* send x, and round x as the wire format does; otherwise x = (own x + weight received) / divisor */
    int peer;  /* -1: nothing is received */
    size_t offset, count;
    float own, weight, divisor; /* with own = 0, x is replaced */
} chorale_message;
typedef void chorale_on_message(void *context, const chorale_message *message);

/* Report this worker's messages in order, for an exchange with CHORALE_BY_MESSAGES. They give the library's bits. */
int chorale_method_messages(chorale_method *method, size_t index, chorale_on_message *report, void *context);
/* The same for chorale_mix() on `count` floats, or for their mean by a ring if `graph` is NULL. */
int chorale_messages(chorale_group *group, const char *graph, uint64_t step, size_t count, chorale_on_message *report,
                     void *context);

/* ---- any schedule on another library ----
 *
 * A program is one worker's part of a schedule, as steps for a library that sends in batches, such as NCCL. The caller
 * performs the steps in order, and gets libchorale's bits. Creating a program sends nothing. Its time grows with the
 * messages of all workers, so keep a program that you need again. */

typedef enum {
    CHORALE_STEP_SEND,    /* add a send of `from` to the batch */
    CHORALE_STEP_RECEIVE, /* add a receive into `to` to the batch; messages between two workers match in order */
    CHORALE_STEP_RUN,     /* start the batch, and wait for all of it */
    CHORALE_STEP_COPY,    /* to = from, rounded to the type of `to` */
    CHORALE_STEP_ADD,     /* to = (own to + weight from) / divisor, without fused operations */
    CHORALE_STEP_SCALE,   /* to = weight to */
    CHORALE_STEP_ROUND    /* round `to` to the type of the mail */
} chorale_step_kind;

/* The scratch memory has the vector's type. The mail has that of the wire format, if there is one. */
typedef enum { CHORALE_IN_VECTOR, CHORALE_IN_SCRATCH, CHORALE_IN_MAIL } chorale_memory;

typedef struct {
    chorale_memory memory;
    size_t offset;
} chorale_address;

typedef struct {
    chorale_step_kind kind;
    int peer;
    chorale_address to, from;
    size_t count; /* Offsets and counts are in elements. */
    double own, weight, divisor;
} chorale_step;

typedef struct {
    const chorale_step *step;
    size_t steps;
    size_t scratch, mail;    /* the elements that these memories need */
    chorale_dtype mail_type; /* equal to the vector's type without a wire format */
    int mixes;               /* the schedule is a turn of a graph */
} chorale_program;

/* Create the program of an in-place chorale_allreduce() with CHORALE_SUM or CHORALE_AVG on floats, or of a chorale_mix().
 * `turn` is the latter's `step`. All workers pass the same `room`: messages are cut until the mail needs at most so many
 * elements. Returns CHORALE_REFUSED for a wire format other than f16 and bf16. On failure *program is empty. */
int chorale_program_create(chorale_group *group, chorale_collective collective, const char *spec, uint64_t turn,
                           size_t count, chorale_dtype dtype, chorale_op op, size_t room, chorale_program *program);
/* The same for the exchange acts[index], on its whole vector. It also refuses a meeting. If the act has `sent`, first
 * round the vector to the mail's type, and copy it there. */
int chorale_method_program(chorale_method *method, size_t index, size_t room, chorale_program *program);
void chorale_program_release(chorale_program *program);

#ifdef __cplusplus
}
#endif
#endif
