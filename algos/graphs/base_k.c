/* base_k.c - the Base-(k+1) graph, which reaches the exact mean for any worker count with at most k peers per turn.
 *
 * The period is at most 2 log_(k+1) n + 2 turns. The mean is exact after a whole period that starts at turn 0.
 * The paper builds the graph in three stages:
 *
 *   cube    If n is a product of factors up to k + 1, each turn averages along one dimension of a grid.
 *   simple  The digits of n in base k + 1 split the workers into parts, such as 7 = 4 + 2 + 1. Each part averages as
 *           a cube. One part after the other then trades with all later parts, so that its mean is the global mean.
 *           Finally each part averages again.
 *   base    For n = p q, where p fits a cube, p simple graphs of q workers run first, and cubes across them follow.
 *
 * Source: Y. Takezawa et al., NeurIPS 2023 (arXiv:2305.11420), algorithms 1 to 3.
 */
#include "algos/graph.h"

static const struct option base_k_options[] = {
    {.key = "k",
     .type = OPTION_INT,
     .default_text = "1",
     .min = 1,
     .max = 1024,
     .help = "maximum peers per step; k=1 is the paper's Base-2 graph"},
    {.key = nullptr},
};

constexpr int MAX_DIGITS = 31;

struct cube {
    int size, dimensions;
    int side[MAX_DIGITS]; /* in descending order */
};

/* A digit d at position p stands for d blocks of (k+1)^p consecutive vertices. */
struct part {
    int first, end;
    struct cube whole, block;
};

struct base {
    int radix;          /* k + 1 */
    int size, turns;    /* vertices and turns of one simple graph */
    struct cube across; /* connects the simple graphs */
    int parts;
    struct part part[MAX_DIGITS];
};

/* Return the largest cube whose size divides n. */
static struct cube cube_in(int n, int radix)
{
    struct cube cube = {.size = 1};
    for (int side = radix; side >= 2; side--)
        for (; n % side == 0; n /= side) {
            cube.side[cube.dimensions++] = side;
            cube.size *= side;
        }
    return cube;
}

/* Split n vertices into simple graphs of `size` vertices each, and return the period. */
static int arrange(int n, int size, int radix, struct base *base)
{
    *base = (struct base){.radix = radix, .size = size, .across = cube_in(n / size, radix)};
    for (int first = 0; first < size;) {
        int block = 1;
        while (block <= (size - first) / radix)
            block *= radix;
        const int length = (size - first) / block * block;
        base->part[base->parts++] = (struct part){
            .first = first, .end = first + length, .whole = cube_in(length, radix), .block = cube_in(block, radix)};
        first += length;
    }
    if (size > 1)
        base->turns = base->part[0].whole.dimensions + 1 + base->part[0].block.dimensions;
    return base->turns + base->across.dimensions;
}

static enum status base_k_setup(const struct shape_request *request, struct graph_instance *graph)
{
    const int n = graph->vertices, radix = (int)option_int(request->options, "k") + 1;
    struct base *base;
    TRY(NEW_IN(&graph->memory, base, 2));
    const int factored = arrange(n, n / cube_in(n, radix).size, radix, &base[0]),
              simple = arrange(n, n, radix, &base[1]);
    graph->state = &base[simple < factored];
    if (n > 1)
        graph->period = (uint64_t)(simple < factored ? simple : factored);
    return STATUS_OK;
}

/* Average along one dimension of a cube whose vertices are `stride` apart. `offset` is the vertex's distance from the
 * cube's first vertex. */
static void cube_row(const struct cube *cube, int vertex, int offset, int stride, int turn, struct graph_row *row)
{
    if (cube->dimensions == 0)
        return;
    int dimension = cube->dimensions - 1;
    for (turn %= cube->dimensions; turn > 0; turn--)
        stride *= cube->side[dimension--];
    const int own = offset / stride % cube->side[dimension];
    for (int i = 0; i < cube->side[dimension]; i++)
        if (i != own)
            row_add(row, vertex + (i - own) * stride, 0);
    row_equalise(row);
}

/* The first `spare` vertices in each block of a trading part have no partner. They average in groups of k + 1. */
static void spare_row(const struct base *base, const struct part *part, int spare, int vertex, struct graph_row *row)
{
    const int block = part->block.size, offset = vertex % base->size - part->first;
    const int own = offset / block * spare + offset % block, first = own - own % base->radix;
    for (int i = first; i < first + base->radix && i < part->whole.size / block * spare; i++)
        if (i != own)
            row_add(row, vertex - offset + i / spare * block + i % spare, 0);
    row_equalise(row);
}

/* Each vertex after `part` trades with one vertex in every block of `part`. */
static void trade_row(const struct base *base, const struct part *part, int vertex, struct graph_row *row)
{
    const int own = vertex % base->size, origin = vertex - own, block = part->block.size;
    const int spare = block - (base->size - part->end), place = (own - part->first) % block;
    const double weight = (double)block / (base->size - part->first);
    if (own >= part->end)
        for (int peer = part->first + spare + place; peer < part->end; peer += block)
            row_add(row, origin + peer, weight);
    else if (place >= spare)
        row_add(row, origin + part->end + place - spare, weight);
    else
        spare_row(base, part, spare, vertex, row);
}

static void simple_row(const struct base *base, int vertex, int turn, struct graph_row *row)
{
    int index = 0;
    while (vertex % base->size >= base->part[index].end)
        index++;
    const struct part *part = &base->part[index];
    const int offset = vertex % base->size - part->first, trade = turn - base->part[0].whole.dimensions;
    const int trades = index + 1 < base->parts ? index + 1 : index; /* The last part has no trade of its own. */
    if (trade < 0)
        cube_row(&part->whole, vertex, offset, 1, turn, row);
    else if (trade < trades)
        trade_row(base, &base->part[trade], vertex, row);
    else
        cube_row(part->block.size > 1 ? &part->block : &part->whole, vertex, offset, 1, trade - trades, row);
}

static void base_k_row(const struct graph_instance *graph, int vertex, uint64_t turn, struct graph_row *row)
{
    const struct base *base = graph->state;
    if ((int)turn < base->turns)
        simple_row(base, vertex, (int)turn, row);
    else
        cube_row(&base->across, vertex, vertex, base->size, (int)turn - base->turns, row);
}

const struct graph graph_base_k = {
    .name = "base-k",
    .aliases = "",
    .summary = "at most k peers per step; exact after a few steps for any n",
    .source = "Takezawa et al. 2023",
    .traits = GRAPH_DOUBLY_STOCHASTIC | GRAPH_SYMMETRIC,
    .options = base_k_options,
    .setup = base_k_setup,
    .row = base_k_row,
};
