/* numbering.h - two ways to lay a balanced binary tree over consecutive ranks. Both have height floor(lg count).
 *
 *   heap       0          post-order     5        Post-order keeps every subtree on consecutive ranks,
 *            /   \                     /   \      so few edges leave a node. In a heap, almost all do.
 *           1     2                   2     4
 *          / \   /                   / \   /
 *         3   4 5                   0   1 3
 */
#ifndef CHORALE_ALGOS_ALGORITHMS_NUMBERING_H
#define CHORALE_ALGOS_ALGORITHMS_NUMBERING_H

#include <string.h>

#include "algos/algorithms/pipelined_tree.h"

#define NUMBERING_OPTION(standard)                                                                                     \
    {                                                                                                                  \
        .key = "numbering", .type = OPTION_CHOICE, .default_text = (standard), .choices = "post-order|heap",           \
        .help = "how ranks are placed in a tree; post-order gives each subtree consecutive ranks, so that fewer "      \
                "messages cross between nodes than with heap"                                                          \
    }

/* Store the option in shape->state. */
static inline enum status numbering_keep(const struct shape_request *request, struct shape *shape)
{
    bool *heap;
    TRY(NEW_IN(&shape->memory, heap, 1));
    *heap = strcmp(option_text(request->options, "numbering"), "heap") == 0;
    shape->state = heap;
    return STATUS_OK;
}

static inline bool numbering_is_heap(const struct shape *shape)
{
    return *(const bool *)shape->state;
}

/* Return the root of the tree of `count` workers that begins at rank `first`. */
static inline int numbering_root(const struct shape *shape, int first, int count)
{
    return numbering_is_heap(shape) ? first : first + count - 1;
}

/* Return the position of `rank` in that tree. In post-order, the lower subtree is the larger one. */
static inline struct tree_position numbering_position(const struct shape *shape, int rank, int first, int count)
{
    if (numbering_is_heap(shape))
        return heap_position(rank, first, count);
    struct tree_position at = {.parent = TREE_NONE};
    for (; rank != first + count - 1; at.level++) {
        const int lower = count / 2;
        at.parent = first + count - 1;
        count = rank < first + lower ? lower : count - 1 - lower;
        first = rank < first + lower ? first : first + lower;
    }
    at.child[0] = count > 1 ? first + count / 2 - 1 : TREE_NONE;
    at.child[1] = count > 2 ? rank - 1 : TREE_NONE;
    return at;
}

#endif
