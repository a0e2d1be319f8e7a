/* allgather_reduce.c - Bruck's allgather of all inputs, then everyone adds them up in rank order.
 *
 * Each worker stores the other inputs in scratch vectors. In round k worker r sends the inputs of r ... r+2^k-1 (mod p)
 * to r-2^k as one message. The last such round sends only the missing inputs. A final local round adds them.
 *
 *   p = 5, worker 0 has    0    after round 0: 0 1    round 1: 0 1 2 3    round 2: 0 1 2 3 4    round 3: their sum
 *
 * Deviation: Open MPI calls whichever allgather it selects for the size. Here it is always Bruck's.
 *
 * Cost: ceil(lg p) alpha + (p-1) n beta + (p-1) n gamma. Needs p-1 scratch vectors.
 * Source: Open MPI (allgather_reduce); J. Bruck et al., IEEE TPDS 8(11), 1997.
 */
#include "algos/algorithms/common.h"
#include "algos/algorithms/message.h"

static enum status gather_shape(const struct shape_request *, struct shape *shape)
{
    shape->scratch = (uint32_t)shape->workers - 1;
    shape->rounds = ceil_log2(shape->workers) + (shape->workers > 1);
    return STATUS_OK;
}

static struct range input_of(const struct shape *shape, int rank, int w)
{
    if (w == rank)
        return vector_part(0, 1);
    return plane_part(shape, (uint32_t)(w < rank ? w : w - 1), 0, 1);
}

/* Send or receive, as one message, the inputs of `count` consecutive workers starting at rank `first`. */
static enum status emit_inputs(const struct shape *shape, struct sink *sink, enum op_kind kind, int rank, int peer,
                               int first, int count)
{
    for (int i = 0; i < count; i++) {
        const struct range range = input_of(shape, rank, (first + i) % shape->workers);
        TRY(emit_message(sink, kind, i + 1 < count ? OP_MORE : 0, peer, range));
    }
    return STATUS_OK;
}

/* Add all inputs in rank order. The inputs of lower ranks are first summed in a scratch vector. */
static enum status add_up(const struct shape *shape, struct sink *sink, int rank)
{
    const int p = shape->workers;
    const struct range own = vector_part(0, 1);
    for (int w = 1; w < rank; w++)
        TRY(emit_local_reduce(sink, input_of(shape, rank, w), input_of(shape, rank, 0), false));
    if (rank > 0)
        TRY(emit_local_reduce(sink, input_of(shape, rank, 0), own, rank == p - 1));
    for (int w = rank + 1; w < p; w++)
        TRY(emit_local_reduce(sink, input_of(shape, rank, w), own, w == p - 1));
    return STATUS_OK;
}

static enum status gather_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const int p = shape->workers;
    if (round == shape->rounds - 1)
        return add_up(shape, sink, rank);
    const int distance = 1 << round, count = distance < p - distance ? distance : p - distance;
    const int below = (rank + p - distance) % p, above = (rank + distance) % p;
    TRY(emit_inputs(shape, sink, OP_SEND, rank, below, rank, count));
    return emit_inputs(shape, sink, OP_RECV, rank, above, above, count);
}

static double gather_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    if (shape->workers == 1)
        return 0;
    return (shape->rounds - 1) * model->latency_s +
           (shape->workers - 1) * (double)bytes * (model->seconds_per_byte + model->reduce_s_per_byte);
}

const struct algorithm algorithm_allgather_reduce = {
    .name = "allgather-reduce",
    .aliases = "",
    .summary = "allgather, then a local sum; for tiny vectors, needs p-1 buffers",
    .source = "Open MPI (allgather_reduce); Bruck et al. 1997",
    .traits = TRAIT_ANY_SIZE | TRAIT_EQUAL_BITS | TRAIT_SAME_ORDER | TRAIT_WHOLE_INPUTS,
    .shape = gather_shape,
    .emit = gather_emit,
    .cost = gather_cost,
};
