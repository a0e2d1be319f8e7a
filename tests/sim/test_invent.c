/* test_invent.c - the bound against closed forms and against every schedule, and the search against both. */
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "algos/verify/verify.h"
#include "base/rng.h"
#include "sim/invent/invent.h"
#include "support.h"

constexpr size_t MIB = (size_t)1 << 20;
#define BUNDLED CHORALE_SOURCE_DIR "/experiments/platforms/"
#define HEAD "platform p\nnode workers=1\nlink intra latency=1us bandwidth=4GB/s\nreduce cost=0ns/B\n"
#define INTER HEAD "link inter latency=10us bandwidth=1GB/s\n"
#define ETHERNET_25G                                                                                                   \
    "platform p\nnode workers=1\nlink intra latency=2us bandwidth=5GB/s\nlink inter latency=25us bandwidth=2.94GB/s\n" \
    "reduce cost=0.25ns/B\n"

TestSuite(invent, .timeout = 1800);

static struct platform platform;
static struct layout layout;

static struct invent_request request_of(const char *nodes, size_t bytes)
{
    layout_release(&layout);
    EXPECT_OK(layout_parse(nodes, 0, &layout));
    EXPECT_OK(platform_place(&platform, &layout));
    return (struct invent_request){
        .network = {.platform = &platform, .layout = &layout, .segment = MIB / 4, .overlap_reduction = true},
        .count = bytes / 4,
        .tunes_segment = true,
        .path = "invented"};
}

static void expect_bound(const char *text, const char *nodes, double seconds, const char *link)
{
    struct bound bound;
    cr_assert_eq(platform_parse(text, "text", &platform), STATUS_OK, "%s", status_message());
    const struct invent_request request = request_of(nodes, 1000000);
    EXPECT_OK(sim_bound(&request.network, request.count, 4, &bound));
    expect_relative(seconds, bound.time_s, 1e-8, link);
    cr_expect_str_eq(bound.link, link);
}

Test(invent, bound_has_the_closed_forms_for_a_megabyte)
{
    expect_bound(INTER, "1x1", 0, "nothing");
    expect_bound(INTER, "5x1", 10e-6 + 1.6e-3, "the interfaces of all nodes");
    expect_bound(INTER, "4096x1", 10e-6 + 2e-3 * 4095 / 4096, "the interfaces of all nodes");
    expect_bound(INTER, "1x5", 1e-6 + 0.4e-3, "the links within nodes");
    expect_bound(INTER "link inter node=3 bandwidth=0.25GB/s\n", "5x1", 10e-6 + 4e-3, "the interface of node 3");
    expect_bound(INTER "link far nodes=2 latency=1ms bandwidth=0.1GB/s\n", "7x1", 1e-3 + 15e-3,
                 "the far links of all sites");
    expect_bound(INTER "link pair 0 2 bandwidth=0.1GB/s\nlink pair 1 2 bandwidth=0.15GB/s\n", "3x1", 10e-6 + 4e-3,
                 "the pair links of node 2");
    /* Four thin pairs join two groups. */
    expect_bound(INTER "site a nodes=1\nsite b nodes=1\nsite c nodes=1\nsite d nodes=1\nlink far latency=1ms\n"
                       "link pair a c bandwidth=0.01GB/s\nlink pair a d bandwidth=0.01GB/s\n"
                       "link pair b c bandwidth=0.01GB/s\nlink pair b d bandwidth=0.02GB/s\n",
                 "4x1", 1e-3 + 20e-3, "the links between the sites {a, b} and {c, d}");
    expect_bound(INTER "site a nodes=2\nsite b nodes=1\nlink far latency=1ms\nlink inter node=2 bandwidth=0.25GB/s\n",
                 "3x1", 1e-3 + 4e-3, "the interface of node 2");
    /* The way from node 0 to node 2 is shorter through node 1. */
    expect_bound(INTER "link pair 0 1 latency=20ms\nlink pair 1 2 latency=30ms\nlink pair 0 2 latency=90ms\n"
                       "link inter node=2 bandwidth=0.5GB/s\n",
                 "3x1", 50e-3 + 2e-3, "the interface of node 2");
    expect_bound("platform p\nnode workers=1\nlink intra latency=0us bandwidth=infGB/s\n"
                 "link inter latency=0us bandwidth=infGB/s\nreduce cost=1ns/B\n",
                 "5x1", 0.8e-3, "the processors of all workers");
}

