/* roster.c - see roster.h. */
#define _GNU_SOURCE /* accept4, TCP_DEFER_ACCEPT */
#include "comm/bootstrap/roster_internal.h"

#include <errno.h>
#include <math.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/memory.h"
#include "comm/machine/host.h"

#define CONNECT_SECONDS 0.5
#define SITES_CONNECT_SECONDS 2.0 /* Sites can be far apart. */
#define SHORTEST_PAUSE 0.004      /* seconds between two rounds of notices */
#define LONGEST_PAUSE 0.25
#define LOOK_SECONDS 0.05 /* shortest time between two searches for applicants */
enum { ATTEMPTS = 8, NOTICES_AT_ONCE = 8192 };

/* ---- notices ---- */

static void sign(const struct roster *roster, const struct notice *notice, unsigned char mac[AUTH_MAC_BYTES])
{
    static const unsigned char label[AUTH_NONCE_BYTES] = "notice 1";
    auth_mac(roster->env.token, AUTH_WORKER, label, label, notice, offsetof(struct notice, mac), mac);
}

static enum status locate(const struct roster *roster, const struct contact *contact, char *host, int *port)
{
    const bool has_jobs_address = contact->worker == 0 && roster->seeker == NULL;
    return address_split("a worker's address", has_jobs_address ? roster->address : contact->address, host, port);
}

void notice_sign(const struct roster *roster, const struct contact *to, struct notice *notice)
{
    notice->from = roster->self;
    notice->workers = roster->env.size;
    notice->life = to->life;
    notice->ticket = to->ticket;
    sign(roster, notice, notice->mac);
}

/* Connect within `seconds`, and send a notice. Returns 0 or an errno value. The caller closes `fd` unless it is -1. */
static int connect_and_send(const struct roster *roster, const struct contact *to, struct notice notice, double seconds,
                            int *fd)
{
    char host[ADDRESS_HOST_BYTES];
    struct addrinfo *list = NULL;
    int port = 0;
    *fd = -1;
    notice_sign(roster, to, &notice);
    if (locate(roster, to, host, &port) < 0 || address_resolve(host, port, &list) < 0)
        return EHOSTUNREACH;
    const int error = address_connect(list, deadline_after(seconds), fd);
    freeaddrinfo(list);
    if (error != 0)
        return error;
    return send(*fd, &notice, sizeof notice, MSG_NOSIGNAL) == (ssize_t)sizeof notice ? 0 : EIO;
}

/* Returns 0 or an errno value. */
static int post(const struct roster *roster, const struct contact *to, struct notice notice)
{
    int fd;
    const int error = connect_and_send(roster, to, notice, CONNECT_SECONDS, &fd);
    if (fd >= 0)
        close(fd);
    return error;
}

static int post_kind(const struct roster *roster, const struct contact *to, enum notice_kind kind)
{
    return post(roster, to, (struct notice){.kind = (int32_t)kind});
}

static bool is_expected(const struct seat *seat)
{
    return seat->presence == AWAITED || seat->presence == PRESENT;
}

/* Answer the applicants for free seats, and forget those that have ended. Returns true if any remain. */
static bool answer_applicants(struct roster *roster)
{
    bool any = false;
    for (struct seat *seat = roster->seat; seat < roster->seat + roster->env.size; seat++) {
        if (!seat->applies || is_expected(seat))
            continue;
        seat->applies = post_kind(roster, &seat->applicant, NOTICE_PRESENT) == 0;
        any = any || seat->applies;
    }
    return any;
}

static void handle_application(struct roster *roster, const struct contact *from)
{
    struct seat *seat = &roster->seat[from->worker];
    if (from->life == seat->member.life && seat->presence != ABSENT)
        return;
    seat->applicant = *from;
    seat->applies = true;
    if (from->worker == 0 && is_expected(seat)) /* the new process holds the port, so the old one has ended */
        seat->presence = DEAD;
}

static void handle(struct roster *roster, const struct notice *notice)
{
    struct seat *seat = &roster->seat[notice->from.worker];
    const bool mine = notice->life == roster->self.life;
    if (notice->from.life == seat->member.life && (is_expected(seat) || seat->presence == SILENT)) {
        /* The others get a new deadline, because their silence was measured against the longer one. */
        for (int w = 0; seat->presence == SILENT && w < roster->env.size; w++)
            roster->seat[w].quiet = 0;
        seat->member = notice->from;
        seat->presence = PRESENT;
        seat->quiet = 0;
    }
    if (notice->kind == NOTICE_APPLY)
        handle_application(roster, &notice->from);
    if (notice->kind == NOTICE_PRESENT && roster->generation < 0) {
        roster->unanswered = 0;
        if (roster->self.worker == 0) {
            (void)post_kind(roster, &notice->from, NOTICE_APPLY);
            (void)answer_applicants(roster); /* they must wait until this worker has joined */
        }
    }
    if (notice->kind == NOTICE_INVITE && notice->ticket == roster->self.ticket && !roster->invited) {
        roster->invitation = *notice;
        roster->invited = true;
    }
    roster->dropped = roster->dropped || (mine && notice->kind == NOTICE_DROP);
    roster->ended = roster->ended || (mine && notice->kind == NOTICE_END);
}

