/* peers.c - the failure detector: which sites this one reaches, and which it suspects. See state.h.
 *
 * A site *reaches* another one while that answers its probes at the address that it announces. A site *suspects* another
 * one that it may reach, but with which a generation would probably fail again. A suspicion concerns only the link
 * between the two, so a broken site that suspects everybody excludes only itself.
 *
 * Suspicions must add up while the job makes no progress, and so they have no expiry. Each failed generation then removes a
 * link, and a healthy majority is what remains. A wrong suspicion costs its site only the time until the next meeting, which
 * ends all suspicions. They also end if no quorum is left, and the search then starts over (voting.c). */
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "comm/election/state.h"

static bool is_recent(const struct election *election, double time_s)
{
    return election->now_s - time_s <= election_silence_s(election->request->deadline);
}

/* ---- reaching ---- */

static void lose(struct election *election, int site)
{
    if (!set_has(election->own->reaches, site))
        return;
    election->own->reaches &= ~set_of(site);
    election->peer[site].lost_s = election->now_s;
    if (++election->peer[site].outages >= OUTAGES_SUSPECT)
        election->own->suspects[SUSPECT_UNSTABLE] |= set_of(site);
}

int peers_reached_at(const struct election *election, const char *address)
{
    for (int site = 0; site < election->request->sites; site++)
        if (set_has(election->own->reaches, site) && strcmp(election->peer[site].address, address) == 0)
            return site;
    return -1;
}

void peers_lose_address(struct election *election, const char *address)
{
    const int site = peers_reached_at(election, address);
    if (site < 0)
        return;
    lose(election, site);
    election->peer[site].heard_s = -INFINITY;
}

void peers_expire(struct election *election)
{
    for (int site = 0; site < election->request->sites; site++)
        if (!is_recent(election, election->peer[site].answered_s))
            lose(election, site);
}

site_set peers_heard(const struct election *election)
{
    site_set heard = set_of(election->request->site);
    for (int site = 0; site < election->request->sites; site++)
        if (is_recent(election, election->peer[site].heard_s))
            heard |= set_of(site);
    return heard;
}

/* ---- guesses ----
 *
 * A link can carry probes and test messages, but no model. An exchange does not show which one, because all members end
 * up waiting. So the newcomers are suspected first. Then each leader that fails *sits out*, by suspecting all others until
 * the next leader has failed. These guesses must not add up, because one wrong guess can rule out the only healthy majority.
 * They do so only after every site has had its turns, when several sites must be the cause. */

static void replace_guess(struct election *election, site_set sites)
{
    site_set *suspects = &election->own->suspects[SUSPECT_DATA_PORT];
    *suspects &= ~election->guessed;
    election->guessed = sites & ~*suspects;
    *suspects |= sites;
    election->sits_out = false;
}

void peers_guess_culprit(struct election *election, int failures)
{
    const int sites = election->request->sites, leader = election->own->leader;
    site_set newcomers = 0;
    if (failures < FAILURES_SUSPECT || election->admits)
        return;
    for (int site = 0; site < sites; site++) {
        if (!set_has(election->members, site))
            continue;
        if (election->peer[site].lost_s >= election->entered_s) /* That is the likelier cause. */
            return;
        newcomers |= election->peer[site].admissions > 0 ? set_of(site) : 0;
    }
    const bool is_first_guess = failures == FAILURES_SUSPECT;
    const bool have_all_sat_out = failures > FAILURES_SUSPECT + 2 * sites; /* Admissions also count as failures. */
    if (is_first_guess && newcomers != 0) {
        replace_guess(election, newcomers);
    } else if (have_all_sat_out) {
        election->own->suspects[SUSPECT_DATA_PORT] |= set_of(leader);
    } else {
        const bool leads = leader == election->request->site;
        replace_guess(election, leads ? set_of_all(sites) : 0);
        election->sits_out = leads;
    }
}

void peers_end_sitting_out(struct election *election)
{
    for (int site = 0; site < election->request->sites && election->sits_out; site++)
        if (election->peer[site].status.demotion > election->own->demotion)
            replace_guess(election, 0);
}

void peers_pardon(struct election *election)
{
    memset(election->own->suspects, 0, sizeof election->own->suspects);
    election->guessed = 0;
    election->sits_out = false;
    for (int site = 0; site < election->request->sites; site++)
        election->peer[site].outages = 0;
}

/* ---- messages ---- */

static bool is_in_job(const struct election *election)
{
    return election->own->freshness > 0 || is_member(election->own);
}

/* The younger of two processes with one number gives up. It first waits for a deadline, because a batch system can start
 * a site again before the old process has ended. */
static void hear_twin(struct election *election, const struct message *message)
{
    if (!is_recent(election, election->twin_heard_s))
        election->twin_first_s = election->now_s;
    election->twin_heard_s = election->now_s;
    memcpy(election->twin_address, message->greeting.address, sizeof election->twin_address);
    const bool is_younger = election->now_s - election->opened_s < (double)message->age_ms / 1e3;
    const bool yields = !is_in_job(election) && (is_younger || message->greeting.is_in_job != 0);
    if (yields && election->now_s - election->twin_first_s > election->request->deadline)
        (void)snprintf(election->refusal, sizeof election->refusal,
                       "the site at %s has the same site number: give each site its own", election->twin_address);
}

