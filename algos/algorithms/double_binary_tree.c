/* double_binary_tree.c - two binary trees, each carrying half of the vector. The leaves of one are the inner workers of
 * the other, so all use their full bandwidth.
 *
 *   tree A, p = 8: 0                            tree B: its mirror, worker p-1-r where A has r
 *                  |                                    7
 *                  4            odd workers             |
 *                /   \          are leaves              3            even workers
 *               2     6                               /   \          are leaves
 *              / \   / \                             5     1
 *             1   3 5   7                           / \   / \
 *                                                  6   4 2   0
 *
 * Let b be the lowest set bit of r. In tree A the parent of r is (r - b) | 2b, or r - b if that worker does not exist.
 * Tree B mirrors A for even p and shifts it by one for odd p. Every worker has at most two children in both trees
 * together. The trees run concurrently in two lanes (like NCCL channels), each pipelined (pipelined_tree.h).
 *
 * Over nodes, the trees connect nodes and the workers of a node form a chain, as in NCCL. The first worker of a node
 * talks to the parent and to the higher child node, and the second to the lower child node. A node then sends at most 2n
 * bytes. Deviation: on a single node NCCL has only the chain, which over=nodes selects.
 *
 * Rounds over workers: 2 ceil(lg p) + chunks - 1. Sent: at most 2n bytes by any worker, so that large vectors take about
 * 2 n beta + O(alpha lg p). Source: P. Sanders, J. Speck, J. L. Traeff, Parallel Computing 35(12), 2009; NCCL 2.4.
 */
#include <string.h>

#include "algos/algorithms/over.h"
#include "algos/algorithms/pipelined_tree.h"

static const struct option double_options[] = {
    TREE_CHUNKS_OPTION,
    OVER_OPTION("what a vertex of the trees is: one worker, one node or one site (a group of nodes). Within a node or "
                "site, the workers pass the data along a chain"),
    {.key = nullptr},
};

struct trees {
    struct groups vertices;
    const char *unit; /* of the vertices */
    uint32_t height;
    struct tree_position *at[2]; /* each worker's position in tree A and in tree B */
};

static long long parent_in_a(long long r, int p)
{
    const long long bit = r & -r, parent = (r - bit) | (2 * bit);
    return parent < p ? parent : r - bit;
}

/* The parent and children of vertex r in tree A. The lower child comes first. */
static struct tree_position position_in_a(long long r, int p)
{
    struct tree_position at = {.parent = TREE_NONE, .child = {TREE_NONE, TREE_NONE}};
    const long long bit = r > 0 ? r & -r : 1LL << ceil_log2(p);
    if (r > 0)
        at.parent = (int)parent_in_a(r, p);
    if (r > 0 && bit > 1)
        at.child[0] = (int)(r - bit / 2);
    long long reach = bit / 2;
    while (reach > 0 && r + reach >= p) /* If the right child does not exist, try a closer rank. */
        reach /= 2;
    if (reach > 0)
        at.child[at.child[0] == TREE_NONE ? 0 : 1] = (int)(r + reach);
    return at;
}

/* Map a position in tree A to the vertex that holds it in tree `tree`, which is 0 for A and 1 for B. */
static int vertex_in(int tree, int position, int p)
{
    if (tree == 0)
        return position;
    return p % 2 == 0 ? p - 1 - position : (position + 1) % p;
}

static void attach(struct tree_position *at, int parent, int child)
{
    at[parent].child[at[parent].child[0] != TREE_NONE] = child;
    at[child].parent = parent;
    at[child].level = at[parent].level + 1;
}

/* Connect the workers of the subtree at `position`. The subtree's first worker already has its parent and level. */
static void connect_subtree(struct trees *trees, int tree, int position)
{
    const struct groups *vertices = &trees->vertices;
    const int p = vertices->count, vertex = vertex_in(tree, position, p), size = group_size(vertices, vertex);
    const int *chain = vertices->member + vertices->first[vertex];
    const struct tree_position place = position_in_a(position, p);
    struct tree_position *at = trees->at[tree];
    for (int i = 1; i < size; i++)
        attach(at, chain[i - 1], chain[i]);
    if (at[chain[size - 1]].level > trees->height)
        trees->height = at[chain[size - 1]].level;
    for (int i = 0; i < 2 && place.child[i] != TREE_NONE; i++) {
        const int head = vertices->member[vertices->first[vertex_in(tree, place.child[i], p)]];
        attach(at, chain[size > 1 && place.child[i] < position], head);
        connect_subtree(trees, tree, place.child[i]);
    }
}

static struct pipelined_tree tree_of(const struct shape *shape)
{
    const struct trees *trees = shape->state;
    return (struct pipelined_tree){.pieces = shape->chunks / 2, .height = trees->height};
}

static enum status double_shape(const struct shape_request *request, struct shape *shape)
{
    struct trees *trees;
    TRY(NEW_IN(&shape->memory, trees, 1));
    shape->state = trees;
    TRY(groups_over(&shape->memory, option_text(request->options, "over"), request->layout, &trees->vertices,
                    &trees->unit));
    for (int tree = 0; tree < 2; tree++) {
        TRY(NEW_IN(&shape->memory, trees->at[tree], (size_t)shape->workers));
        for (int rank = 0; rank < shape->workers; rank++)
            trees->at[tree][rank] = (struct tree_position){.parent = TREE_NONE, .child = {TREE_NONE, TREE_NONE}};
        connect_subtree(trees, tree, 0);
    }
    shape->chunks = 2 * (uint32_t)option_int(request->options, "chunks");
    shape->lanes = 2;
    return pipelined_tree_shape(tree_of(shape), shape);
}

static enum status double_emit(const struct shape *shape, int rank, uint32_t round, struct sink *sink)
{
    const struct trees *trees = shape->state;
    struct pipelined_tree tree = tree_of(shape);
    TRY(pipelined_tree_emit(&tree, &trees->at[0][rank], round, sink));
    tree.first = tree.pieces;
    sink->lane = 1;
    return pipelined_tree_emit(&tree, &trees->at[1][rank], round, sink);
}

static int double_owner(const struct shape *shape, uint32_t chunk)
{
    const struct groups *vertices = &((const struct trees *)shape->state)->vertices;
    return vertices->member[vertices->first[vertex_in(chunk >= shape->chunks / 2, 0, vertices->count)]];
}

static void double_describe(const struct shape *shape, struct text *text)
{
    const struct trees *trees = shape->state;
    const int count = trees->vertices.count;
    if (strcmp(trees->unit, "workers") != 0)
        text_addf(text, "trees over %d %.*s, a chain inside each", count, (int)strlen(trees->unit) - (count == 1),
                  trees->unit);
}

const struct algorithm algorithm_double_binary_tree = {
    .name = "double-binary-tree",
    .aliases = "dbt",
    .summary = "two pipelined trees at full bandwidth; best for many workers",
    .source = "Sanders, Speck, Traeff 2009; NCCL",
    .traits = TRAIT_ANY_SIZE | TRAIT_HALVES | TRAIT_EQUAL_BITS,
    .options = double_options,
    .shape = double_shape,
    .emit = double_emit,
    .owner = double_owner,
    .describe = double_describe,
};
