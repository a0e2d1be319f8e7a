/* auto_costs.c - see auto_costs.h. */
#include "algos/algorithms/auto_costs.h"

#include <math.h>
#include <stdlib.h>

constexpr double NETWORK_LATENCY_US = 25.0; /* Without options, the network is at best 25 Gbit/s Ethernet. */
constexpr double NETWORK_GB_PER_S = 3.0;
constexpr double SLOW_GB_PER_S = 0.00125;
/* Even on the slow network, the links within a site are so much faster than those between sites. */
constexpr int SITE_FACTOR = 10;

bool auto_shares_interfaces(const struct shape_request *request)
{
    const struct layout *layout = request->layout;
    return layout->nodes > 1 && layout->workers > layout->nodes;
}

/* The canonical spelling omits a default, so a given default must count as none. */
static bool is_default(const struct option_values *options, const char *key)
{
    return option_real(options, key) == strtod(option_find(options->table, key)->default_text, nullptr);
}

bool auto_has_default_node(const struct shape_request *request)
{
    const struct option_values *options = request->options;
    return is_default(options, "latency") && is_default(options, "bandwidth") && is_default(options, "reduce") &&
           is_default(options, "overhead");
}

static bool guesses_interfaces(const struct shape_request *request)
{
    const struct option_values *options = request->options;
    return request->layout->nodes > 1 && !option_given(options, "inter-bandwidth") && is_default(options, "bandwidth");
}

static bool guesses_sites(const struct shape_request *request)
{
    return request->layout->sites > 0 && is_default(request->options, "far-bandwidth");
}

bool auto_guesses_bandwidth(const struct shape_request *request)
{
    return guesses_interfaces(request) || guesses_sites(request);
}

static struct cost_model link_of(double latency_us, double gb_per_s)
{
    return (struct cost_model){.latency_s = latency_us * 1e-6, .seconds_per_byte = 1e-9 / gb_per_s};
}

static double far_gb_per_s(const struct shape_request *request, enum auto_network network)
{
    const bool is_slow = guesses_sites(request) && network == AUTO_SLOW;
    return is_slow ? SLOW_GB_PER_S : option_real(request->options, "far-bandwidth");
}

static struct cost_model interface_of(const struct shape_request *request, enum auto_network network)
{
    const struct option_values *options = request->options;
    const bool guesses = guesses_interfaces(request), has_sites = request->layout->sites > 0;
    const bool is_ethernet = auto_shares_interfaces(request) && !(guesses && network == AUTO_FAST);
    const bool is_distant = guesses && (network == AUTO_DISTANT || network == AUTO_SLOW);
    double latency_us = option_real(options, "latency"), gb_per_s = option_real(options, "bandwidth");
    if (is_ethernet || is_distant)
        latency_us = fmax(latency_us, NETWORK_LATENCY_US);
    if (is_ethernet)
        gb_per_s = fmin(gb_per_s, NETWORK_GB_PER_S);
    if (guesses && network == AUTO_SLOW)
        gb_per_s = fmin(gb_per_s, has_sites ? SITE_FACTOR * far_gb_per_s(request, network) : SLOW_GB_PER_S);
    if (option_given(options, "inter-latency"))
        latency_us = option_real(options, "inter-latency");
    if (option_given(options, "inter-bandwidth"))
        gb_per_s = option_real(options, "inter-bandwidth");
    return link_of(latency_us, gb_per_s);
}

struct cluster_costs auto_costs(const struct shape_request *request, enum auto_network network)
{
    const struct option_values *options = request->options;
    struct cluster_costs costs = {.worker = link_of(option_real(options, "latency"), option_real(options, "bandwidth")),
                                  .interface = interface_of(request, network),
                                  .far = link_of(option_real(options, "far-latency"), far_gb_per_s(request, network)),
                                  .overhead_us = option_real(options, "overhead")};
    costs.worker.reduce_s_per_byte = option_real(options, "reduce") * 1e-9;
    return costs;
}
