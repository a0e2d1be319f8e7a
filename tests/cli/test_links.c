/* test_links.c - the order of host pairs, the rule for slow and unreachable hosts, and the platform's lines that
 * calibrate makes of them. All measurements are made up. */
#include "cli/calibrate/slow.c"     /* NOLINT(bugprone-suspicious-include): it is in no library */
#include "cli/doctor/links_judge.c" /* NOLINT(bugprone-suspicious-include): it is in no library */

#include <criterion/criterion.h>
#include <string.h>

#include "base/text.h"
#include "tests/base/expect.h"

TestSuite(links, .timeout = 120);

Test(links, each_pair_meets_once)
{
    constexpr int MOST = 34;
    for (int hosts = 1; hosts <= MOST; hosts++) {
        int met[MOST][MOST] = {{0}};
        for (int round = 0; round < links_rounds(hosts); round++)
            for (int host = 0; host < hosts; host++) {
                const int partner = links_partner(hosts, round, host);
                cr_assert(partner >= 0 && partner < hosts && links_partner(hosts, round, partner) == host);
                met[host][partner]++;
            }
        for (int a = 0; a < hosts; a++)
            for (int b = 0; b < a; b++)
                cr_assert_eq(met[a][b], 1, "%d and %d of %d", a, b, hosts);
    }
}

/* All links work, at 2 us and 12 GB/s, give or take a tenth. */
static struct links healthy(int hosts)
{
    struct links links;
    EXPECT_OK(links_create(hosts, &links));
    for (int a = 0; a < hosts; a++)
        for (int b = 0; b < a; b++) {
            const double noise = 0.9 + 0.05 * ((3 * a + b) % 5);
            *links_between(&links, a, b) =
                (struct host_link){.state = LINK_WORKS, .speed = {.latency = 2e-6 * noise, .bandwidth = 12e9 * noise}};
        }
    return links;
}

static void set_host(const struct links *links, int host, struct host_link link)
{
    for (int other = 0; other < links->hosts; other++)
        if (other != host)
            *links_between(links, host, other) = link;
}

static struct host_link working(double latency, double bandwidth)
{
    return (struct host_link){.state = LINK_WORKS, .speed = {.latency = latency, .bandwidth = bandwidth}};
}

constexpr int VECTOR_BYTES = 250000;

/* A link as calibrate measures it without disturbance. */
static struct host_link timed(double latency, double bandwidth)
{
    struct host_link link = {.state = LINK_UNTESTED};
    slow_add_times(&link, VECTOR_BYTES, (struct pair_times){2 * latency, 2 * latency + VECTOR_BYTES / bandwidth});
    return link;
}

/* Judge and release the links. */
static void expect_verdicts(struct links *links, const char *expected)
{
    struct text named = {};
    EXPECT_OK(links_judge(links));
    for (int a = 0; a < links->hosts; a++) {
        if (links->host[a].slow || links->host[a].unreachable)
            text_addf(&named, "%d %s;", a, links->host[a].slow ? "slow" : "unreachable");
        for (int b = a + 1; b < links->hosts; b++)
            if (links_between(links, a, b)->slow)
                text_addf(&named, "%d-%d slow;", a, b);
    }
    cr_expect_str_eq(text_string(&named), expected, "%d hosts: \"%s\" instead of \"%s\"", links->hosts,
                     text_string(&named), expected);
    text_release(&named);
    region_release(&links->memory);
}

Test(links, healthy_hosts_are_not_named)
{
    for (int hosts = 1; hosts <= 9; hosts++) {
        struct links links = healthy(hosts);
        expect_verdicts(&links, "");
    }
    struct links racks = healthy(7); /* Two more switches lie between the racks. */
    for (int a = 0; a < 5; a++)
        for (int b = 5; b < 7; b++)
            *links_between(&racks, a, b) = working(9e-6, 9e9);
    expect_verdicts(&racks, "");
}

Test(links, a_slow_host_is_named_instead_of_its_partners)
{
    for (int hosts = 3; hosts <= 9; hosts++) {
        struct links links = healthy(hosts);
        set_host(&links, 1, working(2e-6, 6e9));
        expect_verdicts(&links, "1 slow;");
        links = healthy(hosts);
        set_host(&links, 0, working(30e-6, 12e9));
        expect_verdicts(&links, "0 slow;");
    }
    struct links half = healthy(4);
    set_host(&half, 0, working(2e-6, 1e9));
    set_host(&half, 3, working(2e-6, 1e9));
    expect_verdicts(&half, "0 slow;3 slow;");
}

