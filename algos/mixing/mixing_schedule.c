/* mixing_schedule.c - one gossip turn x_i <- w_ii x_i + sum_j w_ij x_j as a schedule, for any graph.
 *
 * Worker i first sends its old vector to its neighbours, then scales it by w_ii. It adds the incoming vectors in rank
 * order, so every run gives the same bits.
 *
 * With over=nodes, each worker owns a share of its node's vector, and there are three rounds:
 *
 *   reduce-scatter inside the node | mix each share with its owners on neighbouring nodes | allgather inside the node
 *
 * Each edge of the graph therefore carries one vector, for any node size.
 */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "algos/mixing/mixing_internal.h"

#define MAX_EDGES ((size_t)1 << 24)

/* The matrix between the groups in one turn, stored by rows and by columns. Both are sorted. */
struct matrix {
    struct groups groups;
    double *self;             /* the diagonal */
    size_t *row, *column;     /* start offsets into `edges` and `receivers`, per group */
    struct graph_edge *edges; /* incoming edges, sorted by receiver */
    int *receivers;           /* destination groups, sorted by sender */
    bool rounded;             /* see mixing_round_weights() */
    char description[DESCRIPTION_BYTES];
};

/* Round down to 12 significant bits and to a multiple of 2^-24, so that sums up to 1 are exact in f32.
 * With more bits, a weight lies so near a fraction like 1/3 that the rounding of its products is biased. */
static double round_weight(double weight)
{
    int exponent;
    (void)frexp(weight, &exponent);
    const double unit = fmax(ldexp(1, exponent - 12), 0x1p-24);
    return floor(weight / unit) * unit;
}

/* ---- ops ---- */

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

/* This round computes means rather than sums, which could overflow an f16 wire format. */
static enum status emit_reduce_scatter(const struct matrix *matrix, struct share own, struct sink *sink)
{
    const struct groups *groups = &matrix->groups;
    const int size = group_size(groups, own.group);
    const double weight = matrix->rounded ? round_weight(1.0 / size) : 1.0 / size;
    for (int i = 1; i < size; i++) {
        const struct share other = share_at(groups, own.group, own.index + i);
        TRY(emit_send(sink, other.rank, other.chunk, other.chunks));
    }
    const double own_weight = matrix->rounded ? 1 - (size - 1) * weight : weight;
    for (int i = size - 1; i > 0; i--)
        TRY(emit_recv_mix(sink, share_at(groups, own.group, own.index + i).rank, own.chunk, own.chunks,
                          i == size - 1 ? own_weight : 1, weight));
    return STATUS_OK;
}

/* Emit a send or a receive for each member of group edge.peer whose share overlaps `own`. */
static enum status emit_edge(const struct groups *groups, struct share own, struct graph_edge edge, enum op_kind kind,
                             double own_weight, struct sink *sink)
{
    for (int i = 0; i < group_size(groups, edge.peer); i++) {
        const struct share other = share_at(groups, edge.peer, i);
        const uint32_t own_end = own.chunk + own.chunks, other_end = other.chunk + other.chunks;
        const uint32_t first = own.chunk > other.chunk ? own.chunk : other.chunk;
        const uint32_t end = own_end < other_end ? own_end : other_end;
        if (first < end)
            TRY(kind == OP_SEND ? emit_send(sink, other.rank, first, end - first)
                                : emit_recv_mix(sink, other.rank, first, end - first, own_weight, edge.weight));
    }
    return STATUS_OK;
}

static enum status emit_gossip(const struct matrix *matrix, struct share own, struct sink *sink)
{
    for (size_t i = matrix->column[own.group]; i < matrix->column[own.group + 1]; i++)
        TRY(emit_edge(&matrix->groups, own, (struct graph_edge){.peer = matrix->receivers[i]}, OP_SEND, 1, sink));
    const size_t first = matrix->row[own.group], end = matrix->row[own.group + 1];
    if (first == end && matrix->self[own.group] != 1)
        TRY(emit_scale(sink, own.chunk, own.chunks, matrix->self[own.group]));
    for (size_t i = first; i < end; i++)
        TRY(emit_edge(&matrix->groups, own, matrix->edges[i], OP_RECV_REDUCE, i == first ? matrix->self[own.group] : 1,
                      sink));
    return STATUS_OK;
}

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

static enum status mixing_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct matrix *matrix = shape->state;
    const struct share own = share_of(&matrix->groups, rank);
    if (matrix->groups.largest == 1 || round == 1)
        return emit_gossip(matrix, own, sink);
    return round == 0 ? emit_reduce_scatter(matrix, own, sink) : emit_allgather(&matrix->groups, own, sink);
}

/* ---- the algorithm ---- */

/* Over workers, the cost is alpha + d * bytes * (beta + gamma), where d is the largest in-degree or out-degree. */
static double mixing_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const struct matrix *matrix = shape->state;
    size_t between = 0, inside = 0; /* chunks that the busiest worker transfers in a round */
    for (int g = 0; g < matrix->groups.count; g++) {
        const size_t in = matrix->row[g + 1] - matrix->row[g], out = matrix->column[g + 1] - matrix->column[g];
        const size_t share = share_at(&matrix->groups, g, 0).chunks;
        const size_t remote = share * (in > out ? in : out),
                     local = share * (size_t)(group_size(&matrix->groups, g) - 1);
        between = remote > between ? remote : between;
        inside = local > inside ? local : inside;
    }
    const double chunk = (double)bytes / shape->chunks;
    return ((between > 0) + 2 * (inside > 0)) * model->latency_s +
           (double)(between + 2 * inside) * chunk * model->seconds_per_byte +
           (double)(between + inside) * chunk * model->reduce_s_per_byte;
}

