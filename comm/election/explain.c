/* explain.c - the messages about sites that wait or are left out. Nothing here changes a decision. See state.h. */
#include "comm/election/state.h"

#define PORTS_CURE "let every site connect to all four ports of every other site"
#define NAT_CURE "connect the sites through a tunnel such as WireGuard, and use the tunnel's addresses"

/* ---- broken links ---- */

/* Sites that have just found each other need a moment to probe their links. */
static bool has_settled(const struct election *election, int site)
{
    return election->now_s - election->peer[site].first_heard_s > election_silence_s(election->request->deadline);
}

static bool is_lasting(const struct election *election, struct broken_link link)
{
    if (link.kind != LINK_UNREACHABLE)
        return link.kind == LINK_SUSPECTED;
    return has_settled(election, link.from) && has_settled(election, link.to);
}

/* Return a lasting reason for which one of `sites` cannot be with `others`. */
static struct broken_link find_reason(const struct election *election, site_set sites, site_set others)
{
    for (; sites != 0; sites &= sites - 1) {
        const struct broken_link link = peers_find_broken_link(election, set_lowest(sites), others);
        if (is_lasting(election, link))
            return link;
    }
    return (struct broken_link){.kind = LINK_WORKS};
}

/* A suspicion ends with the next meeting, but it remains the reason for which the site waits. */
static void note_exclusion(struct peer *peer, struct broken_link link)
{
    if (link.kind != LINK_WORKS || peer->exclusion.kind == LINK_UNREACHABLE)
        peer->exclusion = link;
}

void explain_note_exclusions(struct election *election)
{
    const int self = election->request->site;
    const site_set heard = peers_heard(election);
    if (!is_member(election->own)) {
        const site_set running = voting_other_generation(election, false);
        note_exclusion(&election->peer[self],
                       find_reason(election, running != 0 ? set_of(self) : heard, running != 0 ? running : heard));
        return;
    }
    for (int site = 0; site < election->request->sites; site++)
        if (set_has(heard & ~election->members, site))
            note_exclusion(&election->peer[site], find_reason(election, set_of(site), election->members));
}

static void describe_port(const struct election *election, struct broken_link link, enum job_port which,
                          struct text *text)
{
    char host[ADDRESS_HOST_BYTES];
    int port = 0;
    text_addf(text, "site %d cannot %s site %d", link.from, which == JOB_DATA_PORT ? "exchange data with" : "reach",
              link.to);
    if (address_split("a site", election->peer[link.to].address, host, &port) == STATUS_OK)
        text_addf(text, " at %s, port %d", host, port + (int)which);
}

/* Append a clause, and return the cure. */
static const char *describe_link(const struct election *election, struct broken_link link, struct text *text)
{
    static const enum job_port ports[SUSPICIONS] = {[SUSPECT_CONTROL_PORT] = JOB_CONTROL_PORT,
                                                    [SUSPECT_STAR_PORT] = JOB_STAR_PORT,
                                                    [SUSPECT_DATA_PORT] = JOB_DATA_PORT};
    if (link.kind == LINK_SUSPECTED && link.suspicion == SUSPECT_UNSTABLE) {
        text_addf(text, "site %d keeps losing site %d", link.from, link.to);
        return "check the hosts of these sites, and the network between them";
    }
    describe_port(election, link, link.kind == LINK_SUSPECTED ? ports[link.suspicion] : JOB_ELECTION_PORT, text);
    if (link.kind == LINK_SUSPECTED)
        return PORTS_CURE;
    if (election->nat_host[0] == '\0')
        return PORTS_CURE ", without NAT in between, and check the path's MTU";
    text_addf(text, " (this site is behind NAT, and appears as %s)", election->nat_host);
    return NAT_CURE;
}

void explain_left_out(struct election *election, struct text *text)
{
    const site_set outsiders = peers_heard(election) & ~election->members;
    for (int site = 0; site < election->request->sites; site++) {
        struct peer *peer = &election->peer[site];
        if (!set_has(outsiders, site) || peer->exclusion.kind == LINK_WORKS || peer->is_reported)
            continue;
        peer->is_reported = true;
        text_addf(text, "%ssite %d is left out, because ", text->length > 0 ? "; " : "", site);
        const char *cure = describe_link(election, peer->exclusion, text);
        text_addf(text, ": %s", cure);
    }
}

/* ---- waits ---- */

static const char *explain_missing(const struct election *election, const struct site_graph *graph, site_set heard,
                                   struct text *text)
{
    const site_set missing = set_of_all(graph->sites) & ~heard;
    text_addf(text, "site%s ", plural((size_t)set_size(missing)));
    for (int site = 0; site < graph->sites; site++)
        if (set_has(missing, site))
            text_addf(text, "%s%d", site > set_lowest(missing) ? ", " : "", site);
    if (graph->freshness[clique_preferred(graph, heard)] > 0) {
        text_add(text, ", because the others are no majority");
        return "unless the job has ended without this site, check the network and restart the missing sites";
    }
    if (election->stranger.cure != nullptr) {
        text_addf(text, ", because a site that tried to join has %s", election->stranger.what);
        return election->stranger.cure;
    }
    text_add(text, ", because no running job answers, and a new one needs all sites");
    return "check the addresses of the peers, that no firewall or NAT is in between, and whether the job has ended";
}

const char *explain_wait(const struct election *election, struct text *text)
{
    const struct broken_link link = election->peer[election->request->site].exclusion;
    const bool is_job_running = voting_other_generation(election, false) != 0;
    const site_set heard = peers_heard(election);
    struct site_graph graph;
    peers_graph(election, &graph);
    if (election->now_s - election->twin_heard_s < election_silence_s(election->request->deadline)) {
        text_addf(text, "the end of the process at %s, which has the same site number", election->twin_address);
        return "give each site its own";
    }
    if (!is_job_running && !clique_is_quorum(&graph, heard))
        return explain_missing(election, &graph, heard, text);
    text_add(text, is_job_running ? "the running job to admit this site" : "the sites to connect");
    if (link.kind == LINK_WORKS)
        return PORTS_CURE;
    text_add(text, ", but ");
    return describe_link(election, link, text);
}
