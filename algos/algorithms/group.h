/* group.h - all-to-all exchanges within a group of workers.
 *
 * Every worker adds in member order, ((0 + 1) + 2) + ..., so all get the same bits. Members 0 and 1 add directly into
 * their vector. Each other member first sums the lower members in a scratch vector. Groups of two need no scratch. Each
 * member sends to its successor first, to spread the load. */
#ifndef CHORALE_ALGOS_ALGORITHMS_GROUP_H
#define CHORALE_ALGOS_ALGORITHMS_GROUP_H

#include "algos/algorithms/message.h"

/* The workers that exchange data with each other in one round. Only `core` of all `workers` are active (see
 * core_rank()). Member i of the group is active worker number `first + i * stride`. */
struct group {
    int workers, core;
    int members, self;
    int first, stride;
    bool swaps; /* A member overwrites the range that it sends, so its receives cannot be joint. */
};

/* Return the group that contains all workers. */
static inline struct group group_of_all(const struct shape *shape, int rank)
{
    return (struct group){
        .workers = shape->workers, .core = shape->workers, .members = shape->workers, .self = rank, .stride = 1};
}

/* Split the ranks evenly into `core` ranges, and return the first rank of range `number`. */
static inline int core_rank(int workers, int core, int number)
{
    return (int)partition_offset((size_t)workers, (uint32_t)core, (uint32_t)number);
}

/* Split the ranks evenly into `core` ranges, and return the index of the range that contains `rank`. */
static inline int core_number(int workers, int core, int rank)
{
    const int size = workers / core, longer = workers % core, end = longer * (size + 1);
    return rank < end ? rank / (size + 1) : longer + (rank - end) / size;
}

static inline int group_rank(const struct group *group, int member)
{
    return core_rank(group->workers, group->core, group->first + member * group->stride);
}

/* Emit the receive of a range from a member. */
static inline enum status group_receive(struct sink *sink, const struct group *group, int member, enum op_kind kind,
                                        struct range range, bool final)
{
    return emit_op(sink, (struct op){.kind = (uint8_t)kind,
                                     .flags = final ? OP_FINAL : 0,
                                     .peer = group_rank(group, member),
                                     .dst = range,
                                     .is_joint = group->members > 2 && !group->swaps});
}

/* Add the contribution of member `turn` to the range. Call it for each member in order. `complete` means that the
 * group's sum is the final result. */
static inline enum status group_add(struct sink *sink, const struct shape *shape, const struct group *group, int turn,
                                    uint32_t chunk, uint32_t chunks, bool complete)
{
    const int self = group->self, last = self <= 1 && group->members == 2 ? 1 - self : group->members - 1;
    const bool final = complete && turn == last;
    const struct range mine = vector_part(chunk, chunks), before = plane_part(shape, 0, chunk, chunks);
    if (turn == self && self <= 1)
        return STATUS_OK;
    if (turn == self)
        return emit_local_reduce(sink, before, mine, final);
    if (self <= 1 || turn > self)
        return group_receive(sink, group, turn, OP_RECV_REDUCE, mine, final);
    return group_receive(sink, group, turn, turn == 0 ? OP_RECV : OP_RECV_REDUCE, before, false);
}

/* Every member gets the sum of the range. */
static inline enum status group_exchange(struct sink *sink, const struct shape *shape, const struct group *group,
                                         uint32_t chunk, uint32_t chunks, bool complete)
{
    struct group swapping = *group;
    swapping.swaps = true;
    for (int i = 1; i < group->members; i++)
        TRY(emit_send(sink, group_rank(group, (group->self + i) % group->members), chunk, chunks));
    for (int turn = 0; turn < group->members; turn++)
        TRY(group_add(sink, shape, &swapping, turn, chunk, chunks, complete));
    return STATUS_OK;
}

/* Return the member whose message is expected in this place, from 1 to members - 1. */
static inline int group_sender(const struct group *group, int place)
{
    return (group->self + group->members - place) % group->members;
}

/* Send member i the `part` chunks that start at chunk + i * part. */
static inline enum status group_deal(struct sink *sink, const struct group *group, uint32_t chunk, uint32_t part)
{
    for (int i = 1; i < group->members; i++) {
        const int member = (group->self + i) % group->members;
        TRY(emit_send(sink, group_rank(group, member), chunk + (uint32_t)member * part, part));
    }
    return STATUS_OK;
}

/* Reduce-scatter. Member i gets the sum of the `part` chunks that start at chunk + i * part. */
static inline enum status group_scatter(struct sink *sink, const struct shape *shape, const struct group *group,
                                        uint32_t chunk, uint32_t part, bool complete)
{
    TRY(group_deal(sink, group, chunk, part));
    for (int turn = 0; turn < group->members; turn++)
        TRY(group_add(sink, shape, group, turn, chunk + (uint32_t)group->self * part, part, complete));
    return STATUS_OK;
}

/* Allgather, the counterpart of group_scatter(). Each member sends its `part` chunks to all other members. */
static inline enum status group_gather(struct sink *sink, const struct group *group, uint32_t chunk, uint32_t part)
{
    for (int i = 1; i < group->members; i++)
        TRY(emit_send(sink, group_rank(group, (group->self + i) % group->members), chunk + (uint32_t)group->self * part,
                      part));
    for (int place = 1; place < group->members; place++) {
        const int member = group_sender(group, place);
        TRY(group_receive(sink, group, member, OP_RECV, vector_part(chunk + (uint32_t)member * part, part), false));
    }
    return STATUS_OK;
}

#endif
