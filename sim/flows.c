/* flows.c - see flows.h. */
#include "sim/flows.h"

#include <math.h>

#include "sim/route.h"

constexpr int SMALL_BYTES = 65536; /* the eager limit of the TCP transport */

struct flow_ends {
    double sending_s, receiving_s; /* the adapter's two directions */
    double drained_s;
    int peers, peer[USAGE_PEERS]; /* the first ones to which it has sent */
};

enum status flows_init(struct flows *flows, const struct limits *limits, struct usage_log *usage, int period)
{
    *flows = (struct flows){.are_limited = limits_any(limits), .limits = *limits, .usage = usage, .period = period};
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

/* The usage counts a pair's connections as one resource. Small segments fill it, because they cannot use the others. */
static void log_connection(struct flows *flows, int from, int to, bool is_small, double end_s, double seconds)
{
    struct flow_ends *sender = &flows->worker[from];
    int index = 0;
    while (index < sender->peers && sender->peer[index] != to)
        index++;
    if (index == USAGE_PEERS)
        return;
    if (index == sender->peers)
        sender->peer[sender->peers++] = to;
    const double share = is_small ? 1 : 1.0 / flows->limits.connections;
    usage_log_worker(flows->usage, (enum usage_kind)(USAGE_CONNECTIONS + index), from, end_s - seconds, seconds, share);
}

/* Find when the segment has passed. The sender is not drained before its connection is free again. */
static enum status book_connection(struct flows *flows, int from, int to, double bytes, double begin_s, double *end_s)
{
    const struct limits *limits = &flows->limits;
    const bool is_small = bytes <= SMALL_BYTES;
    const double seconds = bytes * limits->connection_s_per_byte;
    double *free_s;
    TRY(find_connections(flows, from, to, &free_s));
    double *taken = free_s;
    double previous_s = 0; /* the end of the pair's earlier segments */
    for (int k = 0; k < limits->connections; k++) {
        previous_s = later(previous_s, free_s[k]);
        if (!is_small && free_s[k] < *taken)
            taken = &free_s[k];
    }
    const double paid_s = occupy(taken, begin_s, seconds);
    log_connection(flows, from, to, is_small, paid_s, seconds);
    flows->worker[from].drained_s = later(flows->worker[from].drained_s, paid_s);
    *end_s = later(previous_s, is_small ? begin_s : paid_s);
    return STATUS_OK;
}

enum status flows_book(struct flows *flows, int from, int to, double bytes, double begin_s, double *end_s)
{
    struct flow_ends *sender = &flows->worker[from];
    *end_s = 0;
    if (flows->limits.connection_s_per_byte > 0)
        TRY(book_connection(flows, from, to, bytes, begin_s, end_s));
    if (flows->limits.adapter_s_per_byte > 0) {
        const double seconds = bytes * flows->limits.adapter_s_per_byte;
        const int receiver = to % flows->period;
        const double sent_s = occupy(&sender->sending_s, begin_s, seconds);
        const double received_s = occupy(&flows->worker[receiver].receiving_s, begin_s, seconds);
        usage_log_worker(flows->usage, USAGE_ADAPTER_OUT, from, sent_s - seconds, seconds, 1);
        usage_log_worker(flows->usage, USAGE_ADAPTER_IN, receiver, received_s - seconds, seconds, 1);
        *end_s = later(*end_s, later(sent_s, received_s));
    }
    sender->drained_s = later(sender->drained_s, *end_s);
    return STATUS_OK;
}

double flows_drained_s(const struct flows *flows, int worker)
{
    return flows->are_limited ? flows->worker[worker].drained_s : 0;
}
