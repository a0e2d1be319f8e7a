/* blocks.h - support for schedules that reduce each block along its own rotated copy of one tree.
 *
 * The vector has one block per worker. Block b is reduced to worker b and then broadcast from there. The step in which
 * a worker forwards block b depends only on delta = b - sender. One table therefore serves all workers: set i holds the
 * deltas of a worker's i-th message.
 *
 * The allgather half sends the same messages in the opposite direction, last set first.
 */
#ifndef CHORALE_ALGOS_BLOCKS_H
#define CHORALE_ALGOS_BLOCKS_H

#include "algos/schedule.h"

#define BLOCKS_OWN UINT32_MAX /* marks a worker's own block (distance 0), which it never forwards */

struct block_sets {
    uint32_t blocks;
    uint32_t radix; /* Blocks are stored in digit-reversed order in this base; 0 means natural order. */
    int digits;
    uint32_t *delta;
    uint32_t first[]; /* Set i is delta[first[i]] to delta[first[i + 1] - 1], in ascending order. */
};

/* Group the blocks into `sets` messages. Message set_of[d] carries the block whose owner is d ranks after the sender.
 * Returns STATUS_INTERNAL for an invalid entry. A non-zero `radix` reorders the blocks to make each message contiguous.
 * Then `blocks` must be a power of `radix`. Each message must carry d, d + s, d + 2s, ..., where s is a power of
 * `radix` and d < s. */
enum status block_sets_create(struct region *memory, const uint32_t *set_of, uint32_t blocks, uint32_t sets,
                              uint32_t radix, struct block_sets **made);

/* Map a chunk number to its block number. The function is its own inverse. */
uint32_t block_of_chunk(const struct block_sets *sets, uint32_t chunk);

/* One message between two workers. The `rank` passed to blocks_emit() must be one of the two. */
struct block_move {
    uint32_t set;
    int from, to;  /* direction in the reduce-scatter half; the allgather reverses it */
    bool mirrored; /* Distances count backwards: delta = sender - block. */
    bool reducing;
    bool final; /* This reduction completes the receiver's own block. */
};
enum status blocks_emit(const struct block_sets *sets, int rank, const struct block_move *move, struct sink *sink);

/* Reverse the order of the lowest `digits` digits of `value`. */
uint32_t reversed_digits(uint32_t value, uint32_t radix, int digits);

#endif
