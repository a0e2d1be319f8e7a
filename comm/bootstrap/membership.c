/* membership.c - see membership.h. */
#define _GNU_SOURCE /* accept4, TCP_DEFER_ACCEPT */
#include "comm/bootstrap/membership.h"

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

constexpr double CONNECT_SECONDS = 0.5;
constexpr double SHORTEST_PAUSE = 0.004; /* seconds between two rounds of notices */
constexpr double LONGEST_PAUSE = 0.25;
constexpr double LOOK_SECONDS = 0.05; /* shortest time between two searches for joiners */
enum { ATTEMPTS = 8, NOTICES_AT_ONCE = 8192 };

/* Identifies one process. Like the records of all-gathers, it assumes that all hosts have the same byte order. */
struct contact {
    uint64_t life;   /* random; a restarted worker has another one */
    uint64_t ticket; /* random for each attempt, so that an old invitation cannot be replayed */
    uint64_t memory; /* host_identity.memory */
    int32_t worker, pid;
    char address[ADDRESS_BYTES], host[CONTROL_HOST_BYTES + 8];
};

enum notice_kind {
    NOTICE_APPLY,   /* the sender is no member yet */
    NOTICE_PRESENT, /* the sender is a member */
    NOTICE_INVITE,
    NOTICE_DROP,       /* the job continues without the receiver */
    NOTICE_END,        /* the job cannot continue, and the sender prints the reason */
    NOTICE_CALL,       /* like NOTICE_PRESENT, to a process that the sender takes for a member */
    NOTICE_NOT_JOINED, /* the answer to that, from a process that is no member yet */
};

struct notice {
    struct contact from;
    uint64_t life, ticket; /* the receiver's, as far as the sender knows them */
    int32_t kind, workers;
    int32_t generation;       /* the new one in an invitation; the caller's in a call and in its answer */
    int32_t rank, size, port; /* NOTICE_INVITE */
    unsigned char mac[AUTH_MAC_BYTES];
};

enum presence { ABSENT, AWAITED, PRESENT, DEAD, SILENT };

struct worker_state {
    struct contact member, joiner;
    enum presence presence; /* ABSENT: the worker is not in the current generation */
    bool applies;
    double quiet; /* seconds of waiting since the member's last notice */
};

struct membership {
    struct environment env;
    struct job_options options;
    double deadline;
    int listener;
    char address[ADDRESS_BYTES]; /* worker 0's */
    struct contact self;
    struct worker_state *state; /* by worker */
    struct contact *members;    /* by rank */
    int generation;             /* -1 until this process is a member */
    double unanswered;          /* seconds that this process has applied without an answer */
    bool dropped, ended, invited;
    struct notice invitation;
    /* The invitation's connection, or -1. It stays open until this worker has joined, so the leader sees a death. */
    int lifeline;
    uint64_t look_due;
};

/* ---- notices ---- */

static void sign(const struct membership *membership, const struct notice *notice, unsigned char mac[AUTH_MAC_BYTES])
{
    static const unsigned char label[AUTH_NONCE_BYTES] = "notice 1";
    auth_mac(membership->env.token, AUTH_WORKER, label, label, notice, offsetof(struct notice, mac), mac);
}

static enum status locate(const struct membership *membership, const struct contact *contact, char *host, int *port)
{
    const bool has_jobs_address = contact->worker == 0;
    return address_split("a worker's address", has_jobs_address ? membership->address : contact->address, host, port);
}

static void notice_sign(const struct membership *membership, const struct contact *to, struct notice *notice)
{
    notice->from = membership->self;
    notice->workers = membership->env.size;
    notice->life = to->life;
    notice->ticket = to->ticket;
    sign(membership, notice, notice->mac);
}