bool notice_receive(const struct roster *roster, int fd, struct notice *notice, bool *is_signed)
{
    unsigned char mac[AUTH_MAC_BYTES];
    if (recv(fd, notice, sizeof *notice, MSG_DONTWAIT) != (ssize_t)sizeof *notice)
        return false;
    sign(roster, notice, mac);
    notice->from.address[ADDRESS_BYTES - 1] = notice->from.host[CONTROL_HOST_BYTES] = '\0';
    notice->leader[ADDRESS_BYTES - 1] = '\0';
    *is_signed = auth_equal(mac, notice->mac);
    return true;
}

static bool is_of_a_worker(const struct roster *roster, const struct notice *notice)
{
    return notice->workers == roster->env.size && notice->from.worker >= 0 && notice->from.worker < roster->env.size;
}

static void set_lifeline(struct roster *roster, int fd)
{
    if (roster->lifeline >= 0)
        close(roster->lifeline);
    roster->lifeline = fd;
}

/* A notice fits into one packet, and TCP_DEFER_ACCEPT hides a connection until it arrives. So this never waits. */
void roster_read(struct roster *roster)
{
    for (int i = 0; i < NOTICES_AT_ONCE; i++) {
        struct notice notice;
        const int fd = accept4(roster->listener, NULL, NULL, SOCK_CLOEXEC);
        if (fd < 0)
            return;
        bool is_signed = false;
        const bool is_whole = notice_receive(roster, fd, &notice, &is_signed);
        const bool was_invited = roster->invited;
        if (is_whole && roster->seeker != NULL)
            seeker_answer(roster, fd, &notice, is_signed);
        else if (is_whole && is_signed && is_of_a_worker(roster, &notice))
            handle(roster, &notice);
        if (roster->invited && !was_invited)
            set_lifeline(roster, fd);
        else
            close(fd);
    }
}

/* ---- finding the survivors ---- */

static int count(const struct roster *roster, enum presence presence)
{
    int seats = 0;
    for (int w = 0; w < roster->env.size; w++)
        seats += roster->seat[w].presence == presence;
    return seats;
}

/* Return the process that holds the seat in the next generation, or NULL. */
static const struct contact *successor(const struct seat *seat)
{
    return seat->presence == PRESENT ? &seat->member : seat->applies ? &seat->applicant : NULL;
}

static int count_successors(const struct roster *roster)
{
    int seats = 0;
    for (int w = 0; w < roster->env.size; w++)
        seats += successor(&roster->seat[w]) != NULL;
    return seats;
}

static void call_member(const struct roster *roster, struct seat *seat, double waited, double patience)
{
    if (!is_expected(seat))
        return;
    seat->quiet += waited;
    if (post_kind(roster, &seat->member, NOTICE_PRESENT) == ECONNREFUSED)
        seat->presence = DEAD;
    else if (seat->quiet > patience)
        seat->presence = SILENT;
}

/* Send one round of notices. Returns true if this worker leads and no member is in doubt. */
static bool call_members(struct roster *roster, double waited)
{
    bool hung = false; /* a hung leader cannot announce the failure, so each member needs its own timeout */
    for (int w = 0; w < roster->env.size; w++) {
        struct seat *seat = &roster->seat[w];
        if (w != roster->self.worker)
            call_member(roster, seat, waited, hung ? 2 * roster->deadline + CONTROL_STALL_MS / 1e3 : roster->deadline);
        if (w >= roster->self.worker)
            continue;
        if (seat->presence == PRESENT || (seat->presence == AWAITED && !hung))
            return false;
        hung = hung || seat->presence == SILENT;
    }
    (void)answer_applicants(roster);
    return count(roster, AWAITED) == 0;
}

/* Like call_members(), for a process that is no member yet. */
static bool apply(struct roster *roster, double waited)
{
    roster->unanswered += waited;
    if (roster->self.worker == 0)
        return count_successors(roster) == roster->env.size || roster->unanswered > roster->deadline;
    (void)post_kind(roster, &(struct contact){.worker = 0}, NOTICE_APPLY);
    return false;
}

