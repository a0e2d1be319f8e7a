/* message.h - helpers that emit local ops, messages with several ranges, and ops on scratch memory. */
#ifndef CHORALE_ALGOS_ALGORITHMS_MESSAGE_H
#define CHORALE_ALGOS_ALGORITHMS_MESSAGE_H

#include "algos/schedule.h"

/* Emit `op` with weight 1. Its `round` and `lane` fields are copied from `sink`. */
static inline enum status emit_op(struct sink *sink, struct op op)
{
    op.round = sink->round;
    op.lane = sink->lane;
    op.weight = 1;
    return sink->op(sink, &op);
}

/* Emit dst += src within one worker. Set `final` if this addition completes the sum. */
static inline enum status emit_local_reduce(struct sink *sink, struct range src, struct range dst, bool final)
{
    const struct op op = {.kind = OP_REDUCE, .flags = final ? OP_FINAL : 0, .peer = -1, .src = src, .dst = dst};
    return emit_op(sink, op);
}

static inline struct range vector_part(uint32_t chunk, uint32_t chunks)
{
    return (struct range){.chunk = chunk, .chunks = chunks, .buffer = BUFFER_VECTOR};
}

/* Chunks of scratch buffer number `plane`, which must be below shape->scratch. Write them before you read them. */
static inline struct range plane_part(const struct shape *shape, uint32_t plane, uint32_t chunk, uint32_t chunks)
{
    return (struct range){.chunk = plane * shape->chunks + chunk, .chunks = chunks, .buffer = BUFFER_SCRATCH};
}

/* Emit a SEND, RECV or RECV_REDUCE that transfers `range`. `flags` is 0, or has OP_FINAL or OP_MORE. */
static inline enum status emit_message(struct sink *sink, enum op_kind kind, unsigned flags, int peer,
                                       struct range range)
{
    return emit_op(sink, (struct op){.kind = (uint8_t)kind,
                                     .flags = (uint8_t)flags,
                                     .peer = peer,
                                     .src = kind == OP_SEND ? range : (struct range){},
                                     .dst = kind == OP_SEND ? (struct range){} : range});
}

/* Emit one message with `chunks` chunks, starting at `first`. It needs two ops if it wraps around the vector's end. */
static inline enum status emit_around(struct sink *sink, const struct shape *shape, enum op_kind kind, unsigned flags,
                                      int peer, uint32_t first, uint32_t chunks)
{
    const uint32_t begin = first % shape->chunks, room = shape->chunks - begin;
    if (chunks <= room)
        return emit_message(sink, kind, flags, peer, vector_part(begin, chunks));
    TRY(emit_message(sink, kind, flags | OP_MORE, peer, vector_part(begin, room)));
    return emit_message(sink, kind, flags, peer, vector_part(0, chunks - room));
}

#endif