/* Search, prove, and return the time as a multiple of the bound. */
static double search(const struct invent_request *request, struct invention *invention, const struct finalist **chosen)
{
    cr_assert_eq(invent_search(request, invention), STATUS_OK, "%s", status_message());
    cr_assert_eq(invent_choose(request, invention, chosen), STATUS_OK, "%s", status_message());
    return (*chosen)->time_s / invention->bound.time_s;
}

static void expect_near_bound(enum status read, const char *nodes, size_t bytes, double bound_s, double most)
{
    struct invention invention;
    const struct finalist *chosen = nullptr;
    struct invent_request request = request_of(nodes, bytes);
    cr_assert_eq(read, STATUS_OK, "%s", status_message());
    platform.send_overhead_s = platform.receive_overhead_s = 1e-6;
    request.tunes_segment = false;
    const double ratio = search(&request, &invention, &chosen);
    expect_relative(bound_s, invention.bound.time_s, 0.005, "the bound");
    cr_expect(ratio >= 1 && ratio <= most && chosen->shape != nullptr, "%s: %s takes %.3f of the bound", nodes,
              chosen->spec, ratio);
    cr_expect_lt(chosen->file.length, 5 * MIB);
    invention_release(&invention);
}

Test(invent, comes_within_10_percent_of_the_bound_with_a_slow_node)
{
    expect_near_bound(platform_read(BUNDLED "slow-node.txt", &platform), "16x1", 32 * MIB, 32 * MIB / 0.59e9, 1.10);
}

Test(invent, comes_within_10_percent_of_the_bound_on_unequal_nodes)
{
    expect_near_bound(platform_read(BUNDLED "ethernet-25g.txt", &platform), "8+4+2+2", 32 * MIB, 48 * MIB / 2.94e9,
                      1.10);
}

Test(invent, comes_within_15_percent_of_the_bound_with_mixed_adapters)
{
    const enum status read =
        platform_parse(ETHERNET_25G "link inter node=8..11 bandwidth=1.177GB/s\n", "text", &platform);
    expect_near_bound(read, "12x1", 32 * MIB, 32 * MIB / 1.177e9, 1.15);
}

Test(invent, takes_at_most_1_8_times_the_bound_between_regions)
{
    expect_near_bound(platform_read(BUNDLED "aws-regions.txt", &platform), "10x1", 512 * MIB, 1.58, 1.8);
}

Test(invent, claims_no_gain_that_a_cost_per_message_reverses)
{
    struct invention invention;
    const struct finalist *chosen = nullptr;
    EXPECT_OK(platform_read(BUNDLED "dgx-a100.txt", &platform));
    const struct invent_request request = request_of("4x8", 4 * MIB);
    (void)search(&request, &invention, &chosen);
    cr_expect_null(chosen->shape, "%s", chosen->shape);
    invention_release(&invention);
}

Test(invent, measured_times_overrule_simulated_ones)
{
    struct invention invention;
    const struct finalist *chosen = nullptr;
    EXPECT_OK(platform_parse(INTER "link inter node=1..2 bandwidth=0.5GB/s\n", "text", &platform));
    const struct invent_request request = request_of("9x1", 2 * MIB);
    (void)search(&request, &invention, &chosen);
    cr_assert_geq(invention.finalists, invention.known + 2);
    for (int fastest = 0; fastest < invention.finalists; fastest++)
        for (int clear = 0; clear < 2; clear++) {
            for (int i = 0; i < invention.finalists; i++)
                invention.finalist[i].measured_s = i != fastest ? 1 : clear ? 0.9 : 0.95;
            EXPECT_OK(invent_choose(&request, &invention, &chosen));
            cr_expect_eq(chosen - invention.finalist, clear || fastest < invention.known ? fastest : 0);
        }
    invention_release(&invention);
}

