/* apply.c - see apply.h. */
#include "comm/engine/apply.h"

#include "comm/kernels/kernels.h"

void work_fit(struct work *work, const struct shape *shape)
{
    const bool has_16_bits = dtype_is_half(work->dtype) || (work->wire != nullptr && work->wire->half != DTYPE_F32);
    work->workers = shape->workers;
    work->mixes = (shape->algorithm->traits & TRAIT_MIXING) != 0;
    work->scales = work->op == REDUCE_AVG && has_16_bits && shape->workers > 1 && shape->rounds > 0;
}

void work_use(struct work *work, const void *input, void *output)
{
    work->unscaled = input;
    work->input = work->scales ? output : input;
    work->output = output;
}

double work_divisor(const struct work *work, const struct op *op)
{
    if (work->op != REDUCE_AVG || (op->flags & OP_FINAL) == 0)
        return 1;
    return work->scales ? mean_divisor(work->workers) : work->workers;
}

enum status apply_begin(struct work *work)
{
    const struct engine_ops *ops = work->engine->ops;
    const enum status status = ops->begin(work);
    if (status != STATUS_OK || !work->scales)
        return status;
    return ops->scale(work, work->output, work->unscaled, mean_scale(work->workers), work->count);
}

static bool keeps_error(const struct work *work, const struct action *action)
{
    return work->wire != nullptr && op_keeps_error(&action->op);
}

enum status apply_local(struct work *work, struct parcel *parcel)
{
    const struct engine_ops *ops = work->engine->ops;
    const struct action *action = parcel->action;
    const struct op *op = &action->op;
    const bool rounds_pages = op->kind == OP_SCALE && op->coding != 0;
    void *to = work_write(work, &action->dst);
    if (keeps_error(work, action))
        return ops->keep_error(work, action);
    if (rounds_pages || ((op->flags & OP_ROUND_SOURCE) != 0 && work->wire != nullptr))
        return ops->round(work, parcel);
    if (op->kind == OP_COPY && op->coding != 0)
        wire_pages_copy(&work->pages, action);
    if (op->kind == OP_COPY)
        return ops->copy(work, to, work_read(work, &action->src), action->dst.count);
    if (!work->mixes)
        return fail(STATUS_FORMAT, "only gossip algorithms may use the SCALE operation");
    return ops->scale(work, to, work_read(work, &action->operand), op->weight, action->dst.count);
}

/* ---- reductions ---- */

static bool overlaps(const struct span *a, const struct span *b)
{
    const bool are_vectors = a->storage <= STORAGE_VECTOR && b->storage <= STORAGE_VECTOR;
    const bool shares_memory = are_vectors || a->storage == b->storage;
    return shares_memory && a->offset < b->offset + b->count && b->offset < a->offset + a->count;
}

bool batch_takes(const struct batch *batch, const struct action *reduction, const struct parcel *parcel)
{
    const struct span *dst = &reduction->dst;
    if (batch->terms == 0)
        return true;
    const bool has_same_result = batch->dst.storage == dst->storage && batch->dst.offset == dst->offset &&
                                 batch->dst.count == dst->count && reduction->operand.storage == dst->storage;
    const bool has_plain_term = parcel != nullptr ? !parcel->is_coded : !overlaps(&reduction->src, dst);
    return has_same_result && has_plain_term && !batch->is_coded && (reduction->op.flags & OP_BLEND) == 0 &&
           batch->terms < DEVICE_TERMS;
}

/* An op that keeps the error has applied the weight of its destination with that. */
static enum status open_batch(struct work *work, struct batch *batch, const struct action *reduction, bool is_coded)
{
    const bool has_weighted = keeps_error(work, reduction);
    batch->parcels = 0;
    batch->dst = reduction->dst;
    batch->first = work_read(work, has_weighted ? &reduction->dst : &reduction->operand);
    batch->first_weight = has_weighted ? 1 : op_dst_weight(&reduction->op);
    batch->is_coded = is_coded;
    if (is_coded)
        batch->coded = *reduction;
    return has_weighted ? work->engine->ops->keep_error(work, reduction) : STATUS_OK;
}

enum status batch_add(struct work *work, struct batch *batch, const struct action *reduction, struct parcel *parcel)
{
    if (batch->terms == 0)
        TRY(open_batch(work, batch, reduction, parcel != nullptr && parcel->is_coded));
    batch->term[batch->terms++] =
        (struct device_term){.data = parcel != nullptr ? parcel->data : work_read(work, &reduction->src),
                             .divisor = work_divisor(work, &reduction->op),
                             .weight = reduction->op.weight};
    if (parcel != nullptr)
        batch->parcel[batch->parcels++] = parcel;
    return STATUS_OK;
}

enum status batch_post(struct work *work, struct batch *batch)
{
    const enum status status = work->engine->ops->reduce(work, batch);
    batch->terms = 0;
    return status;
}
