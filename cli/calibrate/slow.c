/* slow.c - turns the times of pairs into speeds, and judged links into a platform's slow nodes and pairs. */
#include <math.h>

#include "cli/calibrate/calibrate.h"

constexpr int NAMED_MOST = 16;

void slow_add_times(struct host_link *link, size_t bytes, struct pair_times times)
{
    if (link->state == LINK_WORKS) {
        times.round_trip_s = fmin(times.round_trip_s, 2 * link->speed.latency);
        times.vector_s = fmin(times.vector_s, link->vector_s);
    }
    const double transfer_s = times.vector_s - times.round_trip_s;
    /* A large message waits for a clear-to-send, which can add one round trip. A second one allows for noise. */
    const bool hidden = transfer_s <= 2 * times.round_trip_s;
    link->state = LINK_WORKS;
    link->vector_s = times.vector_s;
    link->speed.latency = times.round_trip_s / 2;
    link->speed.bandwidth = (double)bytes / (hidden ? times.vector_s : transfer_s);
    link->speed.at_least = hidden;
}

/* Only what makes the link slow is kept. The other figure differs from the usual one by noise. */
static struct link own_link(const struct links *links, struct link_speed speed, struct link_speed usual,
                            double usual_latency_s)
{
    return (struct link){links_is_late(links, speed, usual) ? round(speed.latency * 1e7) / 1e7 : usual_latency_s,
                         links_is_narrow(links, speed, usual) ? 1e-3 / ceil(speed.bandwidth / 1e3) : 0};
}

static void add_speed(struct link_speed speed, struct text *report)
{
    if (speed.at_least)
        text_add(report, "at least ");
    text_add_fixed(report, speed.bandwidth * 8e-6, 1);
    text_add(report, " Mbit/s, latency ");
    text_add_fixed(report, speed.latency * 1e6, 1);
    text_add(report, " us\n");
}

/* The slow links are the usual ones if they are the majority, as between sites. */
static void describe_usual(const struct links *links, struct text *report)
{
    struct link_speed best = {.latency = INFINITY};
    for (const struct link_host *host = links->host; host < links->host + links->hosts; host++)
        best = links_best(best, host->best);
    text_addf(report, "the median pair of the %d nodes has ", links->hosts);
    add_speed(links->usual, report);
    if (links_is_late(links, links->usual, best) || links_is_narrow(links, links->usual, best)) {
        text_add(report, "most pairs are slower than the best, so describe fast nodes or sites by hand; the best has ");
        add_speed(best, report);
    } else if (links->slow == 0) {
        text_add(report, "no node or pair is slow\n");
    }
}

enum status slow_describe(const struct links *links, host_name *names, struct platform *platform, struct text *report)
{
    struct unequal *unequal = &platform->unequal;
    int named = 0, lost = 0;
    describe_usual(links, report);
    for (int a = 0; a < links->hosts; a++) {
        if (!links->host[a].slow || a >= OWN_NODES_MOST)
            continue;
        text_addf(report, "slow node %d (%s): ", a, names[a]);
        add_speed(links->host[a].best, report);
        unequal->node[a] = own_link(links, links->host[a].best, links->usual_best, 0);
        unequal->nodes = a + 1;
        if (unequal->node[a].seconds_per_byte > 0)
            platform->inter.seconds_per_byte = 1 / fmax(links->usual.bandwidth, links->host[a].best.bandwidth);
    }
    for (int a = 0; a < links->hosts; a++)
        for (int b = a + 1; b < links->hosts; b++) {
            const struct host_link *link = links_between(links, a, b);
            if (!link->slow)
                continue;
            unequal->pairs_of_nodes = true;
            lost += unequal_add_pair(unequal, a, b, own_link(links, link->speed, links->usual, -1)) < 0;
            if (named++ >= NAMED_MOST)
                continue;
            text_addf(report, "slow pair %d and %d (%s, %s): ", a, b, names[a], names[b]);
            add_speed(link->speed, report);
        }
    if (lost > 0)
        text_addf(report, "a platform has no room for %d of the slow pairs: describe their sites by hand\n", lost);
    return text_check(report);
}
