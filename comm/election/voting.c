/* voting.c - a site's two states, and the changes between them. See state.h.
 *
 * A *voting* site publishes the best quorum that it can be in, and that quorum's leader. Once all members vote alike, the
 * leader becomes a *member* of a new generation. Its status then invites the others, which become members too. A site
 * stays a member until its own thread calls election_begin(), so it is in one generation at a time. As any two quorums
 * share a site, two generations cannot both be complete. */
#include <math.h>
#include <string.h>
#include <sys/eventfd.h>

#include "comm/election/state.h"

static bool leads(const struct election *election)
{
    return election->own->leader == election->request->site;
}

/* ---- entering a generation ---- */

static void enter(struct election *election, uint64_t generation, site_set members, int leader)
{
    const site_set newcomers = election->members != 0 ? members & ~election->members : 0;
    election->own->generation = generation;
    election->own->members = election->members = members;
    election->own->leader = leader;
    election->entered_s = election->now_s;
    for (int site = 0; site < election->request->sites; site++) {
        struct peer *peer = &election->peer[site];
        peer->member_incarnation = set_has(members, site) ? peer->incarnation : 0;
        peer->member_ballot = peer->status.ballot;
        peer->has_entered = site == leader;
        peer->admissions += set_has(newcomers, site);
    }
    pthread_cond_broadcast(&election->changed);
}

/* An invitation counts only for the ballot in which this site has voted for it. */
static bool accept_invitation(struct election *election)
{
    for (int site = 0; site < election->request->sites; site++) {
        const struct peer *peer = &election->peer[site];
        const bool invites = is_member(&peer->status) && peer->invited_ballot == election->own->ballot;
        if (invites && set_has(election->own->reaches, site)) {
            enter(election, peer->status.generation, peer->status.members, site);
            return true;
        }
    }
    return false;
}

/* A leader can fail because nobody reaches its ports, so it then lets all other sites try first. */
static void demote(struct election *election)
{
    uint64_t highest = 0;
    for (int site = 0; site < election->request->sites; site++)
        if (election->peer[site].status.demotion > highest)
            highest = election->peer[site].status.demotion;
    election->own->demotion = highest + 1;
}

static bool listen_for_members(struct election *election)
{
    char host[ADDRESS_HOST_BYTES];
    struct addrinfo *list = nullptr;
    int port = 0;
    if (address_split("this site", election->blank.greeting.address, host, &port) < 0 ||
        address_resolve(host, port + JOB_CONTROL_PORT, &list) < 0)
        return false;
    const int error = address_listen(list, &election->listener);
    freeaddrinfo(list);
    return error == 0;
}

static void lead_generation(struct election *election)
{
    uint64_t generation = 0;
    if (auth_random((unsigned char *)&generation, sizeof generation) == STATUS_OK && listen_for_members(election))
        enter(election, generation | 1, election->own->members, election->request->site);
    else
        demote(election);
}

/* ---- voting ---- */

static int choose_leader(const struct election *election, const struct site_graph *graph, site_set members)
{
    uint64_t lowest = UINT64_MAX;
    site_set candidates = 0;
    for (int site = 0; site < graph->sites; site++) {
        const uint64_t demotion = election->peer[site].status.demotion;
        if (!set_has(members, site) || demotion > lowest)
            continue;
        candidates = (demotion < lowest ? 0 : candidates) | set_of(site);
        lowest = demotion;
    }
    return clique_preferred(graph, candidates);
}

static bool is_unanimous(const struct election *election)
{
    const struct site_status *own = election->own;
    for (int site = 0; site < election->request->sites; site++) {
        const struct site_status *other = &election->peer[site].status;
        const bool agrees = !is_member(other) && other->members == own->members && other->leader == own->leader;
        if (set_has(own->members, site) && !agrees)
            return false;
    }
    return true;
}

site_set voting_other_generation(const struct election *election, bool needs_progress)
{
    const site_set heard = peers_heard(election);
    for (int site = 0; site < election->request->sites; site++) {
        const struct site_status *status = &election->peer[site].status;
        const bool runs = is_member(status) && (status->has_progress || !needs_progress);
        if (set_has(heard, site) && runs && !set_has(status->members, election->request->site))
            return status->members;
    }
    return 0;
}

/* Whether a quorum is in a generation. A single site can still seem to be in one that has ended. */
static bool others_have_generation(const struct election *election)
{
    struct site_graph graph;
    site_set members = 0;
    for (site_set sites = election->own->reaches; sites != 0; sites &= sites - 1)
        if (is_member(&election->peer[set_lowest(sites)].status))
            members |= set_of(set_lowest(sites));
    peers_graph(election, &graph);
    return clique_is_quorum(&graph, members);
}

/* Suspicions must not stop a job that has no other quorum, nor keep this site out of a job that works. */
static void reconsider_suspicions(struct election *election)
{
    peers_end_sitting_out(election);
    const bool lets_others_try = election->sits_out && others_have_generation(election);
    if (election->own->members != 0 || lets_others_try)
        election->had_quorum_s = election->now_s;
    if (election->now_s - election->had_quorum_s > PARDON_S || voting_other_generation(election, true) != 0)
        peers_pardon(election);
}

