/* schedule.h - how an allreduce algorithm is written. algos/algorithms/ring.c is a complete example.
 *
 * An algorithm is two pure functions. shape() chooses the number of chunks and rounds for a team of workers.
 * emit() lists the ops of one worker in one round, such as "send chunk 2 to worker 1". Neither function sees
 * addresses, element types or tags. algos/interpreter/progression.c interprets the ops for the executor, verifier and simulator.
 *
 *   schedule  The ops of all workers in all rounds.
 *   chunk     One contiguous part of the vector. Some code calls it a leaf.
 *   round     A label on ops, not a barrier. An op starts as soon as rules 2 and 3 allow.
 *   lane      A stream of ops, like an NCCL channel. Lanes run concurrently. Most algorithms use only lane 0.
 *   segment   The unit of pipelining. The interpreter cuts every op into segments.
 *   halves    A reduce-scatter phase, then an allgather phase. `hierarchical` runs another algorithm between the two.
 *
 * An algorithm's ranks are sorted by site and node, so each node has consecutive ones. If the launcher has dealt its
 * ranks otherwise, shape_create() translates between the two (node_order.h).
 *
 * The rules, which other files cite by number:
 *  1. Matching. Messages between two workers on one lane match in order. A send and its receive have the same lane,
 *     round and size.
 *  2. Order within a lane. Two ops conflict if their ranges overlap and at least one of them writes. Conflicting ops
 *     complete in emission order, segment by segment. Sends to one peer start in emission order, and so do receives
 *     from one peer. Nothing else is ordered.
 *  3. Order between lanes. Only WAIT and FENCE order ops of different lanes. They delay a segment only until the
 *     conflicting segments of the other lane are complete.
 *  4. Partition. With n elements in C chunks, chunk c starts at c * (n / C) + min(c, n % C). Chunks may be empty.
 *     Under a wire format with pages, this rule counts pages in place of elements.
 *  5. In place. Algorithms are written as if in place. Out of place, a chunk is read from the input until an op
 *     writes it. Chunks that no op writes are copied to the output at the end.
 *  6. Mean. OP_FINAL marks the reduction that adds the last contribution to its dst. An averaging allreduce divides
 *     by the worker count there. Every element of a result must be divided exactly once.
 *  7. Wire formats. Algorithms ignore them. With a lossy format, the sender's own data is rounded too, so sender
 *     and receiver continue with equal values.
 *  8. Pipelining. Algorithms ignore it. The caller chooses the segment size and the number of receives posted ahead.
 */
#ifndef CHORALE_ALGOS_SCHEDULE_H
#define CHORALE_ALGOS_SCHEDULE_H

#include <stddef.h>
#include <stdint.h>

#include "algos/layout.h"
#include "base/memory.h"
#include "base/option.h"
#include "base/status.h"
#include "base/text.h"

/* ---- ops ---- */

enum buffer : uint8_t {
    BUFFER_VECTOR, /* the vector that is reduced */
    BUFFER_SCRATCH /* temporary buffers, called planes; each plane is sized and chunked like the vector */
};

/* `chunks` consecutive chunks, starting at `chunk`. Chunk c of scratch plane k has the number k * shape.chunks + c.
 * A range must not cross from one plane into the next. */
struct range {
    uint32_t chunk, chunks;
    enum buffer buffer;
};

/* Below, + is the reduction operator. An op's src and dst have equal size, and are identical or disjoint. */
enum op_kind {
    OP_SEND,        /* send src to peer */
    OP_RECV,        /* dst = data from peer */
    OP_RECV_REDUCE, /* dst = dst + weight * data from peer */
    OP_REDUCE,      /* dst = dst + weight * src */
    OP_COPY,        /* dst = src */
    OP_SCALE,       /* dst = weight * dst */
    OP_WAIT,        /* wait for the ops emitted so far in another lane, like cudaStreamWaitEvent(); transitive */
    OP_FENCE,       /* see emit_fence() */
    OP_KINDS
};