static void replace_process(struct peer *peer, const struct greeting *greeting)
{
    peer->incarnation = greeting->incarnation;
    memcpy(peer->address, greeting->address, sizeof peer->address);
    peer->status = (struct site_status){.version = 0};
    peer->heard_s = -INFINITY;
    peer->exclusion.kind = LINK_WORKS;
    peer->is_reported = false;
}

static void take_status(struct election *election, struct peer *peer, const struct message *message)
{
    const bool is_for_this_process = message->invited_incarnation == election->blank.greeting.incarnation;
    if (!is_recent(election, peer->heard_s))
        peer->first_heard_s = election->now_s;
    peer->heard_s = election->now_s;
    if (message->status.version < peer->status.version)
        return;
    if (message->status.generation != peer->status.generation)
        peer->invited_ballot = 0;
    if (is_for_this_process)
        peer->invited_ballot = message->invited_ballot;
    peer->status = message->status;
}

void peers_hear(struct election *election, const struct message *message, const char *probed)
{
    const struct greeting *from = &message->greeting;
    struct peer *peer = &election->peer[from->site];
    if (from->site == election->request->site) {
        if (from->incarnation != peer->incarnation && probed != nullptr)
            hear_twin(election, message);
        return;
    }
    if (from->incarnation != peer->incarnation) {
        if (probed != nullptr) /* A new process has this address, so the one before it has ended. */
            peers_lose_address(election, probed);
        if (set_has(election->own->reaches, from->site)) /* A process keeps its number while it answers. */
            return;
        replace_process(peer, from);
    }
    take_status(election, peer, message);
    if (probed != nullptr && strcmp(probed, peer->address) == 0) {
        peer->answered_s = election->now_s;
        election->own->reaches |= set_of(from->site);
    }
}

/* A site that has just started may not have heard from its job yet. */
static bool may_have_job(const struct election *election)
{
    for (site_set sites = election->own->reaches; sites != 0; sites &= sites - 1) {
        const struct site_status *status = &election->peer[set_lowest(sites)].status;
        if (status->freshness > 0 || is_member(status))
            return true;
    }
    return election->now_s - election->opened_s < UNREACHED_PROBE_S;
}

/* Of two sites that disagree, the one that has a job is right, or else the one with the lower number. */
void peers_hear_refusal(struct election *election, const struct greeting *answer, const char *probed,
                        const struct difference *difference)
{
    const bool is_right = answer->is_in_job != 0 || (answer->site < election->request->site && !may_have_job(election));
    peers_lose_address(election, probed);
    if (is_right && !is_in_job(election))
        (void)snprintf(election->refusal, sizeof election->refusal, "the site at %.200s has %s: %s", probed,
                       difference->what, difference->cure);
}

/* ---- links ---- */

static struct broken_link check_direction(const struct election *election, int from, int to)
{
    const struct site_status *status = &election->peer[from].status;
    if (!set_has(status->reaches, to))
        return (struct broken_link){.kind = LINK_UNREACHABLE, .from = from, .to = to};
    for (enum suspicion suspicion = 0; suspicion < SUSPICIONS; suspicion++)
        if (set_has(status->suspects[suspicion], to))
            return (struct broken_link){.kind = LINK_SUSPECTED, .from = from, .to = to, .suspicion = suspicion};
    return (struct broken_link){.kind = LINK_WORKS};
}

struct broken_link peers_find_broken_link(const struct election *election, int site, site_set others)
{
    struct broken_link link = {.kind = LINK_WORKS};
    for (others &= ~set_of(site); others != 0 && link.kind == LINK_WORKS; others &= others - 1) {
        const int other = set_lowest(others);
        const bool is_status_known =
            other == election->request->site || is_recent(election, election->peer[other].heard_s);
        if (is_status_known)
            link = check_direction(election, other, site);
        if (link.kind == LINK_WORKS)
            link = check_direction(election, site, other);
    }
    return link;
}

static site_set trusted_by(const struct site_status *status)
{
    site_set trusted = status->reaches;
    for (enum suspicion suspicion = 0; suspicion < SUSPICIONS; suspicion++)
        trusted &= ~status->suspects[suspicion];
    return trusted;
}

/* The status of a site that this one does not reach can be old, but that site is in no clique with this one. */
void peers_graph(const struct election *election, struct site_graph *graph)
{
    graph->sites = election->request->sites;
    graph->primary = election->request->primary;
    for (int site = 0; site < graph->sites; site++) {
        const struct site_status *status = &election->peer[site].status;
        graph->freshness[site] = status->freshness;
        graph->linked[site] = 0;
        for (int other = 0; other < graph->sites; other++)
            if (set_has(trusted_by(status), other) && set_has(trusted_by(&election->peer[other].status), site))
                graph->linked[site] |= set_of(other);
    }
}
