/* roster_sites.c - the roll call of a job of sites (struct job_sites). roster.c forms the generation afterwards.
 *
 * A site that is in no generation seeks: it keeps calling every address that it knows, and each site answers on the same
 * connection. Answers name the expected leader, so a site needs the addresses of only some others. The most senior
 * seeker leads, and among equals the one with the lowest number.
 *
 * A firewall can make a living site look dead, so a site that is missing always counts against the majority. A generation
 * needs more than half of all sites, or exactly half with the primary one. A process is in one generation at a time, so
 * two parts of a job cannot both continue. Sites without a model begin a job only if all sites are among them.
 *
 * Nothing here waits for a connection, so an unreachable site delays no other call. */
#include <errno.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/memory.h"
#include "base/text.h"
#include "comm/bootstrap/roster_internal.h"

#define CALL_SECONDS 2.0    /* a call without an answer is repeated after this time */
#define FRESH_SECONDS 3.0   /* a seeker that has been silent for longer is no longer counted on */
#define SHORTEST_PAUSE 0.01 /* seconds between two calls of one address */
#define LONGEST_PAUSE 0.25
#define TICK_MS 10
enum { TARGETS_MOST = 4 * JOB_SITES_MOST };

/* An address to call. */
struct target {
    char address[ADDRESS_BYTES];
    bool is_given;   /* by the user, so it is never forgotten */
    int fd;          /* -1 between calls */
    bool has_asked;  /* the call is connected, and waits for its answer */
    double called_s; /* when the latest call began */
    double useful_s; /* when the address was last named or has answered */
    unsigned calls;  /* A name can have several addresses, which take turns. */
};

/* What is known about one site. */
struct sighting {
    struct contact contact;
    uint64_t seniority;
    double seeks_s, runs_s; /* when it was last heard in either state, or -INFINITY */
    bool is_member;         /* of this site's latest generation */
    bool is_expected;       /* the present roll call waits a moment for it */
};

struct seeker {
    struct job_sites *sites;
    struct target target[TARGETS_MOST];
    int targets;
    struct sighting site[JOB_SITES_MOST];
    bool runs;            /* this site is in a generation */
    bool wants_regroup;   /* while it runs */
    double began_s;       /* when the wait for this generation began, */
    double attempt_s;     /* and its present roll call */
    char refusal[512];    /* why another site has refused this one; or empty */
    const char *stranger; /* how the latest site that cannot be in a job with this one differs, or NULL */
    struct text told;     /* the latest note */
};

/* ---- addresses ---- */

static void hang_up(struct target *target)
{
    if (target->fd >= 0)
        (void)close(target->fd);
    target->fd = -1;
}

static struct target *least_useful(struct seeker *seeker)
{
    struct target *least = NULL;
    for (struct target *target = seeker->target; target < seeker->target + seeker->targets; target++)
        if (!target->is_given && (least == NULL || target->useful_s < least->useful_s))
            least = target;
    return least;
}

static void learn(struct roster *roster, const char *address, bool is_given)
{
    struct seeker *seeker = roster->seeker;
    struct target *target = seeker->target;
    if (address[0] == '\0' || strcmp(address, roster->self.address) == 0)
        return;
    while (target < seeker->target + seeker->targets && strcmp(target->address, address) != 0)
        target++;
    if (target == seeker->target + seeker->targets) {
        if (seeker->targets < TARGETS_MOST)
            seeker->targets++;
        else
            hang_up(target = least_useful(seeker));
        *target = (struct target){.is_given = is_given, .fd = -1, .called_s = -INFINITY};
        (void)snprintf(target->address, sizeof target->address, "%s", address);
    }
    target->useful_s = clock_seconds();
}

/* ---- who seeks ---- */

static bool seeks(const struct seeker *seeker, int site)
{
    const double seeks_s = seeker->site[site].seeks_s;
    return site == seeker->sites->site || (seeks_s >= seeker->attempt_s && seeks_s > clock_seconds() - FRESH_SECONDS);
}

static uint64_t seniority_of(const struct seeker *seeker, int site)
{
    return site == seeker->sites->site ? seeker->sites->seniority : seeker->site[site].seniority;
}

