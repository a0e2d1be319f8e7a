/* flows.c - see flows.h. */
#include "sim/flows.h"

#include <math.h>

#include "sim/route.h"

#define SMALL_BYTES 65536 /* the eager limit of the TCP transport */

struct flow_ends {
    double sending_s, receiving_s; /* the adapter's two directions */
    double drained_s;
};

enum status flows_init(struct flows *flows, const struct limits *limits, double concurrency, int period)
{
    *flows = (struct flows){.are_limited = limits_any(limits), .limits = *limits, .period = period};
    if (limits->connections > 0) {
        const double joined = ceil(limits->connections / fmax(1, concurrency));
        flows->limits.connections = (int)joined;
        flows->joined_s_per_byte = limits->connection_s_per_byte * (joined / limits->connections);
    }
    return flows->are_limited ? NEW_IN(&flows->memory, flows->worker, (size_t)period) : STATUS_OK;
}

void flows_release(struct flows *flows)
{
    routes_release(&flows->pairs);
    region_release(&flows->memory);
}

static double occupy(double *free_s, double begin_s, double seconds)
{
    *free_s = later(*free_s, begin_s) + seconds;
    return *free_s;
}

static enum status find_connections(struct flows *flows, int from, int to, double **free_s)
{
    const size_t count = (size_t)flows->limits.connections, known = flows->pairs.count;
    uint32_t pair;
    TRY(routes_find(&flows->pairs, from, to, 0, &pair));
    if (pair == known) {
        TRY(GROW_IN(&flows->memory, flows->connection_s, flows->capacity, (known + 1) * count));
        for (size_t k = 0; k < count; k++)
            flows->connection_s[known * count + k] = 0;
    }
    *free_s = &flows->connection_s[pair * count];
    return STATUS_OK;
}

/* Return when the segment has passed, and raise *drained_s to when its connection is free again. */
static double book_connection(const struct flows *flows, double *free_s, double bytes, double begin_s,
                              double *drained_s)
{
    const struct limits *limits = &flows->limits;
    const bool is_small = bytes <= SMALL_BYTES;
    const double s_per_byte = is_small ? limits->connection_s_per_byte : flows->joined_s_per_byte;
    double *taken = free_s;
    double previous_s = 0; /* the end of the pair's earlier segments */
    for (int k = 0; k < limits->connections; k++) {
        previous_s = later(previous_s, free_s[k]);
        if (!is_small && free_s[k] < *taken)
            taken = &free_s[k];
    }
    const double paid_s = occupy(taken, begin_s, bytes * s_per_byte);
    *drained_s = later(*drained_s, paid_s);
    return later(previous_s, is_small ? begin_s : paid_s);
}

enum status flows_book(struct flows *flows, int from, int to, double bytes, double begin_s, double *end_s)
{
    struct flow_ends *sender = &flows->worker[from];
    *end_s = 0;
    if (flows->limits.connection_s_per_byte > 0) {
        double *free_s;
        TRY(find_connections(flows, from, to, &free_s));
        *end_s = book_connection(flows, free_s, bytes, begin_s, &sender->drained_s);
    }
    if (flows->limits.adapter_s_per_byte > 0) {
        const double seconds = bytes * flows->limits.adapter_s_per_byte;
        *end_s = later(*end_s, occupy(&sender->sending_s, begin_s, seconds));
        *end_s = later(*end_s, occupy(&flows->worker[to % flows->period].receiving_s, begin_s, seconds));
    }
    sender->drained_s = later(sender->drained_s, *end_s);
    return STATUS_OK;
}

double flows_drained_s(const struct flows *flows, int worker)
{
    return flows->are_limited ? flows->worker[worker].drained_s : 0;
}
