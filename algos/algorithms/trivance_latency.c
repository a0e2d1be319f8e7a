/* trivance_latency.c - exchanges whole vectors with two peers per round, at distances that are powers of three.
 *
 * Only 3^k or 2*3^k workers (the core) stay active. The others hand over their vectors (fold.h). With 2*3^k workers,
 * worker c first exchanges with c + 3^k. Then worker c exchanges with c +- 3^(k-1), ..., c +- 1. The paper uses growing
 * distances, but these would give each worker a different order of summation. The authors' simulator also runs any
 * worker count without folding, and tori of several dimensions.
 *
 *   p = 9:   0 - 3 - 6   1 - 4 - 7   2 - 5 - 8     distance 3: three residues
 *            0 - 1 - 2   3 - 4 - 5   6 - 7 - 8     distance 1: everyone has everything
 *
 * For equal bits, the three peers add in the order of their digit c / 3^s mod 3. The peer with digit 2 sums the other
 * two in scratch first.
 *
 * Cost with one port: k (alpha + 2 n beta + 2 n gamma), plus alpha + n beta + n gamma for 2*3^k. Folding adds 2 (alpha
 * + n beta) + n gamma. Two ports halve beta.
 * Source: A. Juerss, V. Addanki, S. Schmid, 2026, arXiv:2602.17254.
 */
#include "algos/algorithms/fold.h"
#include "algos/algorithms/message.h"

/* Like fold_of(), but the core has 3^levels or 2 * 3^levels workers. */
static struct fold core_of(int workers)
{
    struct fold fold = {.levels = 0, .core = 1};
    while (fold.core <= workers / 3) {
        fold.core *= 3;
        fold.levels++;
    }
    if (fold.core <= workers / 2)
        fold.core *= 2;
    fold.extra = workers - fold.core;
    return fold;
}

static int opposites(const struct fold *fold)
{
    return fold->core % 2 == 0 ? 1 : 0;
}

static enum status trivance_shape(const struct shape_request *, struct shape *shape)
{
    const struct fold fold = core_of(shape->workers);
    shape->scratch = fold.levels > 0 ? 1 : 0;
    shape->rounds = (uint32_t)(fold.levels + opposites(&fold)) + (fold.extra > 0 ? 2 : 0);
    return STATUS_OK;
}

static enum status emit_three(const struct fold *fold, int core, int distance, struct sink *sink)
{
    const int up = fold_rank_of(fold, (core + distance) % fold->core);
    const int down = fold_rank_of(fold, (core + fold->core - distance) % fold->core);
    const int digit = core / distance % 3; /* this worker's position (0, 1 or 2) in the order of summation */
    const bool final = distance == 1;
    TRY(emit_send(sink, up, 0, 1));
    TRY(emit_send(sink, down, 0, 1));
    if (digit == 2) { /* Sum the two peers' vectors in scratch first. */
        const struct range scratch = {.chunks = 1, .buffer = BUFFER_SCRATCH};
        TRY(emit_message(sink, OP_RECV, 0, up, scratch));
        TRY(emit_message(sink, OP_RECV_REDUCE, 0, down, scratch));
        return emit_local_reduce(sink, scratch, vector_part(0, 1), final);
    }
    TRY(emit_recv_reduce(sink, digit == 0 ? up : down, 0, 1, false));
    return emit_recv_reduce(sink, digit == 0 ? down : up, 0, 1, final);
}

static enum status trivance_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct fold fold = core_of(shape->workers);
    const int core = fold_core_of(&fold, rank);
    const int t = (int)round - (fold.extra > 0), exchanges = fold.levels + opposites(&fold);

    if (t < 0 || t >= exchanges) /* extra first and last round for workers outside the core */
        return fold_emit(&fold, rank, t < 0, shape->chunks, sink);
    if (core < 0)
        return STATUS_OK;
    if (t < opposites(&fold)) {
        const int peer = fold_rank_of(&fold, (core + fold.core / 2) % fold.core);
        TRY(emit_send(sink, peer, 0, 1));
        return emit_recv_reduce(sink, peer, 0, 1, fold.levels == 0);
    }
    int distance = 1;
    for (int i = t + 1; i < exchanges; i++)
        distance *= 3;
    return emit_three(&fold, core, distance, sink);
}

static void trivance_describe(const struct shape *shape, struct text *text)
{
    const struct fold fold = core_of(shape->workers);
    if (fold.extra > 0)
        text_addf(text, "%d workers exchange, %d fold into a neighbour", fold.core, fold.extra);
}

static double trivance_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const struct fold fold = core_of(shape->workers);
    const double move = (double)bytes * model->seconds_per_byte, add = (double)bytes * model->reduce_s_per_byte;
    return fold.levels * (model->latency_s + 2 * (move + add)) + opposites(&fold) * (model->latency_s + move + add) +
           (fold.extra > 0 ? 2 * (model->latency_s + move) + add : 0);
}

const struct algorithm algorithm_trivance_latency = {
    .name = "trivance-latency",
    .aliases = "",
    .summary = "exchanges whole vectors in log3 p rounds; for workers with two ports",
    .source = "Juerss, Addanki, Schmid 2026",
    .traits = TRAIT_ANY_SIZE | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER,
    .shape = trivance_shape,
    .emit = trivance_emit,
    .describe = trivance_describe,
    .cost = trivance_cost,
};
