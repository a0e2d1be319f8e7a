/* collect.c - an algorithm with scratch buffers. All inputs travel around a ring, and each worker then adds them.
 *
 * Plane k keeps the input of worker k. A plane has the size and the chunks of the vector, and must be written before it
 * is read. Operations on the same memory take effect in the order of the calls, so send a value before you add to it.
 * Also send it before you copy it, because a compressed send rounds its source.
 *
 * Copy this file into algos/algorithms/, and add the line ALGORITHM(collect) to algos/catalogue.def. */
#include "algos/algorithms/message.h"

static enum status collect_shape(const struct shape_request *, struct shape *shape)
{
    shape->rounds = (uint32_t)shape->workers - 1;
    shape->scratch = (uint32_t)shape->workers;
    return STATUS_OK;
}

static struct range input_of(const struct shape *shape, int worker)
{
    return plane_part(shape, (uint32_t)(worker % shape->workers), 0, 1); /* plane, first chunk, chunks */
}

static enum status collect_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const int p = shape->workers, origin = rank + p - (int)round;
    const struct range vector = vector_part(0, 1);
    TRY(emit_message(sink, OP_SEND, 0, (rank + 1) % p, round == 0 ? vector : input_of(shape, origin)));
    if (round == 0)
        TRY(emit_op(sink, (struct op){.kind = OP_COPY, .src = vector, .dst = input_of(shape, rank)}));
    TRY(emit_message(sink, OP_RECV, 0, (rank + p - 1) % p, input_of(shape, origin - 1)));
    if (round + 1 < shape->rounds)
        return STATUS_OK;
    TRY(emit_op(sink, (struct op){.kind = OP_COPY, .src = input_of(shape, 0), .dst = vector}));
    for (int k = 1; k < p; k++)
        TRY(emit_local_reduce(sink, input_of(shape, k), vector, k == p - 1)); /* true completes the sum */
    return STATUS_OK;
}

const struct algorithm algorithm_collect = {.name = "collect",
                                            .summary = "gathers, then adds",
                                            .source = "manual",
                                            .traits = TRAIT_ANY_SIZE | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER |
                                                      TRAIT_WHOLE_INPUTS,
                                            .shape = collect_shape,
                                            .emit = collect_emit};
