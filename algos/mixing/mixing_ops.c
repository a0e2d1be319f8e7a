/* mixing_ops.c - the ops of one gossip turn x_i <- w_ii x_i + sum_j w_ij x_j.
 *
 * Worker i first sends its old vector to its neighbours, then scales it by w_ii. It adds the incoming vectors in rank
 * order, so every run gives the same bits.
 *
 * With over=nodes, each worker owns a share of its node's vector, and there are three rounds:
 *
 *   reduce-scatter inside the node | mix each share with its owners on neighbouring nodes | allgather inside the node
 *
 * Each edge of the graph therefore carries one vector, for any node size.
 *
 * A wire format rounds what a worker sends (rule 7 of schedule.h). To spare its weights, a worker subtracts from its
 * vector exactly what the others add to theirs. So every rounding error stays with the worker that made it, and the
 * workers' sum does not change. With the rounding q, a turn between workers is
 *
 *   x_i <- x_i - (1 - w_ii) q(x_i) + sum_j w_ij q(x_j)
 *
 * The subtraction is part of the next reduction into the same range (OP_SPARE). Passes of its own over the f32 vector
 * would cost a CPU more time than the 16 bits save on a network of 10 Gbit/s.
 *
 * A format with pages is too coarse for the weights themselves. So worker i and its receivers keep equal copies c_i of
 * its vector, one for each turn of the graph's period, and it sends only the difference:
 *
 *   c_i <- c_i + q(x_i - c_i)        x_i <- x_i - (1 - w_ii) c_i + sum_j w_ij c_j
 *
 * The workers' sum again stays the same, and the link's next message corrects the error of this one.
 * Source: A. Koloskova, S. Stich, M. Jaggi, ICML 2019 (CHOCO-Gossip), here with a step size of 1 and copies per turn.
 */
#include "algos/mixing/mixing_ops.h"

#include <math.h>

/* An owner keeps the error of its allgather once for each receiver. That would disturb its weights in a larger group.
 * There it sends the error in a second message, and keeps only the error of that one. */
constexpr int LARGEST_GROUP_OF_ONE_MESSAGE = 8;

/* With more bits, a weight lies so near a fraction like 1/3 that the rounding of its products is biased. */
double mixing_round_weight(double weight)
{
    int exponent;
    (void)frexp(weight, &exponent);
    const double unit = fmax(ldexp(1, exponent - 12), 0x1p-24);
    return floor(weight / unit) * unit;
}

/* ---- shares ---- */

/* The chunks that one worker owns. The largest group has one chunk per worker. */
struct share {
    int rank, group, index;
    uint32_t chunk, chunks;
};

/* `index` counts the members of the group, and wraps around. */
static struct share share_at(const struct groups *groups, int group, int index)
{
    const uint32_t size = (uint32_t)group_size(groups, group), i = (uint32_t)index % size;
    const size_t first = partition_offset((size_t)groups->largest, size, i);
    return (struct share){.rank = groups->member[groups->first[group] + (int)i],
                          .group = group,
                          .index = (int)i,
                          .chunk = (uint32_t)first,
                          .chunks = (uint32_t)(partition_offset((size_t)groups->largest, size, i + 1) - first)};
}

static struct share share_of(const struct groups *groups, int rank)
{
    const int group = groups->of[rank];
    int index = 0;
    while (groups->member[groups->first[group] + index] != rank)
        index++;
    return share_at(groups, group, index);
}

uint32_t mixing_largest_share(const struct groups *groups, int group)
{
    return share_at(groups, group, 0).chunks;
}

uint32_t mixing_first_chunk(const struct groups *groups, int rank)
{
    return share_of(groups, rank).chunk;
}

/* ---- single ops ---- */

static struct range range_of(struct share share, enum buffer buffer)
{
    return (struct range){.chunk = share.chunk, .chunks = share.chunks, .buffer = (uint8_t)buffer};
}

static enum status emit_op(struct sink *sink, struct op op)
{
    op.round = sink->round;
    op.lane = sink->lane;
    return sink->op(sink, &op);
}

/* If `spares`, a wire format leaves the sender's values as they are. */
static enum status emit_send_of(struct sink *sink, int peer, struct range from, bool spares)
{
    const uint8_t flags = spares ? OP_KEEP_SOURCE : 0;
    return emit_op(sink, (struct op){.kind = OP_SEND, .flags = flags, .peer = peer, .src = from, .weight = 1});
}

static enum status emit_copy_to_scratch(struct sink *sink, struct share share)
{
    const struct range from = range_of(share, BUFFER_VECTOR), to = range_of(share, BUFFER_SCRATCH);
    return emit_op(sink, (struct op){.kind = OP_COPY, .src = from, .dst = to, .weight = 1});
}

