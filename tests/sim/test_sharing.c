/* test_sharing.c - the model of buckets in flight against the event engine, which follows all their messages together. */
#include <stdcountof.h>

#include "base/rng.h"
#include "sim/network.h"
#include "tests/sim/support.h"

enum { TRIAL_BUCKETS = 16, WORKERS_MOST = 20, SEGMENT = 256 << 10, TRIALS = 40 };

/* The buckets of one step. */
struct trial {
    const char *spec;
    struct platform platform;
    int workers;
    size_t buckets, count[TRIAL_BUCKETS];
    double ready_s[TRIAL_BUCKETS][WORKERS_MOST];
    bool is_limited; /* as with forward overlap */
};

static struct method_plan *plan_of(const struct trial *trial, struct act *exchange)
{
    struct spec spec;
    struct layout layout;
    struct method_plan *plan;
    struct script script;
    EXPECT_OK(spec_parse(trial->spec, &spec));
    EXPECT_OK(platform_layout(&trial->platform, trial->workers, &layout));
    cr_assert_eq(plan_create(&spec, &layout, 1, &plan), STATUS_OK, "%s", status_message());
    EXPECT_OK(plan_script(plan, 0, (struct plan_step){.rate = 1}, &script));
    for (int i = 0; i < script.acts; i++)
        if (script.act[i].kind == ACT_EXCHANGE)
            *exchange = script.act[i];
    layout_release(&layout);
    spec_release(&spec);
    return plan;
}

static struct sim_request request_of(const struct trial *trial)
{
    return (struct sim_request){.platform = &trial->platform, .segment = SEGMENT, .overlap_reduction = true};
}

static double modelled_s(const struct trial *trial, bool in_turn)
{
    const struct sim_request request = request_of(trial);
    struct act_task task = {};
    struct method_plan *plan = plan_of(trial, &task.act);
    struct region region = {};
    struct network network;
    double forecast_s[WORKERS_MOST], clock_s[WORKERS_MOST] = {}, end_s = 0;
    EXPECT_OK(network_init(&network, &request, plan, &region));
    network.in_turn = in_turn;
    network.outcomes.limits_in_flight = trial->is_limited;
    for (size_t b = 0; b < trial->buckets; b++)
        EXPECT_OK(network_add(&network, &task, trial->count[b], trial->ready_s[b], 0));
    EXPECT_OK(network_wait(&network, 1, clock_s));
    EXPECT_OK(network_forecast(&network, forecast_s));
    EXPECT_OK(network_wait(&network, trial->buckets, clock_s));
    for (int r = 0; r < trial->workers; r++) {
        cr_expect(same_bits(forecast_s[r], clock_s[r]));
        end_s = fmax(end_s, clock_s[r]);
    }
    network_release(&network);
    region_release(&region);
    plan_destroy(plan);
    return end_s;
}

static double exact_s(const struct trial *trial)
{
    struct sim_request request = request_of(trial);
    struct act act;
    struct method_plan *plan = plan_of(trial, &act);
    struct sim_call call[TRIAL_BUCKETS] = {};
    struct sim_result total;
    request.layout = &plan->layout;
    for (size_t b = 0; b < trial->buckets; b++) {
        call[b] = (struct sim_call){.count = trial->count[b], .start_s = trial->ready_s[b]};
        EXPECT_OK(plan_shape(plan, &act, call[b].count, &call[b].shape));
        if (trial->is_limited)
            EXPECT_OK(overlap_in_flight(call[b].shape, &plan->layout, nullptr, call[b].count, &call[b].in_flight));
    }
    EXPECT_OK(sim_schedules(&request, call, trial->buckets, &total));
    for (size_t b = 0; b < trial->buckets; b++)
        shape_destroy(call[b].shape);
    plan_destroy(plan);
    return total.time_s;
}

struct dice {
    uint64_t seed, draws;
};

static int whole(struct dice *dice, int least, int most)
{
    return least + (int)rng_below(dice->seed, dice->draws++, (uint64_t)(most - least) + 1);
}

/* Uniform in the logarithm. */
static double between(struct dice *dice, double least, double most)
{
    return least * pow(most / least, whole(dice, 0, 1000) / 1000.0);
}

/* The buckets come faster than the network can take them, so they overlap. */
static struct trial draw(const char *spec, uint64_t seed)
{
    struct dice dice = {.seed = seed};
    struct trial trial = {.spec = spec, .platform = {.intra.latency_s = 2e-6, .inter.seconds_per_byte = 1e-9}};
    struct platform *platform = &trial.platform;
    platform->node_workers = whole(&dice, 1, 4);
    platform->intra.seconds_per_byte = between(&dice, 0.05e-9, 1e-9);
    platform->inter.latency_s = between(&dice, 1e-5, 3e-3);
    platform->reduce_s_per_byte = between(&dice, 0.01e-9, 0.25e-9);
    if (whole(&dice, 0, 3) == 0)
        platform->send_overhead_s = platform->receive_overhead_s = 7e-6;
    if (whole(&dice, 0, 4) == 0)
        platform->limits = (struct limits){.connection_s_per_byte = 4e-9, .connections = whole(&dice, 1, 4)};
    trial.workers = platform->node_workers * whole(&dice, 2, 5);
    trial.is_limited = whole(&dice, 0, 2) == 0;
    trial.buckets = (size_t)between(&dice, 3, 16);
    const double floats = between(&dice, 2e5, 3e6);
    const double gap_s = floats * 4e-9 * between(&dice, 0.1, 1);
    const double straggler = whole(&dice, 0, 3) == 0 ? 1.3 : 1;
    for (size_t b = 0; b < trial.buckets; b++) {
        trial.count[b] = (size_t)(floats * between(&dice, 0.5, 1));
        for (int r = 0; r < trial.workers; r++)
            trial.ready_s[b][r] = (double)b * gap_s * (r == 1 ? straggler : 1);
    }
    return trial;
}

