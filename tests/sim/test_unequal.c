/* test_unequal.c - single nodes, sites and pairs, against times worked out by hand. */
#include <stdcountof.h>

#include "sim/platform/nccl_mpi.h"
#include "tests/sim/support.h"

/* A vector of 4000 bytes takes 4 us at 1 GB/s, and 4 ms at 1 MB/s. */
#define BASE                                                                                                           \
    "platform p\nnode workers=1\nlink intra latency=0us bandwidth=1GB/s\nlink inter latency=1us bandwidth=1GB/s\n"     \
    "reduce cost=0ns/B\n"
#define TWO_SITES BASE "site a nodes=2\nsite b nodes=2\n"

static struct platform platform;

/* The platform has been written and read again. */
static void load(const char *lines)
{
    struct text text = {};
    EXPECT_OK(platform_parse(lines, "lines", &platform));
    platform_text(&platform, &text);
    EXPECT_OK(platform_parse(text_string(&text), "text", &platform));
    text_release(&text);
}

static void expect_time(double wanted_s, const char *spec, int workers, const char *lines)
{
    load(lines);
    const struct sim_request request = {.platform = &platform, .overlap_reduction = true};
    expect_relative(wanted_s, time_of(&request, spec, workers, 1000), 1e-9, lines);
}

Test(unequal, the_slower_interface_sets_the_time)
{
    expect_time(1e-6 + 8e-6, "rd", 2, BASE "link inter node=1 bandwidth=0.5GB/s\n");
    expect_time(1e-6 + 4e-6, "rd", 2, BASE "link inter node=1 bandwidth=2GB/s\n");
    expect_time(1e-6 + 2e-6, "rd", 2, BASE "link inter bandwidth=2GB/s node=0..1\n");
    expect_time(1e-6 + 4e-6, "rd", 2, BASE "link inter node=2,5-7 bandwidth=1MB/s\n");
    expect_time(1e-3 + 4e-6, "rd", 2, BASE "link inter node=0 latency=1ms\n");
    load(BASE "link inter node=1 bandwidth=0.5GB/s\n");
    for (int overlaps = 0; overlaps < 2; overlaps++) {
        const struct sim_request request = {.platform = &platform, .segment = 1000, .overlap_reduction = overlaps};
        expect_relative(1e-6 + 8e-6, time_of(&request, "rd", 2, 1000), 1e-9, "in segments");
    }
}

/* The second message of a node waits 4 us for the interface, and not 4 ms for the first pair. */
Test(unequal, pairs_are_independent)
{
    expect_time(4e-6 + 1e-6 + 4e-3, "one-shot", 3,
                BASE "link pair 0 1 bandwidth=1MB/s\nlink pair 0 2 bandwidth=1MB/s\nlink pair 1 2 bandwidth=1MB/s\n");
    expect_time(2e-3 + 4e-6, "rd", 2, BASE "link pair 1 0 latency=2ms\n");
    expect_time(3e-3 + 4e-6, "rd", 2, BASE "link pair 0 1 latency=2ms\nlink pair 1 0 latency=3ms\n");
}

/* The first round stays within the sites and takes 5 us. In the second, two messages leave each site. A port of
 * 10 GB/s delays the second by 0.4 us. Where it replaces the interfaces, each message holds it for 4 us. */
Test(unequal, a_far_message_passes_interfaces_sites_and_pair)
{
    expect_time(5e-6 + 1e-3 + 0.4e-6 + 4e-6, "rd", 4, TWO_SITES "link far latency=1ms bandwidth=10GB/s\n");
    expect_time(5e-6 + 1e-3 + 8e-6, "rd", 4, BASE "link far nodes=2 latency=1ms bandwidth=10GB/s\n");
    expect_time(5e-6 + 1e-3 + 8e-3, "rd", 4, TWO_SITES "link far latency=1ms bandwidth=1MB/s\n");
    expect_time(5e-6 + 1e-3 + 8e-3, "rd", 4,
                BASE "site a nodes=2\nsite b nodes=2 bandwidth=1MB/s\nlink far latency=1ms\n");
    expect_time(5e-6 + 2e-3 + 8e-3, "rd", 4, TWO_SITES "link pair a b latency=2ms bandwidth=1MB/s\n");
    expect_time(1e-6 + 4e-3 + 1e-3 + 4e-3, "rd", 4,
                BASE "link far nodes=2 latency=1ms bandwidth=10GB/s\nlink inter node=3 bandwidth=1MB/s\n");
}

