/* circulant.c - reduce-scatter and allgather on a circulant graph, optimal in rounds and bytes for any p.
 *
 * Worker r holds partial sums of chunks r ... r+s-1 (mod p), starting with s = p. Each round shrinks s to s' =
 * ceil(s/2) by sending chunks r+s' ... r+s-1 to worker r+s'. At s = 1, chunk r is complete. The allgather runs in
 * reverse.
 *
 *   p = 5, worker 0:   s   holds         sends              gets and adds
 *     round 0          5   0 1 2 3 4     3 4 to worker 3    0 1 from worker 2
 *     round 1          3   0 1 2         2   to worker 2    0   from worker 3
 *     round 2          2   0 1           1   to worker 1    0   from worker 4     complete: chunk 0
 *
 * Every contribution reaches its owner, because every distance below p is a sum of distinct values of s'.
 * The largest message goes to the farthest peer, so a node of g workers sends almost g times the bytes of a ring.
 * Cost: 2 ceil(lg p) alpha + 2 (p-1)/p n beta + (p-1)/p n gamma.
 * Source: J. L. Traeff, arXiv:2410.14234, 2024; J. Bruck et al., IEEE TPDS 8(11), 1997.
 */
#include "algos/algorithms/common.h"
#include "algos/algorithms/message.h"

static enum status circulant_shape(const struct shape_request *, struct shape *shape)
{
    shape->chunks = (uint32_t)shape->workers;
    shape->split = ceil_log2(shape->workers);
    shape->rounds = 2 * shape->split;
    return STATUS_OK;
}

static enum status circulant_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const bool reducing = round < shape->split;
    const uint32_t p = shape->chunks, r = (uint32_t)rank, step = reducing ? round : shape->rounds - 1 - round;
    uint32_t held = p;
    for (uint32_t i = 0; i < step; i++)
        held = (held + 1) / 2;
    const uint32_t skip = (held + 1) / 2, n = held - skip;
    const int above = (int)((r + skip) % p), below = (int)((r + p - skip) % p);
    if (reducing) {
        TRY(emit_around(sink, shape, OP_SEND, 0, above, r + skip, n));
        return emit_around(sink, shape, OP_RECV_REDUCE, skip == 1 ? OP_FINAL : 0, below, r, n);
    }
    TRY(emit_around(sink, shape, OP_SEND, 0, below, r, n));
    return emit_around(sink, shape, OP_RECV, 0, above, r + skip, n);
}

static double circulant_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const double move = (double)bytes * model->seconds_per_byte, add = (double)bytes * model->reduce_s_per_byte;
    const double part = (shape->workers - 1.0) / shape->workers;
    return shape->rounds * model->latency_s + part * (2 * move + add);
}

const struct algorithm algorithm_circulant = {
    .name = "circulant",
    .aliases = "traeff",
    .summary = "bandwidth-optimal in 2 ceil(lg p) rounds for any worker count",
    .source = "Traeff 2024",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS,
    .shape = circulant_shape,
    .emit = circulant_emit,
    .owner = owner_by_index,
    .cost = circulant_cost,
};
