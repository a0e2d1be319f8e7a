/* costs_nodes.c - counts the chunks that cross a node's interface, round by round. */
#include "algos/algorithms/costs_nodes.h"

#include <math.h>
#include <stdcountof.h>

#include "algos/groups.h"

enum { SENT, RECEIVED };

struct tally {
    struct sink sink; /* must be first, since count_op() casts it back */
    const struct layout *layout;
    int node;
    double of_worker[2], of_node[2]; /* chunks; of_node counts only peers on other nodes */
};

static enum status count_op(struct sink *sink, const struct op *op)
{
    struct tally *tally = (struct tally *)sink;
    if (!op_is_message(op))
        return STATUS_OK;
    if (op->peer < 0 || op->peer >= tally->layout->workers)
        return fail(STATUS_INTERNAL, "a schedule uses peer %d, but has only %d workers", op->peer,
                    tally->layout->workers);
    const int way = op->kind == OP_SEND ? SENT : RECEIVED;
    const double chunks = way == SENT ? op->src.chunks : op->dst.chunks;
    tally->of_worker[way] += chunks;
    if (tally->layout->node_of[op->peer] != tally->node)
        tally->of_node[way] += chunks;
    return STATUS_OK;
}

/* The most chunks that one worker, and one node's interface, move in one direction. */
struct busiest {
    double worker, node;
};

static enum status examine_node(const struct shape *shape, const struct layout *layout, const struct groups *nodes,
                                int node, uint32_t round, struct busiest *busiest)
{
    struct tally tally = {.layout = layout, .node = node};
    for (int i = nodes->first[node]; i < nodes->first[node + 1]; i++) {
        tally.sink = (struct sink){.op = count_op, .round = round};
        tally.of_worker[SENT] = tally.of_worker[RECEIVED] = 0;
        TRY(shape->algorithm->emit(shape, nodes->member[i], round, &tally.sink));
        busiest->worker = fmax(busiest->worker, fmax(tally.of_worker[SENT], tally.of_worker[RECEIVED]));
    }
    busiest->node = fmax(busiest->node, fmax(tally.of_node[SENT], tally.of_node[RECEIVED]));
    return STATUS_OK;
}

enum status costs_between_nodes(const struct shape *shape, const struct layout *layout, const struct cost_model *link,
                                const struct cost_model *interface, size_t bytes, double *seconds)
{
    const double chunk_bytes = (double)bytes / shape->chunks;
    const int examined[] = {0, layout->nodes / 2, layout->nodes - 1};
    struct region memory = {};
    struct groups nodes;
    enum status status;
    *seconds = 0;
    if (layout->nodes == 1)
        return STATUS_OK;
    TRY_TO(done, groups_create(&memory, layout->workers, layout->nodes, layout->node_of, &nodes));
    for (uint32_t round = 0; round < shape->rounds; round++) {
        struct busiest busiest = {};
        for (size_t i = 0; i < countof(examined); i++)
            TRY_TO(done, examine_node(shape, layout, &nodes, examined[i], round, &busiest));
        const double needed_s = interface->latency_s + busiest.node * chunk_bytes * interface->seconds_per_byte;
        const double counted_s = link->latency_s + busiest.worker * chunk_bytes * link->seconds_per_byte;
        if (busiest.node > 0)
            *seconds += fmax(0, needed_s - counted_s);
    }
done:
    region_release(&memory);
    return status;
}