enum op_flag {
    OP_MORE = 1,         /* This op and the next op form one message. Their kind, peer, lane and round must match. */
    OP_FINAL = 2,        /* This reduction completes the sum in `dst`, so an averaging allreduce divides here. */
    OP_ROUND_SOURCE = 4, /* This OP_SCALE only rounds `dst` to the precision used for sending, such as f16. */
    /* This OP_RECV_REDUCE first multiplies `dst` by dst_weight. It saves an OP_SCALE's pass over memory. */
    OP_BLEND = 8,
    /* The last three let gossip keep the error of a wire format's rounding q in the sender's vector. Without a wire
     * format they have no effect. */
    OP_SPARE = 16,      /* This OP_SCALE or OP_BLEND computes dst + (w - 1) q(dst) instead of w dst. */
    OP_REPAY = 32,      /* This OP_SCALE by 1 computes dst + dst_weight (dst - q(dst)). It needs a scratch plane. */
    OP_KEEP_SOURCE = 64 /* This OP_SEND leaves `src` unrounded, against rule 7. */
};

/* What an op does with a wire format with pages. Algorithms leave these flags to algos/interpreter/paging.h. */
enum op_coding {
    CODING_BYTES = 1, /* The message is encoded. Without this flag it is f32. */
    /* A SEND forwards the bytes that are kept for `src`, instead of encoding. A RECV or COPY keeps the bytes of `dst`.
     * A SCALE encodes `dst`, keeps the bytes, and replaces the values by the decoded ones. */
    CODING_KEEPS = 2,
    CODING_MEASURES = 4, /* The op measures its rounding error, for the statistics. */
    CODING_COMPLETE = 8  /* It also measures the norm of the values, which are a part of the result. */
};

struct op {
    uint8_t kind, flags;
    uint16_t lane;
    uint16_t wait_lane; /* WAIT: the lane to wait for */
    uint16_t lanes;     /* FENCE: how many consecutive lanes it synchronises, starting at `lane` */
    int32_t peer;       /* the rank to send to or receive from */
    struct range src, dst;
    uint8_t coding; /* enum op_coding */
    /* A GPU may delay this receive until all joint ones of its round have arrived, and read them with one kernel. So
     * their sends must not depend on any receive of that round. */
    bool is_joint;
    double weight;       /* factor on the data; must be 1, except in gossip; emit_op() in message.h sets it */
    double dst_weight;   /* only with OP_BLEND or OP_REPAY */
    uint32_t round;      /* must be sink->round; emit_op() sets it, and also `lane` */
    uint32_t wait_round; /* WAIT: the last round to wait for, at most `round` */
};

/* A sink is the callback that receives the ops from emit(). To give the callback more state, make the sink the first
 * member of a larger struct. */
struct sink {
    enum status (*op)(struct sink *sink, const struct op *op); /* `op` is valid only during the call. */
    uint32_t round;                                            /* set by the caller of emit() */
    /* lane (stream) for the next ops; starts at 0, and emit() may change it */
    uint16_t lane;
};

/* Emit one op on the vector, in sink->round and sink->lane. `final` sets OP_FINAL.
 * For scratch ranges, REDUCE, COPY, WAIT or OP_MORE, use the helpers in algos/algorithms/message.h. */
enum status emit_send(struct sink *sink, int peer, uint32_t chunk, uint32_t chunks);
enum status emit_recv(struct sink *sink, int peer, uint32_t chunk, uint32_t chunks);
enum status emit_recv_reduce(struct sink *sink, int peer, uint32_t chunk, uint32_t chunks, bool final);
/* For gossip: emit dst = dst_weight * dst + weight * (data from peer), or dst = weight * dst. */
enum status emit_recv_mix(struct sink *sink, int peer, uint32_t chunk, uint32_t chunks, double dst_weight,
                          double weight);
enum status emit_scale(struct sink *sink, uint32_t chunk, uint32_t chunks, double weight);
/* Synchronise `lanes` consecutive lanes, starting at `first_lane`. Within this group, ops emitted after the fence wait
 * for ops emitted before it. */
