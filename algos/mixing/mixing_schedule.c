/* mixing_schedule.c - sets one gossip turn up as a schedule, for any graph. mixing_ops.c emits its ops. */
#include <stdlib.h>
#include <string.h>

#include "algos/mixing/mixing_internal.h"
#include "algos/mixing/mixing_ops.h"

constexpr size_t MAX_EDGES = (size_t)1 << 24;

/* ---- the algorithm ---- */

/* Over workers, the cost is alpha + d * bytes * (beta + gamma), where d is the largest in-degree or out-degree. */
static double mixing_cost(const struct shape *shape, const struct cost_model *model, size_t bytes)
{
    const struct matrix *matrix = shape->state;
    size_t between = 0, inside = 0; /* chunks that the busiest worker transfers in a round */
    for (int g = 0; g < matrix->groups.count; g++) {
        const size_t in = matrix->row[g + 1] - matrix->row[g], out = matrix->column[g + 1] - matrix->column[g];
        const size_t share = mixing_largest_share(&matrix->groups, g);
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
    TRY(groups_copy(&shape->memory, &mixing->groups, nullptr, &matrix->groups));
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

void mixing_spare_weights(struct shape *shape)
{
    struct matrix *matrix = shape->state;
    matrix->spares = true;
    shape->scratch = matrix->groups.largest > 1;
}

bool mixing_spares_weights(const struct shape *shape)
{
    const struct matrix *matrix = shape->state;
    return shape->algorithm == &mixing_algorithm && matrix->spares;
}

static enum status store_one_group(struct shape *shape)
{
    struct matrix *matrix;
    TRY(NEW_IN(&shape->memory, matrix, 1));
    shape->state = matrix;
    strcpy(matrix->description, "mean");
    TRY(groups_create(&shape->memory, shape->workers, 1, nullptr, &matrix->groups));
    TRY(NEW_IN(&shape->memory, matrix->self, 1));
    matrix->self[0] = 1;
    TRY(NEW_IN(&shape->memory, matrix->row, 2));
    return NEW_IN(&shape->memory, matrix->column, 2);
}

enum status mixing_spared_mean(int workers, struct shape **shape)
{
    TRY(NEW(*shape, 1));
    **shape = (struct shape){.algorithm = &mixing_algorithm,
                             .workers = workers,
                             .chunks = (uint32_t)workers,
                             .lanes = 1,
                             .rounds = workers > 1 ? 3 : 0,
                             .traits = mixing_algorithm.traits};
    TRY(shape_keep_if(store_one_group(*shape), shape));
    mixing_spare_weights(*shape);
    return STATUS_OK;
}

void mixing_round_weights(struct shape *shape)
{
    struct matrix *matrix = shape->state;
    matrix->rounded = true;
    for (int g = 0; g < matrix->groups.count; g++) {
        matrix->self[g] = 1;
        for (size_t i = matrix->row[g]; i < matrix->row[g + 1]; i++) {
            matrix->edges[i].weight = mixing_round_weight(matrix->edges[i].weight);
            matrix->self[g] -= matrix->edges[i].weight;
        }
    }
}