/* Limited connections, or links within a node that are nearly as slow as the network, are a second bottleneck. The time
 * then depends on the exact order of the messages. */
static double tolerance_of(const struct platform *platform)
{
    const bool has_slow_nodes =
        platform->node_workers > 1 && 3 * platform->intra.seconds_per_byte > platform->inter.seconds_per_byte;
    return has_slow_nodes || limits_any(&platform->limits) ? 0.35 : 0.15;
}

Test(sharing, agrees_with_the_event_engine)
{
    static const struct {
        const char *spec;
        double mean;
    } bounds[] = {
        {"ring", 0.01},         {"rhd", 0.05},
        {"hierarchical", 0.05}, {"double-binary-tree", 0.03},
        {"gossip", 0.03},       {"gossip:graph=[ring:over=workers]", 0.02},
    };
    for (size_t i = 0; i < countof(bounds); i++) {
        const char *spec = bounds[i].spec;
        double mean = 0, mean_in_turn = 0;
        for (uint64_t seed = 1; seed <= TRIALS; seed++) {
            const struct trial trial = draw(spec, seed);
            const double wanted_s = exact_s(&trial);
            const double error = fabs(modelled_s(&trial, false) / wanted_s - 1);
            cr_expect_leq(error, tolerance_of(&trial.platform), "%s, seed %d: %g", spec, (int)seed, error);
            mean += error / TRIALS;
            mean_in_turn += fabs(modelled_s(&trial, true) / wanted_s - 1) / TRIALS;
        }
        cr_expect_leq(mean, bounds[i].mean, "%s: %g", spec, mean);
        cr_expect_lt(3 * mean, mean_in_turn, "%s: %g against %g in turn", spec, mean, mean_in_turn);
    }
}

/* A ring of 5 has 8 rounds. */
Test(sharing, latencies_overlap_up_to_the_limit)
{
    struct trial trial = {.spec = "ring",
                          .platform = {.node_workers = 1, .inter.latency_s = 1},
                          .workers = 5,
                          .buckets = 3,
                          .count = {50, 50, 50}};
    expect_relative(8, exact_s(&trial), 1e-9, "the event engine");
    expect_relative(8, modelled_s(&trial, false), 1e-9, "the model");
    trial.is_limited = true;
    expect_relative(3 * 8, exact_s(&trial), 1e-9, "the event engine, one at a time");
    expect_relative(3 * 8, modelled_s(&trial, false), 1e-9, "the model, one at a time");
}

static double first_bucket_s(const struct trial *trial)
{
    const struct sim_request request = request_of(trial);
    struct act_task task = {};
    struct method_plan *plan = plan_of(trial, &task.act);
    struct region region = {};
    struct network network;
    double clock_s[WORKERS_MOST] = {};
    EXPECT_OK(network_init(&network, &request, plan, &region));
    network.outcomes.limits_in_flight = trial->is_limited;
    for (size_t b = 0; b < trial->buckets; b++)
        EXPECT_OK(network_add(&network, &task, trial->count[b], trial->ready_s[b], 0));
    EXPECT_OK(network_wait(&network, 1, clock_s));
    network_release(&network);
    region_release(&region);
    plan_destroy(plan);
    return clock_s[0];
}

/* Each of 5 nodes sends 8/5 vectors. With equal shares, the first bucket would take nearly twice as long as that. */
Test(sharing, with_forward_overlap_the_older_bucket_goes_first)
{
    const struct trial trial = {
        .spec = "hierarchical",
        .platform = {.node_workers = 2, .intra.seconds_per_byte = 1e-11, .inter.seconds_per_byte = 1e-9},
        .workers = 10,
        .buckets = 2,
        .count = {1000000, 1000000},
        .is_limited = true};
    const double link_s = 1.6 * 4e6 * 1e-9;
    expect_relative(link_s, first_bucket_s(&trial), 0.2, "the older bucket");
    expect_relative(2 * link_s, modelled_s(&trial, false), 0.02, "both");
}

/* In a hierarchy of N nodes, each node sends 2 (N - 1) / N vectors. */
Test(sharing, no_interface_exceeds_its_bandwidth)
{
    for (uint64_t seed = 1; seed <= TRIALS; seed++) {
        const struct trial trial = draw("hierarchical", seed);
        const double nodes = (double)trial.workers / trial.platform.node_workers;
        double bytes = 0;
        for (size_t b = 0; b < trial.buckets; b++)
            bytes += 2 * (nodes - 1) / nodes * (double)trial.count[b] * sizeof(float);
        const double least_s = bytes * trial.platform.inter.seconds_per_byte * (1 - 1e-5); /* chunks are whole floats */
        cr_expect_geq(modelled_s(&trial, false), least_s + trial.platform.inter.latency_s, "seed %d", (int)seed);
    }
}
