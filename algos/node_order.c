/* node_order.c - see node_order.h.
 *
 * The order does not apply to a schedule or matrix from a file, which names ranks, nor to asynchronous methods, whose
 * replay must give the same bits on any nodes. A resumed training keeps its checkpoint's order, and lists it in
 * `fallbacks` if the ranks are now placed differently. A method in libchorale or PyTorch takes the new order instead,
 * except that choco, d2 and relay-sum reject the state, because it depends on each worker's neighbours. */
#include "algos/node_order.h"

#include <stdlib.h>

#include "base/memory.h"

struct place {
    int site, node, rank;
};

static struct place place_of(const struct layout *layout, int rank)
{
    return (struct place){
        .site = layout->sites > 0 ? layout->site_of[rank] : 0, .node = layout->node_of[rank], .rank = rank};
}

static int compare_places(const void *one, const void *other)
{
    const struct place *a = one, *b = other;
    if (a->site != b->site)
        return a->site - b->site;
    return a->node != b->node ? a->node - b->node : a->rank - b->rank;
}

bool node_order_is_by_rank(const struct layout *layout)
{
    if (layout->keeps_rank_order)
        return true;
    for (int rank = 1; rank < layout->workers; rank++) {
        const struct place previous = place_of(layout, rank - 1), own = place_of(layout, rank);
        if (compare_places(&previous, &own) > 0)
            return false;
    }
    return true;
}

static enum status sort_workers(const struct layout *layout, struct node_order *order)
{
    const size_t workers = (size_t)layout->workers;
    struct place *places;
    TRY(NEW(order->rank, workers));
    TRY(NEW(order->position, workers));
    TRY(NEW(places, workers));
    for (int rank = 0; rank < layout->workers; rank++)
        places[rank] = place_of(layout, rank);
    qsort(places, workers, sizeof *places, compare_places);
    for (int position = 0; position < layout->workers; position++) {
        order->rank[position] = places[position].rank;
        order->position[places[position].rank] = position;
    }
    free(places);
    TRY(layout_of_members(layout, order->rank, layout->workers, &order->layout));
    order->layout.keeps_rank_order = true; /* Its new numbers would sort a node in two sites differently. */
    return STATUS_OK;
}

enum status node_order_create(const struct layout *layout, struct node_order **order)
{
    *order = nullptr;
    if (node_order_is_by_rank(layout))
        return STATUS_OK;
    TRY(NEW(*order, 1));
    const enum status status = sort_workers(layout, *order);
    if (status < 0) {
        node_order_destroy(*order);
        *order = nullptr;
    }
    return status;
}

void node_order_destroy(struct node_order *order)
{
    if (order == nullptr)
        return;
    layout_release(&order->layout);
    free(order->position);
    free(order->rank);
    free(order);
}