/* Connect, and send a notice. Returns 0 or an errno value. The caller closes `fd` unless it is -1. */
static int connect_and_send(const struct membership *membership, const struct contact *to, struct notice notice,
                            int *fd)
{
    char host[ADDRESS_HOST_BYTES];
    struct addrinfo *list = nullptr;
    int port = 0;
    *fd = -1;
    notice_sign(membership, to, &notice);
    if (locate(membership, to, host, &port) < 0 || address_resolve(host, port, &list) < 0)
        return EHOSTUNREACH;
    const int error = address_connect(list, deadline_after(CONNECT_SECONDS), fd);
    freeaddrinfo(list);
    if (error != 0)
        return error;
    return send(*fd, &notice, sizeof notice, MSG_NOSIGNAL) == (ssize_t)sizeof notice ? 0 : EIO;
}

/* Returns 0 or an errno value. */
static int post(const struct membership *membership, const struct contact *to, struct notice notice)
{
    int fd;
    const int error = connect_and_send(membership, to, notice, &fd);
    if (fd >= 0)
        close(fd);
    return error;
}

static int post_kind(const struct membership *membership, const struct contact *to, enum notice_kind kind)
{
    return post(membership, to, (struct notice){.kind = (int32_t)kind});
}

static bool is_expected(const struct worker_state *state)
{
    return state->presence == AWAITED || state->presence == PRESENT;
}

/* Answer the joiners whose numbers are free, and forget those that have ended. Returns true if any remain. */
static bool answer_joiners(struct membership *membership)
{
    bool any = false;
    for (struct worker_state *state = membership->state; state < membership->state + membership->env.size; state++) {
        if (!state->applies || is_expected(state))
            continue;
        state->applies = post_kind(membership, &state->joiner, NOTICE_PRESENT) == 0;
        any = any || state->applies;
    }
    return any;
}

static void handle_application(struct membership *membership, const struct contact *from)
{
    struct worker_state *state = &membership->state[from->worker];
    if (from->life == state->member.life && state->presence != ABSENT && state->presence != DEAD)
        return;
    state->joiner = *from;
    state->applies = true;
    if (from->worker == 0 && is_expected(state)) /* the new process holds the port, so the old one has ended */
        state->presence = DEAD;
}

/* If a leader dies while it sends the list of members, a joiner can be on the list without knowing it. */
static void deny_membership(const struct membership *membership, const struct notice *call)
{
    const bool is_about_to_join = membership->invited;
    if (membership->generation < 0 && call->life == membership->self.life && !is_about_to_join)
        (void)post(membership, &call->from, (struct notice){.kind = NOTICE_NOT_JOINED, .generation = call->generation});
}

static void handle_denial(struct membership *membership, const struct notice *denial)
{
    struct worker_state *state = &membership->state[denial->from.worker];
    if (denial->generation != membership->generation || denial->from.life != state->member.life)
        return;
    state->presence = DEAD;
    state->joiner = denial->from;
    state->applies = true;
}

static void handle(struct membership *membership, const struct notice *notice)
{
    struct worker_state *state = &membership->state[notice->from.worker];
    const bool mine = notice->life == membership->self.life;
    if (notice->from.life == state->member.life && (is_expected(state) || state->presence == SILENT)) {
        /* The others get a new deadline, because their silence was measured against the longer one. */
        for (int w = 0; state->presence == SILENT && w < membership->env.size; w++)
            membership->state[w].quiet = 0;
        state->member = notice->from;
        state->presence = PRESENT;
        state->quiet = 0;
    }
    if (notice->kind == NOTICE_APPLY)
        handle_application(membership, &notice->from);
    if (notice->kind == NOTICE_CALL)
        deny_membership(membership, notice);
    if (notice->kind == NOTICE_NOT_JOINED)
        handle_denial(membership, notice);
    if ((notice->kind == NOTICE_PRESENT || notice->kind == NOTICE_CALL) && membership->generation < 0) {
        membership->unanswered = 0;
        if (membership->self.worker == 0) {
            (void)post_kind(membership, &notice->from, NOTICE_APPLY);
            (void)answer_joiners(membership); /* they must wait until this worker has joined */
        }
    }
    if (notice->kind == NOTICE_INVITE && notice->ticket == membership->self.ticket && !membership->invited) {
        membership->invitation = *notice;
        membership->invited = true;
    }
    membership->dropped = membership->dropped || (mine && notice->kind == NOTICE_DROP);
    membership->ended = membership->ended || (mine && notice->kind == NOTICE_END);
}