static int leader_of_seekers(const struct seeker *seeker)
{
    int leader = -1;
    for (int site = 0; site < seeker->sites->sites; site++)
        if (seeks(seeker, site) && (leader < 0 || seniority_of(seeker, site) > seniority_of(seeker, leader)))
            leader = site;
    return leader;
}

static int count_seekers(const struct seeker *seeker)
{
    int count = 0;
    for (int site = 0; site < seeker->sites->sites; site++)
        count += seeks(seeker, site);
    return count;
}

static bool are_enough(const struct seeker *seeker)
{
    const struct job_sites *sites = seeker->sites;
    const int count = count_seekers(seeker);
    if (seniority_of(seeker, leader_of_seekers(seeker)) == 0)
        return count == sites->sites;
    return 2 * count > sites->sites || (2 * count == sites->sites && seeks(seeker, sites->primary));
}

/* Leaving a site out costs it a round of training, so the others wait a moment for it. */
static bool expects_another(const struct roster *roster)
{
    const struct seeker *seeker = roster->seeker;
    if (clock_seconds() - seeker->attempt_s > fmin(FRESH_SECONDS, roster->deadline))
        return false;
    for (int site = 0; site < seeker->sites->sites; site++)
        if (seeker->site[site].is_expected && !seeks(seeker, site))
            return true;
    return false;
}

/* ---- notices ---- */

static const char *leaders_address(const struct roster *roster)
{
    const struct seeker *seeker = roster->seeker;
    if (seeker->runs)
        return roster->members[0].address;
    const int leader = leader_of_seekers(seeker);
    return leader == roster->self.worker ? roster->self.address : seeker->site[leader].contact.address;
}

static bool send_notice(const struct roster *roster, int fd, const struct contact *to, enum notice_kind kind)
{
    const struct job_sites *sites = roster->seeker->sites;
    struct notice notice;
    memset(&notice, 0, sizeof notice);
    notice.kind = (int32_t)kind;
    notice.seniority = roster->seeker->runs ? UINT64_MAX : sites->seniority;
    memcpy(notice.identity, sites->identity, sizeof notice.identity);
    if (kind != NOTICE_REFUSE)
        (void)snprintf(notice.leader, sizeof notice.leader, "%s", leaders_address(roster));
    notice_sign(roster, to, &notice);
    return send(fd, &notice, sizeof notice, MSG_NOSIGNAL | MSG_DONTWAIT) == (ssize_t)sizeof notice;
}

/* Return how a notice shows that its sender belongs to another job, or NULL. */
static const char *difference_in(const struct roster *roster, const struct notice *notice, bool is_signed)
{
    const struct job_sites *sites = roster->seeker->sites;
    if (!is_signed)
        return "another token: give all sites the same CHORALE_JOB_TOKEN";
    if (notice->workers != sites->sites || notice->from.worker < 0 || notice->from.worker >= sites->sites)
        return "another number of sites: give all sites the same one";
    for (int part = 0; part < JOB_IDENTITY_PARTS; part++)
        if (notice->identity[part] != sites->identity[part])
            return sites->difference[part];
    return NULL;
}

/* A member's notices from before its generation can arrive late. They have the ticket with which it has entered. */
static bool calls_for_regroup(const struct roster *roster, const struct contact *from)
{
    const struct contact *member = &roster->seat[from->worker].member;
    if (!roster->seeker->site[from->worker].is_member)
        return roster->members[0].worker == roster->self.worker;
    return from->life == member->life && from->ticket != member->ticket;
}

static void note_seeker(struct roster *roster, const struct notice *notice)
{
    struct seeker *seeker = roster->seeker;
    struct sighting *sighting = &seeker->site[notice->from.worker];
    const bool is_second_process = notice->from.life != sighting->contact.life && seeks(seeker, notice->from.worker);
    if (is_second_process && notice->seniority < sighting->seniority)
        return;
    sighting->contact = notice->from;
    sighting->seniority = notice->seniority;
    sighting->seeks_s = clock_seconds();
    seeker->wants_regroup = seeker->wants_regroup || (seeker->runs && calls_for_regroup(roster, &notice->from));
}

