/* multi_ring.c - several concurrent rings in alternating directions, each carrying a part of the vector.
 *
 *   p = 5, rings=4:   ring 0  0 > 1 > 2 > 3 > 4 > 0      chunks  0 .. 4      lane 0
 *                     ring 1  0 < 1 < 2 < 3 < 4 < 0              5 .. 9      lane 1
 *                     ring 2  0 > 2 > 4 > 1 > 3 > 0             10 .. 14     lane 2
 *                     ring 3  0 < 2 < 4 < 1 < 3 < 0             15 .. 19     lane 3
 *
 * Rings 2i and 2i+1 use the i-th smallest stride up to p/2 that is coprime to p, in opposite directions. So no two
 * rings share a directed link of a full mesh, until the strides run out and repeat. With rings=2 only neighbours
 * communicate, which suits a physical ring or torus. A worker with one port gains no bandwidth.
 *
 * Over nodes, every ring visits the nodes in order and leaves each one once, like NCCL's channels. The strides then apply
 * within a node, and rings 2i and 2i+1 begin at its i-th worker. NCCL derives that order from the node's hardware.
 *
 * With k rings each worker sends 2(p-1)/p n bytes in 2k(p-1) messages. With a port per ring, the cost is that of ring.c
 * for n/k bytes. With one port the rings contend, and there is no closed form.
 * Source: NCCL's channels; UCC (bidirectional ring).
 */
#include <string.h>

#include "algos/algorithms/common.h"
#include "algos/algorithms/over.h"

static const struct option multi_ring_options[] = {
    {.key = "rings",
     .type = OPTION_INT,
     .default_text = "2",
     .min = 1,
     .max = 64,
     .help = "number of rings; with more than 2, workers also send to non-adjacent ranks"},
    OVER_OPTION("how the rings are routed: workers = the rings visit the workers in different orders; nodes = all "
                "rings go from node to node in the same order, and differ only within a node; sites = likewise for "
                "sites (groups of nodes)"),
    {.key = nullptr},
};

/* The order of the workers in rings 2i and 2i+1. The odd ring runs backwards. */
struct tour {
    int *rank;  /* by position */
    int *place; /* each rank's position */
};

struct rings {
    struct groups nodes; /* a single group if the strides apply to all workers */
    struct tour *tour;
};

/* Return the next larger stride that is coprime to p, or 1 if there is none up to p/2. Pass 0 to get the first. */
static int next_stride(int stride, int p)
{
    for (int s = stride + 1; s <= p / 2; s++)
        if (greatest_common_divisor((uint64_t)p, (uint64_t)s) == 1)
            return s;
    return 1;
}

/* value mod p, never negative. */
static int wrap(long long value, int p)
{
    const int rest = (int)(value % p);
    return rest < 0 ? rest + p : rest;
}

static int stride_of(uint32_t tour, int size)
{
    int stride = 0;
    for (uint32_t i = 0; i <= tour; i++)
        stride = next_stride(stride, size);
    return stride;
}

static enum status make_tour(struct region *memory, const struct groups *nodes, uint32_t number, struct tour *tour)
{
    TRY(NEW_IN(memory, tour->rank, (size_t)nodes->workers));
    TRY(NEW_IN(memory, tour->place, (size_t)nodes->workers));
    for (int node = 0; node < nodes->count; node++) {
        const int first = nodes->first[node], size = group_size(nodes, node), stride = stride_of(number, size);
        for (int i = 0; i < size; i++) {
            const int rank = nodes->member[first + wrap(number + (long long)i * stride, size)];
            tour->rank[first + i] = rank;
            tour->place[rank] = first + i;
        }
    }
    return STATUS_OK;
}

static enum status group_workers(const struct shape_request *request, struct shape *shape, struct groups *nodes)
{
    const char *unit;
    TRY(groups_over(&shape->memory, option_text(request->options, "over"), request->layout, nodes, &unit));
    return strcmp(unit, "workers") == 0 ? groups_create(&shape->memory, shape->workers, 1, nullptr, nodes) : STATUS_OK;
}