/* Returns false unless a whole notice with the right signature has arrived. */
static bool notice_receive(const struct membership *membership, int fd, struct notice *notice)
{
    unsigned char mac[AUTH_MAC_BYTES];
    if (recv(fd, notice, sizeof *notice, MSG_DONTWAIT) != (ssize_t)sizeof *notice)
        return false;
    sign(membership, notice, mac);
    notice->from.address[ADDRESS_BYTES - 1] = notice->from.host[CONTROL_HOST_BYTES] = '\0';
    return auth_equal(mac, notice->mac);
}

static bool is_of_a_worker(const struct membership *membership, const struct notice *notice)
{
    return notice->workers == membership->env.size && notice->from.worker >= 0 &&
           notice->from.worker < membership->env.size;
}

static void set_lifeline(struct membership *membership, int fd)
{
    if (membership->lifeline >= 0)
        close(membership->lifeline);
    membership->lifeline = fd;
}

/* A notice fits into one packet, and TCP_DEFER_ACCEPT hides a connection until it arrives. So this never waits. */
static void membership_read(struct membership *membership)
{
    for (int i = 0; i < NOTICES_AT_ONCE; i++) {
        struct notice notice;
        const int fd = accept4(membership->listener, nullptr, nullptr, SOCK_CLOEXEC);
        if (fd < 0)
            return;
        const bool was_invited = membership->invited;
        if (notice_receive(membership, fd, &notice) && is_of_a_worker(membership, &notice))
            handle(membership, &notice);
        if (membership->invited && !was_invited)
            set_lifeline(membership, fd);
        else
            close(fd);
    }
}

/* ---- finding the survivors ---- */

static int count(const struct membership *membership, enum presence presence)
{
    int workers = 0;
    for (int w = 0; w < membership->env.size; w++)
        workers += membership->state[w].presence == presence;
    return workers;
}

/* Return the process that has the worker's number in the next generation, or NULL. */
static const struct contact *successor(const struct worker_state *state)
{
    return state->presence == PRESENT ? &state->member : state->applies ? &state->joiner : nullptr;
}

static int count_successors(const struct membership *membership)
{
    int workers = 0;
    for (int w = 0; w < membership->env.size; w++)
        workers += successor(&membership->state[w]) != nullptr;
    return workers;
}

static void call_member(const struct membership *membership, struct worker_state *state, double waited, double patience)
{
    if (!is_expected(state))
        return;
    state->quiet += waited;
    const struct notice call = {.kind = NOTICE_CALL, .generation = membership->generation};
    if (post(membership, &state->member, call) == ECONNREFUSED)
        state->presence = DEAD;
    else if (state->quiet > patience)
        state->presence = SILENT;
}

/* Send one round of notices. Returns true if this worker leads and no member is in doubt. */
static bool call_members(struct membership *membership, double waited)
{
    bool hung = false; /* a hung leader cannot announce the failure, so each member needs its own timeout */
    for (int w = 0; w < membership->env.size; w++) {
        struct worker_state *state = &membership->state[w];
        if (w != membership->self.worker)
            call_member(membership, state, waited,
                        hung ? 2 * membership->deadline + CONTROL_STALL_MS / 1e3 : membership->deadline);
        if (w >= membership->self.worker)
            continue;
        if (state->presence == PRESENT || (state->presence == AWAITED && !hung))
            return false;
        hung = hung || state->presence == SILENT;
    }
    (void)answer_joiners(membership);
    return count(membership, AWAITED) == 0;
}

