/* recursive_exchange.c - recursive doubling with groups of up to `radix` workers: fewer rounds, more messages in each.
 *
 * Write p as a product of factors up to the radix. In round i, workers whose ranks differ only in digit i exchange
 * their partial sums (radix.h). All add in the same order and get equal bits. If p has no such factorisation, some
 * workers are folded.
 *
 *   radix 4, p = 12 = 4 * 3    round 0: {0 1 2 3} {4 5 6 7} {8 9 10 11}
 *                              round 1: {0 4 8} {1 5 9} {2 6 10} {3 7 11}: everyone has everything
 *   radix 4, p = 11            no such product: the runs {0 1 2} {3 4 5} {6 7 8} {9 10} fold into a core of 4
 *
 * Deviation: MPICH's default radix is 2, and it always folds to a power of the radix. radix=2 has its rounds.
 *
 * A round with factor f costs alpha + (f-1) n (beta + gamma). Folding e workers into one adds at most 2 alpha + 2 e n
 * beta + e n gamma.
 * Source: MPICH (recexch, recursive multiplying); J. Bruck et al., 1997; A. Bernaschi, G. Iannello, M. Lauria, 2003.
 */
#include "algos/algorithms/common.h"
#include "algos/algorithms/radix.h"

static enum status exchange_shape(const struct shape_request *request, struct shape *shape)
{
    const int radix = (int)option_int(request->options, "radix");
    TRY(radix_choose(shape, radix, radix - 1, 1, false));
    const struct radices *radices = shape->state;
    shape->rounds = (uint32_t)radices->digits + (radices->folded > 0 ? 2 : 0);
    return STATUS_OK;
}

static enum status exchange_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct radices *radices = shape->state;
    const int digit = (int)round - (radices->folded > 0);
    if (digit < 0)
        return radix_fold(shape, rank, sink);
    if (digit == radices->digits)
        return radix_unfold(shape, rank, sink);
    return radix_exchange(shape, rank, digit, sink);
}

static double exchange_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    return radix_fold_cost(shape, model, bytes) + radix_exchange_cost(shape, model, bytes);
}

const struct algorithm algorithm_recursive_exchange = {
    .name = "recursive-exchange",
    .aliases = "recexch",
    .summary = "recursive doubling in groups of up to `radix`; for small vectors",
    .source = "MPICH (recexch)",
    .traits = TRAIT_ANY_SIZE | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER,
    .options = group_radix_options,
    .shape = exchange_shape,
    .emit = exchange_emit,
    .describe = radix_describe,
    .cost = exchange_cost,
};