/* Like emit_recv_mix() from the owner of `share`. If `spares`, own_weight applies only to the part that was sent. */
static enum status emit_mix(struct sink *sink, struct share share, double own_weight, double weight, bool spares)
{
    if (!spares)
        return emit_recv_mix(sink, share.rank, share.chunk, share.chunks, own_weight, weight);
    return emit_op(sink, (struct op){.kind = OP_RECV_REDUCE,
                                     .flags = OP_BLEND | OP_SPARE,
                                     .peer = share.rank,
                                     .dst = range_of(share, BUFFER_VECTOR),
                                     .weight = weight,
                                     .dst_weight = own_weight});
}

static enum status emit_scale_spared(struct sink *sink, struct share share, double weight)
{
    const struct range range = range_of(share, BUFFER_VECTOR);
    return emit_op(sink, (struct op){.kind = OP_SCALE, .flags = OP_SPARE, .dst = range, .weight = weight});
}

/* vector += times * its rounding error */
static enum status emit_repay(struct sink *sink, struct share share, int times)
{
    const struct range range = range_of(share, BUFFER_VECTOR);
    return emit_op(sink,
                   (struct op){.kind = OP_SCALE, .flags = OP_REPAY, .dst = range, .weight = 1, .dst_weight = times});
}

/* vector += weight * scratch */
static enum status emit_add_scratch(struct sink *sink, struct share share, double weight)
{
    const struct range from = range_of(share, BUFFER_SCRATCH), to = range_of(share, BUFFER_VECTOR);
    return emit_op(sink, (struct op){.kind = OP_REDUCE, .src = from, .dst = to, .weight = weight});
}

/* scratch = vector - scratch */
static enum status emit_error_in_scratch(struct sink *sink, struct share share)
{
    const struct range vector = range_of(share, BUFFER_VECTOR), scratch = range_of(share, BUFFER_SCRATCH);
    TRY(emit_op(sink, (struct op){.kind = OP_SCALE, .dst = scratch, .weight = -1}));
    return emit_op(sink, (struct op){.kind = OP_REDUCE, .src = vector, .dst = scratch, .weight = 1});
}

/* ---- inside a group: the mean of each share ---- */

/* This round computes means rather than sums, which could overflow an f16 wire format. */
static enum status emit_reduce_scatter(const struct matrix *matrix, struct share own, struct sink *sink)
{
    const struct groups *groups = &matrix->groups;
    const int size = group_size(groups, own.group);
    const double weight = matrix->rounded ? mixing_round_weight(1.0 / size) : 1.0 / size;
    for (int i = 1; i < size; i++) {
        const struct share other = share_at(groups, own.group, own.index + i);
        TRY(emit_send_of(sink, other.rank, range_of(other, BUFFER_VECTOR), matrix->spares));
    }
    const double own_weight = matrix->rounded ? 1 - (size - 1) * weight : weight;
    for (int i = size - 1; i > 0; i--)
        TRY(emit_recv_mix(sink, share_at(groups, own.group, own.index + i).rank, own.chunk, own.chunks,
                          i == size - 1 ? own_weight : 1, weight));
    return STATUS_OK;
}

/* ---- between the groups ---- */

/* Return the chunks that two shares have in common, which may be none. */
static struct share overlap_of(struct share own, struct share other)
{
    const uint32_t own_end = own.chunk + own.chunks, other_end = other.chunk + other.chunks;
    const uint32_t first = own.chunk > other.chunk ? own.chunk : other.chunk;
    const uint32_t end = own_end < other_end ? own_end : other_end;
    return (struct share){.rank = other.rank, .chunk = first, .chunks = first < end ? end - first : 0};
}

static enum status emit_sends_to(const struct groups *groups, struct share own, int group, bool spares,
                                 struct sink *sink)
{
    for (int i = 0; i < group_size(groups, group); i++) {
        const struct share common = overlap_of(own, share_at(groups, group, i));
        if (common.chunks > 0)
            TRY(emit_send_of(sink, common.rank, range_of(common, BUFFER_VECTOR), spares));
    }
    return STATUS_OK;
}

static enum status emit_receives_from(const struct groups *groups, struct share own, struct graph_edge edge,
                                      double own_weight, bool spares, struct sink *sink)
{
    for (int i = 0; i < group_size(groups, edge.peer); i++) {
        const struct share common = overlap_of(own, share_at(groups, edge.peer, i));
        if (common.chunks > 0)
            TRY(emit_mix(sink, common, own_weight, edge.weight, spares));
    }
    return STATUS_OK;
}