/* Like call_members(), for a process that is no member yet. */
static bool apply(struct membership *membership, double waited)
{
    membership->unanswered += waited;
    if (membership->self.worker == 0)
        return count_successors(membership) == membership->env.size || membership->unanswered > membership->deadline;
    (void)post_kind(membership, &(struct contact){.worker = 0}, NOTICE_APPLY);
    return false;
}

/* Forget who was present, because queued notices can be old. Living workers repeat theirs. */
static enum status begin_attempt(struct membership *membership)
{
    TRY(auth_random((unsigned char *)&membership->self.ticket, sizeof membership->self.ticket));
    membership_read(membership);
    membership->invited = false;
    for (struct worker_state *state = membership->state; state < membership->state + membership->env.size; state++) {
        state->presence = is_expected(state) ? AWAITED : state->presence;
        state->quiet = 0;
    }
    membership->state[membership->self.worker] = (struct worker_state){.member = membership->self, .presence = PRESENT};
    return STATUS_OK;
}

static enum status check_wanted(const struct membership *membership)
{
    if (membership->ended && membership->options.reported != nullptr)
        *membership->options.reported = true;
    if (membership->ended)
        return fail(STATUS_PEER_LOST, "the job has ended: too many workers are missing");
    if (membership->dropped)
        return fail(STATUS_TIMEOUT,
                    "worker %d on %s: the job dropped it after %.3g s of silence: restart it, or raise --deadline",
                    membership->self.worker, membership->self.host, membership->deadline);
    if (membership->generation < 0 && membership->unanswered > 2 * membership->deadline)
        return fail(STATUS_TIMEOUT,
                    "join as worker %d: no answer from worker 0 at %s: check that it runs with --tolerate and the same "
                    "token, and that this rank is free",
                    membership->self.worker, membership->address);
    return STATUS_OK;
}

/* Wait until this worker is invited, or may invite the others. */
static enum status await_invitation(struct membership *membership)
{
    /* A suspension must not count as silence, but the time spent on unreachable members must. */
    const double longest_round = fmax(LONGEST_PAUSE + CONNECT_SECONDS, membership->deadline / 4);
    double waited = 0, total = 0;
    TRY(begin_attempt(membership));
    for (;;) {
        const double before = clock_seconds();
        const bool leads = membership->generation < 0 ? apply(membership, waited) : call_members(membership, waited);
        if (!leads)
            clock_sleep_ns((uint64_t)(1e9 * fmin(SHORTEST_PAUSE + total / 16, LONGEST_PAUSE)));
        membership_read(membership);
        TRY(check_wanted(membership));
        if (leads || membership->invited)
            return STATUS_OK;
        waited = fmin(clock_seconds() - before, longest_round);
        total += waited;
    }
}

/* ---- the leader's decision ---- */

static void name_missing(const struct membership *membership, struct text *text)
{
    constexpr int NAMED = 8;
    int named = 0;
    for (int w = 0; w < membership->env.size && named <= NAMED; w++) {
        const char *host = membership->state[w].member.host;
        if (successor(&membership->state[w]) != nullptr)
            continue;
        if (named++ < NAMED)
            text_addf(text, "%sworker %d%s%s", named > 1 ? ", " : "", w, host[0] != '\0' ? " on " : "", host);
        else
            text_add(text, " and others");
    }
}

