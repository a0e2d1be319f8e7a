/* one_shot.c - every worker sends its vector to all others in a single round, and adds in rank order.
 *
 *   p = 3    0 -> 1 2    1 -> 2 0    2 -> 0 1     then each: (0 + 1) + 2
 *
 * All workers get equal bits (group.h), and no partial sums are sent.
 * Deviation: in MSCCL's allreduce_1step each worker starts with its own input, so the workers' bits can differ.
 * Cost: alpha + (p-1) n beta + (p-1) n gamma. That is the minimal latency, but p/2 times the bytes of a ring.
 * Source: MSCCL's and NCCL's one-phase allreduce (all-pairs, AllReduce_AGxLL) in a node.
 */
#include "algos/algorithms/group.h"

static enum status one_shot_shape(const struct shape_request *, struct shape *shape)
{
    shape->rounds = shape->workers > 1;
    shape->scratch = shape->workers > 2;
    return STATUS_OK;
}

static enum status one_shot_emit(const struct shape *shape, int rank, uint32_t, struct sink *sink)
{
    const struct group all = group_of_all(shape, rank);
    return group_exchange(sink, shape, &all, 0, 1, true);
}

static double one_shot_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const double others = shape->workers - 1;
    return shape->rounds * model->latency_s +
           others * (double)bytes * (model->seconds_per_byte + model->reduce_s_per_byte);
}

const struct algorithm algorithm_one_shot = {
    .name = "one-shot",
    .aliases = "",
    .summary = "all-to-all exchange in one round; for tiny vectors and few workers",
    .source = "NCCL, MSCCL (one-phase all-pairs)",
    .traits = TRAIT_ANY_SIZE | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER | TRAIT_WHOLE_INPUTS,
    .shape = one_shot_shape,
    .emit = one_shot_emit,
    .cost = one_shot_cost,
};