static enum status multi_ring_shape(const struct shape_request *request, struct shape *shape)
{
    const uint32_t count = (uint32_t)option_int(request->options, "rings"), tours = (count + 1) / 2;
    struct rings *rings;
    if ((uint64_t)count * (uint64_t)shape->workers > UINT32_MAX)
        return fail(STATUS_REFUSED, "multi-ring: the chunk count (%u rings x %d workers) is too large: use ring", count,
                    shape->workers);
    TRY(NEW_IN(&shape->memory, rings, 1));
    TRY(NEW_IN(&shape->memory, rings->tour, tours));
    TRY(group_workers(request, shape, &rings->nodes));
    for (uint32_t i = 0; i < tours; i++)
        TRY(make_tour(&shape->memory, &rings->nodes, i, &rings->tour[i]));
    shape->state = rings;
    shape->chunks = count * (uint32_t)shape->workers;
    shape->lanes = (uint16_t)count;
    shape->split = (uint32_t)shape->workers - 1;
    shape->rounds = 2 * shape->split;
    return STATUS_OK;
}

/* Return the worker that is `hops` after `rank` in a ring. */
static int ahead(const struct shape *shape, uint32_t ring, int rank, long long hops)
{
    const struct tour *tour = &((const struct rings *)shape->state)->tour[ring / 2];
    return tour->rank[wrap(tour->place[rank] + (ring % 2 == 0 ? hops : -hops), shape->workers)];
}

/* One round of ring.c, with all rank and chunk offsets taken along the ring. */
static enum status emit_ring(const struct shape *shape, int rank, uint32_t round, uint32_t ring, struct sink *sink)
{
    const bool reducing = round < shape->split;
    const long long behind = reducing ? round : (long long)(round - shape->split) - 1;
    const uint32_t first = ring * (uint32_t)shape->workers;
    const uint32_t sent = first + (uint32_t)ahead(shape, ring, rank, -behind);
    const uint32_t received = first + (uint32_t)ahead(shape, ring, rank, -behind - 1);
    const int previous = ahead(shape, ring, rank, -1);
    TRY(emit_send(sink, ahead(shape, ring, rank, 1), sent, 1));
    return reducing ? emit_recv_reduce(sink, previous, received, 1, round == shape->split - 1)
                    : emit_recv(sink, previous, received, 1);
}

static enum status multi_ring_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    for (uint32_t ring = 0; ring < shape->lanes; ring++) {
        sink->lane = (uint16_t)ring;
        TRY(emit_ring(shape, rank, round, ring, sink));
    }
    return STATUS_OK;
}

static int multi_ring_owner(const struct shape *shape, uint32_t chunk)
{
    const uint32_t p = (uint32_t)shape->workers;
    return ahead(shape, chunk / p, (int)(chunk % p), -1);
}

static void multi_ring_describe(const struct shape *shape, struct text *text)
{
    const struct groups *nodes = &((const struct rings *)shape->state)->nodes;
    text_add(text, shape->lanes > 1 ? "strides" : "stride");
    for (uint32_t ring = 0; ring < shape->lanes; ring++)
        text_addf(text, " %c%d", ring % 2 == 0 ? '+' : '-', stride_of(ring / 2, group_size(nodes, 0)));
    if (nodes->count > 1)
        text_addf(text, " within the first of %d nodes", nodes->count);
}

const struct algorithm algorithm_multi_ring = {
    .name = "multi-ring",
    .aliases = "",
    .summary = "several rings in both directions; for workers with several links",
    .source = "NCCL (channels); UCC (bidirectional ring)",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS,
    .options = multi_ring_options,
    .shape = multi_ring_shape,
    .emit = multi_ring_emit,
    .owner = multi_ring_owner,
    .describe = multi_ring_describe,
};
