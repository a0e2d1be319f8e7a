/* trivance.c - bandwidth-optimal in 2 ceil(log3 p) rounds, for workers that can send in two directions at once.
 *
 * In round s worker r sends some blocks to r+d and others to r-d, with d = 3^s. Block r ends at worker r, and the
 * allgather runs in reverse. All blocks follow rotations of one ternary tree (blocks.h).
 *
 *   p = 9, the tree of block 0      round 0: 8 -> 0 <- 1   2 -> 3 <- 4   5 -> 6 <- 7        d = 1
 *                                   round 1: 6 -> 0 <- 3   complete                         d = 3
 *
 * The last round uses d = ceil((p - m) / 2), where m = 3^(rounds - 1), the least d that reaches everyone. A worker that
 * appears twice in a tree sends only once. For p = 3^k, blocks are stored in digit-reversed order, which makes messages
 * contiguous.
 *
 * The distances are those of the authors' simulator. Deviations: it also covers tori of several dimensions. If p is no
 * power of 3 and both peers can reach a block's owner, it picks the less loaded one; here the tree fixes the peer.
 *
 * Cost with one port: 2 ceil(log3 p) alpha + 2 (p-1)/p n beta + (p-1)/p n gamma. Two ports halve beta for p = 3^k.
 * Source: A. Juerss, V. Addanki, S. Schmid, 2026, arXiv:2602.17254.
 */
#include <stdlib.h>

#include "algos/algorithms/blocks.h"
#include "algos/algorithms/common.h"

/* Return the distance to the peers, 3^step. The last step uses the shortest distance that reaches all workers. */
static int distance_of(const struct shape *shape, uint32_t step)
{
    int distance = 1;
    for (uint32_t s = 0; s < step; s++)
        distance *= 3;
    return step == shape->split - 1 ? (shape->workers - distance + 1) / 2 : distance;
}

static int rotated(const struct shape *shape, int worker, int by)
{
    const long long p = shape->workers;
    return (int)((worker + by + p) % p);
}

/* Extend the reduction tree of block 0 by the workers that send in `step`. They are appended to `holders`, which has
 * `known` entries so far. Returns the new number of entries. */
static uint32_t find_step(const struct shape *shape, uint32_t step, uint32_t *holders, uint32_t known, uint32_t *set_of)
{
    const int distance = distance_of(shape, step);
    uint32_t count = known;
    for (uint32_t i = 0; i < known; i++)
        for (uint32_t down = 0; down < 2; down++) {
            const int sender = rotated(shape, (int)holders[i], down ? distance : -distance);
            const int delta = shape->workers - sender;
            if (sender == 0 || set_of[delta] != BLOCKS_OWN)
                continue;
            set_of[delta] = 2 * step + down;
            holders[count++] = (uint32_t)sender;
        }
    return count;
}

static enum status make_sets(struct region *memory, const struct shape *shape, uint32_t radix, struct block_sets **sets)
{
    const size_t p = (size_t)shape->workers;
    uint32_t *holders;
    TRY(NEW(holders, 2 * p));
    uint32_t *set_of = holders + p;
    for (size_t delta = 0; delta < p; delta++)
        set_of[delta] = BLOCKS_OWN;
    uint32_t known = 1;
    for (uint32_t step = shape->split; step-- > 0;)
        known = find_step(shape, step, holders, known, set_of);
    const enum status status = block_sets_create(memory, set_of, (uint32_t)p, 2 * shape->split, radix, sets);
    free(holders);
    return status;
}

static enum status trivance_shape(const struct shape_request *, struct shape *shape)
{
    const long long p = shape->workers;
    long long covered = 1;             /* workers reached before the last step */
    struct block_sets *sets = nullptr; /* In step s, block set 2s goes to the right peer and set 2s + 1 to the left. */
    if (p == 1)
        return STATUS_OK;
    for (shape->split = 1; 3 * covered < p; shape->split++)
        covered *= 3;
    TRY(make_sets(&shape->memory, shape, p == 3 * covered ? 3 : 0, &sets));
    shape->chunks = (uint32_t)p;
    shape->rounds = 2 * shape->split;
    shape->state = sets;
    return STATUS_OK;
}

static enum status trivance_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const bool reducing = round < shape->split;
    const uint32_t step = reducing ? round : shape->rounds - 1 - round;
    const int distance = distance_of(shape, step);
    const int up = rotated(shape, rank, distance), down = rotated(shape, rank, -distance);
    const bool last = step == shape->split - 1, one_peer = up == down;
    const struct block_move moves[] = {
        {.set = 2 * step, .from = rank, .to = up, .reducing = reducing},
        {.set = 2 * step + 1, .from = rank, .to = down, .reducing = reducing},
        {.set = 2 * step, .from = down, .to = rank, .reducing = reducing, .final = last && one_peer},
        {.set = 2 * step + 1, .from = up, .to = rank, .reducing = reducing, .final = last},
    };
    for (size_t i = 0; i < 4; i++) /* Emit sends before receives in both phases. */
        TRY(blocks_emit(shape->state, rank, &moves[reducing ? i : 3 - i], sink));
    return STATUS_OK;
}

static int trivance_owner(const struct shape *shape, uint32_t chunk)
{
    return shape->state == nullptr ? 0 : (int)block_of_chunk(shape->state, chunk);
}

static void trivance_describe(const struct shape *shape, struct text *text)
{
    for (uint32_t step = 0; step < shape->split; step++)
        text_addf(text, "%s%d", step == 0 ? "distances " : ", ", distance_of(shape, step));
}

const struct algorithm algorithm_trivance = {
    .name = "trivance",
    .aliases = "",
    .summary = "bandwidth-optimal in 2 log3 p rounds; for rings with two ports",
    .source = "Juerss, Addanki, Schmid 2026",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS,
    .shape = trivance_shape,
    .emit = trivance_emit,
    .owner = trivance_owner,
    .describe = trivance_describe,
    .cost = bandwidth_optimal_cost,
};
