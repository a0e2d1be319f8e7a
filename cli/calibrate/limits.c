/* limits.c - measures whether one connection, or one worker, gets less than a node's link carries. */
#include <math.h>
#include <stdio.h>

#include "cli/calibrate/calibrate.h"
#include "comm/transport/rates.h"

constexpr double BURST_S = 0.25;

static enum status measure_on(struct rates_request request, struct flow_rates *rates)
{
    const struct layout *layout = job_layout(request.job);
    request.connections = 1;
    TRY(rates_measure(&request, &rates->connection));
    rates->worker = rates->connection;
    request.connections = request.transport->connections;
    if (request.connections > 1)
        TRY(rates_measure(&request, &rates->worker));
    rates->node = rates->worker;
    request.whole_node = true;
    return layout->nodes < layout->workers ? rates_measure(&request, &rates->node) : STATUS_OK;
}

/* The job's own transport has only as many connections as it needs, or as the user has asked for. */
enum status limits_measure(const struct stopwatch *watch, const struct option_values *options, struct flow_rates *rates)
{
    char most[8];
    struct region memory = {};
    struct rates_request request = {.job = watch->worker.job, .memory = &memory, .burst_s = BURST_S};
    const struct fabric_request fabric = {.job = request.job,
                                          .name = option_text(options, "transport"),
                                          .provider = option_text(options, "provider"),
                                          .interface = option_text(options, "interface"),
                                          .connections = most};
    *rates = (struct flow_rates){.connections = comm_network(watch->worker.comm).connections};
    if (job_layout(request.job)->nodes == 1 || watch->worker.inject != nullptr)
        return STATUS_OK;
    (void)snprintf(most, sizeof most, "%d", CONNECTIONS_MOST);
    TRY(fabric_open(&fabric, &request.transport));
    rates->over_tcp = request.transport->sockets != nullptr;
    const enum status status = measure_on(request, rates);
    request.transport->ops->close(request.transport);
    region_release(&memory);
    return status;
}

static double rounded_s_per_byte(double bytes_per_s)
{
    return 1e-3 / ceil(bytes_per_s / 1e3);
}

void limits_enter(const struct flow_rates *rates, struct platform *platform)
{
    struct limits *limits = &platform->limits;
    const double all_connections = CONNECTIONS_MOST * rates->connection;
    const bool lacks_connections = rates->over_tcp && !connections_are_limited(rates->worker, all_connections);
    if (connections_are_limited(rates->connection, rates->worker)) {
        limits->connection_s_per_byte = rounded_s_per_byte(rates->connection);
        limits->connections = (int)rates->connections;
    }
    if (connections_are_limited(rates->worker, rates->node) && !lacks_connections)
        limits->adapter_s_per_byte = rounded_s_per_byte(rates->worker);
    if (limits_any(limits))
        platform->inter.seconds_per_byte = rounded_s_per_byte(fmax(rates->worker, rates->node));
}

void limits_report(const struct flow_rates *rates, struct text *report)
{
    if (rates->over_tcp)
        text_addf(report,
                  "one connection carries %.0f Mbit/s, and %d carry %.0f Mbit/s: --connections=%u fills the link\n",
                  rates->connection * 8e-6, CONNECTIONS_MOST, rates->worker * 8e-6,
                  connections_needed(rates->connection, rates->worker));
    if (connections_are_limited(rates->worker, rates->node))
        text_addf(report, "one worker sends %.0f Mbit/s, but the workers of a node together send %.0f Mbit/s\n",
                  rates->worker * 8e-6, rates->node * 8e-6);
}
