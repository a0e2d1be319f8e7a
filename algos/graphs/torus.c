/* torus.c - workers form a grid that wraps around, and each averages with its four neighbours.
 *
 * With r rows and c columns, the eigenvalues are (1 + 2 cos(2 pi a / r) + 2 cos(2 pi b / c)) / 5.
 * A side of length 2 has only one neighbour, so the weights become 1/4 or 1/3.
 * Source: A. Koloskova, S. Stich, M. Jaggi, ICML 2019 (arXiv:1902.00340).
 */
#include <stdio.h>

#include "algos/graph.h"

static const struct option torus_options[] = {
    {.key = "rows",
     .type = OPTION_INT,
     .default_text = "0",
     .min = 0,
     .max = 1 << 20,
     .help = "rows of the grid; 0 = as square as possible"},
    {.key = nullptr},
};

static int squarest_rows(int n)
{
    int best = 1;
    for (int rows = 2; rows <= n / rows; rows++)
        if (n % rows == 0)
            best = rows;
    return best;
}

static enum status torus_setup(const struct shape_request *request, struct graph_instance *graph)
{
    const int n = graph->vertices, wanted = (int)option_int(request->options, "rows");
    const int rows = wanted > 0 ? wanted : squarest_rows(n);
    int *columns;
    if (wanted == 0 && rows == 1 && n > 3)
        return fail(STATUS_REFUSED, "a prime number of %s forms no grid: use %d or %d, or graph=ring", graph->unit,
                    n - 1, n + 1);
    if (n % rows != 0)
        return fail(STATUS_REFUSED, "%d %s do not fill %d rows: use %d", n, graph->unit, rows,
                    n < rows ? rows : (n + rows / 2) / rows * rows);
    TRY(NEW_IN(&graph->memory, columns, 1));
    *columns = n / rows;
    graph->state = columns;
    (void)snprintf(graph->choice, sizeof graph->choice, "%dx%d", rows, *columns);
    return STATUS_OK;
}

static void torus_row(const struct graph_instance *graph, int vertex, uint64_t, struct graph_row *row)
{
    const int columns = *(const int *)graph->state;
    row_add_ring(row, vertex, columns, 1);
    row_add_ring(row, vertex, graph->vertices / columns, columns);
    row_equalise(row);
}

const struct graph graph_torus = {
    .name = "torus",
    .aliases = "",
    .summary = "four neighbours in a grid that wraps around",
    .source = "Koloskova et al. 2019",
    .traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_SYMMETRIC | GRAPH_STATIC,
    .options = torus_options,
    .setup = torus_setup,
    .row = torus_row,
};
