/* test_links.c - doctor's order of host pairs and its rule for slow and unreachable hosts, on made-up measurements. */
#include "cli/doctor/links_judge.c" /* NOLINT(bugprone-suspicious-include): it is in no library */

#include <criterion/criterion.h>

#include "base/text.h"
#include "tests/base/expect.h"

TestSuite(links, .timeout = 120);

Test(links, each_pair_meets_once)
{
    enum { MOST = 34 };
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
            *links_between(&links, a, b) = (struct link){.state = LINK_WORKS, .speed = {2e-6 * noise, 12e9 * noise}};
        }
    return links;
}

static void set_host(const struct links *links, int host, struct link link)
{
    for (int other = 0; other < links->hosts; other++)
        if (other != host)
            *links_between(links, host, other) = link;
}

static struct link working(double latency, double bandwidth)
{
    return (struct link){.state = LINK_WORKS, .speed = {latency, bandwidth}};
}

/* Judge and release the links. */
static void expect_verdicts(struct links *links, const char *expected)
{
    struct text named = {0};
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
    const struct link silent = {.state = LINK_SILENT};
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