Test(links, one_slow_link_blames_no_host)
{
    struct links links = healthy(5);
    *links_between(&links, 3, 1) = working(2e-6, 1e9);
    expect_verdicts(&links, "1-3 slow;");
    links = healthy(2); /* Nothing tells what is usual. */
    *links_between(&links, 0, 1) = working(1, 1);
    expect_verdicts(&links, "");
}

Test(links, a_host_is_unreachable_only_if_all_of_its_tested_links_fail)
{
    const struct host_link silent = {.state = LINK_SILENT};
    struct links links = healthy(5);
    set_host(&links, 2, silent);
    links_between(&links, 2, 4)->state = LINK_UNTESTED;
    expect_verdicts(&links, "2 unreachable;");
    links = healthy(3);
    *links_between(&links, 0, 2) = silent;
    expect_verdicts(&links, "");
    links = healthy(2); /* Either host could be at fault. */
    set_host(&links, 0, silent);
    expect_verdicts(&links, "");
}

/* Judge the links as calibrate does, and release them. */
static void describe(struct links *links, struct platform *platform, struct text *report)
{
    host_name names[] = {"a", "b", "c", "d", "e", "f", "g"};
    links->slow_share = 0.75;
    EXPECT_OK(links_judge(links));
    EXPECT_OK(slow_describe(links, names, platform, report));
    region_release(&links->memory);
}

Test(links, noise_leaves_a_platform_s_nodes_equal)
{
    static struct platform platform;
    struct text report = {};
    for (int hosts = 3; hosts <= 7; hosts++) {
        struct links links = healthy(hosts);
        describe(&links, &platform, &report);
        cr_expect_not(unequal_any(&platform.unequal), "%s", text_string(&report));
    }
    text_release(&report);
}

Test(links, a_platform_gets_only_the_figure_that_makes_a_node_or_pair_slow)
{
    static struct platform platform;
    const struct unequal *unequal = &platform.unequal;
    struct text report = {};
    struct links links = healthy(7);
    set_host(&links, 5, working(60e-6, 12.5e9));
    set_host(&links, 2, working(2.5e-6, 8e9));
    *links_between(&links, 0, 6) = working(2.5e-6, 1e9);
    *links_between(&links, 1, 3) = working(1e-3, 11e9);
    *links_between(&links, 2, 5) = working(60e-6, 8e9);
    describe(&links, &platform, &report);
    cr_expect_not_null(strstr(text_string(&report), "slow node 2 (c): 64000.0 Mbit/s"), "%s", text_string(&report));
    cr_expect_not_null(strstr(text_string(&report), "slow pair 0 and 6 (a, g): 8000.0 Mbit/s"));
    cr_expect_float_eq(platform.inter.seconds_per_byte * 12e9, 1, 0.06);
    for (int node = 0; node < 7; node++) {
        cr_expect_float_eq(unequal_node(unequal, node).seconds_per_byte * 8e9, node == 2, 1e-6, "node %d", node);
        cr_expect_float_eq(unequal_node(unequal, node).latency_s / 60e-6, node == 5, 1e-6, "node %d", node);
    }
    cr_assert_eq(unequal->pairs, 4);
    const struct link narrow = unequal_pair(unequal, 6, 0)->link, late = unequal_pair(unequal, 1, 3)->link;
    cr_expect(narrow.latency_s < 0 && fabs(narrow.seconds_per_byte * 1e9 - 1) < 1e-6);
    cr_expect(late.seconds_per_byte == 0 && fabs(late.latency_s * 1e3 - 1) < 1e-6);
    text_release(&report);
}

Test(links, far_pairs_are_reported_even_if_they_are_the_majority)
{
    static struct platform platform;
    struct text report = {};
    struct links links = healthy(7);
    for (int a = 0; a < 4; a++)
        for (int b = 4; b < 7; b++)
            *links_between(&links, a, b) = timed(0.05, 12e9);
    describe(&links, &platform, &report);
    cr_expect_not_null(strstr(text_string(&report), "most pairs are slower"), "%s", text_string(&report));
    cr_expect_null(strstr(text_string(&report), "no node or pair is slow"));
    text_release(&report);
}