enum status emit_fence(struct sink *sink, uint16_t first_lane, uint16_t lanes);

/* ---- algorithms ---- */

/* The result that the verifier demands. Allgather and reduce-scatter have one chunk per worker and no scratch. */
enum goal {
    GOAL_ALLREDUCE,     /* All workers get the sum, or a weighted average with TRAIT_MIXING. */
    GOAL_BROADCAST,     /* All workers get the vector of the worker in the option `root`. */
    GOAL_ALLGATHER,     /* All workers get chunk r of worker r, for every r. */
    GOAL_REDUCE_SCATTER /* Worker r gets the sum of chunk r. Its other chunks are undefined. */
};

static inline bool goal_has_chunk_per_worker(enum goal goal)
{
    return goal == GOAL_ALLGATHER || goal == GOAL_REDUCE_SCATTER;
}

/* Properties that an algorithm declares. The verifier checks EQUAL_BITS, SAME_ORDER, WHOLE_INPUTS and ROTATES. */
enum trait {
    TRAIT_ANY_SIZE = 1,        /* Any worker count works. */
    TRAIT_POWER_OF_TWO = 2,    /* The worker count must be a power of two. */
    TRAIT_EVEN = 4,            /* The worker count must be even. */
    TRAIT_SIZE_DEPENDENT = 8,  /* The schedule depends on the vector's size. */
    TRAIT_PERIOD = 16,         /* The schedule changes from one training step to the next. */
    TRAIT_INEXACT = 32,        /* The algorithm does not compute the full sum; --allreduce=all skips it. */
    TRAIT_HALVES = 64,         /* The algorithm is a reduce-scatter followed by an allgather. */
    TRAIT_MIXING = 128,        /* The algorithm is gossip: workers compute weighted averages with neighbours. */
    TRAIT_EQUAL_BITS = 256,    /* All workers get bitwise identical results. Training requires this. */
    TRAIT_SAME_ORDER = 512,    /* All chunks add the workers' contributions in the same order. */
    TRAIT_WHOLE_INPUTS = 1024, /* Messages carry one worker's input or a final result, never a partial sum. */
    /* The schedule comes from a file, so --allreduce=all skips it. The file names the launcher's ranks, unsorted. */
    TRAIT_NEEDS_FILE = 2048,
    /* Worker r runs worker 0's ops, with r added to each peer and chunk, modulo their counts. The simulator then follows
     * only one node. This trait counts only if the algorithm declares it, not if shape() copies it from another. */
    TRAIT_ROTATES = 4096
};

/* An input file of an algorithm. The caller loads the file, because algos/ does no I/O. */
struct attachment {
    char *path; /* as the user wrote it in the option */
    char *text; /* NUL-terminated */
    size_t length;
    uint64_t hash; /* hash_bytes() of the text */
};
struct attachments {
    struct attachment *file;
    size_t count, capacity;
};

/* How much speed `auto` gives up to round less often. */
enum caution {
    CAUTION_USUAL,
    CAUTION_FEW_ROUNDINGS,   /* It ignores measured times. */
    CAUTION_FEWEST_ROUNDINGS /* It sends no partial sum of several nodes. */
};

/* The input of shape(). Its pointers are valid only during the call. */
struct shape_request {
    const struct layout *layout;           /* the worker count and each worker's node */
    const struct option_values *options;   /* shape_create() replaces NULL with the algorithm's defaults. */
    const struct attachments *attachments; /* files named in the options (see shape_file()); may be NULL */
    uint64_t step;                         /* training step or call number; only for TRAIT_PERIOD */
    uint64_t seed;                         /* the run's seed; only for random graphs */
    size_t count;                          /* elements in the vector; only for TRAIT_SIZE_DEPENDENT */
    size_t element_bytes;                  /* bytes per element (0 means 4); only for TRAIT_SIZE_DEPENDENT */
    bool halves;                           /* Prefer a variant with separate reduce-scatter and allgather phases. */
    bool no_shared_memory;                 /* The workers of a node are known to talk through the network. */
    bool rounds_between_nodes;             /* Each hop of a partial sum between nodes adds a rounding error. */
    enum caution caution;                  /* only with `rounds_between_nodes` */
};