Test(unequal, sites_have_any_sizes_and_repeat)
{
    struct layout layout;
    load(BASE "site a nodes=3\nsite b nodes=1\nsite c nodes=2\nlink far latency=1ms\n");
    EXPECT_OK(platform_layout(&platform, 7, &layout));
    cr_expect_eq(layout.sites, 3);
    cr_expect_arr_eq(layout.site_of, ((const int[]){0, 0, 0, 1, 2, 2, 0}), 7 * sizeof(int));
    layout_release(&layout);
}

/* The fast engines know no further hops, so they must leave such a platform to the event engine. */
Test(unequal, own_rates_that_equal_the_common_one_change_no_time)
{
    static const char *const specs[] = {"ring", "rhd", "all-pairs", "double-binary-tree"};
    const struct sim_request request = {.platform = &platform, .segment = 512, .overlap_reduction = true};
    for (size_t i = 0; i < countof(specs); i++) {
        load(BASE);
        const double equal_s = time_of(&request, specs[i], 7, 7000);
        load(BASE "link inter node=1,4 bandwidth=1GB/s\n");
        const struct sim_result result = simulate(&request, specs[i], 7, 7000);
        expect_relative(equal_s, result.time_s, 1e-9, specs[i]);
        cr_expect_eq(result.engines, SIM_EVENT);
    }
}

Test(unequal, scaling_removes_one_cost)
{
    const struct sim_request request = {.platform = &platform, .overlap_reduction = true};
    const char *lines = TWO_SITES "link pair a b latency=2ms bandwidth=1MB/s\nlink inter node=0 bandwidth=2GB/s\n";
    load(lines);
    platform_scale_network(&platform, 1, 0);
    expect_relative(1e-6 + 2e-3, time_of(&request, "rd", 4, 1000), 1e-9, "latency alone");
    load(lines);
    platform_scale_network(&platform, 0, 1);
    expect_relative(4e-6 + 8e-3, time_of(&request, "rd", 4, 1000), 1e-9, "bytes alone");
}

Test(unequal, formulas_take_the_worst_link_of_the_job_and_libraries_refuse)
{
    struct cost_model model;
    struct nccl_mpi_time time;
    load(TWO_SITES "link pair a b latency=2ms bandwidth=1MB/s\nlink inter node=1 bandwidth=0.5GB/s\n");
    platform_cost_model(&platform, 2, &model);
    expect_relative(1e-6, model.latency_s, 1e-9, "one site");
    expect_relative(2e-9, model.seconds_per_byte, 1e-9, "the slow node");
    platform_cost_model(&platform, 3, &model);
    expect_relative(2e-3, model.latency_s, 1e-9, "two sites");
    expect_relative(1e-6, model.seconds_per_byte, 1e-9, "their pair");
    EXPECT_FAIL(STATUS_REFUSED, "cannot follow", nccl_mpi_predict(&platform, "nccl", 2, 2, 4000, &time));
}

Test(unequal, wrong_lines_are_named)
{
    static const char *const cases[][2] = {
        {BASE "link inter node=1\n", "add bandwidth="},
        {BASE "link inter node=1024 bandwidth=1GB/s\n", "from 0 to 1023"},
        {BASE "link inter node=0..2 bandwidth=1GB/s\nlink inter node=2 latency=1ms\n", "file:7: node 2"},
        {BASE "link pair 1 1 latency=1ms\n", "both ends"},
        {BASE "link pair 0 1 latency=1ms\nlink pair 0 1 latency=1ms\n", "twice"},
        {BASE "link pair a b latency=1ms\n", "unknown site \"a\""},
        {BASE "link far latency=1ms\n", "lacks nodes="},
        {BASE "site 7 nodes=1\n", "not a number"},
        {BASE "table pairs.csv\n", "only a platform file"},
        {TWO_SITES, "no latency from a to b"},
        {TWO_SITES "site A nodes=1\n", "exists already"},
        {TWO_SITES "link pair a 1 latency=1ms\n", "one kind"},
        {TWO_SITES "link far nodes=2 latency=1ms\n", "contradicts"},
    };
    for (size_t i = 0; i < countof(cases); i++)
        EXPECT_FAIL(STATUS_FORMAT, cases[i][1], platform_parse(cases[i][0], "file", &platform));
}

