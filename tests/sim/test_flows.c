/* test_flows.c - limits per connection and per adapter, against times that are calculated by hand. */
#include "algos/plan/bucket.h"
#include "algos/plan/connections.h"
#include "tests/sim/support.h"

constexpr size_t SEGMENT = (size_t)128 << 10;
#define FLOATS (SEGMENT * 144) /* Twelve workers get chunks of 48 segments. */
#define LINK_S (FLOATS * 4e-9) /* the whole vector at the link's rate */

static struct platform with_lines(const char *lines)
{
    struct platform platform;
    struct text text = {};
    text_addf(&text,
              "platform p\nnode workers=4\nlink intra latency=0s bandwidth=1e6GB/s\n"
              "link inter latency=0s bandwidth=1GB/s\nreduce cost=0ns/B\n%s",
              lines);
    EXPECT_OK(platform_parse(text_string(&text), "p", &platform));
    text_clear(&text);
    platform_text(&platform, &text); /* The limits must survive being written. */
    EXPECT_OK(platform_parse(text_string(&text), "p", &platform));
    text_release(&text);
    return platform;
}

static void expect_time(const char *lines, const char *spec, size_t floats, double wanted_s)
{
    const struct platform platform = with_lines(lines);
    const struct sim_request request = {.platform = &platform, .segment = SEGMENT, .overlap_reduction = true};
    expect_relative(wanted_s, time_of(&request, spec, 12, floats), 0.02, lines);
}

Test(flows, a_ring_has_the_rate_of_its_connections_up_to_the_link)
{
    const double full_s = 2 * 11 / 12.0 * LINK_S;
    expect_time("connection bandwidth=250MB/s\n", "ring", FLOATS, 4 * full_s);
    expect_time("connection bandwidth=250MB/s count=3\n", "ring", FLOATS, 4 * full_s / 3);
    expect_time("connection bandwidth=250MB/s count=8\n", "ring", FLOATS, full_s);
}

Test(flows, the_workers_of_a_hierarchy_fill_the_link_together)
{
    const double full_s = 2 * 2 / 3.0 * LINK_S;
    expect_time("connection bandwidth=250MB/s\nsharing fair\n", "hierarchical", FLOATS, full_s);
    expect_time("connection bandwidth=100MB/s\nsharing fair\n", "hierarchical", FLOATS, 2.5 * full_s);
    expect_time("adapter bandwidth=250MB/s\n", "hierarchical", FLOATS, full_s);
}

/* A chunk of each bucket is one segment, which alone would use one connection. */
Test(flows, buckets_in_flight_share_the_connections)
{
    enum { BUCKETS = 4, WORKERS = 12, BUCKET = WORKERS * SEGMENT / 4 };
    struct platform platform = with_lines("connection bandwidth=100MB/s count=4\n");
    platform.node_workers = 1;
    const struct profile profile = {.parameters = (size_t)BUCKETS * BUCKET, .affine = true, .fixed_s = 1e-9};
    struct spec spec;
    struct sim_train_result result;
    EXPECT_OK(spec_parse("ring", &spec));
    const struct sim_train_request request = {
        .network = {.platform = &platform, .segment = SEGMENT, .overlap_reduction = true},
        .spec = &spec,
        .profile = &profile,
        .tensor = (const size_t[]){BUCKET, BUCKET, BUCKET, BUCKET},
        .tensors = BUCKETS,
        .workers = WORKERS,
        .batch = 1,
        .bucket = BUCKET_TENSOR};
    EXPECT_OK(sim_train(&request, &result));
    expect_relative(2 * 11 / 12.0 * BUCKETS * BUCKET * 4 / 400e6, result.step_s, 0.02, "the step");
    spec_release(&spec);
}

Test(flows, small_messages_keep_to_one_connection)
{
    expect_time("connection bandwidth=250MB/s count=8\n", "ring", 12000, 22 * 4000 / 250e6);
}

/* Each of the three rounds has another peer. Only the last message is still paid for at the end. */
Test(flows, a_small_message_passes_an_idle_connection_at_the_links_rate)
{
    struct platform platform = with_lines("connection bandwidth=100MB/s\n");
    platform.node_workers = 1;
    const struct sim_request request = {.platform = &platform, .segment = SEGMENT, .overlap_reduction = true};
    expect_relative(2 * 32768 / 1e9 + 32768 / 100e6, time_of(&request, "rd", 8, 8192), 0.02, "rd");
}

Test(flows, an_adapter_limits_all_connections_of_its_worker)
{
    expect_time("adapter bandwidth=500MB/s\nconnection bandwidth=250MB/s count=8\n", "ring", FLOATS,
                2 * 2 * 11 / 12.0 * LINK_S);
}

Test(flows, auto_takes_enough_connections_and_no_more_than_the_most)
{
    struct platform platform = with_lines("connection bandwidth=250MB/s\n");
    EXPECT_OK(platform_set_connections(&platform, "auto"));
    cr_expect_eq(platform.limits.connections, 5);
    cr_expect_eq(connections_needed(50, 383), 8);
    cr_expect_eq(connections_needed(90, 100), 1);
    cr_expect_eq(connections_needed(1, 100), CONNECTIONS_MOST);
    EXPECT_FAIL(STATUS_USAGE, "1 to 16", platform_set_connections(&platform, "0"));
    EXPECT_FAIL(STATUS_USAGE, "1 to 16", platform_set_connections(&platform, "17"));
}