Test(links, a_node_that_is_only_late_sets_no_bandwidth)
{
    static struct platform platform;
    struct text report = {};
    struct links links = healthy(5);
    set_host(&links, 4, timed(0.1, 12e9));
    describe(&links, &platform, &report);
    const struct link own = unequal_node(&platform.unequal, 4);
    cr_expect(fabs(own.latency_s - 0.1) < 1e-9 && own.seconds_per_byte == 0 && platform.inter.seconds_per_byte == 0);
    text_release(&report);
}

/* The vector waits one more round trip for its clear-to-send. */
static struct host_link timed_with_handshake(double latency, double bandwidth)
{
    struct host_link link = {.state = LINK_UNTESTED};
    slow_add_times(&link, VECTOR_BYTES, (struct pair_times){2 * latency, 4 * latency + VECTOR_BYTES / bandwidth});
    return link;
}

Test(links, a_handshake_does_not_make_a_distant_node_narrow)
{
    static struct platform platform;
    struct text report = {};
    struct links links = healthy(5);
    set_host(&links, 4, timed_with_handshake(0.03, 12e9));
    describe(&links, &platform, &report);
    const struct link own = unequal_node(&platform.unequal, 4);
    cr_expect_float_eq(own.latency_s, 0.03, 1e-9);
    cr_expect_eq(own.seconds_per_byte, 0, "%s", text_string(&report));
    text_release(&report);
}

/* The vector's bytes take 1 ms. The latencies rise from 1 us to 0.4 s. */
Test(links, a_rate_is_a_lower_bound_or_at_least_half_the_truth)
{
    const double bandwidth = 250e6;
    for (int k = 0; k <= 32; k++) {
        const double latency = 1e-6 * pow(1.5, k);
        const struct link_speed speed = timed_with_handshake(latency, bandwidth).speed;
        cr_expect_leq(speed.bandwidth, bandwidth, "%g s", latency);
        cr_expect_eq(speed.at_least, latency > 0.5e-3, "%g s", latency);
        cr_expect(speed.at_least || speed.bandwidth >= bandwidth / 2, "%g s", latency);
    }
}

/* At 100 Gbit/s the vector takes 20 us, and a round trip 30 us. Together they prove 40 Gbit/s. */
Test(links, a_slow_node_is_named_beside_pairs_that_are_too_fast_to_time)
{
    static struct platform platform;
    for (int hosts = 3; hosts <= 7; hosts++) {
        struct text report = {};
        struct links links = healthy(hosts);
        memset(&platform, 0, sizeof platform);
        for (int host = 0; host < hosts; host++)
            set_host(&links, host, timed(15e-6, 12.5e9));
        set_host(&links, 2, timed(15e-6, 12.5e6));
        describe(&links, &platform, &report);
        cr_expect_not_null(strstr(text_string(&report), "has at least 40000.0 Mbit/s"), "%s", text_string(&report));
        cr_expect_float_eq(platform.inter.seconds_per_byte * 5e9, 1, 1e-6);
        for (int node = 0; node < hosts; node++)
            cr_expect_float_eq(unequal_node(&platform.unequal, node).seconds_per_byte * 12.5e6, node == 2, 1e-3);
        cr_expect_eq(platform.unequal.pairs, 0);
        text_release(&report);
    }
}

/* The rates are equal, but the latency of host 1 hides them. Its lower bound is less than half of the rate. */
Test(links, a_lower_bound_makes_no_host_slow)
{
    struct links links = healthy(5);
    for (int host = 0; host < 5; host++)
        set_host(&links, host, timed(4e-6, 12.5e9));
    set_host(&links, 1, timed(15e-6, 12.5e9));
    expect_verdicts(&links, "");
}

/* The link has 50 us and 250 MB/s. Each pass has one disturbed time. */
Test(links, disturbed_passes_give_the_true_speed_in_any_order)
{
    const struct pair_times passes[] = {{4e-3, 1.1e-3}, {0.5e-3, 1.1e-3}, {0.1e-3, 0.2}};
    for (int first = 0; first < 3; first++) {
        struct host_link link = {.state = LINK_UNTESTED};
        for (int pass = 0; pass < 3; pass++)
            slow_add_times(&link, VECTOR_BYTES, passes[(first + pass) % 3]);
        cr_expect_not(link.speed.at_least);
        cr_expect_float_eq(link.speed.latency / 50e-6, 1, 1e-9);
        cr_expect_float_eq(link.speed.bandwidth / 250e6, 1, 1e-9);
    }
}
