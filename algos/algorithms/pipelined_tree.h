/* pipelined_tree.h - pipelined reduce up a tree, overlapped with the broadcast down.
 *
 * Level l sends chunk k to its parent in round k + height - l. The sum returns to level l in round k + height + turn +
 * l - 1 (see struct pipelined_tree). The ops of one round are independent.
 *
 *   height 2, 3 chunks:  round      0     1     2     3     4     5
 *     level 2 -> 1                 a     b     c
 *     level 1 -> 0                       a     b     c
 *     level 0 -> 1                             a     b     c
 *     level 1 -> 2                                   a     b     c
 *
 * A chunk's broadcast waits for its reduction automatically, because both access the same data (schedule.h, rule 2).
 * Reduce and broadcast are separate phases (TRAIT_HALVES) only with a single chunk.
 */
#ifndef CHORALE_ALGOS_ALGORITHMS_PIPELINED_TREE_H
#define CHORALE_ALGOS_ALGORITHMS_PIPELINED_TREE_H

#include "algos/algorithms/common.h"

constexpr int TREE_NONE = -1;

#define TREE_CHUNKS_OPTION                                                                                             \
    {                                                                                                                  \
        .key = "chunks", .type = OPTION_INT, .default_text = "8", .min = 1, .max = 4096,                               \
        .help = "number of chunks pipelined through each tree; with 2 or more, reduce and broadcast overlap"           \
    }

static const struct option pipelined_tree_options[] = {
    TREE_CHUNKS_OPTION,
    {.key = nullptr},
};

/* A worker's position in a tree. */
struct tree_position {
    int parent, child[2]; /* ranks, TREE_NONE for none; child[0] is added before child[1] */
    uint32_t level;       /* 0: the root                                                   */
};

struct pipelined_tree {
    uint32_t first, pieces; /* the range of chunks that this tree carries */
    uint32_t height;        /* no worker's level exceeds this */
    uint32_t turn;          /* extra rounds in which the roots of two trees exchange their sums; 0 for a single tree */
};

/* Set shape->rounds and shape->split for this tree. */
static inline enum status pipelined_tree_shape(struct pipelined_tree tree, struct shape *shape)
{
    const uint32_t steps = 2 * tree.height + tree.turn;
    shape->rounds = steps > 0 ? steps + tree.pieces - 1 : 0;
    shape->split = tree.pieces == 1 && tree.turn == 0 ? tree.height : 0;
    return STATUS_OK;
}

/* Set *leaf to the chunk to send in `round`, or return false. One chunk is sent per round, from round `start` on. */
static inline bool pipelined_tree_piece(const struct pipelined_tree *tree, uint32_t round, uint32_t start,
                                        uint32_t *leaf)
{
    if (round < start || round - start >= tree->pieces)
        return false;
    *leaf = tree->first + round - start;
    return true;
}

/* Emit one worker's ops for a round. If there are two roots, the caller must emit their exchange itself. */
static inline enum status pipelined_tree_emit(const struct pipelined_tree *tree, const struct tree_position *at,
                                              uint32_t round, struct sink *sink)
{
    const uint32_t down = tree->height + tree->turn + at->level; /* first round that sends to the children */
    const bool root = at->parent == TREE_NONE;
    uint32_t leaf;
    if (!root && pipelined_tree_piece(tree, round, tree->height - at->level, &leaf))
        TRY(emit_send(sink, at->parent, leaf, 1));
    for (int i = 0; i < 2; i++)
        if (at->child[i] != TREE_NONE && pipelined_tree_piece(tree, round, down, &leaf))
            TRY(emit_send(sink, at->child[i], leaf, 1));
    for (int i = 0; i < 2; i++) {
        const bool complete = root && tree->turn == 0 && (i == 1 || at->child[1] == TREE_NONE);
        if (at->child[i] != TREE_NONE && pipelined_tree_piece(tree, round, tree->height - at->level - 1, &leaf))
            TRY(emit_recv_reduce(sink, at->child[i], leaf, 1, complete));
    }
    if (!root && pipelined_tree_piece(tree, round, down - 1, &leaf))
        TRY(emit_recv(sink, at->parent, leaf, 1));
    return STATUS_OK;
}

/* The level of `rank` in a binary heap. */
static inline uint32_t heap_level(int rank)
{
    return ceil_log2(rank + 2LL) - 1;
}

/* Return the position of `rank` in a binary heap of `count` consecutive workers, whose root is rank `first`. */
static inline struct tree_position heap_position(int rank, int first, int count)
{
    const long long i = rank - first, left = 2 * i + 1;
    return (struct tree_position){
        .parent = i == 0 ? TREE_NONE : first + (int)((i - 1) / 2),
        .child = {left < count ? first + (int)left : TREE_NONE, left + 1 < count ? first + (int)left + 1 : TREE_NONE},
        .level = heap_level((int)i)};
}

#endif
