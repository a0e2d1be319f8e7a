/* fold.c - finds the symmetry with which the fast engine follows only the first node or site (rounds.h). */
#include "sim/rounds.h"

int fold_period(const struct sim_request *request, const struct layout *layout, const struct shape *shape)
{
    const int workers = layout->workers, per_node = workers / layout->nodes, site = request->platform->site_nodes;
    if (!shape_rotates(shape) || request->site_of != nullptr || unequal_any(&request->platform->unequal) ||
        workers % layout->nodes != 0)
        return workers;
    if (layout->nodes == 1)
        return 1;
    for (int r = 0; r < workers; r++)
        if (layout->node_of[r] != r / per_node)
            return workers;
    if (site == 0 || site >= layout->nodes)
        return per_node;
    return layout->nodes % site == 0 ? per_node * site : workers;
}

/* Return the port of the first `period` workers that plays the part of `port`. */
static size_t first_port(const struct exchange *exchange, int period, size_t port)
{
    const size_t workers = (size_t)exchange->layout->workers, nodes = (size_t)exchange->layout->nodes;
    const size_t own_nodes = (size_t)exchange->layout->node_of[period - 1] + 1;
    if ((size_t)period == workers)
        return port;
    if (port < workers)
        return port % (size_t)period;
    if (port < workers + nodes)
        return workers + (port - workers) % own_nodes;
    return port - workers - nodes <= (size_t)site_of(exchange->request, (int)nodes - 1) ? workers + nodes : port;
}

int fold_exchange(const struct exchange *exchange)
{
    const int workers = exchange->shape->workers;
    const int period = fold_period(exchange->request, exchange->layout, exchange->shape);
    const size_t ports = sim_ports(exchange->layout) / 2;
    const double *start_s = exchange->start_s, *free_s = exchange->request->port_free_s;
    bool repeats = period < workers && exchange->params.count % exchange->shape->chunks == 0;
    for (int r = period; repeats && start_s != nullptr && r < workers; r++)
        repeats = start_s[r] == start_s[r - period];
    for (size_t i = 0; repeats && free_s != nullptr && i < ports; i++) {
        const size_t first = first_port(exchange, period, i);
        repeats = free_s[i] == free_s[first] && free_s[ports + i] == free_s[ports + first];
    }
    return repeats ? period : workers;
}

void fold_spread(const struct exchange *exchange, int period, double *free_s)
{
    for (size_t i = 0; i < sim_ports(exchange->layout) / 2; i++)
        free_s[i] = free_s[first_port(exchange, period, i)];
}
