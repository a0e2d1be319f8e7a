/* election.c - the calls of the site's own thread. See election.h. */
#include <errno.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/memory.h"
#include "comm/election/state.h"

double election_silence_s(double deadline)
{
    return fmax(deadline / SILENCES_PER_DEADLINE, SILENCE_LEAST_S);
}

static void lock(struct election *election)
{
    pthread_mutex_lock(&election->lock);
    election->now_s = clock_seconds();
}

static void unlock(struct election *election)
{
    pthread_mutex_unlock(&election->lock);
}

/* The monitor thread publishes the changed status. */
static void unlock_after_change(struct election *election)
{
    const bool has_changed = memcmp(election->own, &election->published, sizeof election->published) != 0;
    unlock(election);
    if (has_changed)
        monitor_wake(election->monitor);
}

/* Returns false once `due_s` has passed. */
static bool await_change(struct election *election, double due_s)
{
    const struct timespec due = {.tv_sec = (time_t)due_s, .tv_nsec = (long)(1e9 * (due_s - floor(due_s)))};
    return pthread_cond_timedwait(&election->changed, &election->lock, &due) == 0;
}

/* ---- forming a generation ---- */

void election_begin(struct election *election, uint64_t freshness)
{
    lock(election);
    voting_leave(election);
    election->own->freshness = freshness;
    unlock_after_change(election);
}

/* With a token for each generation, a late member of one generation cannot connect to the next. */
static void derive_token(const struct election *election, unsigned char token[AUTH_TOKEN_BYTES])
{
    static const unsigned char label[AUTH_NONCE_BYTES] = "generation";
    unsigned char mac[AUTH_MAC_BYTES];
    const uint64_t generation = election->own->generation;
    auth_mac(election->token, AUTH_SERVER, label, label, &generation, sizeof generation, mac);
    memcpy(token, mac, AUTH_TOKEN_BYTES);
}

/* The control server must run in rank 0, so the ranks begin at the leader and wrap around. */
static enum status describe_generation(struct election *election, struct job_generation *generation)
{
    const struct election_request *request = election->request;
    const int leader = election->own->leader;
    *generation = (struct job_generation){.sites = request->sites, .alarm = election->alarm};
    for (int i = 0; i < request->sites; i++) {
        const int site = (leader + i) % request->sites;
        if (site == request->site)
            generation->rank = generation->size;
        if (set_has(election->members, site))
            generation->site[generation->size++] = site;
    }
    derive_token(election, generation->token);
    TRY(address_split("this site", election->blank.greeting.address, generation->host, &generation->port));
    TRY(address_split("the leader", election->peer[leader].address, generation->leaders_host,
                      &generation->leaders_port));
    generation->listener = election->listener;
    election->listener = -1;
    return STATUS_OK;
}

enum status election_await(struct election *election, double seconds, struct job_generation *generation)
{
    enum status status = STATUS_AGAIN;
    lock(election);
    const double due_s = election->now_s + seconds;
    while (!is_member(election->own) && election->refusal[0] == '\0' && await_change(election, due_s))
        continue;
    if (election->refusal[0] != '\0')
        status = fail(STATUS_REFUSED, "site %d is refused, because %s", election->request->site, election->refusal);
    else if (is_member(election->own))
        status = describe_generation(election, generation);
    unlock(election);
    return status;
}

bool election_is_welcome(struct election *election)
{
    const int self = election->request->site;
    lock(election);
    const site_set running = voting_other_generation(election, false);
    const bool is_welcome = running != 0 && peers_find_broken_link(election, self, running).kind == LINK_WORKS;
    unlock(election);
    return is_welcome;
}

const char *election_explain_wait(struct election *election, struct text *text)
{
    lock(election);
    const char *cure = explain_wait(election, text);
    unlock(election);
    return cure;
}

/* ---- what happens in a generation ---- */

void election_note_connected(struct election *election)
{
    lock(election);
    election->is_connected = true;
    unlock(election);
}

void election_note_progress(struct election *election, site_set training)
{
    lock(election);
    election->own->has_progress = true;
    if (election->own->freshness == 0)
        election->own->freshness = 1; /* The exact value matters only in the next vote. */
    explain_note_exclusions(election);
    peers_pardon(election);
    for (; training != 0; training &= training - 1) {
        struct peer *peer = &election->peer[set_lowest(training)];
        peer->admissions = 0;
        peer->exclusion.kind = LINK_WORKS;
        peer->is_reported = false;
    }
    unlock_after_change(election);
}

