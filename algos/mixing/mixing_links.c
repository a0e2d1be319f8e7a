/* mixing_links.c - sets a gossip turn up for a wire format with pages. mixing_ops.c states the rule. */
#include <math.h>
#include <stdlib.h>

#include "algos/mixing/mixing_ops.h"
#include "base/rng.h"

/* ---- the schedule ---- */

static int node_of_group(const struct groups *groups, const struct layout *layout, int group)
{
    return layout->node_of[groups->member[groups->first[group]]];
}

static void find_coded_senders(struct matrix *matrix, const struct layout *layout)
{
    const struct groups *groups = &matrix->groups;
    for (int g = 0; g < groups->count; g++)
        for (size_t i = matrix->column[g]; i < matrix->column[g + 1]; i++)
            if (node_of_group(groups, layout, matrix->receivers[i]) != node_of_group(groups, layout, g))
                matrix->is_coded[g] = true;
}

static uint32_t most_coded_senders(const struct matrix *matrix)
{
    uint32_t most = 0;
    for (int g = 0; g < matrix->groups.count; g++) {
        uint32_t senders = 0;
        for (size_t i = matrix->row[g]; i < matrix->row[g + 1]; i++)
            senders += matrix->is_coded[matrix->edges[i].peer];
        most = senders > most ? senders : most;
    }
    return most;
}

enum status mixing_keep_links(struct shape *shape, const struct layout *layout, size_t page, bool is_fresh)
{
    struct matrix *matrix = shape->state;
    TRY(NEW_IN(&shape->memory, matrix->is_coded, (size_t)matrix->groups.count));
    find_coded_senders(matrix, layout);
    const uint32_t senders = most_coded_senders(matrix);
    shape->page = senders > 0 ? page : 1;
    if (senders == 0)
        return STATUS_OK;
    matrix->is_fresh = is_fresh;
    shape->scratch = PLANE_RECEIVED + senders;
    shape->links = shape->scratch - PLANE_SENT;
    shape->traits &= ~(unsigned)TRAIT_WHOLE_INPUTS;
    return STATUS_OK;
}

size_t mixing_link_elements(const struct shape *shape, size_t count)
{
    const struct matrix *matrix = shape->state;
    const uint32_t chunks = (shape->chunks - 1) / (uint32_t)matrix->groups.smallest + 1;
    return shape_elements(shape, &(struct range){.chunks = chunks}, count);
}

size_t mixing_link_start(const struct shape *shape, int rank, size_t count)
{
    const struct matrix *matrix = shape->state;
    return shape_elements(shape, &(struct range){.chunks = mixing_first_chunk(&matrix->groups, rank)}, count);
}

/* ---- stability ---- */

constexpr int TRIAL_VALUES = 512; /* of all vertices together */
constexpr int TRIAL_PERIODS = 48;

/* The model and each turn's copy have `columns` values per vertex. */
struct noise_trial {
    const struct mixing *mixing;
    size_t vertices, columns;
    double *model;
    uint64_t draws;
};

/* Send the models to `copy` with this relative error, and return the mean square of the differences. */
static double tell(struct noise_trial *trial, double *copy, double error)
{
    const size_t values = trial->vertices * trial->columns;
    double square = 0;
    for (size_t i = 0; i < values; i++)
        square += (trial->model[i] - copy[i]) * (trial->model[i] - copy[i]) / (double)values;
    const double width = sqrt(12 * error * square);
    for (size_t i = 0; i < values; i++)
        copy[i] = trial->model[i] + width * (rng_uniform(0, trial->draws++) - 0.5);
    return square;
}

static void mix_copies(const struct noise_trial *trial, uint64_t turn, const double *copy)
{
    for (size_t v = 0; v < trial->vertices; v++) {
        const struct graph_row row = mixing_group_row(trial->mixing, (int)v, turn);
        double *model = trial->model + v * trial->columns;
        for (size_t k = 0; k < trial->columns; k++) {
            model[k] -= (1 - row.self) * copy[v * trial->columns + k];
            for (int e = 0; e < row.edges; e++)
                model[k] += row.edge[e].weight * copy[(size_t)row.edge[e].peer * trial->columns + k];
        }
    }
}

/* An error moves the models, which widens the next difference and thus its error. Follow that loop from random models,
 * and compare the differences at the end with those at the beginning. */
enum status mixing_links_are_stable(const struct mixing *mixing, double error, bool *is_stable)
{
    const size_t vertices = (size_t)mixing->groups.count, period = mixing_period(mixing);
    struct noise_trial trial = {.mixing = mixing, .vertices = vertices, .columns = TRIAL_VALUES / vertices + 1};
    const size_t values = vertices * trial.columns;
    double first = 0, last = 0;
    TRY(NEW(trial.model, (1 + period) * values));
    for (size_t i = 0; i < values; i++)
        trial.model[i] = rng_uniform(0, trial.draws++) - 0.5;
    for (uint64_t turn = 0; turn < TRIAL_PERIODS * period; turn++) {
        double *copy = trial.model + (1 + turn % period) * values;
        last = tell(&trial, copy, turn < period ? 0 : error);
        first = turn == 0 ? last : first;
        mix_copies(&trial, turn, copy);
    }
    free(trial.model);
    *is_stable = last < first / 100;
    return STATUS_OK;
}
