/* links_judge.c - the table of links, the order of their measurement, and the rule for slow and unreachable hosts. */
#include <math.h>
#include <stdlib.h>

#include "base/sort.h"
#include "cli/doctor/links.h"

constexpr double SLOW_BANDWIDTH = 0.6; /* an adapter at half of its rate or of its PCIe lanes must count as slow */
constexpr double SLOW_LATENCY = 3.0;
constexpr double LATENCY_MARGIN = 20e-6; /* more switches on the way cost less than this */

enum status links_create(int hosts, struct links *links)
{
    *links = (struct links){.hosts = hosts, .slow_share = SLOW_BANDWIDTH, .margin = LATENCY_MARGIN};
    TRY(NEW_IN(&links->memory, links->link, (size_t)hosts * (size_t)(hosts - 1) / 2));
    return NEW_IN(&links->memory, links->host, (size_t)hosts);
}

struct host_link *links_between(const struct links *links, int one, int other)
{
    const size_t low = (size_t)(one < other ? one : other), high = (size_t)(one < other ? other : one);
    return &links->link[high * (high - 1) / 2 + low];
}

int links_rounds(int hosts)
{
    return hosts < 2 ? 0 : hosts - 1 + hosts % 2;
}

/* This is the circle method for round-robin tournaments. With an even number of hosts, the last one stays in place. */
int links_partner(int hosts, int round, int host)
{
    const int circle = links_rounds(hosts);
    if (circle == 0)
        return host;
    if (host == circle)
        return round;
    return host == round && hosts > circle ? circle : (2 * round + circle - host) % circle;
}

int links_first_worker(const struct layout *layout, int host)
{
    int rank = 0;
    while (layout->node_of[rank] != host)
        rank++;
    return rank;
}

struct speeds {
    struct link_speed *speed;
    size_t count;
};

static void speeds_add(struct speeds *speeds, struct link_speed speed)
{
    speeds->speed[speeds->count++] = speed;
}

static int by_latency(const void *one, const void *other)
{
    const struct link_speed *a = one, *b = other;
    return compare_doubles(&a->latency, &b->latency);
}

static int by_bandwidth(const void *one, const void *other)
{
    const struct link_speed *a = one, *b = other;
    return compare_doubles(&a->bandwidth, &b->bandwidth);
}

/* Return the medians, and empty the list. The better of two middle values counts, so that half may be slow. */
static struct link_speed speeds_take_median(struct speeds *speeds)
{
    const size_t count = speeds->count;
    if (count == 0)
        return (struct link_speed){.latency = NAN, .bandwidth = NAN};
    qsort(speeds->speed, count, sizeof *speeds->speed, by_bandwidth);
    struct link_speed median = speeds->speed[count / 2];
    qsort(speeds->speed, count, sizeof *speeds->speed, by_latency);
    median.latency = speeds->speed[(count - 1) / 2].latency;
    speeds->count = 0;
    return median;
}

struct link_speed links_best(struct link_speed one, struct link_speed other)
{
    struct link_speed best = other.bandwidth > one.bandwidth ? other : one;
    best.latency = fmin(one.latency, other.latency);
    return best;
}

bool links_is_late(const struct links *links, struct link_speed speed, struct link_speed usual)
{
    return speed.latency > fmax(SLOW_LATENCY * usual.latency, usual.latency + links->margin);
}

bool links_is_narrow(const struct links *links, struct link_speed speed, struct link_speed usual)
{
    return !speed.at_least && speed.bandwidth < links->slow_share * usual.bandwidth;
}

static bool is_slow(const struct links *links, struct link_speed speed, struct link_speed usual)
{
    return links_is_narrow(links, speed, usual) || links_is_late(links, speed, usual);
}

static struct link_host summarise(const struct links *links, int host)
{
    struct link_host summary = {.best = {.latency = INFINITY}};
    for (int other = 0; other < links->hosts; other++) {
        const struct host_link *link = other != host ? links_between(links, host, other) : nullptr;
        summary.tested += link != nullptr && link->state != LINK_UNTESTED;
        if (link == nullptr || link->state != LINK_WORKS)
            continue;
        summary.working++;
        summary.best = links_best(summary.best, link->speed);
    }
    return summary;
}

static void judge_hosts(struct links *links, struct speeds *speeds)
{
    for (int h = 0; h < links->hosts; h++) {
        links->host[h] = summarise(links, h);
        if (links->host[h].working > 0)
            speeds_add(speeds, links->host[h].best);
    }
    const bool any_works = speeds->count > 0;
    links->usual_best = speeds_take_median(speeds);
    for (struct link_host *host = links->host; host < links->host + links->hosts; host++) {
        host->unreachable = any_works && host->tested > 0 && host->working == 0;
        host->slow = host->working > 0 && is_slow(links, host->best, links->usual_best);
        links->slow += host->slow;
    }
}

static bool is_comparable(const struct links *links, int one, int other)
{
    return links_between(links, one, other)->state == LINK_WORKS && !links->host[one].slow && !links->host[other].slow;
}

enum status links_judge(struct links *links)
{
    const size_t most = (size_t)links->hosts * (size_t)(links->hosts + 1) / 2;
    struct speeds speeds = {.count = 0};
    TRY(NEW_IN(&links->memory, speeds.speed, most));
    links->slow = 0;
    judge_hosts(links, &speeds);
    for (int a = 0; a < links->hosts; a++)
        for (int b = a + 1; b < links->hosts; b++)
            if (is_comparable(links, a, b))
                speeds_add(&speeds, links_between(links, a, b)->speed);
    links->usual = speeds_take_median(&speeds);
    for (int a = 0; a < links->hosts; a++)
        for (int b = a + 1; b < links->hosts; b++) {
            struct host_link *link = links_between(links, a, b);
            link->slow = is_comparable(links, a, b) && is_slow(links, link->speed, links->usual);
            links->slow += link->slow;
        }
    return STATUS_OK;
}
