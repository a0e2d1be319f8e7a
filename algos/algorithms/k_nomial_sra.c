/* k_nomial_sra.c - k-nomial scatter-reduce, then allgather: recursive halving with groups of up to `radix` workers.
 *
 * Each round is a reduce-scatter within groups, nearest workers first. The allgather runs in reverse. Group sizes are
 * factors of p up to the radix. If p has no such factorisation, some workers are folded (radix.h).
 *
 *   radix 4, p = 6 = 3 * 2    round 0: {0 1 2} {3 4 5}, a third each       chunks 01 23 45
 *                             round 1: {0 3} {1 4} {2 5}, a half of that   chunks of worker 0..5: 0 2 4 1 3 5
 *
 * order=far starts with the most distant workers, like UCC's standalone reduce-scatter.
 * Deviation: UCC folds to a multiple of a power of the radix. Here any product of factors up to the radix needs no fold.
 *
 * Cost for a core of m workers with d factors: 2 d alpha + 2 (m-1)/m n beta + (m-1)/m n gamma.
 * Folding adds 2 (alpha + n beta) + n gamma. Groups without a folded worker then run ahead and contend with the others,
 * which adds up to 18 % in the simulator for p <= 64.
 * Source: UCC (sra_knomial); P. Sack, W. Gropp, JPDC 85, 2015.
 */
#include "algos/algorithms/common.h"
#include "algos/algorithms/order.h"
#include "algos/algorithms/radix.h"

static const struct option sra_options[] = {
    GROUP_RADIX_OPTION("4"),
    HALVING_ORDER_OPTION,
    {.key = nullptr},
};

static enum status sra_shape(const struct shape_request *request, struct shape *shape)
{
    TRY(radix_choose(shape, (int)option_int(request->options, "radix"), 1, 2, order_is_far(request)));
    const struct radices *radices = shape->state;
    shape->chunks = (uint32_t)radices->core;
    shape->split = (uint32_t)(radices->digits + radices->folded);
    shape->rounds = 2 * shape->split;
    return STATUS_OK;
}

static enum status sra_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct radices *radices = shape->state;
    const bool reducing = round < shape->split;
    const int digit = (int)(reducing ? round : shape->rounds - 1 - round) - radices->folded;
    if (digit < 0)
        return reducing ? radix_fold(shape, rank, sink) : radix_unfold(shape, rank, sink);
    return reducing ? radix_scatter(shape, rank, digit, sink) : radix_gather(shape, rank, digit, sink);
}

static double sra_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    return radix_fold_cost(shape, model, bytes) + radix_parts_cost(shape, model, bytes);
}

const struct algorithm algorithm_k_nomial_sra = {
    .name = "k-nomial-sra",
    .aliases = "sra",
    .summary = "recursive halving and doubling in groups of up to `radix`",
    .source = "UCC (sra_knomial)",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER,
    .options = sra_options,
    .shape = sra_shape,
    .emit = sra_emit,
    .owner = radix_owner,
    .describe = radix_describe,
    .cost = sra_cost,
};
