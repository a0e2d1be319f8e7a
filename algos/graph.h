/* graph.h - how a gossip graph is written. algos/graphs/ring.c is a complete example.
 *
 * A graph is a sequence of mixing matrices W(turn). One exchange computes x_i <- sum_j w_ij x_j, so row i lists the
 * vertices that vertex i receives from. A vertex is a worker, or a whole node or site (see mixing.h).
 * Choose peers with integer arithmetic, so that all workers compute the same graph.
 */
#ifndef CHORALE_ALGOS_GRAPH_H
#define CHORALE_ALGOS_GRAPH_H

#include <stdint.h>

#include "algos/schedule.h"

/* Properties of a graph's matrices that a method can depend on. */
enum graph_trait {
    GRAPH_ROW_STOCHASTIC = 1,    /* Rows sum to 1, so equal vectors stay unchanged. Only push-sum can do without. */
    GRAPH_COLUMN_STOCHASTIC = 2, /* Columns sum to 1, so the workers' mean is conserved. */
    GRAPH_SYMMETRIC = 4,
    GRAPH_STATIC = 8, /* Every turn has the same matrix. */
    GRAPH_DOUBLY_STOCHASTIC = GRAPH_ROW_STOCHASTIC | GRAPH_COLUMN_STOCHASTIC
};
constexpr double GRAPH_TOLERANCE = 1e-10; /* allowed error in a sum of weights */

/* A graph set up for a number of vertices. */
struct graph_instance {
    int vertices;
    const char *unit; /* "workers", "nodes" or "sites", for messages */
    uint64_t seed;    /* the run's seed, equal on all workers */

    /* setup() may set the remaining fields. */

    uint64_t period;      /* turns after which W repeats; default 1; 0 if it never repeats */
    char choice[32];      /* a choice to print after the graph's name, such as "2x4" */
    void *state;          /* private data for row() */
    struct region memory; /* allocator for `state`; freed automatically */
};

struct graph_edge {
    int peer; /* the sending vertex */
    double weight;
};

/* One row of W. It starts without edges and with self = 1. */
struct graph_row {
    double self; /* w_ii */
    int edges, capacity;
    struct graph_edge *edge;
};

/* Add an edge and subtract its weight from row->self. Add each peer at most once, and never the row's own vertex. */
void row_add(struct graph_row *row, int peer, double weight);
/* Replace all weights, including row->self, with 1 / (edges + 1). */
void row_equalise(struct graph_row *row);
/* Add the 0, 1 or 2 neighbours of `vertex` in a ring of `length` vertices, whose numbers are `stride` apart.
 * Call row_equalise() afterwards. */
void row_add_ring(struct graph_row *row, int vertex, int length, int stride);

struct graph {
    const char *name;    /* "one-way-ring" */
    const char *aliases; /* separated by spaces; "" for none */
    const char *summary; /* one line for `chorale list` */
    const char *source;
    unsigned traits;              /* the graph_trait flags that hold for every size; checked at set-up */
    const struct option *options; /* may be NULL; an OPTION_FILE is mandatory */

    /* Optional. Read request->options and input files (shape_file()). If the number of vertices is unsupported,
     * return STATUS_REFUSED with a message that suggests the nearest supported number. */
    enum status (*setup)(const struct shape_request *request, struct graph_instance *graph);
    /* Fill in one row of W(turn). `turn` is less than the period, unless that is 0. Must be a pure function. */
    void (*row)(const struct graph_instance *graph, int vertex, uint64_t turn, struct graph_row *row);
};

/* Options that every graph accepts in addition to its own. */
extern const struct option graph_common[];

const struct graph *const *catalogue_graphs(size_t *count);
const struct graph *graph_find(const char *name);

/* Return how many turns to check or to time: one period, or a sample if the graph never repeats. */
uint64_t graph_turns(uint64_t period);

#endif
