/* test_costs.c - the optional costs of a platform, against times worked out by hand. */
#include <stdcountof.h>

#include "tests/sim/support.h"

#define BASE                                                                                                           \
    "platform p\nnode workers=1\nlink intra latency=0us bandwidth=1GB/s\nlink inter latency=1us bandwidth=1GB/s\n"     \
    "reduce cost=0ns/B\n"

/* The platform has been written and read again. */
static struct platform platform_of(const char *lines)
{
    struct platform platform;
    struct text text = {};
    EXPECT_OK(platform_parse(lines, "lines", &platform));
    platform_text(&platform, &text);
    EXPECT_OK(platform_parse(text_string(&text), "text", &platform));
    text_release(&text);
    return platform;
}

static double doubling_s(const char *lines, int workers, size_t bytes, size_t segment, const char *format)
{
    const struct platform platform = platform_of(lines);
    struct wire_format wire = {};
    EXPECT_OK(wire_format_parse(format, &wire));
    const struct sim_request request = {
        .platform = &platform, .segment = segment, .overlap_reduction = true, .wire = &wire};
    const double seconds = time_of(&request, "recursive-doubling", workers, bytes / 4);
    wire_format_release(&wire);
    return seconds;
}

Test(costs, pieces_follow_the_message_and_not_its_segments)
{
    const char *lines = BASE "piece inter until=100B cost=5ns/B\npiece inter until=1000B cost=2ns/B\n";
    expect_relative(1e-6 + 40 * 5e-9, doubling_s(lines, 2, 40, 0, "f32"), 1e-9, "first piece");
    for (size_t segment = 0; segment <= 512; segment += 256)
        expect_relative(1e-6 + 500e-9 + 1800e-9 + 3000e-9, doubling_s(lines, 2, 4000, segment, "f32"), 1e-9, "all");
}

Test(costs, a_far_link_adds_latency_and_is_shared_by_a_site)
{
    expect_relative(1e-6 + 1e-3 + 2 * 4e-6, doubling_s(BASE "link far nodes=2 latency=1ms\n", 4, 4000, 0, "f32"), 1e-9,
                    "latency");
    const char *lines = BASE "link far nodes=2 latency=1ms bandwidth=1MB/s\n";
    expect_relative(5e-6 + 1e-3 + 2 * 4e-3, doubling_s(lines, 4, 4000, 0, "f32"), 1e-9, "two messages a site");
    expect_relative(5e-6, doubling_s(lines, 2, 4000, 0, "f32"), 1e-9, "one site");
}

Test(costs, vectors_beyond_the_cache_cost_more)
{
    const char *lines = BASE "beyond cache=4000B reduce=2ns/B stage=3ns/B\nmessages whole\n";
    expect_relative(5e-6, doubling_s(lines, 2, 4000, 256, "f32"), 1e-9, "within");
    expect_relative(1e-6 + 8000 * 6e-9, doubling_s(lines, 2, 8000, 256, "f32"), 1e-9, "beyond");
}

Test(costs, encoding_costs_time_at_both_ends)
{
    const char *lines = BASE "encode cost=3ns/B\n";
    expect_relative(5e-6, doubling_s(lines, 2, 4000, 0, "f32"), 1e-9, "f32");
    /* A worker rounds its input, encodes it, decodes the other's, and rounds the sum. */
    expect_relative(3e-6 + 6 * 12e-6, doubling_s(lines, 2, 4000, 0, "f16"), 1e-9, "f16");
}

Test(costs, a_format_has_its_own_costs_and_shares_the_processor_with_the_network)
{
    const char *own = BASE "encode cost=3ns/B\nencode f16 send=1ns/B receive=2ns/B round=5ns/B\n";
    const char *with_tcp = BASE "encode cost=0ns/B\noverhead encoded=7ns/B\n";
    expect_relative(3e-6 + 4e-6 * (5 + 1 + 2 + 5), doubling_s(own, 2, 4000, 0, "f16"), 1e-9, "its own");
    expect_relative(3e-6 + 6 * 12e-6, doubling_s(own, 2, 4000, 0, "bf16"), 1e-9, "another's");
    expect_relative(3e-6 + 2 * 14e-6, doubling_s(with_tcp, 2, 4000, 0, "f16"), 1e-9, "the network");
    expect_relative(5e-6, doubling_s(with_tcp, 2, 4000, 0, "f32"), 1e-9, "the bandwidth includes it");
}

Test(costs, only_a_node_with_several_targets_pays_for_fanout)
{
    const char *lines = BASE "fanout cost=2ns/B\n";
    const struct platform plain = platform_of(BASE), platform = platform_of(lines);
    struct sim_request request = {.platform = &plain, .overlap_reduction = true};
    expect_relative(5e-6, doubling_s(lines, 2, 4000, 0, "f32"), 1e-9, "one target");
    expect_relative(2 * (1e-6 + 4000 * 3e-9), doubling_s(lines, 4, 4000, 0, "f32"), 1e-9, "two targets");
    const double ring_s = time_of(&request, "ring", 5, 1000);
    request.platform = &platform;
    cr_expect(same_bits(ring_s, time_of(&request, "ring", 5, 1000)));
}

#define TIMES "model m parameters=1000\ndevice d\nstep fixed=1ms per_image=1ms backward=0.5\n"

static double step_s(const char *lines, const char *times, const char *method)
{
    const struct platform platform = platform_of(lines);
    struct profile profile;
    struct spec spec;
    struct sim_train_result result = {};
    EXPECT_OK(profile_parse(times, "profile", &profile));
    EXPECT_OK(spec_parse(method, &spec));
    const struct sim_train_request request = {.network = {.platform = &platform, .overlap_reduction = true},
                                              .spec = &spec,
                                              .profile = &profile,
                                              .workers = 4,
                                              .batch = 1};
    EXPECT_OK(sim_train(&request, &result));
    spec_release(&spec);
    profile_release(&profile);
    return result.step_s;
}

Test(costs, only_methods_that_sum_vectors_pay_for_mixing)
{
    const char *lines = BASE "mix cost=100ns/B\n";
    cr_expect(same_bits(step_s(lines, TIMES, "ring"), step_s(BASE, TIMES, "ring")));
    const double terms =
        (step_s(lines, TIMES, "diloco:period=1") - step_s(BASE, TIMES, "diloco:period=1")) / (4000 * 100e-9);
    cr_expect(terms > 1.5 && fabs(terms - round(terms)) < 1e-6, "%g terms", terms);
}

Test(costs, four_workers_pay_for_two_doublings)
{
    expect_relative(step_s(BASE, TIMES, "ring") + 2 * 3e-3, step_s(BASE, TIMES "scaling per_doubling=3ms\n", "ring"),
                    1e-9, "ring");
}

Test(costs, bad_lines_name_their_cure)
{
    static const char *const cases[][2] = {
        {BASE "piece until=1KiB cost=1ns/B\n", "piece inter until"},
        {BASE "piece inter until=2KiB cost=1ns/B\npiece inter until=1KiB cost=1ns/B\n", "rising"},
        {BASE "link far latency=1ms\n", "nodes"},
        {BASE "beyond reduce=1ns/B\n", "cache"},
        {BASE "messages long\n", "split or whole"}};
    for (size_t i = 0; i < countof(cases); i++) {
        struct platform platform;
        cr_expect_eq(platform_parse(cases[i][0], "file", &platform), STATUS_FORMAT);
        cr_expect_not_null(strstr(status_message(), cases[i][1]), "%s", status_message());
    }
}
