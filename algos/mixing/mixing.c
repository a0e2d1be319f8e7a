/* mixing.c - sets up a gossip graph over workers, nodes or sites, and applies its matrices to numbers. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "algos/mixing/mixing_internal.h"

/* ---- groups ---- */

static double group_mean(const struct groups *groups, int group, const double *values)
{
    double sum = 0;
    for (int i = groups->first[group]; i < groups->first[group + 1]; i++)
        sum += values[groups->member[i]];
    return sum / group_size(groups, group);
}

void groups_mix(const struct groups *groups, int group, const struct graph_row *row, const double *from, double *to)
{
    double sum = row->self * group_mean(groups, group, from);
    for (int e = 0; e < row->edges; e++)
        sum += row->edge[e].weight * group_mean(groups, row->edge[e].peer, from);
    for (int i = groups->first[group]; i < groups->first[group + 1]; i++)
        to[groups->member[i]] = sum;
}

/* ---- matrices ---- */

struct graph_row mixing_graph_row(const struct mixing *mixing, int vertex, uint64_t turn)
{
    const struct graph_instance *instance = &mixing->instance;
    struct graph_row row = {.self = 1, .capacity = instance->vertices, .edge = mixing->edges};
    mixing->graph->row(instance, vertex, instance->period > 0 ? turn % instance->period : turn, &row);
    return row;
}

/* Every group mixes only as much mass as the smallest group has. This conserves the mean over the workers. */
struct graph_row mixing_group_row(const struct mixing *mixing, int group, uint64_t turn)
{
    const double mixed = (double)mixing->groups.smallest / group_size(&mixing->groups, group);
    struct graph_row row = mixing_graph_row(mixing, group, turn);
    row.self = (1 - mixed) + mixed * row.self;
    for (int e = 0; e < row.edges; e++)
        row.edge[e].weight *= mixed;
    return row;
}

double mixing_share(const struct mixing *mixing, int rank, uint64_t turn)
{
    const int group = mixing->groups.of[rank];
    return mixing_group_row(mixing, group, turn).self / group_size(&mixing->groups, group);
}

void mixing_apply(const struct mixing *mixing, uint64_t turn, const double *from, double *to)
{
    for (int group = 0; group < mixing->groups.count; group++) {
        const struct graph_row row = mixing_group_row(mixing, group, turn);
        groups_mix(&mixing->groups, group, &row, from, to);
    }
}

/* ---- properties ---- */

const struct node_order *mixing_order(const struct mixing *mixing)
{
    return mixing->order;
}

uint64_t mixing_period(const struct mixing *mixing)
{
    return mixing->instance.period;
}

static const char *lack_of(unsigned traits)
{
    if (traits & GRAPH_COLUMN_STOCHASTIC)
        return "has columns that do not sum to 1";
    if (traits & GRAPH_ROW_STOCHASTIC)
        return "has rows that do not sum to 1";
    if (traits == (GRAPH_STATIC | GRAPH_SYMMETRIC))
        return "is not static and symmetric";
    return traits == GRAPH_STATIC ? "is not static" : "is not symmetric";
}

enum status mixing_require(const struct mixing *mixing, unsigned needs)
{
    const unsigned missing = needs & ~mixing->traits;
    struct text names = {};
    size_t count;
    const struct graph *const *graphs = catalogue_graphs(&count);
    if (missing == 0)
        return STATUS_OK;
    for (size_t i = 0; i < count; i++)
        if ((needs & ~graphs[i]->traits) == 0)
            text_addf(&names, "%s%s", names.length > 0 ? ", " : "one of ", graphs[i]->name);
    (void)fail(STATUS_REFUSED, "the graph %s %s: use %s", mixing->graph->name, lack_of(missing),
               missing == GRAPH_ROW_STOCHASTIC ? "another graph, or a push-sum method such as sgp"
                                               : text_string(&names));
    text_release(&names);
    return STATUS_REFUSED;
}