/* Forget who was present, because queued notices can be old. Living workers repeat theirs. */
static enum status begin_attempt(struct roster *roster)
{
    TRY(auth_random((unsigned char *)&roster->self.ticket, sizeof roster->self.ticket));
    roster_read(roster);
    roster->invited = false;
    for (struct seat *seat = roster->seat; seat < roster->seat + roster->env.size; seat++) {
        seat->presence = is_expected(seat) ? AWAITED : seat->presence;
        seat->quiet = 0;
    }
    roster->seat[roster->self.worker] = (struct seat){.member = roster->self, .presence = PRESENT};
    return STATUS_OK;
}

static enum status check_wanted(const struct roster *roster)
{
    if (roster->ended && roster->options.reported != NULL)
        *roster->options.reported = true;
    if (roster->ended)
        return fail(STATUS_PEER_LOST, "the job has ended: too many workers are missing");
    if (roster->dropped)
        return fail(STATUS_TIMEOUT,
                    "worker %d on %s: the job dropped it after %.3g s of silence: restart it, or raise --deadline",
                    roster->self.worker, roster->self.host, roster->deadline);
    if (roster->generation < 0 && roster->unanswered > 2 * roster->deadline)
        return fail(STATUS_TIMEOUT,
                    "join as worker %d: no answer from worker 0 at %s: check that it runs with --tolerate and the same "
                    "token, and that this rank is free",
                    roster->self.worker, roster->address);
    return STATUS_OK;
}

/* Wait until this worker is invited, or may invite the others. */
static enum status roll_call(struct roster *roster)
{
    /* A suspension must not count as silence, but the time spent on unreachable members must. */
    const double longest_round = fmax(LONGEST_PAUSE + CONNECT_SECONDS, roster->deadline / 4);
    double waited = 0, total = 0;
    TRY(begin_attempt(roster));
    for (;;) {
        const double before = clock_seconds();
        const bool leads = roster->generation < 0 ? apply(roster, waited) : call_members(roster, waited);
        if (!leads)
            clock_sleep_ns((uint64_t)(1e9 * fmin(SHORTEST_PAUSE + total / 16, LONGEST_PAUSE)));
        roster_read(roster);
        TRY(check_wanted(roster));
        if (leads || roster->invited)
            return STATUS_OK;
        waited = fmin(clock_seconds() - before, longest_round);
        total += waited;
    }
}

/* ---- the leader's decision ---- */

static void name_missing(const struct roster *roster, struct text *text)
{
    enum { NAMED = 8 };
    int named = 0;
    for (int w = 0; w < roster->env.size && named <= NAMED; w++) {
        const char *host = roster->seat[w].member.host;
        if (successor(&roster->seat[w]) != NULL)
            continue;
        if (named++ < NAMED)
            text_addf(text, "%sworker %d%s%s", named > 1 ? ", " : "", w, host[0] != '\0' ? " on " : "", host);
        else
            text_add(text, " and others");
    }
}

static enum status check_quorum(const struct roster *roster)
{
    const int missing = roster->env.size - count_successors(roster);
    const bool majority = count(roster, PRESENT) > count(roster, SILENT);
    struct text text = {0};
    if (majority && missing <= (roster->generation < 0 ? 0 : roster->options.tolerate))
        return STATUS_OK;
    for (int w = 0; w < roster->env.size; w++)
        if (successor(&roster->seat[w]) != NULL)
            (void)post_kind(roster, successor(&roster->seat[w]), NOTICE_END);
    name_missing(roster, &text);
    if (roster->generation < 0)
        text_addf(&text, ": not joined within %.3g s: start all workers with --tolerate and the same token",
                  roster->deadline);
    else if (missing > roster->options.tolerate)
        text_addf(&text, ": %d workers are lost, more than --tolerate=%d allows: check their output", missing,
                  roster->options.tolerate);
    else
        text_add(&text, ": stopped, hung or unreachable, and the other workers are no majority: check the network");
    const enum status status = fail(STATUS_PEER_LOST, "%s", text_string(&text));
    text_release(&text);
    return status;
}

/* Listen for the control channel on this worker's interface. */
static enum status listen_for_guests(const struct roster *roster, int *listener, char *address, int *port)
{
    char host[ADDRESS_HOST_BYTES];
    struct addrinfo *list = NULL;
    TRY(address_split("this worker's address", roster->self.address, host, port));
    TRY(address_resolve(host, roster_port(roster, JOB_CONTROL_PORT), &list));
    const int error = address_listen(list, listener);
    freeaddrinfo(list);
    if (error != 0)
        return fail(STATUS_UNAVAILABLE, "listen on %s: %s", host, strerror(error));
    address_of(*listener, false, address);
    const enum status status = address_split("the server's address", address, host, port);
    if (status < 0)
        close(*listener);
    return status;
}

