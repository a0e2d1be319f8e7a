/* scenario.c - see scenario.h. */
#include "tests/comm/bad_networks/scenario.h"

#include <math.h>
#include <stdcountof.h>
#include <stdio.h>

struct scenario scenario;

bool scenario_is_majority(site_set sites)
{
    return 2 * set_size(sites) + set_has(sites, scenario.primary) > scenario.sites;
}

struct set_text set_text(site_set sites)
{
    struct set_text name = {"{}"};
    for (char *at = name.text + 1; sites != 0; sites &= sites - 1) {
        *at++ = (char)('0' + set_lowest(sites));
        *at++ = set_size(sites) > 1 ? ',' : '}';
    }
    return name;
}

float scenario_increment(int site, uint64_t step)
{
    return 1 + (float)((3 * step + 5 * (uint64_t)site) % 8) / 8;
}

static void draw_method(void)
{
    enum { LOCAL, DILOCO, DILOCO_KEEP, GOSSIP, QUORUM, SMALL_QUORUM, PAIRS };
    static const int methods[] = {LOCAL,  LOCAL,  DILOCO, DILOCO,       DILOCO, DILOCO_KEEP,
                                  GOSSIP, QUORUM, QUORUM, SMALL_QUORUM, PAIRS};
    static const char *const options[] = {[DILOCO] = "", [DILOCO_KEEP] = ",keep=0.5", [QUORUM] = ",inner=quorum"};
    const int method = methods[draw_below(countof(methods))];
    const int period = method == GOSSIP || method == PAIRS ? 1 : 1 + draw_below(3);
    char small_quorum[48];
    (void)snprintf(small_quorum, sizeof small_quorum, ",inner=[quorum:count=%d,grace=0]", scenario.sites / 2 + 1);
    if (method == GOSSIP || method == PAIRS)
        (void)snprintf(scenario.method, sizeof scenario.method, "%s", method == GOSSIP ? "gossip" : "ad-psgd");
    else if (method == LOCAL)
        (void)snprintf(scenario.method, sizeof scenario.method, "local:period=%d", period);
    else
        (void)snprintf(scenario.method, sizeof scenario.method, "diloco:period=%d,rate=%g,momentum=%g%s", period,
                       OUTER_RATE, OUTER_MOMENTUM, method == SMALL_QUORUM ? small_quorum : options[method]);
    scenario.period = (uint64_t)period;
    scenario.is_synchronous = method <= GOSSIP;
    scenario.wire = draw_chance(0.1) ? "f16" : nullptr;
    if (scenario.wire == nullptr && method <= DILOCO)
        scenario.equations = method == LOCAL ? EQUATIONS_LOCAL : EQUATIONS_DILOCO;
}

static void draw_links(void)
{
    const bool is_slow = draw_chance(scenario.plot == PLOT_NO_FAULT ? 0.6 : scenario.plot == PLOT_CHAOS ? 0.03 : 0);
    scenario.latency_s = draw_between(1e-4, 0.1);
    scenario.copy_s = is_slow ? scenario.deadline * draw_between(0.5, 3) : 0;
    for (int from = 0; from < scenario.sites; from++) {
        for (int to = 0; to < scenario.sites; to++) {
            struct link *link = &network.link[from][to];
            link->latency_s = scenario.latency_s * draw_between(0.1, 1);
            link->seconds_per_byte = draw_chance(0.5) ? scenario.copy_s / (PARAMETERS_COUNT * sizeof(float)) : 0;
        }
    }
}

static int draw_rounds(void)
{
    if (scenario.copy_s > 0)
        return 1 + draw_below(3);
    if (scenario.plot == PLOT_DEFECT || draw_chance(0.03)) /* The log forgets old records only in long jobs. */
        return 60 + draw_below(60);
    return (scenario.plot == PLOT_CHAOS ? 1 : 6) + draw_below(20);
}

static void draw_speeds(void)
{
    const int rounds = draw_rounds();
    const double round_s = draw_between(scenario.plot == PLOT_DEFECT ? 1 : 0.1, 2);
    const double slow_share = scenario.is_synchronous ? 0.2 : 0.5; /* Only otherwise do the sites' steps drift apart. */
    scenario.steps = (uint64_t)rounds * scenario.period - (uint64_t)draw_below((int)scenario.period);
    for (int site = 0; site < scenario.sites; site++) {
        const double own_s = round_s * draw_between(1, draw_chance(slow_share) ? 5 : 1.2);
        scenario.step_s[site] = own_s / (double)scenario.period;
        scenario.round_s = fmax(scenario.round_s, own_s);
    }
    scenario.patience = scenario.round_s + scenario.deadline;
    scenario.calm_s =
        scenario.plot == PLOT_CHAOS ? (fmin(rounds * round_s, 20) + scenario.deadline) * draw_between(0.5, 6) : 0;
}

static void draw_healthy(void)
{
    scenario.healthy = set_of_all(scenario.sites);
    do
        scenario.victim = draw_below(scenario.sites);
    while (!scenario_is_majority(scenario.healthy & ~set_of(scenario.victim)));
    scenario.victims_step = 2 * scenario.period;
    if (scenario.plot >= PLOT_KILL)
        scenario.healthy &= ~set_of(scenario.victim);
    for (int tries = scenario.plot == PLOT_CHAOS ? draw_below(5) : 0; tries > 0; tries--) {
        const site_set fewer = scenario.healthy & ~set_of(draw_below(scenario.sites));
        if (scenario_is_majority(fewer))
            scenario.healthy = fewer;
    }
}

void scenario_draw(void)
{
    static const int sizes[] = {2, 2, 3, 3, 3, 3, 4, 4, 5, 5, 6, 7};
    static const double deadlines[] = {3, 3, 6, 6, 6, 6, 6, 6, 10, 30};
    static const char *const plots[] = {"chaos", "no fault", "an explosion", "a kill", "a black hole", "a defect"};
    scenario.plot = draw_chance(0.88) ? PLOT_CHAOS : PLOT_NO_FAULT + (unsigned)draw_below(5);
    scenario.sites = sizes[draw_below(countof(sizes))];
    scenario.primary = draw_below(scenario.sites);
    scenario.deadline = deadlines[draw_below(countof(deadlines))];
    scenario.statistics = draw_chance(0.7) ? STATISTICS_MOST : 0;
    scenario.has_names = scenario.plot == PLOT_KILL || draw_chance(0.2);
    scenario.knows_all_peers = draw_chance(0.7);
    scenario.starts_equal = draw_chance(0.5);
    draw_method();
    draw_links();
    draw_speeds();
    draw_healthy();
    scenario.hub = set_lowest(scenario.healthy);
    note("%s: %d sites with the primary %d make %d steps of %s in %s", plots[scenario.plot], scenario.sites,
         scenario.primary, (int)scenario.steps, scenario.method, scenario.wire != nullptr ? scenario.wire : "f32");
    note("deadline %g s, round %.3g s, latency %.3g s, copy %.3g s", scenario.deadline, scenario.round_s,
         scenario.latency_s, scenario.copy_s);
}
