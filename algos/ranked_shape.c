/* ranked_shape.c - see ranked_shape.h. */
#include "algos/ranked_shape.h"

#include <math.h>
#include <stdlib.h>

struct ranked {
    struct algorithm algorithm; /* that of `inner`, with the functions below */
    struct shape *inner;
    struct node_order *order;
};

/* ---- ops ---- */

struct translation {
    struct sink sink;
    struct sink *outer;
    const struct ranked *ranked;
};

static struct range ranked_chunk(const struct ranked *ranked, const struct range *range, uint32_t index)
{
    return (struct range){.chunk = (uint32_t)ranked->order->rank[range->chunk + index], .chunks = 1};
}

/* Neighbouring chunks belong to distant ranks, so an op is cut into one op per chunk. A message stays one message. */
static enum status emit_by_chunk(const struct translation *translation, const struct op *op)
{
    const struct ranked *ranked = translation->ranked;
    const bool has_src = op_has_src(op), has_dst = op_has_dst(op);
    if ((has_src && !range_fits(ranked->inner, &op->src)) || (has_dst && !range_fits(ranked->inner, &op->dst)))
        return fail(STATUS_FORMAT, "%s uses a chunk that does not exist", ranked->algorithm.name);
    const uint32_t chunks = has_src ? op->src.chunks : op->dst.chunks;
    for (uint32_t index = 0; index < chunks; index++) {
        struct op part = *op;
        if (has_src)
            part.src = ranked_chunk(ranked, &op->src, index);
        if (has_dst)
            part.dst = ranked_chunk(ranked, &op->dst, index);
        if (op_is_message(op) && index + 1 < chunks)
            part.flags |= OP_MORE;
        TRY(translation->outer->op(translation->outer, &part));
    }
    return STATUS_OK;
}

static enum status translate_op(struct sink *sink, const struct op *op)
{
    const struct translation *translation = (const struct translation *)sink;
    const struct ranked *ranked = translation->ranked;
    struct op translated = *op;
    if (op_is_message(op) && op->peer >= 0 && op->peer < ranked->inner->workers) /* The caller reports other peers. */
        translated.peer = ranked->order->rank[op->peer];
    if (goal_has_chunk_per_worker(ranked->algorithm.goal) && (op_has_src(op) || op_has_dst(op)))
        return emit_by_chunk(translation, &translated);
    return translation->outer->op(translation->outer, &translated);
}

/* ---- the algorithm's functions ---- */

static enum status ranked_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct ranked *ranked = shape->state;
    struct translation translation = {
        .sink = {.op = translate_op, .round = sink->round, .lane = sink->lane}, .outer = sink, .ranked = ranked};
    return ranked->inner->algorithm->emit(ranked->inner, ranked->order->position[rank], round, &translation.sink);
}

static int ranked_owner(const struct shape *shape, uint32_t chunk)
{
    const struct ranked *ranked = shape->state;
    if (goal_has_chunk_per_worker(ranked->algorithm.goal))
        chunk = (uint32_t)ranked->order->position[chunk];
    const int owner = ranked->inner->algorithm->owner(ranked->inner, chunk);
    return owner >= 0 && owner < shape->workers ? ranked->order->rank[owner] : owner;
}

static void ranked_describe(const struct shape *shape, struct text *text)
{
    const struct ranked *ranked = shape->state;
    (void)shape_describe(ranked->inner, text);
}

static double ranked_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const struct ranked *ranked = shape->state;
    return ranked->inner->algorithm->cost(ranked->inner, model, bytes);
}

/* Without memory, all results are NAN. */
static void ranked_mix(const struct shape *shape, const double *from, double *to)
{
    const struct ranked *ranked = shape->state;
    const int *position = ranked->order->position;
    double *mixed = nullptr;
    for (int rank = 0; rank < shape->workers; rank++)
        to[position[rank]] = from[rank];
    if (NEW(mixed, (size_t)shape->workers) >= 0)
        ranked->inner->algorithm->mix(ranked->inner, to, mixed);
    for (int rank = 0; rank < shape->workers; rank++)
        to[rank] = mixed != nullptr ? mixed[position[rank]] : (double)NAN;
    free(mixed);
}

static void ranked_release(struct shape *shape)
{
    struct ranked *ranked = shape->state;
    shape_destroy(ranked->inner);
    node_order_destroy(ranked->order);
}

static struct algorithm ranked_algorithm(const struct algorithm *inner)
{
    struct algorithm algorithm = *inner;
    algorithm.traits &= ~(unsigned)TRAIT_ROTATES; /* It holds for positions only. */
    algorithm.emit = ranked_emit;
    algorithm.release = ranked_release;
    algorithm.describe = ranked_describe;
    algorithm.owner = inner->owner != nullptr ? ranked_owner : nullptr;
    algorithm.cost = inner->cost != nullptr ? ranked_cost : nullptr;
    algorithm.mix = inner->mix != nullptr ? ranked_mix : nullptr;
    return algorithm;
}

enum status ranked_shape_wrap(struct node_order *order, struct shape **shape)
{
    struct shape *inner = *shape, *outer = nullptr;
    struct region memory = {};
    struct ranked *ranked;
    TRY(NEW_IN(&memory, ranked, 1));
    const enum status status = NEW(outer, 1);
    if (status < 0) {
        region_release(&memory);
        return status;
    }
    *ranked = (struct ranked){.algorithm = ranked_algorithm(inner->algorithm), .inner = inner, .order = order};
    *outer = *inner;
    outer->algorithm = &ranked->algorithm;
    outer->root = inner->algorithm->goal == GOAL_BROADCAST ? order->rank[inner->root] : 0;
    outer->state = ranked;
    outer->memory = memory;
    *shape = outer;
    return STATUS_OK;
}