static void take_notice(struct roster *roster, const struct notice *notice)
{
    if (notice->from.life == roster->self.life)
        return;
    learn(roster, notice->from.address, false);
    learn(roster, notice->leader, false);
    if (notice->from.worker == roster->self.worker) {
        roster->seeker->stranger = "the same site number: give each site its own";
        return;
    }
    if (notice->kind == NOTICE_SEEK) {
        note_seeker(roster, notice);
    } else {
        roster->seeker->site[notice->from.worker].seeks_s = -INFINITY;
        roster->seeker->site[notice->from.worker].runs_s = clock_seconds();
    }
}

void seeker_answer(struct roster *roster, int fd, const struct notice *notice, bool is_signed)
{
    if (notice->kind == NOTICE_INVITE && is_signed && notice->ticket == roster->self.ticket && !roster->invited) {
        roster->invitation = *notice;
        roster->invited = true;
        (void)send_notice(roster, fd, &notice->from, NOTICE_PRESENT);
    }
    if (notice->kind != NOTICE_SEEK)
        return;
    const char *difference = difference_in(roster, notice, is_signed);
    if (difference != NULL) {
        roster->seeker->stranger = difference;
        (void)send_notice(roster, fd, &notice->from, NOTICE_REFUSE);
        return;
    }
    take_notice(roster, notice);
    (void)send_notice(roster, fd, &notice->from, roster->seeker->runs ? NOTICE_RUNNING : NOTICE_SEEK);
}

/* Of two sites that disagree, the one with a model is right, or else the one with the lower number. */
static void take_refusal(const struct roster *roster, const struct target *target, const struct notice *answer,
                         const char *difference)
{
    struct seeker *seeker = roster->seeker;
    const bool outranks = answer->seniority > 0 || answer->from.worker < roster->self.worker;
    if (seeker->sites->seniority == 0 && outranks && answer->life == roster->self.life)
        (void)snprintf(seeker->refusal, sizeof seeker->refusal, "the site at %.200s has %s", target->address,
                       difference);
}

/* ---- calls ---- */

static void stop_expecting(struct seeker *seeker, const struct target *target)
{
    for (struct sighting *sighting = seeker->site; sighting < seeker->site + seeker->sites->sites; sighting++) {
        if (strcmp(sighting->contact.address, target->address) != 0)
            continue;
        sighting->is_expected = false;
        sighting->seeks_s = -INFINITY;
    }
}

static void begin_call(struct seeker *seeker, struct target *target)
{
    char host[ADDRESS_HOST_BYTES];
    struct addrinfo *list = NULL;
    unsigned count = 0;
    int port = 0;
    target->called_s = clock_seconds();
    target->has_asked = false;
    if (address_split("a site", target->address, host, &port) < 0 || address_resolve(host, port, &list) < 0)
        return;
    for (const struct addrinfo *each = list; each != NULL; each = each->ai_next)
        count++;
    const struct addrinfo *chosen = list;
    for (unsigned skipped = count > 0 ? target->calls++ % count : 0; skipped > 0; skipped--)
        chosen = chosen->ai_next;
    if (address_begin_connect(chosen, &target->fd) != 0)
        stop_expecting(seeker, target);
    freeaddrinfo(list);
}

static void continue_call(struct roster *roster, struct target *target)
{
    struct notice answer;
    bool is_signed = false;
    if (!target->has_asked && send_notice(roster, target->fd, &(struct contact){.life = 0}, NOTICE_SEEK)) {
        target->has_asked = true;
        return;
    }
    const bool has_answer = target->has_asked && notice_receive(roster, target->fd, &answer, &is_signed);
    hang_up(target);
    if (!has_answer) {
        stop_expecting(roster->seeker, target);
        return;
    }
    const char *difference = difference_in(roster, &answer, is_signed);
    if (difference != NULL)
        take_refusal(roster, target, &answer, difference);
    else if (answer.life == roster->self.life)
        take_notice(roster, &answer);
}

