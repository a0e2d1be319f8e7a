/* monitor.c - the thread that probes all known addresses, and answers the probes of other sites. See state.h.
 *
 * It runs for the whole life of the election, so a site answers even during a long exchange. It waits only in one
 * poll(), so an unreachable site delays no other probe. It holds election->lock at all other times. */
#define _GNU_SOURCE /* accept4() */
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/memory.h"
#include "base/rng.h"
#include "comm/control/control.h"
#include "comm/election/lookup.h"
#include "comm/election/state.h"

constexpr double TICK_S = 0.25;         /* the longest sleep */
constexpr double LOOKUP_TICK_S = 0.005; /* the shortest one while a name is being resolved */
constexpr double GAP_PER_SITE_S =
    0.001; /* between two probes of one address, which limits a site to 1000 probes per second */
enum { TARGETS_MOST = (LOOKUP_ADDRESSES + 2) * JOB_SITES_MOST, CALLERS_MOST = 2 * JOB_SITES_MOST };

/* A numeric address that this site probes. */
struct target {
    char address[ADDRESS_BYTES];
    double named_s;        /* when a message or a lookup last named it */
    bool is_urgent;        /* something may have changed there */
    int fd;                /* -1 between probes */
    double probed_s;       /* when the latest probe began */
    uint64_t nonce;        /* of that probe; 0 until it is connected and sent */
    uint64_t sent_version; /* of this site's status */
    struct inbox answer;
};

/* An accepted connection whose probe is not complete yet. */
struct caller {
    int fd; /* -1 if the entry is free */
    double accepted_s;
    struct inbox probe;
};

/* One of the user's peers. */
struct name {
    struct lookup *lookup; /* NULL unless one runs */
    double looked_up_s;
};

struct monitor {
    struct election *election;
    pthread_t thread;
    bool has_thread;
    atomic_bool stops;
    int listener, wake;
    uint64_t messages; /* that this site has composed */
    int targets, callers;
    struct name name[JOB_SITES_MOST];
    struct target target[TARGETS_MOST];
    struct caller caller[CALLERS_MOST];
};

static void hang_up(int *fd)
{
    if (*fd >= 0)
        (void)close(*fd);
    *fd = -1;
}

static double silence_s(const struct monitor *monitor)
{
    return election_silence_s(monitor->election->request->deadline);
}

/* ---- addresses ---- */

static struct target *free_target(struct monitor *monitor)
{
    struct target *oldest = monitor->target;
    if (monitor->targets < TARGETS_MOST)
        return &monitor->target[monitor->targets++];
    for (struct target *target = monitor->target; target < monitor->target + monitor->targets; target++)
        if (target->named_s < oldest->named_s)
            oldest = target;
    hang_up(&oldest->fd);
    return oldest;
}

static void learn(struct monitor *monitor, const char *address, bool is_urgent)
{
    struct target *target = monitor->target;
    if (address[0] == '\0' || strcmp(address, monitor->election->blank.greeting.address) == 0)
        return;
    while (target < monitor->target + monitor->targets && strcmp(target->address, address) != 0)
        target++;
    if (target == monitor->target + monitor->targets) {
        target = free_target(monitor);
        *target = (struct target){.fd = -1, .probed_s = -INFINITY};
        (void)snprintf(target->address, sizeof target->address, "%s", address);
    }
    target->named_s = monitor->election->now_s;
    target->is_urgent = target->is_urgent || is_urgent;
}

/* A name can move to another host, so a voting site keeps resolving it. Returns the time to sleep at most. */
static double look_up_names(struct monitor *monitor)
{
    const struct election *election = monitor->election;
    double sleep_s = TICK_S;
    for (int i = 0; i < election->request->peers; i++) {
        struct name *name = &monitor->name[i];
        const bool is_due = !is_member(election->own) && election->now_s - name->looked_up_s > UNREACHED_PROBE_S;
        if (name->lookup == nullptr && is_due)
            *name = (struct name){lookup_begin(election->request->peer[i]), election->now_s};
        if (name->lookup == nullptr)
            continue;
        const struct lookup_result *result = lookup_result(name->lookup);
        if (result == nullptr) {
            sleep_s = fmin(sleep_s, LOOKUP_TICK_S + election->now_s - name->looked_up_s);
            continue;
        }
        for (int k = 0; k < result->count; k++)
            learn(monitor, result->address[k], false);
        lookup_release(name->lookup);
        name->lookup = nullptr;
    }
    return sleep_s;
}

