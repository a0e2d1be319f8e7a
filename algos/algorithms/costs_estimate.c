/* costs_estimate.c - see costs_estimate.h. */
#include "algos/algorithms/costs_estimate.h"

#include <math.h>

#include "algos/algorithms/costs_nodes.h"

/* Estimate the time that the sites' ports add. */
static enum status far_seconds(const struct estimate_request *request, double *seconds)
{
    const struct layout sites = layout_sites_as_nodes(request->layout);
    const struct cost_model *interface = &request->costs->interface, *far = &request->costs->far;
    double latencies_s = 0;
    TRY(costs_between_nodes(request->shape, &sites, interface, far, request->bytes, seconds));
    if (request->overlaps)
        TRY(costs_between_nodes(request->shape, &sites, interface, far, 0, &latencies_s));
    *seconds = fmin(*seconds, fmax(latencies_s, *seconds - latencies_s) + far->latency_s);
    return STATUS_OK;
}

enum status costs_estimate(const struct estimate_request *request, double *seconds)
{
    const struct cluster_costs *costs = request->costs;
    const struct shape *shape = request->shape;
    size_t messages = 0;
    double lost_s = 0, far_s = 0;
    TRY(shape_traffic(shape, 0, request->count, 1, nullptr, &messages));
    *seconds = shape->algorithm->cost(shape, &costs->worker, request->bytes) +
               2 * (double)messages * costs->overhead_us * 1e-6;
    if (!(*seconds < request->limit_s))
        return STATUS_OK;
    TRY(costs_between_nodes(shape, request->layout, &costs->worker, &costs->interface, request->bytes, &lost_s));
    if (request->layout->sites > 0)
        TRY(far_seconds(request, &far_s));
    *seconds = *seconds + lost_s + far_s;
    return STATUS_OK;
}