Test(invent, a_fitted_fanout_cost_keeps_no_trees_from_being_measured)
{
    EXPECT_OK(platform_parse(INTER "link inter node=3 bandwidth=0.5GB/s\nfanout cost=2ns/B\n", "text", &platform));
    struct invent_request request = request_of("5x1", MIB);
    for (int measures = 0; measures < 2; measures++) {
        struct invention invention;
        request.measures = measures;
        EXPECT_OK(invent_search(&request, &invention));
        cr_expect_eq(invention.finalists > invention.known, request.measures);
        cr_expect(measures || strstr(invention.why_no_trees, "under a launcher") != nullptr);
        cr_expect(!measures || invention.finalist[invention.known].time_s > 3e-9 * MIB, "the time includes the cost");
        invention_release(&invention);
    }
}

/* ---- random platforms ---- */

static uint64_t seed, draws;

static int below(int bound)
{
    return (int)rng_below(seed, draws++, (uint64_t)bound);
}

/* Append a latency and a bandwidth. Some are 0 and infinite, and some latencies are those of a continent. */
static void add_link(struct text *text, bool finite)
{
    text_addf(text, " latency=%dus", below(5) == 0 ? 0 : (1 + below(50)) * (below(6) == 0 ? 1000 : 1));
    if (!finite && below(10) == 0)
        text_add(text, " bandwidth=infGB/s\n");
    else
        text_addf(text, " bandwidth=%dMB/s\n", (100 + below(100)) << below(7));
}

static void add_unequal(struct text *text, int nodes)
{
    const int sites = below(2) * (2 + below(3)), ends = sites > 0 && below(2) ? sites : nodes;
    const char *prefix = ends == nodes ? "" : "s";
    for (int s = 0; s < sites; s++) {
        text_addf(text, "site s%d nodes=%d", s, 1 + below(3));
        text_addf(text, below(2) ? " bandwidth=%dMB/s\n" : "\n", 100 + below(2000));
    }
    if (sites > 0) {
        text_add(text, "link far");
        add_link(text, false);
    }
    for (int node = 0; node < nodes; node++)
        if (below(3) == 0) {
            text_addf(text, "link inter node=%d", node);
            add_link(text, true);
        }
    for (int pair = 0, share = below(4); pair < ends * ends; pair++)
        if (pair / ends != pair % ends && below(3) < share) {
            text_addf(text, "link pair %s%d %s%d", prefix, pair / ends, prefix, pair % ends);
            add_link(text, true);
        }
}

static void random_platform(struct text *text, struct text *nodes)
{
    static const char *const extras[] = {"sharing fair\n",
                                         "messages whole\n",
                                         "fanout cost=0.3ns/B\n",
                                         "encode cost=0.2ns/B\n",
                                         "piece inter until=64KiB cost=0.01ns/B\n",
                                         "piece intra until=4KiB cost=3ns/B\n",
                                         "beyond cache=3MB reduce=0.6ns/B stage=0.1ns/B\n"};
    int count = 0;
    for (int left = below(20) == 0 ? 11 : 1 + below(8), most = 1 + below(2) * below(5); left > 0; count++) {
        const int size = 1 + below(left < most ? left : most);
        text_addf(nodes, "%s%d", count > 0 ? "+" : "", size);
        left -= size;
    }
    text_add(text, "platform random\nnode workers=1\nlink intra");
    add_link(text, false);
    text_add(text, "link inter");
    add_link(text, false);
    text_addf(text, "reduce cost=0.%02dns/B\n%s", below(30), below(5) > 0 ? "overhead send=1us receive=1us\n" : "");
    for (size_t i = 0; i < countof(extras); i++)
        text_add(text, below(6) == 0 ? extras[i] : "");
    if (below(3) > 0) {
        add_unequal(text, count);
    } else if (below(2)) {
        text_addf(text, "link far nodes=%d", 1 + below(3));
        add_link(text, false);
    }
}

/* Expect that a shape does not beat the bound, with a random wire format, element size and way of sending. */
static void expect_above_bound(const struct invent_request *request, const struct shape *shape, const char *what)
{
    static const char *const wires[] = {"f32", "f32", "f16", "int8", "sign", "top-k:ratio=0.03"};
    struct sim_request network = request->network;
    struct wire_format wire;
    struct sim_result result;
    struct bound bound;
    EXPECT_OK(wire_format_parse(wires[below(6)], &wire));
    network.wire = wire_format_check(&wire, DTYPE_F32, REDUCE_SUM, shape) == STATUS_OK ? &wire : nullptr;
    network.segment = (size_t)below(2) * MIB;
    network.overlap_reduction = below(4) > 0;
    network.out_of_place = below(2);
    const size_t size = wire_format_changes(network.wire, DTYPE_F32) ? 4 : (size_t)2 << below(3);
    EXPECT_OK(sim_time(&network, shape, request->count, size, &result));
    EXPECT_OK(sim_bound(&network, request->count, size, &bound));
    cr_expect_geq(result.time_s, bound.time_s, "%s beats %s: %s", shape->algorithm->name, bound.link, what);
    wire_format_release(&wire);
}