/* ---- messages ---- */

/* Each answer names one site that its receiver does not reach, so a site needs only one address to find all others. */
static void pass_on_address(const struct monitor *monitor, site_set unknown, struct greeting *greeting)
{
    if (unknown == 0)
        return;
    for (uint64_t skipped = rng_below(0, monitor->messages, (uint64_t)set_size(unknown)); skipped > 0; skipped--)
        unknown &= unknown - 1;
    memcpy(greeting->other_address, monitor->election->peer[set_lowest(unknown)].address, ADDRESS_BYTES);
}

/* `site` is the receiver, or -1 if that is unknown. */
static void compose(struct monitor *monitor, int site, struct message *message)
{
    const struct election *election = monitor->election;
    const struct site_status *status = &election->published;
    *message = election->blank;
    message->greeting.nonce = ++monitor->messages;
    message->greeting.is_in_job = status->freshness > 0 || is_member(status);
    message->status = *status;
    message->age_ms = (uint64_t)(1e3 * (election->now_s - election->opened_s));
    if (site >= 0 && is_member(status) && status->leader == election->request->site) {
        message->invited_incarnation = election->peer[site].member_incarnation;
        message->invited_ballot = election->peer[site].member_ballot;
    }
}

static void take_message(struct monitor *monitor, const struct message *message, const char *probed)
{
    struct election *election = monitor->election;
    const struct greeting *from = &message->greeting;
    const struct peer *known = &election->peer[from->site];
    peers_hear(election, message, probed);
    const bool is_reached = set_has(election->own->reaches, from->site) && known->incarnation == from->incarnation;
    const bool probes_back = probed == nullptr && !is_reached && from->site != election->request->site;
    learn(monitor, from->address, probes_back);
    learn(monitor, known->address, probes_back); /* The site may have moved, or may be running twice. */
    learn(monitor, from->other_address, false);
}

/* ---- answering ---- */

static void answer(struct monitor *monitor, const struct caller *caller)
{
    struct election *election = monitor->election;
    const struct message *probe = &caller->probe.message;
    const struct difference difference = message_difference(election->request, &election->blank, &caller->probe);
    char seen[ADDRESS_BYTES];
    struct message reply;
    if (difference.cure != nullptr) {
        election->stranger = difference;
        compose(monitor, -1, &reply);
        reply.greeting.kind = MESSAGE_REFUSAL;
    } else {
        const int site = probe->greeting.site;
        take_message(monitor, probe, nullptr);
        voting_decide(election); /* An answer with the new vote saves a round trip. */
        compose(monitor, site, &reply);
        const bool is_twin = election->peer[site].incarnation != probe->greeting.incarnation;
        const site_set known = probe->status.reaches | (is_twin ? 0 : set_of(site));
        pass_on_address(monitor, election->own->reaches & ~known, &reply.greeting);
    }
    reply.greeting.to_incarnation = probe->greeting.incarnation;
    reply.greeting.to_nonce = probe->greeting.nonce;
    address_of(caller->fd, true, seen);
    (void)snprintf(reply.seen_address, sizeof reply.seen_address, "%.63s", seen);
    (void)message_send(caller->fd, election->token, &reply, message_is_from_stranger(&election->blank, &caller->probe));
}

static void read_probe(struct monitor *monitor, struct caller *caller)
{
    const struct election *election = monitor->election;
    const enum status status = message_receive(caller->fd, election->token, &election->blank, &caller->probe);
    if (status == STATUS_OK && caller->probe.message.greeting.kind == MESSAGE_STATUS)
        answer(monitor, caller);
    if (status != STATUS_AGAIN)
        hang_up(&caller->fd);
}

/* Connections that never send anything cannot keep sites out, because the oldest one makes room. */
static struct caller *free_caller(struct monitor *monitor)
{
    struct caller *oldest = monitor->caller;
    for (struct caller *caller = monitor->caller; caller < monitor->caller + monitor->callers; caller++) {
        if (caller->fd < 0)
            return caller;
        if (caller->accepted_s < oldest->accepted_s)
            oldest = caller;
    }
    if (monitor->callers < CALLERS_MOST)
        return &monitor->caller[monitor->callers++];
    hang_up(&oldest->fd);
    return oldest;
}

