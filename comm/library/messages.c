/* messages.c - lists a schedule's messages, so that the caller can send them by another library. */
#include "comm/library/group.h"

struct listing {
    struct sink sink;
    const struct shape *shape;
    size_t offset, count;
    chorale_on_message *report;
    void *context;
};

static enum status list_op(struct sink *sink, const struct op *op)
{
    const struct listing *listing = (const struct listing *)sink;
    const struct shape *shape = listing->shape;
    const struct range *range = op->kind == OP_SEND ? &op->src : &op->dst;
    const bool scales = op->kind == OP_SCALE;
    if ((!op_is_message(op) && !scales) || range->buffer != BUFFER_VECTOR || shape->lanes > 1)
        return fail(STATUS_INTERNAL, "%s: its schedule is no plain list of messages", shape->algorithm->name);
    const double own = scales ? op->weight : op_dst_weight(op);
    const chorale_message message = {.round = op->round,
                                     .sends = op->kind == OP_SEND,
                                     .peer = scales ? -1 : op->peer,
                                     .offset = listing->offset +
                                               partition_offset(listing->count, shape->chunks, range->chunk),
                                     .count = range_elements(range, listing->count, shape->chunks),
                                     .own = op->kind == OP_RECV ? 0 : (float)own,
                                     .weight = op->kind == OP_RECV ? 1 : (float)op->weight,
                                     .divisor = (op->flags & OP_FINAL) != 0 ? (float)shape->workers : 1};
    if (message.count > 0)
        listing->report(listing->context, &message);
    return STATUS_OK;
}

enum status messages_report(const struct shape *shape, int rank, size_t offset, size_t count,
                            chorale_on_message *report, void *context)
{
    struct listing listing = {{.op = list_op}, shape, offset, count, report, context};
    return shape_emit_all(shape, rank, &listing.sink);
}

int chorale_messages(chorale_group *group, const char *graph, uint64_t step, size_t count, chorale_on_message *report,
                     void *context)
{
    const struct call call = {.kind = graph != nullptr ? CALL_MIX : CALL_ALLREDUCE,
                              .spec = graph != nullptr ? graph : "ring",
                              .bytes = count * sizeof(float),
                              .step = step};
    struct shape *shape;
    TRY(chorale_check(group, (chorale_collective)call.kind, call.spec));
    struct operand operand;
    TRY(runner_shape(&(struct runner){.layout = group_layout(group)}, &call, &shape, &operand));
    const enum status status = messages_report(shape, chorale_rank(group), 0, count, report, context);
    shape_destroy(shape);
    return status;
}
