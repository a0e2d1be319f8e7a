/* k_nomial.c - k-nomial tree reduce to worker 0, then broadcast. It has fewer levels than a binomial tree.
 *
 *   radix 3, p = 9:  round 0: 1 2 -> 0   4 5 -> 3   7 8 -> 6     | round 2: 0 -> 3 6
 *                    round 1: 3 6 -> 0                           | round 3: 0 -> 1 2   3 -> 4 5   6 -> 7 8
 *
 * In round t, worker r = j k^t (mod k^(t+1)), 0 < j < k, sends to r - j k^t. The parent adds in ascending order of j.
 * The broadcast runs in reverse. Radix 2 is binomial; a radix >= p is a star.
 *
 * There are L = ceil(log_k p) levels. Reducing costs L (alpha + n beta + (k-2) n max(beta, gamma) + n gamma).
 * Broadcasting costs L (alpha + (k-1) n beta). Both are exact for powers of k and upper bounds otherwise.
 * Source: MPICH (tree type knomial), UCC, libfabric.
 */
#include <math.h>

#include "algos/algorithms/common.h"

static const struct option k_nomial_options[] = {
    {.key = "radix",
     .type = OPTION_INT,
     .default_text = "4",
     .min = 2,
     .max = 1024,
     .help = "tree radix k; a worker has up to k-1 children per level"},
    {.key = nullptr},
};

struct k_nomial {
    long long radix;
};

static enum status k_nomial_shape(const struct shape_request *request, struct shape *shape)
{
    struct k_nomial *tree;
    TRY(NEW_IN(&shape->memory, tree, 1));
    tree->radix = option_int(request->options, "radix");
    for (long long reach = 1; reach < shape->workers; reach *= tree->radix)
        shape->split++;
    shape->rounds = 2 * shape->split;
    shape->state = tree;
    return STATUS_OK;
}

/* Reduce from, or broadcast to, the children at multiples of `distance`. */
static enum status emit_children(struct sink *sink, const struct shape *shape, int rank, long long distance,
                                 bool reducing)
{
    const struct k_nomial *tree = shape->state;
    const bool top = distance * tree->radix >= shape->workers;
    for (long long j = 1; j < tree->radix; j++) {
        const long long child = rank + j * distance;
        if (child >= shape->workers)
            break;
        const bool last = top && (j == tree->radix - 1 || child + distance >= shape->workers);
        TRY(reducing ? emit_recv_reduce(sink, (int)child, 0, 1, last) : emit_send(sink, (int)child, 0, 1));
    }
    return STATUS_OK;
}

static enum status k_nomial_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct k_nomial *tree = shape->state;
    const bool reducing = round < shape->split;
    long long distance = 1;
    for (uint32_t level = reducing ? round : shape->rounds - 1 - round; level > 0; level--)
        distance *= tree->radix;
    const long long position = rank % (distance * tree->radix);
    if (position == 0)
        return emit_children(sink, shape, rank, distance, reducing);
    if (position % distance != 0)
        return STATUS_OK;
    const int parent = (int)(rank - position);
    return reducing ? emit_send(sink, parent, 0, 1) : emit_recv(sink, parent, 0, 1);
}

/* Add up the cost level by level, because the root can have fewer than k-1 children at the top level. */
static double k_nomial_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const struct k_nomial *tree = shape->state;
    const double move = (double)bytes * model->seconds_per_byte, add = (double)bytes * model->reduce_s_per_byte;
    double seconds = 0;
    for (long long distance = 1; distance < shape->workers; distance *= tree->radix) {
        const double others = (double)(shape->workers - 1) / (double)distance;
        const double children = fmin((double)(tree->radix - 1), floor(others));
        seconds += 2 * model->latency_s + move + (children - 1) * fmax(move, add) + add + children * move;
    }
    return seconds;
}

const struct algorithm algorithm_k_nomial = {
    .name = "k-nomial",
    .aliases = "knomial",
    .summary = "k-nomial tree reduce, then broadcast; for small vectors",
    .source = "MPICH; UCC",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER,
    .options = k_nomial_options,
    .shape = k_nomial_shape,
    .emit = k_nomial_emit,
    .owner = owner_is_root,
    .cost = k_nomial_cost,
};
