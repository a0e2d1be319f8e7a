/* mixing_internal.h - shared by the files of algos/mixing/. */
#ifndef CHORALE_ALGOS_MIXING_INTERNAL_H
#define CHORALE_ALGOS_MIXING_INTERNAL_H

#include "algos/groups.h"
#include "algos/mixing/mixing.h"

/* Apply `row` to the group means of `from`, and store the result in `to` for each member of `group`. */
void groups_mix(const struct groups *groups, int group, const struct graph_row *row, const double *from, double *to);

constexpr int DESCRIPTION_BYTES = 160;

struct mixing {
    const struct graph *graph;
    struct graph_instance instance; /* Its region owns all arrays of this struct. */
    struct node_order *order;       /* NULL if the vertices follow the ranks */
    struct groups groups;           /* the ranks of each vertex */
    struct graph_edge *edges;       /* scratch for one row */
    unsigned traits;
    int degree;
    char description[DESCRIPTION_BYTES];
};

/* Return the graph's own row. Its edges are valid until the next row is requested. */
struct graph_row mixing_graph_row(const struct mixing *mixing, int vertex, uint64_t turn);
/* Like mixing_graph_row(), with the weights corrected for unequal group sizes. */
struct graph_row mixing_group_row(const struct mixing *mixing, int group, uint64_t turn);
/* Validate the graph's rows, and set mixing->traits and mixing->degree from them. */
enum status mixing_survey(struct mixing *mixing);
/* Compute mixing_figures.contraction of a repeating graph without a dense matrix, or NAN if its form allows no shortcut. */
enum status mixing_large_contraction(const struct mixing *mixing, double *contraction);

#endif
