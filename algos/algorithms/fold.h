/* fold.h - reduces any worker count p to a power of two, for recursive doubling and halving.
 *
 * core = 2^levels is the largest power of two <= p, and extra = p - core. Among the first 2*extra workers, each even
 * one sends its vector to the next odd one (fold). The sender idles and gets the result at the end (unfold).
 *
 *   p = 6:  worker  0 -> 1   2 -> 3   4   5
 *   core number         0        1    2   3
 */
#ifndef CHORALE_ALGOS_ALGORITHMS_FOLD_H
#define CHORALE_ALGOS_ALGORITHMS_FOLD_H

#include "algos/algorithms/common.h"

/* The core is the set of workers that remain active after folding. It must have at least p/2 workers. */
struct fold {
    int levels, core, extra;
};

static inline struct fold fold_of(int workers)
{
    const int levels = floor_log2(workers);
    return (struct fold){.levels = levels, .core = 1 << levels, .extra = workers - (1 << levels)};
}

/* Return the index of `rank` among the workers that stay active (the core), or -1 if it idles. */
static inline int fold_core_of(const struct fold *fold, int rank)
{
    if (rank >= 2 * fold->extra)
        return rank - fold->extra;
    return rank % 2 != 0 ? rank / 2 : -1;
}

/* The inverse of fold_core_of(): return the rank of the active worker with index `core`. */
static inline int fold_rank_of(const struct fold *fold, int core)
{
    return core < fold->extra ? 2 * core + 1 : core + fold->extra;
}

/* Emit the fold round if `folding`, else the unfold round. */
static inline enum status fold_emit(const struct fold *fold, int rank, bool folding, uint32_t chunks, struct sink *sink)
{
    if (rank >= 2 * fold->extra)
        return STATUS_OK;
    if (fold_core_of(fold, rank) < 0)
        return folding ? emit_send(sink, rank + 1, 0, chunks) : emit_recv(sink, rank + 1, 0, chunks);
    return folding ? emit_recv_reduce(sink, rank - 1, 0, chunks, false) : emit_send(sink, rank - 1, 0, chunks);
}

/* Butterfly algorithms, such as recursive doubling, exchange the whole vector with one peer per round. If p is not a
 * power of two, they need a fold round before and an unfold round after. */
static inline enum status butterfly_shape(const struct shape_request *, struct shape *shape)
{
    const struct fold fold = fold_of(shape->workers);
    shape->rounds = (uint32_t)fold.levels + (fold.extra > 0 ? 2 : 0);
    return STATUS_OK;
}

/* Emit one round of pairwise exchanges. peer_of() maps a worker's index from fold_core_of() to its peer's index. */
static inline enum status butterfly_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink,
                                         int (*peer_of)(const struct fold *fold, int core, int step))
{
    const struct fold fold = fold_of(shape->workers);
    const int core = fold_core_of(&fold, rank), step = (int)round - (fold.extra > 0);
    if (step < 0 || step >= fold.levels)
        return fold_emit(&fold, rank, step < 0, shape->chunks, sink);
    if (core < 0)
        return STATUS_OK;
    const int peer = fold_rank_of(&fold, peer_of(&fold, core, step));
    TRY(emit_send(sink, peer, 0, 1));
    return emit_recv_reduce(sink, peer, 0, 1, step == fold.levels - 1);
}

static inline double butterfly_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const struct fold fold = fold_of(shape->workers);
    const double move = model->latency_s + (double)bytes * model->seconds_per_byte;
    const double add = (double)bytes * model->reduce_s_per_byte;
    return fold.levels * (move + add) + (fold.extra > 0 ? 2 * move + add : 0);
}

#endif