/* ---- create, destroy ---- */

static bool names_ranks(const struct graph *graph)
{
    for (const struct option *option = graph->options; option != nullptr && option->key != nullptr; option++)
        if (option->type == OPTION_FILE)
            return true;
    return false;
}

/* Assign the workers to vertices, and give `request` the layout that the graph sees. */
static enum status place_workers(struct mixing *mixing, struct shape_request *request)
{
    struct graph_instance *instance = &mixing->instance;
    struct groups positions;
    if (!names_ranks(mixing->graph))
        TRY(node_order_create(request->layout, &mixing->order));
    if (mixing->order != nullptr)
        request->layout = &mixing->order->layout;
    const char *over = option_text(request->options, "over");
    TRY(groups_over(&instance->memory, over, request->layout, &positions, &instance->unit));
    const int *rank_of = mixing->order != nullptr ? mixing->order->rank : nullptr;
    return groups_copy(&instance->memory, &positions, rank_of, &mixing->groups);
}

static enum status set_up(struct mixing *mixing, struct shape_request *request)
{
    const struct graph *graph = mixing->graph;
    struct graph_instance *instance = &mixing->instance;
    *instance = (struct graph_instance){.seed = request->seed, .period = 1};
    TRY(place_workers(mixing, request));
    const int n = instance->vertices = mixing->groups.count;
    TRY(NEW_IN(&instance->memory, mixing->edges, (size_t)n));
    if (graph->setup != nullptr)
        TRY(graph->setup(request, instance));
    TRY(mixing_survey(mixing));
    const unsigned missing = (graph->traits | GRAPH_COLUMN_STOCHASTIC) & ~mixing->traits;
    if (missing != 0)
        return fail(STATUS_INTERNAL, "the matrix for %d %s %s: correct row() or .traits", n, instance->unit,
                    lack_of(missing));
    if (instance->period == 0) /* A sample of turns cannot establish further traits. */
        mixing->traits = graph->traits | GRAPH_COLUMN_STOCHASTIC;
    (void)snprintf(mixing->description, sizeof mixing->description, "%s%s%s over %d %.*s%s", graph->name,
                   instance->choice[0] != '\0' ? " " : "", instance->choice, n, (int)strlen(instance->unit) - (n == 1),
                   instance->unit, strcmp(instance->unit, "workers") != 0 ? ", exact mean inside each" : "");
    return STATUS_OK;
}

enum status mixing_from_spec(const struct spec *graph, const struct layout *layout, uint64_t seed,
                             struct mixing **mixing)
{
    struct shape_request request = {
        .layout = layout, .options = &graph->options, .attachments = graph->attachments, .seed = seed};
    *mixing = nullptr;
    if (layout->workers < 1)
        return fail(STATUS_USAGE, "gossip on the graph %s needs at least 1 worker", graph->graph->name);
    TRY(NEW(*mixing, 1));
    (*mixing)->graph = graph->graph;
    const enum status status = set_up(*mixing, &request);
    if (status >= 0)
        return STATUS_OK;
    const char *unit = (*mixing)->instance.unit;
    mixing_destroy(*mixing);
    *mixing = nullptr;
    if (status == STATUS_REFUSED && strcmp(unit, "workers") != 0)
        return fail_context(status, "graph %s over %s (the alternative is over=workers)", graph->graph->name, unit);
    return fail_context(status, "graph %s", graph->graph->name);
}

enum status mixing_create(const struct shape_request *request, const char *key, struct mixing **mixing)
{
    struct spec graph;
    *mixing = nullptr;
    TRY(spec_nested(request, key, &graph));
    const enum status status = mixing_from_spec(&graph, request->layout, request->seed, mixing);
    spec_release(&graph);
    return status;
}

void mixing_destroy(struct mixing *mixing)
{
    if (mixing == nullptr)
        return;
    node_order_destroy(mixing->order);
    region_release(&mixing->instance.memory);
    free(mixing);
}
