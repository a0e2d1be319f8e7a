/* bandwidth.c - finds the bandwidth at which simulated training reaches an efficiency.
 *
 * Exposed time is a piecewise linear function of the link's seconds per byte. Regula falsi (the Illinois variant)
 * therefore needs fewer simulations than bisection. */
#include <math.h>

#include "sim/sim.h"

constexpr double PRECISION = 1e-3;
enum { MOST_PROBES = 64, WIDENING = 4 };

struct search {
    const struct sim_train_request *request;
    double efficiency;
    struct sim_train_result result; /* the result at the bandwidth tried last */
};

struct point {
    double seconds_per_byte;
    double excess_s; /* the step time minus the step time at the wanted efficiency */
};

static enum status probe(struct search *search, double seconds_per_byte, struct point *point)
{
    struct sim_train_request request = *search->request;
    struct platform platform = *request.network.platform;
    platform.inter.seconds_per_byte = seconds_per_byte;
    platform.inter_pieces.count = 0;
    platform.fanout_s_per_byte = 0;
    request.network.platform = &platform;
    TRY(sim_train(&request, &search->result));
    *point =
        (struct point){seconds_per_byte, search->result.step_s * (1 - search->result.efficiency / search->efficiency)};
    return STATUS_OK;
}

/* Find the root between two points. `older` is too fast a link, and `newer` is too slow. */
static enum status narrow(struct search *search, struct point older, struct point newer, double *bytes_per_s)
{
    const double tolerance_s = PRECISION * -older.excess_s;
    for (int i = 0; i < MOST_PROBES && fabs(newer.excess_s) > tolerance_s; i++) {
        const double width = newer.seconds_per_byte - older.seconds_per_byte;
        struct point next;
        if (fabs(width) <= PRECISION * newer.seconds_per_byte)
            break;
        TRY(probe(search, newer.seconds_per_byte - width * newer.excess_s / (newer.excess_s - older.excess_s), &next));
        if ((next.excess_s > 0) != (newer.excess_s > 0))
            older = newer;
        else
            older.excess_s /= 2;
        newer = next;
    }
    *bytes_per_s = 1 / newer.seconds_per_byte;
    return STATUS_OK;
}

enum status sim_bandwidth(const struct sim_train_request *request, double efficiency, double *bytes_per_s)
{
    struct search search = {.request = request, .efficiency = efficiency};
    const struct layout *layout = request->network.layout;
    struct point fast, slow;
    if (!(efficiency > 0 && efficiency < 1))
        return fail(STATUS_USAGE, "an efficiency of %g is out of range: use a value between 0 and 1", efficiency);
    if (layout != nullptr ? layout->nodes == 1 : request->workers <= request->network.platform->node_workers)
        return fail(STATUS_REFUSED, "cannot vary the link between nodes: the job has one node: use more workers");
    if (request->network.platform->unequal.nodes > 0)
        return fail(STATUS_REFUSED,
                    "cannot vary the link between nodes: some have their own: remove the lines with node=");
    TRY(probe(&search, 0, &fast));
    if (search.result.library != nullptr)
        return fail(STATUS_REFUSED,
                    "%s: its measured times do not follow the bandwidth of a link: use an algorithm such as ring",
                    search.result.library);
    *bytes_per_s = fast.excess_s >= 0 ? (double)INFINITY : 0;
    if (fast.excess_s >= 0 || search.result.bytes_sent_per_step == 0)
        return STATUS_OK;
    double seconds_per_byte =
        -fast.excess_s / (double)search.result.bytes_sent_per_step; /* right if nothing overlaps */
    for (int i = 0; i < MOST_PROBES; i++) {
        TRY(probe(&search, seconds_per_byte, &slow));
        if (slow.excess_s >= 0)
            return narrow(&search, fast, slow, bytes_per_s);
        fast = slow;
        seconds_per_byte *= WIDENING;
    }
    return STATUS_OK; /* All traffic stays within the nodes. */
}