/* The vote includes sites that are still members of a generation, although this site or another member has left it. They
 * notice that within a deadline, unless their thread is stuck. */
static void suspect_late_sites(struct election *election)
{
    const site_set heard = peers_heard(election);
    site_set voters = 0;
    for (int site = 0; site < election->request->sites; site++)
        voters |= set_has(heard, site) && !is_member(&election->peer[site].status) ? set_of(site) : 0;
    for (int site = 0; site < election->request->sites; site++) {
        struct peer *peer = &election->peer[site];
        const bool is_behind = is_member(&peer->status) && (peer->status.members & voters) != 0;
        if (!is_behind || !set_has(heard, site))
            peer->in_step_s = election->now_s;
        if (election->now_s - peer->in_step_s > LATE_DEADLINES * election->request->deadline)
            election->own->suspects[SUSPECT_UNSTABLE] |= set_of(site);
    }
}

static void vote(struct election *election)
{
    struct site_status *own = election->own;
    struct site_graph graph;
    reconsider_suspicions(election);
    suspect_late_sites(election);
    peers_graph(election, &graph);
    own->members = clique_best(&graph, election->request->site);
    own->leader = own->members != 0 ? choose_leader(election, &graph, own->members) : -1;
    if (leads(election) && is_unanimous(election))
        lead_generation(election);
}

/* ---- being a member ---- */

/* Only the leader knows for certain which ballot of each member has voted for the generation. */
static bool has_left(const struct election *election, const struct peer *member)
{
    if (member->status.generation == election->own->generation)
        return false;
    const bool still_votes = member->incarnation == member->member_incarnation &&
                             member->status.ballot == member->member_ballot && !is_member(&member->status);
    return member->has_entered || (leads(election) && !still_votes);
}

/* The alarm only shortens waits that have deadlines of their own. */
static void watch_members(struct election *election)
{
    bool is_broken = atomic_load(election->request->stops);
    for (int site = 0; site < election->request->sites; site++) {
        struct peer *member = &election->peer[site];
        if (!set_has(election->members, site) || site == election->request->site)
            continue;
        const bool is_lost = !election->is_connected && !set_has(election->own->reaches, site);
        is_broken = is_broken || is_lost || has_left(election, member);
        member->has_entered = member->has_entered || member->status.generation == election->own->generation;
    }
    if (is_broken && isinf(election->broken_s)) {
        election->broken_s = election->now_s;
        (void)eventfd_write(election->alarm, 1);
        pthread_cond_broadcast(&election->changed);
    }
}

/* An admission interrupts the job. A site whose admissions fail waits for a meeting at first, and then ever longer. */
static bool is_admission_due(const struct election *election, const struct peer *joiner)
{
    if (joiner->admissions == 0)
        return true;
    const double deadlines = fmin(ldexp(1, joiner->admissions - 1) - 1, BACK_OFF_MOST);
    const bool has_waited = election->now_s - election->entered_s >= deadlines * election->request->deadline;
    return election->own->has_progress && has_waited;
}

bool voting_admits_joiner(const struct election *election)
{
    const site_set outsiders = election->own->reaches & ~election->members;
    struct site_graph graph;
    if (!leads(election) || outsiders == 0)
        return false;
    peers_graph(election, &graph);
    for (int site = 0; site < graph.sites; site++) {
        const struct peer *joiner = &election->peer[site];
        const bool waits = set_has(outsiders, site) && !is_member(&joiner->status);
        const bool is_linked_with_all = (election->members & ~graph.linked[site]) == 0;
        if (waits && is_linked_with_all && is_admission_due(election, joiner))
            return true;
    }
    return false;
}

void voting_leave(struct election *election)
{
    struct site_status *own = election->own;
    eventfd_t rings;
    const bool has_led_in_vain = is_member(own) && leads(election) && !own->has_progress && !election->admits;
    if (has_led_in_vain)
        demote(election);
    own->ballot++;
    own->generation = 0;
    own->members = 0;
    own->leader = -1;
    own->has_progress = false;
    election->had_quorum_s = election->now_s;
    election->broken_s = INFINITY;
    election->is_connected = false;
    election->admits = false;
    for (int site = 0; site < election->request->sites; site++)
        election->peer[site].in_step_s = election->now_s;
    (void)eventfd_read(election->alarm, &rings);
}

/* ---- both states ---- */

void voting_decide(struct election *election)
{
    struct site_status *own = election->own;
    const bool has_begun = own->ballot > 0;
    peers_expire(election);
    explain_note_exclusions(election);
    if (is_member(own))
        watch_members(election);
    else if (has_begun && !accept_invitation(election))
        vote(election);
    if (election->refusal[0] != '\0')
        pthread_cond_broadcast(&election->changed);
    if (memcmp(own, &election->published, sizeof *own) != 0) {
        own->version++;
        election->published = *own;
    }
}