/* A shape is an algorithm set up for one team of workers. It never changes, so ranks and threads can share it. */
struct shape {
    const struct algorithm *algorithm;
    int workers;
    int root;         /* for GOAL_BROADCAST; set by shape_create() */
    uint32_t chunks;  /* number of chunks in the vector; default 1 */
    uint32_t scratch; /* number of vector-sized temporary buffers; default 0 */
    uint32_t links;   /* the last so many of them keep their values between runs; see mixing_keep_links() */
    uint32_t rounds;
    uint32_t split;       /* number of reduce-scatter rounds; 0 if there is no separate reduce-scatter phase */
    uint16_t lanes;       /* number of concurrent op streams, 1 to 256; default 1 */
    unsigned traits;      /* enum trait flags; shape() may change the algorithm's defaults */
    void *state;          /* private data that shape() prepares for emit() */
    struct region memory; /* allocator for `state`; freed automatically, even if shape() fails */
    const char *chosen;   /* the spec that `auto` has chosen, which `state` owns; NULL for other algorithms */
    /* Set by spec_shape_paged(): the elements per page, or 1 if the format encodes no message. Otherwise 0. */
    size_t page;
    /* How often such a format rounds a worker's value on its way into the result, on average. A ring on n nodes has
     * (n + 1) / 2. A schedule that is not adapted to pages has 0. */
    double roundings;
    double all_roundings; /* The same, on its ways into all results. It is larger if these differ. */
};

/* The alpha-beta-gamma model. sim/platform/platform.h derives the values from a platform file. */
struct cost_model {
    double latency_s;         /* alpha: per message */
    double seconds_per_byte;  /* beta: time for one worker to send or to receive one byte */
    double reduce_s_per_byte; /* gamma */
};

struct algorithm {
    const char *name;             /* "recursive-halving-doubling" */
    const char *aliases;          /* separated by spaces; "" for none */
    const char *summary;          /* one line for `chorale list` */
    const char *source;           /* the paper or library that describes it */
    enum goal goal;               /* default GOAL_ALLREDUCE */
    unsigned traits;              /* enum trait */
    const struct option *options; /* may be NULL */

    /* Set up the algorithm for shape->workers workers. Set shape->rounds; the other fields have defaults. If the worker
     * count is unsupported, return STATUS_REFUSED with a message that suggests the nearest supported count. */
    enum status (*shape)(const struct shape_request *request, struct shape *shape);
    /* Emit the ops of `rank` in `round`. Callers may ask for any rank and round, repeatedly and in any order. */
    enum status (*emit)(const struct shape *shape, int rank, uint32_t round, struct sink *sink);

    /* The remaining functions are optional. */

    /* Return the rank that holds the complete sum of `chunk` after the reduce-scatter half. */
    int (*owner)(const struct shape *shape, uint32_t chunk);
    /* Free anything that shape() allocated outside shape->memory. release() is not called if shape() fails. */
    void (*release)(struct shape *shape);
    /* Append the choices that shape() made, as a phrase such as "dims 4x2". */
    void (*describe)(const struct shape *shape, struct text *text);
    /* Return the closed-form time in seconds. Assume full-duplex links without contention, unsegmented messages,
     * and no overlap of reduction with transfer. */
    double (*cost)(const struct shape *shape, const struct cost_model *model, size_t bytes);
    /* For TRAIT_MIXING: compute to = W from, with one value per worker. The verifier proves that the ops apply W. */
    void (*mix)(const struct shape *shape, const double *from, double *to);

    /* Only chorale sets this, for a plug-in. shape_create() calls it for every new shape. */
    enum status (*prove)(const struct shape *shape, const struct shape_request *request);
};

static inline bool shape_rotates(const struct shape *shape)
{
    return (shape->traits & shape->algorithm->traits & TRAIT_ROTATES) != 0;
}