/* Return a spec's time, or infinity if it refuses the layout. */
static double checked_time(const struct invent_request *request, const struct finalist *one, const char *what)
{
    struct sim_request network = request->network;
    struct sim_result result = {.time_s = INFINITY};
    struct verify_result proof = {.ok = true};
    struct shape *shape = nullptr;
    struct spec spec;
    network.segment = one->segment;
    EXPECT_OK(finalist_spec(one, &spec));
    if (spec_shape(&spec, &layout, 0, request->count, &shape) == STATUS_OK) {
        EXPECT_OK(sim_time(&network, shape, request->count, 4, &result));
        expect_above_bound(request, shape, what);
        if (one->shape != nullptr)
            EXPECT_OK(verify_shape(shape, &proof));
    }
    cr_expect(proof.ok, "%s: %s", proof.reason, what);
    shape_destroy(shape);
    spec_release(&spec);
    return result.time_s;
}

/* Returns true if trees won. */
static bool try_platform(uint64_t number)
{
    static const char *const tuned[] = {"multi-ring:rings=4", "hierarchical:intra=all-pairs,inter=rhd"};
    struct text text = {}, nodes = {};
    struct invention invention;
    const struct finalist *chosen = nullptr;
    size_t count;
    const struct algorithm *const *all = catalogue_algorithms(&count);
    seed = number;
    draws = 0;
    random_platform(&text, &nodes);
    cr_assert_eq(platform_parse(text.data, "text", &platform), STATUS_OK, "%s\n%s", status_message(), text.data);
    const struct invent_request request =
        request_of(nodes.data, below(3) > 0 ? 32 * MIB : (size_t)below(1 << below(24)));
    text_addf(&text, "seed %llu, nodes %s, %zu elements", (unsigned long long)number, nodes.data, request.count);
    (void)search(&request, &invention, &chosen);
    cr_expect(same_bits(checked_time(&request, chosen, text.data), chosen->time_s), "%s", text.data);
    for (int i = 0; i < invention.finalists; i++)
        cr_expect_geq(invention.finalist[i].time_s, invention.bound.time_s, "%s", text.data);
    for (size_t i = 0; i < count + 2; i++) {
        struct finalist one = {.segment = (MIB / 16) << (2 * below(3))};
        if (i < count && !algorithm_in_all(all[i]))
            continue;
        (void)snprintf(one.spec, sizeof one.spec, "%s", i < count ? all[i]->name : tuned[i - count]);
        const double time_s = checked_time(&request, &one, text.data);
        const double best_s =
            one.segment == chosen->segment ? chosen->time_s : fmin(chosen->time_s, invention.tuned.time_s);
        cr_expect_geq(time_s, best_s, "%s with segments of %zu beats %s by %.4f: %s", one.spec, one.segment,
                      chosen->spec, best_s / time_s, text.data);
    }
    const bool invented = chosen->shape != nullptr;
    invention_release(&invention);
    text_release(&text);
    text_release(&nodes);
    return invented;
}

static void try_platforms(uint64_t first, uint64_t count)
{
    uint64_t invented = 0;
    for (uint64_t number = first; number < first + count; number++)
        invented += try_platform(number);
    printf("invent: trees won on %llu of %llu platforms\n", (unsigned long long)invented, (unsigned long long)count);
    cr_expect(invented > 0 && invented < count);
}

Test(invent, nothing_beats_the_bound_or_the_choice_on_random_platforms)
{
    try_platforms(1000, 12);
}

Test(invent, thousand_platforms_first_half)
{
    try_platforms(0, 500);
}

Test(invent, thousand_platforms_second_half)
{
    try_platforms(500, 500);
}