static enum status add_table(const char *text, int ways)
{
    struct pairs_notes notes = {};
    const enum status status =
        unequal_parse_table(text, "t.csv", &(struct pairs_options){.ways = ways}, &platform.unequal, &notes);
    pairs_notes_release(&notes);
    return status;
}

Test(unequal, a_table_has_units_and_ways)
{
    static const struct {
        const char *text;
        int ways;
    } same[] = {{"from,to,delay_ms,gbit_s\na,b,30,2\n", 1},
                {"from,to,delay_ms,Gbit S,note\n\xc3\xa9 \xc3\xa8,b,60,2,new\n", 2},
                {"src,dst,rtt_ms,bandwidth_gbps\na,b,60,2\n", 0},
                {"Source,Destination,Latency (ms),Mbit/s\na,b,30,2000\n", 1},
                {"from,to,rtt_ms,mbps\na,a,1,9\nb,a,60,2000\n", 0},
                {"Rate (MB/s);To;From;One-way delay [s]\r\n250;1;0;0,03\r\n", 0}};
    for (size_t i = 0; i < countof(same); i++) {
        load(BASE);
        EXPECT_OK(add_table(same[i].text, same[i].ways));
        cr_assert_eq(platform.unequal.pairs, 2);
        expect_relative(0.03, unequal_pair(&platform.unequal, 1, 0)->link.latency_s, 1e-12, same[i].text);
        expect_relative(4e-9, unequal_pair(&platform.unequal, 0, 1)->link.seconds_per_byte, 1e-12, same[i].text);
    }
    static const char *const wrong[][2] = {{"from,to,delay_ms\na,b,1\n", "one way or a round trip"},
                                           {"from,to,rtt,gbit_s\na,b,1,1\n", "delay-unit=ms"},
                                           {"from,to,rtt_ms,rate\na,b,1,1\n", "rate-unit=Mbit/s"},
                                           {"from,to,rtt_ms\na,b,1\na,3\n", "t.csv:3"},
                                           {"from,to,gbit_s\na,b,0\n", "out of bounds"},
                                           {",a,b\na,0,5\nb,5,0\n", "either delays or bandwidths"},
                                           {"from,a,b\na,0,5\nb,5,0\n", "either delays or bandwidths"},
                                           {"from,to,rtt_ms\n1,2,5\n1,3,5\n2,3,5\n", "number them from 0"},
                                           {"from,to,gbit_s\n", "no pair"}};
    for (size_t i = 0; i < countof(wrong); i++) {
        load(BASE);
        EXPECT_FAIL(STATUS_FORMAT, wrong[i][1], add_table(wrong[i][0], 0));
    }
    load(BASE);
    EXPECT_FAIL(STATUS_FORMAT, "contradicts", add_table(same[2].text, 1));
}

Test(unequal, a_rate_is_a_platform)
{
    EXPECT_OK(platform_read("0.94 Gbps", &platform));
    cr_expect_str_eq(platform.name, "940Mbit/s");
    const struct sim_request request = {.platform = &platform, .overlap_reduction = true};
    expect_relative(25e-6 + 4000 * 8 / 940e6 + 4000 / 4e9, time_of(&request, "rd", 2, 1000), 1e-9, "two boxes");
    cr_expect(!platform_is_rate("10GbE") && !platform_is_rate("10g") && !platform_is_rate(""));
    EXPECT_FAIL(STATUS_USAGE, "out of range", platform_read("0Mbit/s", &platform));
}