/* Call the addresses that are due, and handle what happens within a tick. */
static void call_all(struct roster *roster)
{
    struct seeker *seeker = roster->seeker;
    struct pollfd watch[TARGETS_MOST + 1];
    const int targets = seeker->targets;
    const double now_s = clock_seconds();
    const double pause_s = fmin(SHORTEST_PAUSE + (now_s - seeker->attempt_s) / 8, LONGEST_PAUSE);
    for (int i = 0; i < targets; i++) {
        struct target *target = &seeker->target[i];
        if (now_s > target->called_s + CALL_SECONDS)
            hang_up(target);
        if (target->fd < 0 && now_s > target->called_s + pause_s)
            begin_call(seeker, target);
        watch[i] = (struct pollfd){.fd = target->fd, .events = target->has_asked ? POLLIN : POLLOUT};
    }
    watch[targets] = (struct pollfd){.fd = roster->listener, .events = POLLIN};
    (void)poll(watch, (nfds_t)targets + 1, TICK_MS);
    for (int i = 0; i < targets; i++)
        if (watch[i].revents != 0 && seeker->target[i].fd == watch[i].fd)
            continue_call(roster, &seeker->target[i]);
    roster_read(roster);
}

/* ---- the roll call ---- */

static void name_missing(const struct seeker *seeker, struct text *text)
{
    const int missing = seeker->sites->sites - count_seekers(seeker);
    text_addf(text, "site%s ", plural((size_t)missing));
    for (int site = 0, named = 0; site < seeker->sites->sites; site++)
        if (!seeks(seeker, site))
            text_addf(text, "%s%d", named++ > 0 ? ", " : "", site);
}

static bool knows_running_job(const struct seeker *seeker)
{
    for (int site = 0; site < seeker->sites->sites; site++)
        if (seeker->site[site].runs_s > clock_seconds() - FRESH_SECONDS)
            return true;
    return false;
}

/* Append what the site is waiting for, and return the cure. */
static const char *describe_wait(const struct seeker *seeker, struct text *text)
{
    if (knows_running_job(seeker)) {
        text_add(text, "the running job to admit this site");
        return "check that no other process has this site's number, and that all sites can reach each other";
    }
    if (are_enough(seeker)) {
        text_add(text, "the sites to connect");
        return "let all sites reach all four ports of each other";
    }
    name_missing(seeker, text);
    if (seniority_of(seeker, leader_of_seekers(seeker)) > 0) {
        text_add(text, ", because the others are no majority");
        return "unless the job has ended without this site, check the network and restart the missing sites";
    }
    if (seeker->stranger != NULL) {
        text_addf(text, ", because a site that tried to join has %.*s", (int)strcspn(seeker->stranger, ":"),
                  seeker->stranger);
        return seeker->stranger + strcspn(seeker->stranger, ":") + strlen(": ");
    }
    text_add(text, ", because no running job answers, and a new one needs all sites");
    return "check the addresses of the peers, and whether the job has ended";
}

static enum status check_wait(const struct roster *roster)
{
    struct seeker *seeker = roster->seeker;
    const struct job_sites *sites = seeker->sites;
    struct text wait = {0};
    enum status status = STATUS_OK;
    if (atomic_load(&seeker->sites->stops))
        return fail(STATUS_INTERRUPTED, "site %d was closed", sites->site);
    if (seeker->refusal[0] != '\0')
        return fail(STATUS_REFUSED, "site %d is refused, because %s", sites->site, seeker->refusal);
    const char *cure = describe_wait(seeker, &wait);
    if (clock_seconds() - seeker->began_s > sites->patience)
        status = fail(STATUS_TIMEOUT, "site %d has waited %g s for %s: %s", sites->site, sites->patience,
                      text_string(&wait), cure);
    if (roster->options.note != NULL && strcmp(text_string(&wait), text_string(&seeker->told)) != 0)
        roster->options.note(roster->options.context, text_string(&wait));
    text_release(&seeker->told);
    seeker->told = wait;
    return status;
}

static enum status begin_attempt(struct roster *roster)
{
    struct seeker *seeker = roster->seeker;
    TRY(auth_random((unsigned char *)&roster->self.ticket, sizeof roster->self.ticket));
    roster_read(roster); /* Queued notices can be old. Living sites repeat theirs. */
    roster->invited = false;
    seeker->attempt_s = clock_seconds();
    for (struct sighting *sighting = seeker->site; sighting < seeker->site + seeker->sites->sites; sighting++)
        sighting->is_expected = sighting->is_member || sighting->seeks_s > seeker->attempt_s - FRESH_SECONDS;
    return STATUS_OK;
}

static bool may_invite(const struct roster *roster)
{
    const struct seeker *seeker = roster->seeker;
    return leader_of_seekers(seeker) == roster->self.worker && are_enough(seeker) && !expects_another(roster);
}