/* The server must run in rank 0, so the ranks begin at the leader and wrap around. */
static void send_invitations(struct roster *roster, int *lifeline)
{
    const double seconds = roster->seeker != NULL ? SITES_CONNECT_SECONDS : CONNECT_SECONDS;
    struct notice notice = roster->invitation;
    lifeline[0] = -1;
    for (int i = 1; i < roster->env.size; i++) {
        struct seat *seat = &roster->seat[(roster->self.worker + i) % roster->env.size];
        if (seat->presence == SILENT)
            (void)post_kind(roster, &seat->member, NOTICE_DROP);
        if (successor(seat) == NULL)
            continue;
        notice.rank++;
        (void)connect_and_send(roster, successor(seat), notice, seconds, &lifeline[notice.rank]);
        seat->applies = false;
    }
    if (roster->seeker != NULL)
        seeker_await_acceptance(roster, lifeline + 1, notice.rank);
}

/* The server notices a worker that does not come. */
static enum status invite(struct roster *roster, struct joined *joined, char *address)
{
    const int size = count_successors(roster);
    int lifeline[CONTROL_WORKERS];
    struct server_request request = {.size = size,
                                     .deadline = roster->deadline,
                                     .note = roster->options.note,
                                     .context = roster->options.context,
                                     .lifeline = lifeline};
    memcpy(request.token, roster->env.token, sizeof request.token);
    if (roster->seeker == NULL)
        TRY(check_quorum(roster));
    roster->invitation = (struct notice){.kind = NOTICE_INVITE, .generation = roster->generation + 1, .size = size};
    TRY(listen_for_guests(roster, &request.listener, address, &roster->invitation.port));
    server_reserve_files(2 * size);
    send_invitations(roster, lifeline);
    return server_open(&request, &joined->server);
}

/* ---- joining ---- */

static enum status inviter_address(const struct roster *roster, char *address)
{
    char host[ADDRESS_HOST_BYTES];
    int port = 0;
    TRY(locate(roster, &roster->invitation.from, host, &port));
    return address_print(host, roster->invitation.port, address);
}

/* Record the new members, and remove the files that the lost ones have left in /dev/shm. */
static enum status seat_members(struct roster *roster, int size)
{
    roster_read(roster);
    for (int w = 0; w < roster->env.size; w++) {
        struct seat *seat = &roster->seat[w];
        /* A site sends only over TCP, but its process may have other groups. */
        if (roster->seeker == NULL && seat->presence != ABSENT && seat->member.memory == roster->self.memory)
            job_remove_leftovers(seat->member.pid); /* the survivors have no transport now */
        seat->presence = ABSENT;
        seat->applies = false;
    }
    for (const struct contact *member = roster->members; member < roster->members + size; member++) {
        if (member->worker < 0 || member->worker >= roster->env.size)
            return fail(STATUS_FORMAT, "control channel: worker number %d is out of range", member->worker);
        roster->seat[member->worker] = (struct seat){.member = *member, .presence = AWAITED};
    }
    roster->generation = roster->invitation.generation;
    return STATUS_OK;
}

static enum status enter(struct roster *roster, const char *address, struct joined *joined)
{
    struct channel_request request = {.address = address,
                                      .hosted = true,
                                      .listens = true,
                                      .deadline = roster->deadline,
                                      .rank = roster->invitation.rank,
                                      .size = roster->invitation.size,
                                      .options = &roster->options};
    if (request.size < 1 || request.size > roster->env.size)
        return fail(STATUS_FORMAT, "control channel: an invitation names %d workers", request.size);
    memcpy(request.token, roster->env.token, sizeof request.token);
    joined->rank = request.rank;
    joined->size = request.size;
    TRY(channel_open(&request, &joined->channel));
    TRY(channel_collect(joined->channel, (struct pattern){.kind = PATTERN_ALLGATHER}, &roster->self,
                        sizeof roster->self, roster->members));
    return seat_members(roster, joined->size);
}