void election_blame_leader(struct election *election, enum job_port port, double began_s)
{
    const enum suspicion suspicion = port == JOB_CONTROL_PORT ? SUSPECT_CONTROL_PORT : SUSPECT_STAR_PORT;
    const double due_s = began_s + fmin(LEADER_GRACE_S, election->request->deadline / 2);
    lock(election);
    while (isinf(election->broken_s) && await_change(election, due_s))
        continue;
    if (election->broken_s > due_s)
        election->own->suspects[suspicion] |= set_of(election->own->leader);
    unlock_after_change(election);
}

void election_blame_links(struct election *election, site_set sites)
{
    lock(election);
    election->own->suspects[SUSPECT_DATA_PORT] |= sites;
    election->guessed &= ~sites;
    unlock_after_change(election);
}

void election_blame_exchange(struct election *election, int failures)
{
    lock(election);
    peers_guess_culprit(election, failures);
    unlock_after_change(election);
}

bool election_admits_joiner(struct election *election)
{
    lock(election);
    const bool admits = election->admits = voting_admits_joiner(election);
    unlock(election);
    return admits;
}

void election_report_left_out(struct election *election, struct text *text)
{
    lock(election);
    explain_left_out(election, text);
    unlock(election);
}

/* ---- open, close ---- */

static enum status listen_at(const struct election_request *request, enum job_port which, int *fd)
{
    struct addrinfo *list = nullptr;
    const int port = request->port + (int)which;
    TRY(address_resolve(request->host, port, &list));
    const int error = address_listen(list, fd);
    freeaddrinfo(list);
    if (error == 0)
        return STATUS_OK;
    const char *cure = error == EADDRINUSE ? "give each site on this host four ports of its own"
                                           : "use an address of this host; a cloud's public address is behind NAT, "
                                             "so connect such sites through a tunnel such as WireGuard";
    return fail(STATUS_UNAVAILABLE, "site %d cannot listen on %s, port %d: %s: %s", request->site, request->host, port,
                strerror(error), cure);
}

/* The other ports are needed only later, but the user should learn now that one is taken. */
static enum status claim_ports(const struct election_request *request, int *listener)
{
    TRY(listen_at(request, JOB_ELECTION_PORT, listener));
    for (enum job_port which = JOB_CONTROL_PORT; which < JOB_PORT_COUNT; which++) {
        int fd = -1;
        const enum status status = listen_at(request, which, &fd);
        (void)close(status < 0 ? *listener : fd);
        TRY(status);
    }
    return STATUS_OK;
}

static void init_state(const struct election_request *request, struct election *election)
{
    pthread_condattr_t monotonic;
    pthread_mutex_init(&election->lock, nullptr);
    pthread_condattr_init(&monotonic);
    pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
    pthread_cond_init(&election->changed, &monotonic);
    pthread_condattr_destroy(&monotonic);
    election->request = request;
    election->opened_s = election->now_s = clock_seconds();
    election->own = &election->peer[request->site].status;
    election->listener = -1;
    election->twin_heard_s = -INFINITY;
    for (struct peer *peer = election->peer; peer < election->peer + request->sites; peer++) {
        peer->heard_s = -INFINITY;
        peer->first_heard_s = election->opened_s;
    }
    auth_token(request->secret, election->token);
}

static enum status start(struct election *election)
{
    struct peer *self = &election->peer[election->request->site];
    int listener = -1;
    election->alarm = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (election->alarm < 0)
        return fail(STATUS_IO, "site %d: eventfd: %s", election->request->site, strerror(errno));
    TRY(auth_random((unsigned char *)&self->incarnation, sizeof self->incarnation));
    TRY(claim_ports(election->request, &listener));
    address_of(listener, false, self->address);
    message_init(election->request, self->address, self->incarnation, &election->blank);
    return monitor_start(election, listener);
}

enum status election_open(const struct election_request *request, struct election **election)
{
    TRY(NEW(*election, 1));
    init_state(request, *election);
    const enum status status = start(*election);
    if (status < 0) {
        election_close(*election);
        *election = nullptr;
    }
    return status;
}

void election_close(struct election *election)
{
    if (election == nullptr)
        return;
    monitor_stop(election->monitor);
    if (election->listener >= 0)
        (void)close(election->listener);
    if (election->alarm >= 0)
        (void)close(election->alarm);
    pthread_cond_destroy(&election->changed);
    pthread_mutex_destroy(&election->lock);
    free(election);
}
