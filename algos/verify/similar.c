/* similar.c - see similar.h. */
#include "algos/verify/similar.h"

constexpr int NODES_LEAST = 8; /* Up to here, there is a count of each kind. */

static bool is_power_of_two(int count)
{
    return (count & (count - 1)) == 0;
}

/* Return the largest count of the same kind up to `most`, or `most` if there is none. */
static int similar_count(int count, int most)
{
    if (count <= most)
        return count;
    for (int smaller = most; smaller > 1; smaller--)
        if (smaller % 2 == count % 2 && is_power_of_two(smaller) == is_power_of_two(count))
            return smaller;
    return most;
}

static int workers_on(const struct layout *layout, int node)
{
    int count = 0;
    for (int rank = 0; rank < layout->workers; rank++)
        count += layout->node_of[rank] == node;
    return count;
}

enum status verify_similar_layout(const struct layout *layout, struct layout *similar)
{
    int member[VERIFY_QUICK_WORKERS], members = 0;
    if (layout->workers <= VERIFY_QUICK_WORKERS)
        return layout_copy(layout, similar);
    const int fitting_nodes = VERIFY_QUICK_WORKERS / workers_on(layout, 0);
    const int nodes = similar_count(layout->nodes, fitting_nodes > NODES_LEAST ? fitting_nodes : NODES_LEAST);
    for (int k = 0; k < nodes; k++) {
        const int node = nodes > 1 ? k * (layout->nodes - 1) / (nodes - 1) : 0;
        const int end = members + similar_count(workers_on(layout, node), VERIFY_QUICK_WORKERS / nodes);
        for (int rank = 0; members < end; rank++)
            if (layout->node_of[rank] == node)
                member[members++] = rank;
    }
    return layout_of_members(layout, member, members, similar);
}

enum status verify_quickly(const struct spec *spec, const struct shape_request *request, struct verify_result *result)
{
    struct layout similar = {};
    struct shape_request smaller = *request;
    struct shape *shape = nullptr;
    TRY(verify_similar_layout(request->layout, &similar));
    smaller.layout = &similar;
    enum status status = spec_shape_for(spec, &smaller, &shape);
    if (status == STATUS_REFUSED || status == STATUS_USAGE)
        status = spec_shape_for(spec, request, &shape);
    if (status >= 0)
        status = verify_shape(shape, result);
    shape_destroy(shape);
    layout_release(&similar);
    return status;
}
