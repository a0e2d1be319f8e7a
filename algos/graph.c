/* graph.c - the options and row helpers that all gossip graphs share. */
#include "algos/graph.h"

#include "algos/groups.h"

constexpr int SAMPLED_TURNS = 16;

const struct option graph_common[] = {
    {.key = "over",
     .type = OPTION_CHOICE,
     .choices = OVER_CHOICES,
     .default_text = "auto",
     .help = "what a vertex of the graph is: one worker, one node or one site (a group of nodes). With nodes, for "
             "example, the workers of a node average their models with each other, and the nodes gossip. auto = nodes "
             "if the job has several nodes, and some node has several workers"},
    {.key = nullptr},
};

void row_add(struct graph_row *row, int peer, double weight)
{
    if (row->edges == row->capacity)
        return; /* A full row already has an invalid edge, which set-up reports. */
    row->edge[row->edges++] = (struct graph_edge){.peer = peer, .weight = weight};
    row->self -= weight;
}

void row_equalise(struct graph_row *row)
{
    const double weight = 1.0 / (1 + row->edges);
    for (int e = 0; e < row->edges; e++)
        row->edge[e].weight = weight;
    row->self = 1 - row->edges * weight;
}

void row_add_ring(struct graph_row *row, int vertex, int length, int stride)
{
    const int own = vertex / stride % length, first = vertex - own * stride;
    if (length > 1)
        row_add(row, first + (own + 1) % length * stride, 0);
    if (length > 2)
        row_add(row, first + (own + length - 1) % length * stride, 0);
}

uint64_t graph_turns(uint64_t period)
{
    return period > 0 ? period : SAMPLED_TURNS;
}
