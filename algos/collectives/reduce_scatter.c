/* reduce_scatter.c - every worker sends chunk c directly to worker c.
 *
 * In round t worker r sends to r+t+1, and reduces the data from r-t-1 into its own chunk (all mod p).
 *
 * Cost: (p-1) (alpha + n/p (beta + gamma)). Each worker sends (p-1)/p n bytes, which is optimal.
 * Source: MPICH (pairwise exchange); R. Thakur, R. Rabenseifner, W. Gropp, IJHPCA 19(1), 2005.
 */
#include "algos/schedule.h"

static enum status reduce_scatter_shape(const struct shape_request *, struct shape *shape)
{
    shape->chunks = (uint32_t)shape->workers;
    shape->rounds = shape->chunks - 1;
    return STATUS_OK;
}

static enum status reduce_scatter_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const uint32_t p = shape->chunks, r = (uint32_t)rank, to = (r + round + 1) % p, from = (r + p - round - 1) % p;
    TRY(emit_send(sink, (int)to, to, 1));
    return emit_recv_reduce(sink, (int)from, r, 1, round == shape->rounds - 1);
}

static double reduce_scatter_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const double part = (double)bytes / shape->workers;
    return shape->rounds * (model->latency_s + part * (model->seconds_per_byte + model->reduce_s_per_byte));
}

const struct algorithm collective_reduce_scatter = {
    .name = "reduce-scatter",
    .aliases = "",
    .summary = "direct reduce-scatter: worker r receives the sum of chunk r",
    .source = "MPICH; Thakur, Rabenseifner, Gropp 2005",
    .goal = GOAL_REDUCE_SCATTER,
    .traits = TRAIT_ANY_SIZE | TRAIT_WHOLE_INPUTS,
    .shape = reduce_scatter_shape,
    .emit = reduce_scatter_emit,
    .cost = reduce_scatter_cost,
};
