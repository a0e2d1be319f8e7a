/* allgather.c - every worker's chunk travels around a ring.
 *
 * In round t worker r sends chunk r-t to r+1, and receives chunk r-t-1 from r-1 (all mod p).
 *
 * Cost: (p-1) (alpha + n/p beta). Each worker sends (p-1)/p n bytes, which is optimal.
 * Source: NCCL, MPICH; R. Thakur, R. Rabenseifner, W. Gropp, IJHPCA 19(1), 2005.
 */
#include "algos/schedule.h"

static enum status allgather_shape(const struct shape_request *, struct shape *shape)
{
    shape->chunks = (uint32_t)shape->workers;
    shape->rounds = shape->chunks - 1;
    return STATUS_OK;
}

static enum status allgather_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const uint32_t p = shape->chunks, r = (uint32_t)rank;
    TRY(emit_send(sink, (int)((r + 1) % p), (r + p - round) % p, 1));
    return emit_recv(sink, (int)((r + p - 1) % p), (r + p - round - 1) % p, 1);
}

static double allgather_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    return shape->rounds * (model->latency_s + (double)bytes / shape->workers * model->seconds_per_byte);
}

const struct algorithm collective_allgather = {
    .name = "allgather",
    .aliases = "",
    .summary = "ring allgather: all workers receive chunk r from worker r",
    .source = "NCCL, MPICH; Thakur, Rabenseifner, Gropp 2005",
    .goal = GOAL_ALLGATHER,
    .traits = TRAIT_ANY_SIZE | TRAIT_EQUAL_BITS | TRAIT_WHOLE_INPUTS,
    .shape = allgather_shape,
    .emit = allgather_emit,
    .cost = allgather_cost,
};