/* Set *file to the input file given in option `key`, or to NULL if the option is unset. Returns STATUS_REFUSED if
 * spec_read_files() has not loaded the file. */
enum status shape_file(const struct shape_request *request, const char *key, const struct attachment **file);

/* ---- using a schedule ---- */

/* Returns STATUS_REFUSED if the algorithm does not support this team. Free the shape with shape_destroy(). */
enum status shape_create(const struct algorithm *algorithm, const struct shape_request *request, struct shape **shape);
void shape_destroy(struct shape *shape); /* accepts NULL */
/* Return `status`. If it is an error, first destroy *shape and set it to NULL. */
enum status shape_keep_if(enum status status, struct shape **shape);

/* True if the reduce-scatter and allgather phases can run separately. The algorithm must define owner() for this. */
bool shape_has_halves(const struct shape *shape);
/* Append the algorithm's describe() text. Returns false if the text is empty. */
bool shape_describe(const struct shape *shape, struct text *text);
/* Emit all rounds of `rank` in order. */
enum status shape_emit_all(const struct shape *shape, int rank, struct sink *sink);
/* Count the payload bytes and non-empty messages that `rank` sends for `count` elements of `size` bytes.
 * Ops joined by OP_MORE are one message. Either output may be NULL. */
enum status shape_traffic(const struct shape *shape, int rank, size_t count, size_t size, size_t *bytes_sent,
                          size_t *messages);

/* Return the index of the first element of chunk c. For c == chunks, return `count`. */
size_t partition_offset(size_t count, uint32_t chunks, uint32_t c);
/* The number of elements in `range`, for a vector of `count` elements in `chunks` chunks. */
size_t range_elements(const struct range *range, size_t count, uint32_t chunks);
/* Like range_elements(), for a shape whose chunks may consist of pages. */
size_t shape_elements(const struct shape *shape, const struct range *range, size_t count);
/* True if the range is not empty and lies within the vector or within one scratch buffer. */
bool range_fits(const struct shape *shape, const struct range *range);

/* Return the index of the range's first chunk, counting the vector's chunks first and the scratch chunks after them. */
static inline uint32_t range_start(const struct shape *shape, const struct range *range)
{
    return range->chunk + (range->buffer == BUFFER_SCRATCH ? shape->chunks : 0);
}

/* The number of elements that no chunk, slice or segment divides. */
static inline size_t shape_grain(const struct shape *shape)
{
    return shape->page > 0 ? shape->page : 1;
}

/* The number of grains that `count` elements fill, wholly or in part. */
static inline size_t shape_grains(const struct shape *shape, size_t count)
{
    return count / shape_grain(shape) + (count % shape_grain(shape) > 0);
}

/* True for broadcast and allgather, which do no arithmetic. */
static inline bool shape_only_copies(const struct shape *shape)
{
    return shape->algorithm->goal == GOAL_BROADCAST || shape->algorithm->goal == GOAL_ALLGATHER;
}

static inline bool op_has_src(const struct op *op)
{
    return op->kind == OP_SEND || op->kind == OP_REDUCE || op->kind == OP_COPY;
}

static inline bool op_has_dst(const struct op *op)
{
    return op->kind != OP_SEND && op->kind != OP_WAIT && op->kind != OP_FENCE;
}

static inline double op_dst_weight(const struct op *op)
{
    return (op->flags & OP_BLEND) != 0 ? op->dst_weight : 1;
}

static inline bool op_keeps_error(const struct op *op)
{
    return (op->flags & (OP_SPARE | OP_REPAY)) != 0;
}

/* For an op that keeps the error: return the factor on q(dst), or on dst - q(dst) with OP_REPAY. */
static inline double op_error_weight(const struct op *op)
{
    if ((op->flags & OP_REPAY) != 0)
        return op->dst_weight;
    return (op->kind == OP_SCALE ? op->weight : op_dst_weight(op)) - 1;
}

static inline bool op_is_message(const struct op *op)
{
    return op->kind == OP_SEND || op->kind == OP_RECV || op->kind == OP_RECV_REDUCE;
}

#endif
