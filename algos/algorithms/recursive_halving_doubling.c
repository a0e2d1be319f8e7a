/* recursive_halving_doubling.c - reduce-scatter by recursive halving, allgather by recursive doubling: as few bytes as
 * the ring in 2 lg p rounds.
 *
 * Partners at distance 1, 2, 4, ... exchange halves of their current range, so the largest messages stay in a node.
 * The allgather runs in reverse. Workers beyond a power of two are folded (fold.h). With fold=whole the even worker of
 * a pair sends its whole vector to the odd one. With fold=split each reduces one half, and the even one collects both.
 *
 *   core of 4, 4 chunks    round 0: 0<->1, 2<->3           round 1: 0<->2, 1<->3     complete
 *   worker 0               keeps [0 1], sends [2 3]        keeps [0], sends [1]      chunk 0
 *   worker 1               keeps [2 3], sends [0 1]        keeps [2], sends [3]      chunk 2
 *   worker 2               keeps [0 1], sends [2 3]        keeps [1], sends [0]      chunk 1
 *   worker 3               keeps [2 3], sends [0 1]        keeps [3], sends [2]      chunk 3
 *
 * order=far starts at distance core/2, like MPICH's standalone reduce-scatter, and the odd worker of a pair continues
 * with either fold. Nodes of g workers then send up to g times as many bytes.
 *
 * Cost for a core of m = 2^l: 2 l alpha + 2 (m-1)/m n beta + (m-1)/m n gamma.
 * Folding adds 2 alpha + 2 n beta + n gamma (whole), or 3 alpha + 2 n beta + n/2 gamma (split).
 * Source: R. Rabenseifner, 2004; MPICH (whole), Open MPI (split); R. Thakur, R. Rabenseifner, W. Gropp, IJHPCA 19(1),
 * 2005.
 */
#include <string.h>

#include "algos/algorithms/blocks.h"
#include "algos/algorithms/fold.h"
#include "algos/algorithms/order.h"

static const struct option rhd_options[] = {
    {.key = "fold",
     .type = OPTION_CHOICE,
     .default_text = "whole",
     .choices = "whole|split",
     .help = "if the worker count is not a power of two, some workers first add their vectors in pairs, and only one "
             "of each pair continues: whole = one worker of the pair does all these additions; split = each does half "
             "of them"},
    HALVING_ORDER_OPTION,
    {.key = nullptr},
};

static enum status rhd_shape(const struct shape_request *request, struct shape *shape)
{
    const bool split = strcmp(option_text(request->options, "fold"), "split") == 0;
    const struct fold fold = fold_of(shape->workers);
    const uint32_t unfolding = fold.extra > 0, folding = unfolding + (split ? unfolding : 0);
    shape->chunks = (uint32_t)fold.core;
    shape->split = folding + (uint32_t)fold.levels;
    shape->rounds = shape->split + (uint32_t)fold.levels + unfolding;
    return order_keep(request, shape);
}

/* Return how many initial rounds shrink the worker count to a power of two: 0, 1 (fold=whole) or 2 (fold=split). */
static int folding_rounds(const struct shape *shape, const struct fold *fold)
{
    return (int)shape->split - fold->levels;
}

/* fold.h lets the odd worker of a pair continue. If the even one must, the two swap roles. The map is its own inverse.
 */
static int role_of(const struct shape *shape, const struct fold *fold, int rank)
{
    const bool even_continues = folding_rounds(shape, fold) == 2 && !order_kept_far(shape);
    return even_continues && rank < 2 * fold->extra ? rank ^ 1 : rank;
}

/* Return the chunk that active worker `core` completes. The map is its own inverse. */
static uint32_t position_of(const struct shape *shape, const struct fold *fold, uint32_t core)
{
    return order_kept_far(shape) ? core : reversed_digits(core, 2, fold->levels);
}

/* Emit a folding round, or the last round, for a pair of workers. With fold=split, the even worker reduces the lower
 * half in round 0, and the odd one the upper half. In round 1 the worker that continues collects the other half. */
static enum status emit_pair(const struct shape *shape, const struct fold *fold, int rank, uint32_t round,
                             struct sink *sink)
{
    if (rank >= 2 * fold->extra)
        return STATUS_OK;
    const bool sits_out = role_of(shape, fold, rank) % 2 == 0;
    const int peer = rank ^ 1;
    const uint32_t half = shape->chunks / 2; /* There are at least 2 chunks here, so half >= 1. */
    const uint32_t mine = rank % 2 == 0 ? 0 : half, theirs = half - mine;
    if (round == shape->rounds - 1)
        return sits_out ? emit_recv(sink, peer, 0, shape->chunks) : emit_send(sink, peer, 0, shape->chunks);
    if (folding_rounds(shape, fold) == 1)
        return fold_emit(fold, rank, true, shape->chunks, sink);
    if (round == 0)
        return emit_swap(sink, peer, mine, theirs, half, true, false);
    return sits_out ? emit_send(sink, peer, mine, half) : emit_recv(sink, peer, theirs, half);
}

static enum status rhd_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct fold fold = fold_of(shape->workers);
    const int core = fold_core_of(&fold, role_of(shape, &fold, rank)), t = (int)round - folding_rounds(shape, &fold);

    if (t < 0 || t >= 2 * fold.levels)
        return emit_pair(shape, &fold, rank, round, sink);
    if (core < 0)
        return STATUS_OK;

    const bool halving = t < fold.levels;
    const int step = halving ? t : 2 * fold.levels - 1 - t;
    const uint32_t n = shape->chunks >> (step + 1), mine = position_of(shape, &fold, (uint32_t)core) & ~(n - 1);
    const int distance = order_kept_far(shape) ? (int)n : 1 << step;
    const int peer = role_of(shape, &fold, fold_rank_of(&fold, core ^ distance));
    return emit_swap(sink, peer, mine, mine ^ n, n, halving, n == 1);
}

static int rhd_owner(const struct shape *shape, uint32_t chunk)
{
    const struct fold fold = fold_of(shape->workers);
    return role_of(shape, &fold, fold_rank_of(&fold, (int)position_of(shape, &fold, chunk)));
}

static double rhd_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const struct fold fold = fold_of(shape->workers);
    const double move = (double)bytes * model->seconds_per_byte, add = (double)bytes * model->reduce_s_per_byte;
    const double part = (fold.core - 1.0) / fold.core;
    const double core = 2 * fold.levels * model->latency_s + part * (2 * move + add);
    const int folding = folding_rounds(shape, &fold);
    return folding == 0 ? core : core + (folding + 1) * model->latency_s + 2 * move + add / folding;
}

const struct algorithm algorithm_recursive_halving_doubling = {
    .name = "recursive-halving-doubling",
    .aliases = "rhd rabenseifner halving-doubling",
    .summary = "bandwidth-optimal in 2 lg p rounds; best for powers of two",
    .source = "Rabenseifner 2004; MPICH, Open MPI",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER,
    .options = rhd_options,
    .shape = rhd_shape,
    .emit = rhd_emit,
    .owner = rhd_owner,
    .cost = rhd_cost,
};
