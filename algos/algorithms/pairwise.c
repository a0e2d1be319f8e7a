/* pairwise.c - every worker sends chunk c directly to its owner, and receives the sum directly from there. Each round
 * uses one distance, so no worker receives two messages at once.
 *
 *   p = 4        round 0   r sends chunk r+1 to r+1     | round 3   r sends chunk r to r+1
 *                round 1   r sends chunk r+2 to r+2     | round 4   r sends chunk r to r+2
 *                round 2   r sends chunk r+3 to r+3     | round 5   r sends chunk r to r+3
 *
 * No partial sums are sent. The rounds of each phase are independent, so several can be in flight at once.
 * Cost without that overlap: 2(p-1) (alpha + n/p beta) + (p-1) n/p gamma.
 * Source: MPICH (reduce_scatter pairwise exchange); R. Thakur, R. Rabenseifner, W. Gropp, IJHPCA 19(1), 2005.
 */
#include "algos/algorithms/common.h"

static enum status pairwise_shape(const struct shape_request *, struct shape *shape)
{
    shape->chunks = (uint32_t)shape->workers;
    shape->split = shape->chunks - 1;
    shape->rounds = 2 * shape->split;
    return STATUS_OK;
}

static enum status pairwise_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const bool reducing = round < shape->split;
    const uint32_t p = shape->chunks, own = (uint32_t)rank;
    const uint32_t distance = 1 + (reducing ? round : round - shape->split);
    const uint32_t to = own < p - distance ? own + distance : own - (p - distance);
    const uint32_t from = own >= distance ? own - distance : own + (p - distance);
    TRY(emit_send(sink, (int)to, reducing ? to : own, 1));
    if (reducing)
        return emit_recv_reduce(sink, (int)from, own, 1, round == shape->split - 1);
    return emit_recv(sink, (int)from, from, 1);
}

static double pairwise_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const double steps = shape->workers - 1, part = (double)bytes / shape->workers;
    return 2 * steps * (model->latency_s + part * model->seconds_per_byte) + steps * part * model->reduce_s_per_byte;
}

const struct algorithm algorithm_pairwise = {
    .name = "pairwise",
    .aliases = "",
    .summary = "each chunk goes directly to its owner and back; no partial sums",
    .source = "MPICH; Thakur, Rabenseifner, Gropp 2005",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS | TRAIT_WHOLE_INPUTS,
    .shape = pairwise_shape,
    .emit = pairwise_emit,
    .owner = owner_by_index,
    .cost = pairwise_cost,
};