static enum status await_decision(struct roster *roster)
{
    TRY(begin_attempt(roster));
    do {
        call_all(roster);
        TRY(check_wait(roster));
    } while (!roster->invited && !may_invite(roster));
    return STATUS_OK;
}

enum status seeker_roll_call(struct roster *roster)
{
    struct seeker *seeker = roster->seeker;
    const enum status status = await_decision(roster);
    for (int i = 0; i < seeker->targets; i++)
        hang_up(&seeker->target[i]);
    for (int site = 0; site < seeker->sites->sites; site++)
        roster->seat[site] =
            (struct seat){.member = seeker->site[site].contact, .presence = seeks(seeker, site) ? PRESENT : ABSENT};
    return status;
}

/* A site that has begun another roll call closes the connection without an answer. */
static bool accepts(struct roster *roster, int fd, uint64_t due_ns)
{
    struct notice answer;
    bool is_signed = false;
    while (!address_wait(fd, POLLIN, deadline_after(TICK_MS / 1e3))) {
        roster_read(roster); /* A rival leader may be waiting for this site's answer. */
        if (deadline_passed(due_ns))
            return false;
    }
    return notice_receive(roster, fd, &answer, &is_signed) && is_signed && answer.life == roster->self.life;
}

void seeker_await_acceptance(struct roster *roster, int *connection, int count)
{
    const uint64_t due_ns = deadline_after(CALL_SECONDS);
    roster->invited = true; /* by itself, so it declines any other invitation */
    for (int i = 0; i < count; i++) {
        if (connection[i] < 0 || accepts(roster, connection[i], due_ns))
            continue;
        (void)close(connection[i]);
        connection[i] = -1;
    }
}

void seeker_begin(struct roster *roster)
{
    roster->seeker->runs = false;
    roster->seeker->began_s = clock_seconds();
    text_clear(&roster->seeker->told);
}

void seeker_entered(struct roster *roster)
{
    struct seeker *seeker = roster->seeker;
    seeker->runs = true;
    seeker->wants_regroup = false;
    for (int site = 0; site < seeker->sites->sites; site++) {
        struct sighting *sighting = &seeker->site[site];
        sighting->is_member = roster->seat[site].presence != ABSENT;
        if (!sighting->is_member)
            continue;
        sighting->contact = roster->seat[site].member;
        learn(roster, sighting->contact.address, false);
    }
}

bool seeker_wants_regroup(struct roster *roster)
{
    roster_read(roster);
    return roster->seeker->wants_regroup;
}

/* ---- open, close ---- */

static enum status listen_at(const struct job_sites *sites, enum job_port which, int *fd)
{
    struct addrinfo *list = NULL;
    const int port = sites->port + (int)which;
    TRY(address_resolve(sites->host, port, &list));
    const int error = address_listen(list, fd);
    freeaddrinfo(list);
    if (error == 0)
        return STATUS_OK;
    return fail(STATUS_UNAVAILABLE, "site %d cannot listen on %s, port %d: %s: %s", sites->site, sites->host, port,
                strerror(error),
                error == EADDRINUSE ? "give each site on this host four ports of its own"
                                    : "use an address of this host");
}

enum status seeker_open(struct roster *roster)
{
    struct job_sites *sites = roster->options.sites;
    TRY(NEW(roster->seeker, 1));
    roster->seeker->sites = sites;
    for (int site = 0; site < sites->sites; site++)
        roster->seeker->site[site] = (struct sighting){.seeks_s = -INFINITY, .runs_s = -INFINITY};
    TRY(listen_at(sites, JOB_ROSTER_PORT, &roster->listener));
    for (enum job_port which = JOB_CONTROL_PORT; which < JOB_PORT_COUNT; which++) {
        int fd = -1;
        TRY(listen_at(sites, which, &fd));
        (void)close(fd);
    }
    address_of(roster->listener, false, roster->self.address);
    for (int i = 0; i < sites->peers; i++)
        learn(roster, sites->peer[i], true);
    return STATUS_OK;
}

void seeker_close(struct seeker *seeker)
{
    if (seeker == NULL)
        return;
    for (int i = 0; i < seeker->targets; i++)
        hang_up(&seeker->target[i]);
    text_release(&seeker->told);
    free(seeker);
}