/* Only the roll call gives up. The ranks need not be in the order of the sites' numbers. */
static enum status join_sites(struct roster *roster, struct joined *joined)
{
    seeker_begin(roster);
    for (;;) {
        char address[ADDRESS_BYTES];
        *joined = (struct joined){.local_rank = -1};
        TRY(seeker_roll_call(roster));
        enum status status = roster->invited ? inviter_address(roster, address) : invite(roster, joined, address);
        if (status == STATUS_OK)
            status = enter(roster, address, joined);
        set_lifeline(roster, -1);
        if (status == STATUS_OK) {
            seeker_entered(roster);
            return STATUS_OK;
        }
        channel_close(joined->channel);
        server_close(joined->server);
    }
}

enum status roster_join(struct roster *roster, struct joined *joined)
{
    if (roster->seeker != NULL)
        return join_sites(roster, joined);
    for (int attempt = 1;; attempt++) {
        char address[ADDRESS_BYTES];
        *joined = (struct joined){.local_rank = roster->env.local_rank};
        TRY(roll_call(roster));
        enum status status = roster->invited ? inviter_address(roster, address) : invite(roster, joined, address);
        const bool invited = status == STATUS_OK;
        if (invited)
            status = enter(roster, address, joined);
        set_lifeline(roster, -1);
        /* After a lower worker has returned, it leads a second attempt, which puts the ranks in order. */
        if (status == STATUS_OK && roster_worker(roster, 0) <= roster_worker(roster, joined->size - 1))
            return STATUS_OK;
        channel_close(joined->channel);
        server_close(joined->server);
        if (status < 0 && (!invited || !control_is_loss(status) || attempt >= ATTEMPTS))
            return status;
    }
}

bool roster_has_applicant(struct roster *roster)
{
    if (roster->seeker != NULL)
        return seeker_wants_regroup(roster);
    if (!deadline_passed(roster->look_due))
        return false;
    const double before = clock_seconds();
    if (roster->seat[0].presence == ABSENT)
        (void)post_kind(roster, &(struct contact){.worker = 0}, NOTICE_PRESENT);
    const double spent = clock_seconds() - before;
    /* Calling an unreachable host stalls the job, but a restarted worker 0 waits only for one deadline. */
    roster->look_due = deadline_after(spent < CONNECT_SECONDS / 2 ? LOOK_SECONDS : roster->deadline / 2);
    roster_read(roster);
    return answer_applicants(roster);
}

int roster_generation(const struct roster *roster)
{
    return roster->generation;
}

int roster_worker(const struct roster *roster, int rank)
{
    return roster->members[rank].worker;
}

int roster_leaders_port(const struct roster *roster)
{
    char host[ADDRESS_HOST_BYTES];
    int port = 0;
    return locate(roster, &roster->members[0], host, &port) == STATUS_OK ? port : 0;
}

bool roster_site_host(const struct roster *roster, char *host, size_t room)
{
    char own[ADDRESS_HOST_BYTES];
    int port = 0;
    if (roster->seeker == NULL || locate(roster, &roster->self, own, &port) < 0)
        return false;
    (void)snprintf(host, room, "%s", own);
    return true;
}

int roster_port(const struct roster *roster, enum job_port which)
{
    return roster->seeker != NULL ? roster->env.port + (int)which : 0;
}

enum status roster_open(const struct environment *env, const struct job_options *options, double deadline,
                        struct roster **out)
{
    const int defer_seconds = 60;
    struct host_identity identity;
    host_identify(&identity);
    TRY(NEW(*out, 1));
    struct roster *roster = *out;
    *roster = (struct roster){.env = *env,
                              .options = *options,
                              .deadline = deadline,
                              .listener = -1,
                              .lifeline = -1,
                              .generation = -1,
                              .self = {.memory = identity.memory, .worker = env->rank, .pid = getpid()}};
    control_host_name(roster->self.host);
    TRY(auth_random((unsigned char *)&roster->self.life, sizeof roster->self.life));
    TRY(NEW(roster->seat, (size_t)env->size));
    TRY(NEW(roster->members, (size_t)env->size));
    if (options->sites != NULL)
        TRY(seeker_open(roster));
    else
        TRY(join_listen(env, options, deadline, roster->address, &roster->listener));
    address_of(roster->listener, false, roster->self.address);
    if (setsockopt(roster->listener, IPPROTO_TCP, TCP_DEFER_ACCEPT, &defer_seconds, sizeof defer_seconds) != 0)
        return fail(STATUS_IO, "control channel: TCP_DEFER_ACCEPT: %s", strerror(errno));
    return STATUS_OK;
}

void roster_close(struct roster *roster)
{
    if (roster == NULL)
        return;
    if (roster->listener >= 0)
        close(roster->listener);
    set_lifeline(roster, -1);
    seeker_close(roster->seeker);
    free(roster->seat);
    free(roster->members);
    free(roster);
}