static enum status check_quorum(const struct membership *membership)
{
    const int missing = membership->env.size - count_successors(membership);
    const bool majority = count(membership, PRESENT) > count(membership, SILENT);
    struct text text = {};
    if (majority && missing <= (membership->generation < 0 ? 0 : membership->options.tolerate))
        return STATUS_OK;
    for (int w = 0; w < membership->env.size; w++)
        if (successor(&membership->state[w]) != nullptr)
            (void)post_kind(membership, successor(&membership->state[w]), NOTICE_END);
    name_missing(membership, &text);
    if (membership->generation < 0)
        text_addf(&text, ": not joined within %.3g s: start all workers with --tolerate and the same token",
                  membership->deadline);
    else if (missing > membership->options.tolerate)
        text_addf(&text, ": %d workers are lost, more than --tolerate=%d allows: check their output", missing,
                  membership->options.tolerate);
    else
        text_add(&text, ": stopped, hung or unreachable, and the other workers are no majority: check the network");
    const enum status status = fail(STATUS_PEER_LOST, "%s", text_string(&text));
    text_release(&text);
    return status;
}

/* Listen for the control channel on this worker's interface. */
static enum status listen_for_guests(const struct membership *membership, int *listener, char *address, int *port)
{
    char host[ADDRESS_HOST_BYTES];
    struct addrinfo *list = nullptr;
    TRY(address_split("this worker's address", membership->self.address, host, port));
    TRY(address_resolve(host, 0, &list));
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
static void send_invitations(struct membership *membership, int *lifeline)
{
    struct notice notice = membership->invitation;
    lifeline[0] = -1;
    for (int i = 1; i < membership->env.size; i++) {
        struct worker_state *state = &membership->state[(membership->self.worker + i) % membership->env.size];
        if (state->presence == SILENT)
            (void)post_kind(membership, &state->member, NOTICE_DROP);
        if (successor(state) == nullptr)
            continue;
        notice.rank++;
        (void)connect_and_send(membership, successor(state), notice, &lifeline[notice.rank]);
        state->applies = false;
    }
}

/* The server notices a worker that does not come. */
static enum status invite(struct membership *membership, struct joined *joined, char *address)
{
    const int size = count_successors(membership);
    int lifeline[CONTROL_WORKERS];
    struct server_request request = {.size = size,
                                     .deadline = membership->deadline,
                                     .note = membership->options.note,
                                     .context = membership->options.context,
                                     .lifeline = lifeline};
    memcpy(request.token, membership->env.token, sizeof request.token);
    TRY(check_quorum(membership));
    membership->invitation =
        (struct notice){.kind = NOTICE_INVITE, .generation = membership->generation + 1, .size = size};
    TRY(listen_for_guests(membership, &request.listener, address, &membership->invitation.port));
    server_reserve_files(2 * size);
    send_invitations(membership, lifeline);
    return server_open(&request, &joined->server);
}

/* ---- joining ---- */

static enum status inviter_address(const struct membership *membership, char *address)
{
    char host[ADDRESS_HOST_BYTES];
    int port = 0;
    TRY(locate(membership, &membership->invitation.from, host, &port));
    return address_print(host, membership->invitation.port, address);
}

/* Record the new members, and remove the files that the lost ones have left in /dev/shm. */
static enum status record_members(struct membership *membership, int size)
{
    membership_read(membership);
    for (int w = 0; w < membership->env.size; w++) {
        struct worker_state *state = &membership->state[w];
        if (state->presence != ABSENT && state->member.memory == membership->self.memory)
            job_remove_leftovers(state->member.pid); /* the survivors have no transport now */
        state->presence = ABSENT;
        state->applies = false;
    }
    for (const struct contact *member = membership->members; member < membership->members + size; member++) {
        if (member->worker < 0 || member->worker >= membership->env.size)
            return fail(STATUS_FORMAT, "control channel: worker number %d is out of range", member->worker);
        membership->state[member->worker] = (struct worker_state){.member = *member, .presence = AWAITED};
    }
    membership->generation = membership->invitation.generation;
    return STATUS_OK;
}

static enum status enter(struct membership *membership, const char *address, struct joined *joined)
{
    struct channel_request request = {.address = address,
                                      .hosted = true,
                                      .listens = true,
                                      .deadline = membership->deadline,
                                      .rank = membership->invitation.rank,
                                      .size = membership->invitation.size,
                                      .options = &membership->options};
    if (request.size < 1 || request.size > membership->env.size)
        return fail(STATUS_FORMAT, "control channel: an invitation names %d workers", request.size);
    memcpy(request.token, membership->env.token, sizeof request.token);
    joined->rank = request.rank;
    joined->size = request.size;
    TRY(channel_open(&request, &joined->channel));
    TRY(channel_collect(joined->channel, (struct pattern){.kind = PATTERN_ALLGATHER}, &membership->self,
                        sizeof membership->self, membership->members));
    return record_members(membership, joined->size);
}

enum status membership_join(struct membership *membership, struct joined *joined)
{
    for (int attempt = 1;; attempt++) {
        char address[ADDRESS_BYTES];
        *joined = (struct joined){.local_rank = membership->env.local_rank};
        TRY(await_invitation(membership));
        enum status status =
            membership->invited ? inviter_address(membership, address) : invite(membership, joined, address);
        const bool invited = status == STATUS_OK;
        if (invited)
            status = enter(membership, address, joined);
        set_lifeline(membership, -1);
        /* After a lower worker has returned, it leads a second attempt, which puts the ranks in order. */
        if (status == STATUS_OK && membership_worker(membership, 0) <= membership_worker(membership, joined->size - 1))
            return STATUS_OK;
        channel_close(joined->channel);
        server_close(joined->server);
        if (status < 0 && (!invited || !control_is_loss(status) || attempt >= ATTEMPTS))
            return status;
    }
}

bool membership_has_joiner(struct membership *membership)
{
    if (!deadline_passed(membership->look_due))
        return false;
    const double before = clock_seconds();
    if (membership->state[0].presence == ABSENT)
        (void)post_kind(membership, &(struct contact){.worker = 0}, NOTICE_PRESENT);
    const double spent = clock_seconds() - before;
    /* Calling an unreachable host stalls the job, but a restarted worker 0 waits only for one deadline. */
    membership->look_due = deadline_after(spent < CONNECT_SECONDS / 2 ? LOOK_SECONDS : membership->deadline / 2);
    membership_read(membership);
    return answer_joiners(membership);
}

int membership_generation(const struct membership *membership)
{
    return membership->generation;
}

int membership_worker(const struct membership *membership, int rank)
{
    return membership->members[rank].worker;
}

enum status membership_open(const struct environment *env, const struct job_options *options, double deadline,
                            struct membership **out)
{
    const int defer_seconds = 60;
    struct host_identity identity;
    host_identify(&identity);
    TRY(NEW(*out, 1));
    struct membership *membership = *out;
    *membership = (struct membership){.env = *env,
                                      .options = *options,
                                      .deadline = deadline,
                                      .listener = -1,
                                      .lifeline = -1,
                                      .generation = -1,
                                      .self = {.memory = identity.memory, .worker = env->rank, .pid = getpid()}};
    control_host_name(membership->self.host);
    TRY(auth_random((unsigned char *)&membership->self.life, sizeof membership->self.life));
    TRY(NEW(membership->state, (size_t)env->size));
    TRY(NEW(membership->members, (size_t)env->size));
    TRY(join_listen(env, options, deadline, membership->address, &membership->listener));
    address_of(membership->listener, false, membership->self.address);
    if (setsockopt(membership->listener, IPPROTO_TCP, TCP_DEFER_ACCEPT, &defer_seconds, sizeof defer_seconds) != 0)
        return fail(STATUS_IO, "control channel: TCP_DEFER_ACCEPT: %s", strerror(errno));
    return STATUS_OK;
}

void membership_close(struct membership *membership)
{
    if (membership == nullptr)
        return;
    if (membership->listener >= 0)
        close(membership->listener);
    set_lifeline(membership, -1);
    free(membership->state);
    free(membership->members);
    free(membership);
}