static void accept_callers(struct monitor *monitor)
{
    for (int i = 0; i < JOB_SITES_MOST; i++) {
        const int fd = accept4(monitor->listener, nullptr, nullptr, SOCK_CLOEXEC | SOCK_NONBLOCK);
        if (fd < 0)
            return;
        struct caller *caller = free_caller(monitor);
        *caller = (struct caller){.fd = fd, .accepted_s = monitor->election->now_s};
        read_probe(monitor, caller);
    }
}

/* ---- probing ---- */

static void begin_probe(struct monitor *monitor, struct target *target)
{
    char host[ADDRESS_HOST_BYTES];
    struct addrinfo *list = nullptr;
    int port = 0;
    target->probed_s = monitor->election->now_s;
    target->is_urgent = false;
    target->nonce = 0;
    target->answer.bytes = 0;
    if (address_split("a site", target->address, host, &port) < 0 || address_resolve(host, port, &list) < 0)
        return;
    if (address_begin_connect(list, &target->fd) != 0) {
        peers_lose_address(monitor->election, target->address);
        monitor_wake(monitor);
    }
    freeaddrinfo(list);
}

static enum status send_probe(struct monitor *monitor, struct target *target)
{
    struct message probe;
    compose(monitor, peers_reached_at(monitor->election, target->address), &probe);
    target->nonce = probe.greeting.nonce;
    target->sent_version = probe.status.version;
    return message_send(target->fd, monitor->election->token, &probe, false) ? STATUS_AGAIN : STATUS_PEER_LOST;
}

static void look_for_nat(struct election *election, const struct target *target)
{
    char own[ADDRESS_BYTES], own_host[ADDRESS_HOST_BYTES], seen_host[ADDRESS_HOST_BYTES];
    int port = 0;
    address_of(target->fd, false, own);
    if (address_split("this site", own, own_host, &port) < 0 ||
        address_split("this site", target->answer.message.seen_address, seen_host, &port) < 0)
        return;
    if (strcmp(own_host, seen_host) != 0)
        memcpy(election->nat_host, seen_host, strlen(seen_host) + 1);
}

static void take_answer(struct monitor *monitor, const struct target *target)
{
    struct election *election = monitor->election;
    const struct greeting *greeting = &target->answer.message.greeting;
    if (greeting->to_incarnation != election->blank.greeting.incarnation || greeting->to_nonce != target->nonce)
        return;
    const struct difference difference = message_difference(election->request, &election->blank, &target->answer);
    if (difference.cure != nullptr) {
        peers_hear_refusal(election, greeting, target->address, &difference);
        return;
    }
    if (!is_member(election->own))
        look_for_nat(election, target);
    take_message(monitor, &target->answer.message, target->address);
}

static void continue_probe(struct monitor *monitor, struct target *target)
{
    struct election *election = monitor->election;
    const enum status status = target->nonce == 0
                                   ? send_probe(monitor, target)
                                   : message_receive(target->fd, election->token, &election->blank, &target->answer);
    if (status == STATUS_AGAIN)
        return;
    if (status == STATUS_OK)
        take_answer(monitor, target);
    else
        peers_lose_address(election, target->address);
    hang_up(&target->fd);
}

/* Return the time between the beginnings of the latest probe and the next one. */
static double probe_interval_s(const struct monitor *monitor, const struct target *target)
{
    const struct election *election = monitor->election;
    const bool is_reached = peers_reached_at(election, target->address) >= 0;
    const bool has_news = is_reached && target->sent_version != election->published.version;
    if (has_news || target->is_urgent)
        return GAP_PER_SITE_S * election->request->sites;
    return is_reached || is_member(election->own) ? silence_s(monitor) / PROBES_PER_SILENCE : UNREACHED_PROBE_S;
}