static enum status emit_gossip(const struct matrix *matrix, struct share own, struct sink *sink)
{
    const size_t first_receiver = matrix->column[own.group], end_of_receivers = matrix->column[own.group + 1];
    const size_t first = matrix->row[own.group], end = matrix->row[own.group + 1];
    const bool spares = matrix->spares && first_receiver < end_of_receivers;
    const double own_weight = matrix->self[own.group];
    for (size_t i = first_receiver; i < end_of_receivers; i++)
        TRY(emit_sends_to(&matrix->groups, own, matrix->receivers[i], spares, sink));
    if (first == end && spares)
        return emit_scale_spared(sink, own, own_weight);
    if (first == end)
        return own_weight != 1 ? emit_scale(sink, own.chunk, own.chunks, own_weight) : STATUS_OK;
    TRY(emit_receives_from(&matrix->groups, own, matrix->edges[first], own_weight, spares, sink));
    for (size_t i = first + 1; i < end; i++)
        TRY(emit_receives_from(&matrix->groups, own, matrix->edges[i], 1, false, sink));
    return STATUS_OK;
}

/* ---- between the groups, with copies ---- */

static struct range in_plane(const struct matrix *matrix, struct share share, uint32_t plane)
{
    share.chunk += plane * (uint32_t)matrix->groups.largest;
    return range_of(share, BUFFER_SCRATCH);
}

static enum status emit_local(struct sink *sink, enum op_kind kind, struct range to, double weight, struct range from)
{
    return emit_op(sink, (struct op){.kind = (uint8_t)kind, .src = from, .dst = to, .weight = weight});
}

static enum status emit_differences_to(const struct matrix *matrix, struct share own, int group, struct sink *sink)
{
    for (int i = 0; i < group_size(&matrix->groups, group); i++) {
        const struct share common = overlap_of(own, share_at(&matrix->groups, group, i));
        const struct op send = {.kind = OP_SEND,
                                .coding = CODING_BYTES | CODING_KEEPS,
                                .peer = common.rank,
                                .src = in_plane(matrix, common, PLANE_DIFFERENCE),
                                .weight = 1};
        if (common.chunks > 0)
            TRY(emit_op(sink, send));
    }
    return STATUS_OK;
}

/* Send the own share in pages, and bring its copy up to date. */
static enum status emit_difference(const struct matrix *matrix, struct share own, struct sink *sink)
{
    const struct range difference = in_plane(matrix, own, PLANE_DIFFERENCE), sent = in_plane(matrix, own, PLANE_SENT);
    TRY(emit_local(sink, OP_COPY, difference, 1, range_of(own, BUFFER_VECTOR)));
    TRY(emit_local(sink, OP_REDUCE, difference, -1, sent));
    TRY(emit_op(sink, (struct op){.kind = OP_SCALE,
                                  .flags = OP_ROUND_SOURCE,
                                  .coding = CODING_KEEPS | CODING_MEASURES | CODING_COMPLETE,
                                  .dst = difference,
                                  .weight = 1}));
    for (size_t i = matrix->column[own.group]; i < matrix->column[own.group + 1]; i++)
        TRY(emit_differences_to(matrix, own, matrix->receivers[i], sink));
    return emit_local(sink, OP_REDUCE, sent, 1, difference);
}

/* Return the part of 1 - w_ii that emit_taking() does not subtract. It is 0 if all links are coded and the row sums to 1. */
static double unpaired_weight(const struct matrix *matrix, int group)
{
    double weight = 1 - matrix->self[group];
    for (size_t i = matrix->row[group]; i < matrix->row[group + 1]; i++)
        weight -= matrix->is_coded[matrix->edges[i].peer] ? matrix->edges[i].weight : 0;
    return fabs(weight) > 0x1p-44 ? weight : 0;
}

static enum status emit_giving(const struct matrix *matrix, struct share own, struct sink *sink)
{
    const struct range vector = range_of(own, BUFFER_VECTOR), sent = in_plane(matrix, own, PLANE_SENT);
    const bool is_coded = matrix->is_coded[own.group];
    const double own_weight = matrix->self[own.group], unpaired = unpaired_weight(matrix, own.group);
    if (is_coded && !matrix->is_fresh)
        TRY(emit_difference(matrix, own, sink));
    else
        for (size_t i = matrix->column[own.group]; i < matrix->column[own.group + 1]; i++)
            TRY(emit_sends_to(&matrix->groups, own, matrix->receivers[i], false, sink));
    if (!is_coded)
        return own_weight != 1 ? emit_scale(sink, own.chunk, own.chunks, own_weight) : STATUS_OK;
    if (matrix->is_fresh)
        TRY(emit_local(sink, OP_COPY, sent, 1, vector));
    return unpaired != 0 ? emit_local(sink, OP_REDUCE, vector, -unpaired, sent) : STATUS_OK;
}

/* Bring the copy of a coded sender up to date, and add w_ij (c_j - c_i). Two separate products would round unequally,
 * and move the mean even if all models are equal. */
