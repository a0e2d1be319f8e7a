/* common.h - arithmetic, options and callbacks that several algorithms share. */
#ifndef CHORALE_ALGOS_ALGORITHMS_COMMON_H
#define CHORALE_ALGOS_ALGORITHMS_COMMON_H

#include "algos/schedule.h"
#include "base/divisor.h"

#define GROUP_RADIX_OPTION(standard)                                                                                   \
    {                                                                                                                  \
        .key = "radix", .type = OPTION_INT, .default_text = (standard), .min = 2, .max = 256, .unit = "workers",       \
        .help = "largest group that exchanges data in one round"                                                       \
    }

static const struct option group_radix_options[] = {
    GROUP_RADIX_OPTION("4"),
    {.key = nullptr},
};

static inline uint32_t ceil_log2(long long value)
{
    uint32_t bits = 0;
    while ((1LL << bits) < value)
        bits++;
    return bits;
}

static inline int floor_log2(int value)
{
    return (int)ceil_log2(value / 2 + 1);
}

/* Exchange `n` chunks with `peer`; `mine` and `theirs` are start chunks. In the reduce-scatter (`reducing`), send
 * `theirs` and reduce into `mine`. In the allgather, send `mine` and receive `theirs`. */
static inline enum status emit_swap(struct sink *sink, int peer, uint32_t mine, uint32_t theirs, uint32_t n,
                                    bool reducing, bool complete)
{
    TRY(emit_send(sink, peer, reducing ? theirs : mine, n));
    return reducing ? emit_recv_reduce(sink, peer, mine, n, complete) : emit_recv(sink, peer, theirs, n);
}

static inline int owner_by_index(const struct shape *, uint32_t chunk)
{
    return (int)chunk;
}

static inline int owner_is_root(const struct shape *, uint32_t)
{
    return 0;
}

/* Cost for p workers and n bytes: rounds * alpha + (p-1)/p * n * (2 * beta + gamma). */
static inline double bandwidth_optimal_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const double part = (shape->workers - 1.0) / shape->workers * (double)bytes;
    return shape->rounds * model->latency_s + part * (2 * model->seconds_per_byte + model->reduce_s_per_byte);
}

#endif
