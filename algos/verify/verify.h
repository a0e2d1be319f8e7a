/* verify.h - proves a schedule correct for one team, without data or a network.
 *
 * All workers run on symbolic values. A value records its contributors, its chunk, whether it passed OP_FINAL, and a
 * hash of its expression tree. Every send waits for its receive, and only one receive per peer and lane is outstanding.
 * A proof excludes all faults in enum fault.
 *
 * For up to 32 workers, five trial runs vary in-place use, segment size, lookahead and completion order. Further trials
 * cover the reduce-scatter alone, the allgather alone and a lossy wire format. Larger teams run fewer trials. One
 * completion order is enough for a proof: without races, neither results nor deadlocks depend on timing (G. Kahn, IFIP
 * 1974). The extra orders only guard against bugs in progression.c.
 *
 * Above VERIFY_EXACT_WORKERS, checksums replace the contributor sets to save memory. Each worker contributes a random
 * number, and sums are taken modulo the prime 2^61 - 1. A result must have the expected contribution count and
 * checksum. If a worker is missing or counted twice, the checksum is almost certainly wrong. The chance of
 * missing such an error is below 2^-60. Gossip matrices are checked with a random vector instead.
 *
 * If all chunks would need more than VERIFY_BYTES, only VERIFY_SAMPLE random chunks are tracked. This requires that no
 * op moves data between chunk numbers, which is checked. Matching, deadlocks and races are still checked for all ops.
 */
#ifndef CHORALE_ALGOS_VERIFY_H
#define CHORALE_ALGOS_VERIFY_H

#include "algos/schedule.h"

constexpr int VERIFY_EXACT_WORKERS = 512;
constexpr int VERIFY_MEBIBYTES = 1024;
#define VERIFY_BYTES ((size_t)VERIFY_MEBIBYTES << 20)
constexpr int VERIFY_SAMPLE = 64;

enum fault {
    FAULT_NONE,
    FAULT_BAD_OP,    /* An op is malformed, for example its peer or range is out of bounds. */
    FAULT_UNMATCHED, /* A send has no receive, or a receive has no send. */
    FAULT_SIZE,      /* A send and its receive differ in size. */
    FAULT_ROUND,     /* A send and its receive are in different rounds (rule 1 in schedule.h). */
    FAULT_DEADLOCK,
    FAULT_RACE,            /* Ops in two lanes (streams) conflict, and no WAIT or FENCE orders them. */
    FAULT_MISSING,         /* a contribution is missing at the end */
    FAULT_DOUBLED,         /* a contribution was reduced twice */
    FAULT_NOT_FINALISED,   /* The last reduction of a chunk lacks the OP_FINAL flag. */
    FAULT_FINALISED_EARLY, /* OP_FINAL came before the last contribution. */
    FAULT_FINALISED_TWICE,
    FAULT_SCRATCH, /* An op reads unwritten scratch memory, or uses a scratch buffer that does not exist. */
    FAULT_WAIT,    /* An OP_WAIT waits for a round later than its own. */
    FAULT_OWNER,   /* owner() names the wrong worker as the holder of a chunk's sum after the reduce-scatter. */
    FAULT_WEIGHTS, /* Gossip weights differ from the algorithm's mix(). Without mix(), they do not sum to one. */
    FAULT_TRAIT,   /* The algorithm declares a property (enum trait) that its schedule lacks. */
    FAULT_ROUNDING /* The workers' results differ when data is sent in a lossy format, such as f16. */
};
const char *fault_name(enum fault fault); /* "missing-contribution", "race", "deadlock", ... */

struct verify_result {
    bool ok;
    enum fault fault;
    char reason[256];  /* "missing-contribution: worker 3 chunk 5 lacks the input of worker 1 (round 7)" */
    bool exact;        /* Contributors were tracked as exact sets rather than as random checksums. */
    uint32_t chunks;   /* number of chunks checked; only a sample if checking all would need too much memory */
    bool equal_bits;   /* TRAIT_EQUAL_BITS: the expression tree of each chunk is the same on all workers */
    bool same_order;   /* TRAIT_SAME_ORDER: all chunks have the same expression tree */
    bool whole_inputs; /* TRAIT_WHOLE_INPUTS: messages carry inputs or final results, never partial sums */
};

/* A faulty schedule returns STATUS_OK with result->ok false. STATUS_REFUSED means that the proof needs too much
 * memory. */
enum status verify_shape(const struct shape *shape, struct verify_result *result);
/* Like verify_shape(), with a memory limit of about `bytes` instead of VERIFY_BYTES. */
enum status verify_shape_within(const struct shape *shape, size_t bytes, struct verify_result *result);

/* Prove that the workers also get equal bits with a wire format with pages (algos/interpreter/paging.h), and that every
 * message between nodes is encoded, but no value twice. Such a format encodes nothing on a single node, so the proof
 * then assumes nodes of 1, 2, 3, ... workers. `result` comes from verify_shape(), and changes only if there is a fault.
 * This does nothing unless `result` has proved an allreduce with equal bits, for at most 32 workers on one node, or
 * VERIFY_EXACT_WORKERS on several. */
enum status verify_pages(const struct shape *shape, const struct layout *layout, struct verify_result *result);

constexpr int VERIFY_LINKS_WORKERS = 128;
struct mixing;
/* Prove the schedule that a turn of a graph has under such a format (mixing_keep_links()). Without rounding errors it must
 * apply the graph's matrix, and with arbitrary ones it must keep the workers' sum. `result` changes only if there is a
 * fault. This does nothing on one node, above VERIFY_LINKS_WORKERS, or if the graph never repeats. */
enum status verify_links(const struct mixing *mixing, uint64_t turn, const struct layout *layout,
                         struct verify_result *result);
/* The same for the two schedules of one turn, whose pages have one element. */
enum status verify_linked_shapes(const struct shape *fresh, const struct shape *later, const struct layout *layout,
                                 struct verify_result *result);

/* Extend *hash by the ops of `rank`, with the rank subtracted from each peer and chunk (see TRAIT_ROTATES). */
enum status verify_hash_ops(const struct shape *shape, int rank, uint64_t *hash);

#endif