static enum status emit_taking(const struct matrix *matrix, struct share own, struct graph_edge edge, uint32_t plane,
                               struct sink *sink)
{
    const struct range vector = range_of(own, BUFFER_VECTOR), received = in_plane(matrix, own, plane);
    const struct range difference = in_plane(matrix, own, PLANE_DIFFERENCE);
    for (int i = 0; i < group_size(&matrix->groups, edge.peer); i++) {
        const struct share common = overlap_of(own, share_at(&matrix->groups, edge.peer, i));
        const struct op receive = {.kind = matrix->is_fresh ? OP_RECV : OP_RECV_REDUCE,
                                   .coding = matrix->is_fresh ? 0 : CODING_BYTES,
                                   .peer = common.rank,
                                   .dst = in_plane(matrix, common, plane),
                                   .weight = 1};
        if (common.chunks > 0)
            TRY(emit_op(sink, receive));
    }
    if (!matrix->is_coded[own.group])
        return emit_local(sink, OP_REDUCE, vector, edge.weight, received);
    TRY(emit_local(sink, OP_COPY, difference, 1, received));
    TRY(emit_local(sink, OP_REDUCE, difference, -1, in_plane(matrix, own, PLANE_SENT)));
    return emit_local(sink, OP_REDUCE, vector, edge.weight, difference);
}

static enum status emit_gossip_with_copies(const struct matrix *matrix, struct share own, struct sink *sink)
{
    uint32_t plane = PLANE_RECEIVED;
    TRY(emit_giving(matrix, own, sink));
    for (size_t i = matrix->row[own.group]; i < matrix->row[own.group + 1]; i++) {
        if (matrix->is_coded[matrix->edges[i].peer])
            TRY(emit_taking(matrix, own, matrix->edges[i], plane++, sink));
        else
            TRY(emit_receives_from(&matrix->groups, own, matrix->edges[i], 1, false, sink));
    }
    return STATUS_OK;
}

/* ---- inside a group: the results ---- */

static enum status emit_allgather(const struct groups *groups, struct share own, struct sink *sink)
{
    const int size = group_size(groups, own.group);
    for (int i = 1; i < size; i++) {
        const struct share other = share_at(groups, own.group, own.index + size - i);
        TRY(emit_send(sink, share_at(groups, own.group, own.index + i).rank, own.chunk, own.chunks));
        TRY(emit_recv(sink, other.rank, other.chunk, other.chunks));
    }
    return STATUS_OK;
}

/* Send the own share of `from` to all members, and add theirs to the vector. If `replaces`, theirs take the place of
 * what the reduce-scatter has sent. A wire format rounds a share in scratch memory, but not one in the vector. */
static enum status emit_spread(const struct groups *groups, struct share own, enum buffer from, bool replaces,
                               struct sink *sink)
{
    const int size = group_size(groups, own.group);
    for (int i = 1; i < size; i++) {
        const struct share other = share_at(groups, own.group, own.index + size - i);
        const int receiver = share_at(groups, own.group, own.index + i).rank;
        TRY(emit_send_of(sink, receiver, range_of(own, from), from == BUFFER_VECTOR));
        TRY(emit_mix(sink, other, replaces ? 0 : 1, 1, replaces));
    }
    return STATUS_OK;
}

static enum status emit_allgather_twice(const struct groups *groups, struct share own, struct sink *sink)
{
    const int receivers = group_size(groups, own.group) - 1;
    TRY(emit_copy_to_scratch(sink, own));
    TRY(emit_spread(groups, own, BUFFER_SCRATCH, true, sink));
    TRY(emit_error_in_scratch(sink, own));
    TRY(emit_add_scratch(sink, own, receivers));
    TRY(emit_spread(groups, own, BUFFER_SCRATCH, false, sink));
    return emit_add_scratch(sink, own, -receivers);
}

static enum status emit_allgather_spared(const struct groups *groups, struct share own, struct sink *sink)
{
    const int size = group_size(groups, own.group);
    if (size == 1)
        return STATUS_OK;
    if (size > LARGEST_GROUP_OF_ONE_MESSAGE)
        return emit_allgather_twice(groups, own, sink);
    TRY(emit_spread(groups, own, BUFFER_VECTOR, true, sink));
    return emit_repay(sink, own, size - 1);
}

enum status mixing_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct matrix *matrix = shape->state;
    const struct share own = share_of(&matrix->groups, rank);
    if (matrix->groups.largest == 1 || round == 1)
        return (shape->links > 0 ? emit_gossip_with_copies : emit_gossip)(matrix, own, sink);
    if (round == 0)
        return emit_reduce_scatter(matrix, own, sink);
    return (matrix->spares ? emit_allgather_spared : emit_allgather)(&matrix->groups, own, sink);
}