/* Begin the probes that are due, and give up the slow ones. Returns the time to sleep at most. */
static double schedule_probes(struct monitor *monitor)
{
    const double now_s = monitor->election->now_s;
    double sleep_s = TICK_S;
    for (struct caller *caller = monitor->caller; caller < monitor->caller + monitor->callers; caller++)
        if (now_s - caller->accepted_s > silence_s(monitor))
            hang_up(&caller->fd);
    for (struct target *target = monitor->target; target < monitor->target + monitor->targets; target++) {
        if (now_s - target->probed_s > silence_s(monitor))
            hang_up(&target->fd);
        if (target->fd >= 0)
            continue;
        const double left_s = target->probed_s + probe_interval_s(monitor, target) - now_s;
        if (left_s <= 0)
            begin_probe(monitor, target);
        else
            sleep_s = fmin(sleep_s, left_s);
    }
    return sleep_s;
}

/* ---- the thread ---- */

/* Sleep without the lock, and then handle all sockets that are ready. */
static void serve(struct monitor *monitor, double sleep_s)
{
    enum { LISTENER, WAKE, FIXED };
    struct election *election = monitor->election;
    struct pollfd watch[FIXED + TARGETS_MOST + CALLERS_MOST];
    const int targets = monitor->targets, callers = monitor->callers;
    struct pollfd *of_target = watch + FIXED, *of_caller = of_target + targets;
    eventfd_t wakes;
    watch[LISTENER] = (struct pollfd){.fd = monitor->listener, .events = POLLIN};
    watch[WAKE] = (struct pollfd){.fd = monitor->wake, .events = POLLIN};
    for (int i = 0; i < targets; i++)
        of_target[i] = (struct pollfd){monitor->target[i].fd, monitor->target[i].nonce != 0 ? POLLIN : POLLOUT, 0};
    for (int i = 0; i < callers; i++)
        of_caller[i] = (struct pollfd){.fd = monitor->caller[i].fd, .events = POLLIN};

    pthread_mutex_unlock(&election->lock);
    (void)poll(watch, (nfds_t)(of_caller + callers - watch), (int)ceil(1e3 * sleep_s));
    pthread_mutex_lock(&election->lock);
    election->now_s = clock_seconds();

    if (watch[WAKE].revents != 0)
        (void)eventfd_read(monitor->wake, &wakes);
    for (int i = 0; i < targets; i++)
        if (of_target[i].revents != 0 && monitor->target[i].fd == of_target[i].fd)
            continue_probe(monitor, &monitor->target[i]);
    for (int i = 0; i < callers; i++)
        if (of_caller[i].revents != 0)
            read_probe(monitor, &monitor->caller[i]);
    if (watch[LISTENER].revents != 0)
        accept_callers(monitor);
}

static void *run(void *context)
{
    struct monitor *monitor = context;
    pthread_mutex_lock(&monitor->election->lock);
    while (!atomic_load(&monitor->stops)) {
        voting_decide(monitor->election);
        const double names_s = look_up_names(monitor);
        const double probes_s = schedule_probes(monitor);
        serve(monitor, fmin(names_s, probes_s));
    }
    pthread_mutex_unlock(&monitor->election->lock);
    return nullptr;
}

enum status monitor_start(struct election *election, int listener)
{
    if (NEW(election->monitor, 1) < 0) {
        (void)close(listener);
        return STATUS_NO_MEMORY;
    }
    struct monitor *monitor = election->monitor;
    monitor->election = election;
    monitor->listener = listener;
    for (int i = 0; i < election->request->peers; i++)
        monitor->name[i].looked_up_s = -INFINITY;
    TRY(control_thread_start(&monitor->thread, &monitor->wake, run, monitor));
    monitor->has_thread = true;
    return STATUS_OK;
}

void monitor_wake(const struct monitor *monitor)
{
    (void)eventfd_write(monitor->wake, 1);
}

void monitor_stop(struct monitor *monitor)
{
    if (monitor == nullptr)
        return;
    if (monitor->has_thread) {
        atomic_store(&monitor->stops, true);
        monitor_wake(monitor);
        pthread_join(monitor->thread, nullptr);
    }
    for (int i = 0; i < monitor->election->request->peers; i++)
        lookup_release(monitor->name[i].lookup);
    for (int i = 0; i < monitor->targets; i++)
        hang_up(&monitor->target[i].fd);
    for (int i = 0; i < monitor->callers; i++)
        hang_up(&monitor->caller[i].fd);
    hang_up(&monitor->listener);
    hang_up(&monitor->wake);
    free(monitor);
}
