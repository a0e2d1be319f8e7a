/* report_links.c - turns the measured links into findings. */
#include <stdio.h>

#include "base/text.h"
#include "cli/doctor/doctor.h"
#include "cli/doctor/links.h"

enum { LISTED_HOSTS = 8, NAMED_LINKS = 28 }; /* A larger job gets the medians and its faulty links only. */

static const char slow_cure[] = "check its cable, the speed of its port, and other traffic or load";

static const char *speed_text(struct link_speed speed, char text[96])
{
    const bool giga = speed.bandwidth >= 1e9;
    (void)snprintf(text, 96, "latency %.1f us, bandwidth %.3g %s", speed.latency * 1e6,
                   speed.bandwidth / (giga ? 1e9 : 1e6), giga ? "GB/s" : "MB/s");
    return text;
}

static void report_link(struct report *report, const struct links *links, int a, int b, const char *name)
{
    const struct host_link *link = links_between(links, a, b);
    char own[96], usual[96];
    if (link->state == LINK_SILENT)
        report_add(report, DOCTOR_BAD, name, "check routes and firewalls, or use --interface", "no message returns");
    else if (link->state == LINK_STALLS)
        report_add(report, DOCTOR_BAD, name, "check that the MTUs are equal along the path, and ulimit -l",
                   "small messages return, but 1 MiB does not");
    else if (link->state == LINK_GARBLES)
        report_add(report, DOCTOR_BAD, name, "check the memory and the adapters of both hosts",
                   "a message returned with other contents");
    else if (link->slow)
        report_add(report, DOCTOR_NOTE, name, slow_cure, "slow link: %s; the median link has %s",
                   speed_text(link->speed, own), speed_text(links->usual, usual));
    else
        report_add(report, links->host[a].slow || links->host[b].slow ? DOCTOR_NOTE : DOCTOR_OK, name, nullptr, "%s",
                   speed_text(link->speed, own));
}

static void report_host(struct report *report, const struct links *links, const struct link_host *host,
                        const char *name)
{
    char own[96], usual[96];
    if (host->unreachable)
        report_add(report, DOCTOR_BAD, name, "check its network, or leave it out of the job",
                   "unreachable: %d of %d tested links failed", host->tested, host->tested);
    else if (host->slow)
        report_add(report, DOCTOR_NOTE, name, slow_cure, "slow host: at best %s; the median host has %s",
                   speed_text(host->best, own), speed_text(links->usual_best, usual));
}

bool report_links(struct report *report, const struct links *links, host_name *names)
{
    int named = 0, working = 0, failed = 0, slow = 0;
    char name[sizeof(host_name) * 2], usual[96];
    for (int a = 0; a < links->hosts; a++)
        for (int b = a + 1; b < links->hosts; b++) {
            const struct host_link *link = links_between(links, a, b);
            if (link->state == LINK_UNTESTED)
                continue;
            const bool works = link->state == LINK_WORKS;
            working += works;
            failed += !works;
            slow += works && (link->slow || links->host[a].slow || links->host[b].slow);
            (void)snprintf(name, sizeof name, "%s,%s", names[a], names[b]);
            if ((links->hosts <= LISTED_HOSTS || !works || link->slow) && named++ < NAMED_LINKS)
                report_link(report, links, a, b, name);
        }
    for (int host = 0; host < links->hosts; host++)
        report_host(report, links, &links->host[host], names[host]);
    if (failed > 0)
        report_add(report, DOCTOR_BAD, "links", nullptr, "%d of %d tested links failed, the first with: %s", failed,
                   failed + working, links->failure);
    else if (working > 1)
        report_add(report, slow > 0 ? DOCTOR_NOTE : DOCTOR_OK, "links", nullptr,
                   "all %d work, and %d %s slow; the median link has %s", working, slow, slow == 1 ? "is" : "are",
                   speed_text(links->usual, usual));
    return failed == 0;
}
