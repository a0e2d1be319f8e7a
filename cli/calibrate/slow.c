/* slow.c - turns judged links into a platform's slow nodes and pairs. */
#include <math.h>

#include "cli/calibrate/calibrate.h"

enum { NAMED_MOST = 16 };

/* Only what makes the link slow is kept. The other figure differs from the usual one by noise. */
static struct link own_link(const struct links *links, struct link_speed speed, struct link_speed usual,
                            double usual_latency_s)
{
    return (struct link){links_is_late(links, speed, usual) ? round(speed.latency * 1e7) / 1e7 : usual_latency_s,
                         speed.bandwidth < links->slow_share * usual.bandwidth ? 1e-3 / ceil(speed.bandwidth / 1e3)
                                                                               : 0};
}

static void add_speed(struct link_speed speed, struct text *report)
{
    text_add_fixed(report, speed.bandwidth * 8e-6, 1);
    text_add(report, " Mbit/s, latency ");
    text_add_fixed(report, speed.latency * 1e6, 1);
    text_add(report, " us\n");
}

enum status slow_describe(const struct links *links, host_name *names, struct platform *platform, struct text *report)
{
    struct unequal *unequal = &platform->unequal;
    int named = 0, lost = 0;
    text_addf(report, "%d slow among %d nodes and their pairs; the median pair has ", links->slow, links->hosts);
    add_speed(links->usual, report);
    platform->inter.seconds_per_byte = 1 / links->usual.bandwidth;
    for (int a = 0; a < links->hosts; a++) {
        if (!links->host[a].slow || a >= OWN_NODES_MOST)
            continue;
        text_addf(report, "slow node %d (%s): ", a, names[a]);
        add_speed(links->host[a].best, report);
        unequal->node[a] = own_link(links, links->host[a].best, links->usual_best, 0);
        unequal->nodes = a + 1;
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