static void mixing_describe(const struct shape *shape, struct text *text)
{
    const struct matrix *matrix = shape->state;
    text_add(text, matrix->description);
}

static void mixing_mix(const struct shape *shape, const double *from, double *to)
{
    const struct matrix *matrix = shape->state;
    for (int g = 0; g < matrix->groups.count; g++) {
        const struct graph_row row = {.self = matrix->self[g],
                                      .edges = (int)(matrix->row[g + 1] - matrix->row[g]),
                                      .edge = matrix->edges + matrix->row[g]};
        groups_mix(&matrix->groups, g, &row, from, to);
    }
}

/* This algorithm is not in the catalogue. Only mixing_schedule() uses it. */
static const struct algorithm mixing_algorithm = {
    .name = "mixing",
    .aliases = "",
    .summary = "one gossip step: weighted sums over the neighbours of a graph",
    .source = "Xiao, Boyd 2004",
    .traits = TRAIT_ANY_SIZE | TRAIT_INEXACT | TRAIT_MIXING | TRAIT_PERIOD,
    .emit = mixing_emit,
    .describe = mixing_describe,
    .cost = mixing_cost,
    .mix = mixing_mix,
};

/* ---- set-up ---- */

static int by_peer(const void *a, const void *b)
{
    const struct graph_edge *x = a, *y = b;
    return (x->peer > y->peer) - (x->peer < y->peer);
}

static enum status store_rows(const struct mixing *mixing, uint64_t turn, struct region *memory, struct matrix *matrix)
{
    size_t capacity = 0;
    TRY(NEW_IN(memory, matrix->self, (size_t)matrix->groups.count));
    TRY(NEW_IN(memory, matrix->row, (size_t)matrix->groups.count + 1));
    for (int g = 0; g < matrix->groups.count; g++) {
        const struct graph_row row = mixing_group_row(mixing, g, turn);
        matrix->self[g] = row.self;
        matrix->row[g + 1] = matrix->row[g] + (size_t)row.edges;
        if (matrix->row[g + 1] > MAX_EDGES)
            return fail(STATUS_REFUSED, "the graph %s has more than %zu edges: use a sparser graph or an allreduce",
                        mixing->description, MAX_EDGES);
        TRY(GROW_IN(memory, matrix->edges, capacity, matrix->row[g + 1] + 1));
        qsort(row.edge, (size_t)row.edges, sizeof *row.edge, by_peer);
        memcpy(matrix->edges + matrix->row[g], row.edge, (size_t)row.edges * sizeof *row.edge);
    }
    return STATUS_OK;
}

static enum status store_columns(struct region *memory, struct matrix *matrix)
{
    const int n = matrix->groups.count;
    TRY(NEW_IN(memory, matrix->column, (size_t)n + 1));
    TRY(NEW_IN(memory, matrix->receivers, matrix->row[n]));
    for (size_t i = 0; i < matrix->row[n]; i++)
        matrix->column[matrix->edges[i].peer]++;
    for (int g = 0; g < n; g++)
        matrix->column[g + 1] += matrix->column[g];
    for (int g = n - 1; g >= 0; g--)
        for (size_t i = matrix->row[g]; i < matrix->row[g + 1]; i++)
            matrix->receivers[--matrix->column[matrix->edges[i].peer]] = g;
    return STATUS_OK;
}

/* The shape copies all that it needs, so it can outlive `mixing`. */
static enum status store_matrix(const struct mixing *mixing, uint64_t turn, struct shape *shape)
{
    struct matrix *matrix;
    TRY(NEW_IN(&shape->memory, matrix, 1));
    shape->state = matrix;
    memcpy(matrix->description, mixing->description, sizeof matrix->description);
    TRY(groups_create(&shape->memory, shape->workers, mixing->groups.count, mixing->groups.of, &matrix->groups));
    TRY(store_rows(mixing, turn, &shape->memory, matrix));
    return store_columns(&shape->memory, matrix);
}

enum status mixing_schedule(const struct mixing *mixing, uint64_t turn, struct shape **shape)
{
    const struct groups *groups = &mixing->groups;
    const bool flat = groups->largest == 1;
    TRY(NEW(*shape, 1));
    **shape = (struct shape){.algorithm = &mixing_algorithm,
                             .workers = groups->workers,
                             .chunks = (uint32_t)groups->largest,
                             .lanes = 1,
                             .rounds = flat ? groups->workers > 1 : 3,
                             .traits = mixing_algorithm.traits | (flat ? TRAIT_WHOLE_INPUTS : 0U)};
    return shape_keep_if(store_matrix(mixing, turn, *shape), shape);
}

void mixing_round_weights(struct shape *shape)
{
    struct matrix *matrix = shape->state;
    matrix->rounded = true;
    for (int g = 0; g < matrix->groups.count; g++) {
        matrix->self[g] = 1;
        for (size_t i = matrix->row[g]; i < matrix->row[g + 1]; i++) {
            matrix->edges[i].weight = round_weight(matrix->edges[i].weight);
            matrix->self[g] -= matrix->edges[i].weight;
        }
    }
}
