/* plan_hash.c - see plan_hash.h. */
#include "algos/plan/plan_hash.h"

#include "base/hash.h"

struct op_hash {
    struct sink sink;
    uint64_t hash;
};

static enum status hash_op(struct sink *sink, const struct op *op)
{
    struct op_hash *ops = (struct op_hash *)sink;
    const uint32_t fields[] = {op->kind,       op->flags,     (uint32_t)op->peer, op->src.chunk,
                               op->src.chunks, op->dst.chunk, op->dst.chunks};
    const double weights[] = {op->weight, op_dst_weight(op)};
    ops->hash = hash_bytes(hash_bytes(ops->hash, fields, sizeof fields), weights, sizeof weights);
    return STATUS_OK;
}

/* A wire format can give the exchanges of models their own schedule. */
static int first_model(const struct carrier *carrier)
{
    return carrier->models != 0 ? __builtin_ctz(carrier->models) : PARAMETERS;
}

enum status plan_hash(const struct method_plan *plan, size_t count, uint64_t *hash)
{
    enum status status = STATUS_OK;
    struct op_hash ops = {.sink.op = hash_op, .hash = *hash};
    for (const struct carrier *carrier = plan->carrier; carrier < plan->carrier + plan->carriers; carrier++) {
        const uint64_t turns = carrier->mixing != nullptr ? graph_turns(mixing_period(carrier->mixing)) : 1;
        for (uint64_t turn = 0; carrier->used && turn < turns; turn++) {
            const struct act exchange = {.kind = ACT_EXCHANGE,
                                         .vector = first_model(carrier),
                                         .by = carrier->key,
                                         .turn = turn,
                                         .sent = NO_VECTOR};
            struct shape *shape;
            TRY(plan_shape(plan, &exchange, count, &shape));
            for (int rank = 0; status >= 0 && rank < shape->workers; rank++)
                status = shape_emit_all(shape, rank, &ops.sink);
            shape_destroy(shape);
            TRY(status);
        }
    }
    *hash = ops.hash;
    return STATUS_OK;
}
