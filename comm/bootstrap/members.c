/* members.c - the server side of the control protocol. */
#define _GNU_SOURCE /* accept4 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/memory.h"
#include "base/text.h"
#include "comm/bootstrap/launcher.h"

constexpr double LOST_GRACE = 0.3;         /* seconds to wait for a worker's exit status after its connection closes */
constexpr int RANKS_NAMED = 16;            /* maximum number of ranks listed in a message */
constexpr double HANDSHAKE_SECONDS = 10.0; /* upper limit of the handshake timeout */
#define CLOSED "it closed before the handshake"
#define OTHER_PORT "give all workers of this job another MASTER_PORT or CHORALE_PORT"
constexpr int REJECTIONS_LOGGED =
    8;                       /* warn about at most this many rejected connections, so port scans cannot flood the log */
constexpr int POLL_MS = 500; /* poll() timeout, in case another thread receives the SIGCHLD that should wake us */

/* If two deadline checks are further apart than this, assume that the process was suspended. */
constexpr uint64_t SUSPENDED_NS = 1000000000;

/* --- setup and cleanup --- */

/* Read TMPDIR before the server's thread starts. A later getenv() could race with setenv() in the main thread. */
static void find_folder(char *folder, size_t size)
{
    const char *value = getenv("TMPDIR"); /* NOLINT(concurrency-mt-unsafe): see above */
    (void)snprintf(folder, size, "%s", value != nullptr && value[0] == '/' && strlen(value) < size ? value : "/tmp");
}

enum status members_init(struct launcher *launcher, int size, double deadline)
{
    const size_t most_watched = 4 + 4 * (size_t)size + EXTRA_CLIENTS; /* per worker: two sockets and two pipes */
    *launcher = (struct launcher){.size = size,
                                  .deadline = control_deadline(deadline),
                                  .listener = -1,
                                  .control_fd = -1,
                                  .join_due = NEVER,
                                  .shutdown_since = NEVER,
                                  .beat_due = NEVER,
                                  .checked_at = clock_ns(),
                                  .gather = {.sequence = 1, .due = NEVER}};
    control_host_name(launcher->host);
    find_folder(launcher->folder, sizeof launcher->folder);
    TRY(NEW_IN(&launcher->region, launcher->watched, most_watched));
    TRY(NEW_IN(&launcher->region, launcher->ready, most_watched));
    TRY(NEW_IN(&launcher->region, launcher->members, (size_t)size));
    for (int i = 0; i < size; i++) {
        connection_init(&launcher->members[i].connection, -1);
        launcher->members[i].lost_due = NEVER;
        launcher->members[i].since = launcher->checked_at;
    }
    TRY(NEW_IN(&launcher->region, launcher->clients, (size_t)size + EXTRA_CLIENTS));
    for (int i = 0; i < size + EXTRA_CLIENTS; i++)
        connection_init(&launcher->clients[i].connection, -1);
    return STATUS_OK;
}

void members_release(struct launcher *launcher)
{
    for (int i = 0; launcher->members != nullptr && i < launcher->size; i++) {
        connection_close(&launcher->members[i].connection);
        free(launcher->members[i].answer);
    }
    for (int i = 0; launcher->clients != nullptr && i < launcher->size + EXTRA_CLIENTS; i++)
        connection_close(&launcher->clients[i].connection);
    blob_release(launcher->gather.result);
    if (launcher->listener >= 0)
        close(launcher->listener);
    if (launcher->control_fd >= 0)
        close(launcher->control_fd);
    region_release(&launcher->region);
}

/* --- sending --- */

/* Send STOP to a worker. If `dead` is not NULL, the worker removes the dead process's shared-memory files. A failure to
 * send is ignored, because the launcher kills any remaining workers. */
static void send_stop(struct connection *connection, const struct control_process *dead, enum status status,
                      const char *text)
{
    unsigned char payload[CONTROL_PROCESS_BYTES + 4 + CONTROL_TEXT_BYTES] = {};
    if (dead != nullptr)
        control_process_put(payload, dead);
    const size_t length = CONTROL_PROCESS_BYTES + control_text_put(payload + CONTROL_PROCESS_BYTES, status, text);
    (void)connection_send_copy(connection, CONTROL_STOP, payload, length);
}

static void dismiss(struct connection *connection, enum status status, const char *text)
{
    send_stop(connection, nullptr, status, text);
    connection_close(connection);
}

/* If `status` is an error, end the job and return false. */
static bool require(struct launcher *launcher, enum status status)
{
    if (status != STATUS_OK)
        verdict_failed(launcher, status);
    return status == STATUS_OK;
}

void members_stop(struct launcher *launcher, int low, int high)
{
    const struct verdict *verdict = &launcher->verdict;
    const bool died = launcher->hosted && verdict->status == STATUS_PEER_LOST && verdict->rank >= 0;
    const struct control_process *dead = died ? &launcher->members[verdict->rank].process : nullptr;
    for (int i = low; i < high; i++)
        send_stop(&launcher->members[i].connection, dead, verdict->status, verdict->message);
}

/* Append the missing workers, as in "rank 3" or "ranks 1, 2 and 5 others". */
static void name_ranks(const struct launcher *launcher, bool (*missing)(const struct member *), struct text *text)
{
    int count = 0;
    for (int i = 0; i < launcher->size; i++)
        count += missing(&launcher->members[i]) ? 1 : 0;
    text_add(text, count == 1 ? "rank " : "ranks ");
    int named = 0;
    for (int i = 0; i < launcher->size && named < RANKS_NAMED; i++)
        if (missing(&launcher->members[i]))
            text_addf(text, "%s%s", named++ > 0 ? ", " : "", rank_name(launcher->names, i).text);
    if (count > named)
        text_addf(text, " and %d others", count - named);
}

static bool has_not_joined(const struct member *member)
{
    return member->state == MEMBER_STARTED;
}

static bool has_not_arrived(const struct member *member)
{
    return !member->arrived;
}

/* --- joining --- */

static void welcome_one(struct launcher *launcher, struct member *member)
{
    const size_t host = strnlen(launcher->host, CONTROL_HOST_BYTES);
    unsigned char payload[CONTROL_WELCOME_BYTES] = {};
    memcpy(payload, member->welcome, AUTH_MAC_BYTES);
    if (launcher->hosted)
        control_process_put(payload + AUTH_MAC_BYTES, &launcher->members[0].process);
    memcpy(payload + CONTROL_WELCOME_FIXED, launcher->host, host);
    require(launcher,
            connection_send_copy(&member->connection, CONTROL_WELCOME, payload, CONTROL_WELCOME_FIXED + host));
}

static void welcome(struct launcher *launcher)
{
    launcher->welcomed = true;
    launcher->join_due = NEVER;
    launcher->beat_due = clock_ns(); /* send a heartbeat now, so that workers learn the heartbeat interval */
    for (int i = 0; i < launcher->size; i++)
        welcome_one(launcher, &launcher->members[i]);
}

/* Validate the rank and size of an authenticated worker. An inconsistency fails the job. */
static bool is_valid_worker(struct launcher *launcher, const struct control_hello *hello)
{
    if (hello->size != (uint32_t)launcher->size || hello->rank >= hello->size) {
        verdict_set(launcher, VERDICT_FINAL, STATUS_USAGE, -1, 2,
                    "process %lu on %s: joins as rank %s of %lu, but the job has %d workers: %s",
                    (unsigned long)hello->process.pid, hello->host, rank_name(launcher->names, (int)hello->rank).text,
                    (unsigned long)hello->size, launcher->size,
                    launcher->hosted ? "start all with the same number of workers"
                                     : "RANK or WORLD_SIZE was changed after the launcher set it");
        return false;
    }
    const struct member *member = &launcher->members[hello->rank];
    if (member->state != MEMBER_STARTED) {
        verdict_set(launcher, VERDICT_FINAL, STATUS_USAGE, (int)hello->rank, 2,
                    "rank %s on %s: process %lu on %s joins although process %ld has joined as this rank: %s",
                    rank_name(launcher->names, (int)hello->rank).text, member->host, (unsigned long)hello->process.pid,
                    hello->host, member->joined_pid,
                    launcher->hosted ? "give each worker a rank of its own"
                                     : "only one process per worker may join; unset CHORALE_CONTROL for the others");
        return false;
    }
    if (member->dead) {
        verdict_set(launcher, VERDICT_FINAL, STATUS_USAGE, (int)hello->rank, 2,
                    "rank %s on %s: process %lu joins after the worker has exited; do not run it in the background",
                    rank_name(launcher->names, (int)hello->rank).text, member->host, (unsigned long)hello->process.pid);
        return false;
    }
    return true;
}

static void admit(struct launcher *launcher, struct client *client, const struct control_hello *hello)
{
    struct member *member = &launcher->members[hello->rank];
    member->connection = client->connection;
    connection_init(&client->connection, -1);
    auth_mac(launcher->token, AUTH_SERVER, client->nonce, hello->nonce, nullptr, 0, member->welcome);
    member->state = MEMBER_JOINED;
    launcher->joined++;
    member->joined_pid = (long)hello->process.pid;
    member->process = hello->process;
    if (hello->host[0] != '\0')
        memcpy(member->host, hello->host, sizeof member->host);
    member->timeout = (double)hello->deadline_ms / 1e3;
    if (launcher->join_due == NEVER)
        launcher->join_due = deadline_after(launcher->deadline);
    for (int i = 0; i < launcher->size; i++) {
        if (launcher->members[i].dead && launcher->members[i].state == MEMBER_STARTED)
            verdict_set(launcher, VERDICT_FINAL, STATUS_PEER_LOST, i, 1,
                        "rank %s on %s: ended (exit 0) without joining, while rank %s waits for it; all workers must "
                        "run the same program",
                        rank_name(launcher->names, i).text, launcher->members[i].host,
                        rank_name(launcher->names, (int)hello->rank).text);
    }
    if (launcher->shutdown_since != NEVER || launcher->joined < launcher->size)
        return;
    if (launcher->frees_port) {
        close(launcher->listener);
        launcher->listener = -1;
        launcher->listener_ready = false;
    }
    welcome(launcher);
}

static void note_rejection(struct launcher *launcher, const struct client *client, const char *why)
{
    char line[ADDRESS_BYTES + 384];
    if (launcher->note == nullptr || launcher->rejected > REJECTIONS_LOGGED ||
        launcher->verdict.certainty == VERDICT_FINAL) /* during shutdown, killed workers would cause false warnings */
        return;
    if (launcher->rejected++ < REJECTIONS_LOGGED)
        (void)snprintf(line, sizeof line, "control channel: rejected %s: %s: the job continues", client->address, why);
    else
        (void)snprintf(line, sizeof line, "control channel: further rejected connections are not reported");
    launcher->note(launcher->note_context, line);
}

/* Close a connection that does not belong to the job. The job continues. The warning comes first, so that it is in the
 * log when the client learns of its rejection. */
static void reject(struct launcher *launcher, struct client *client, const char *why)
{
    note_rejection(launcher, client, why);
    connection_close(&client->connection);
}

static void reject_with_reply(struct launcher *launcher, struct client *client, const char *why, const char *reply)
{
    note_rejection(launcher, client, why);
    dismiss(&client->connection, STATUS_REFUSED, reply);
}

/* Reject a client with a wrong token. `hello` is untrusted. The default token is computed from the job size, so a wrong
 * size also makes the token wrong. If client and server disagree on the size, the error points that out. */
static void refuse_token(struct launcher *launcher, struct client *client, const struct control_hello *hello)
{
    const char *cure = launcher->hosted ? ": " OTHER_PORT : "";
    char reply[320], why[128];
    if (hello->size == (uint32_t)launcher->size) {
        (void)snprintf(reply, sizeof reply, "join the job: wrong token: %sanother job uses this address%s",
                       launcher->hosted ? "give all workers the same CHORALE_JOB_TOKEN, or else the same user, home "
                                          "folder and batch job; otherwise "
                                        : "",
                       cure);
        (void)snprintf(why, sizeof why, "it does not know the job's token");
    } else {
        (void)snprintf(reply, sizeof reply,
                       "join the job: wrong token: expected %u workers, but the job at this address has %d%s",
                       hello->size, launcher->size, cure);
        (void)snprintf(why, sizeof why, "it does not know the job's token and expects %u workers, not %d", hello->size,
                       launcher->size);
    }
    reject_with_reply(launcher, client, why, reply);
}

/* Reject a client that connects after all workers have joined, such as a worker of another job. This job continues. */
static void refuse_late(struct launcher *launcher, struct client *client, const struct control_hello *hello)
{
    char reply[256], why[256];
    (void)snprintf(reply, sizeof reply,
                   "join the job: all %d workers of the job at the address have joined already: %s", launcher->size,
                   launcher->hosted ? OTHER_PORT
                                    : "only one process per worker may join; start others outside this job");
    (void)snprintf(why, sizeof why, "process %u on %s claims rank %s after all workers have joined", hello->process.pid,
                   hello->host, rank_name(launcher->names, (int)hello->rank).text);
    reject_with_reply(launcher, client, why, reply);
}

static void handshake(struct launcher *launcher, struct client *client, const struct control_hello *hello)
{
    if (launcher->welcomed)
        refuse_late(launcher, client, hello);
    else if (launcher->verdict.certainty == VERDICT_FINAL || !is_valid_worker(launcher, hello))
        dismiss(&client->connection, launcher->verdict.status, launcher->verdict.message);
    else
        admit(launcher, client, hello);
}

void members_read_client(struct launcher *launcher, int index)
{
    struct client *client = &launcher->clients[index];
    struct connection *connection = &client->connection;
    struct control_frame frame = {.length = 0};
    struct control_hello hello = {.size = 0};
    connection_flush(connection);
    enum status status = control_read(&connection->reader, connection->fd, CONTROL_CLIENT_LIMIT, &frame);
    if (status == STATUS_AGAIN)
        return;
    if (status == STATUS_OK)
        status = control_hello_get(&frame, launcher->token, client->nonce, &hello);
    if (status == STATUS_OK) {
        handshake(launcher, client, &hello);
    } else if (status == STATUS_REFUSED) {
        refuse_token(launcher, client, &hello);
    } else if (status == STATUS_FORMAT) {
        reject(launcher, client, "invalid handshake");
    } else if (status == STATUS_PEER_LOST && !launcher->hosted) { /* possibly a dying worker: await its exit status */
        connection->ended = true;
        client->due = deadline_after(LOST_GRACE);
    } else {
        reject(launcher, client, status == STATUS_PEER_LOST ? CLOSED : status_message());
    }
}

/* Returns a free slot, evicting the oldest unauthenticated connection if necessary. That may be a slow worker's. */
static int client_slot(struct launcher *launcher)
{
    int slots = launcher->size + EXTRA_CLIENTS, used = 0, oldest = -1, free_slot = 0;
    for (int i = 0; i < slots; i++) {
        const struct client *client = &launcher->clients[i];
        if (client->connection.fd < 0) {
            free_slot = i;
            continue;
        }
        used++;
        if (oldest < 0 || client->since < launcher->clients[oldest].since)
            oldest = i;
    }
    if (used < slots - launcher->joined || oldest < 0)
        return free_slot;
    reject_with_reply(launcher, &launcher->clients[oldest], "too many unauthenticated connections", CONTROL_CROWDED);
    return oldest;
}

static void challenge(struct launcher *launcher, struct client *client, int fd)
{
    unsigned char payload[CONTROL_CHALLENGE_BYTES];
    connection_init(&client->connection, fd);
    client->since = clock_ns();
    client->due = deadline_after(launcher->deadline < HANDSHAKE_SECONDS ? launcher->deadline : HANDSHAKE_SECONDS);
    address_of(fd, true, client->address);
    if (!require(launcher, auth_random(client->nonce, sizeof client->nonce)))
        return;
    control_challenge_put(payload, client->nonce);
    require(launcher, connection_send_copy(&client->connection, CONTROL_CHALLENGE, payload, sizeof payload));
}

static void accept_connections(struct launcher *launcher)
{
    for (int i = 0; i < EXTRA_CLIENTS; i++) { /* bounded, so that a flood cannot starve the workers */
        int fd = accept4(launcher->listener, nullptr, nullptr, SOCK_CLOEXEC | SOCK_NONBLOCK);
        if (fd < 0) {
            if (errno == EMFILE || errno == ENFILE || errno == ENOMEM || errno == ENOBUFS)
                verdict_set(launcher, VERDICT_FINAL, STATUS_UNAVAILABLE, -1, 1,
                            "launcher on %s: accept: %s; raise the limit on open files (ulimit -n)", launcher->host,
                            strerror(errno));
            return; /* EAGAIN, or the client has already closed */
        }
        address_tune(fd, launcher->deadline);
        challenge(launcher, &launcher->clients[client_slot(launcher)], fd);
    }
}

/* --- frames from workers --- */

static void handle_abort(struct launcher *launcher, int rank, const struct control_frame *frame)
{
    char text[CONTROL_TEXT_BYTES + 1];
    enum status why = STATUS_INTERNAL;
    if (!require(launcher, control_text_get(frame->payload, frame->length, &why, text)))
        return;
    launcher->members[rank].aborted = true;
    const bool tentative = control_is_loss(why);
    const bool first = launcher->verdict.certainty == VERDICT_NONE;
    verdict_set(launcher, tentative ? VERDICT_TENTATIVE : VERDICT_FINAL, why, rank, status_exit_code(why), "%s", text);
    if (first && why == STATUS_TIMEOUT)
        heartbeat_diagnose(launcher);
}

static void handle_goodbye(struct launcher *launcher, int rank)
{
    struct member *member = &launcher->members[rank];
    member->state = MEMBER_LEFT;
    require(launcher, connection_send_copy(&member->connection, CONTROL_GOODBYE_ACK, "", 0));
    const struct gather *gather = &launcher->gather;
    if (gather->result != nullptr)
        verdict_set(launcher, VERDICT_FINAL, STATUS_MISMATCH, rank, 1,
                    "rank %s on %s: leaves the job while rank %s waits in %s %lu; all workers must make the same calls",
                    rank_name(launcher->names, rank).text, member->host, rank_name(launcher->names, gather->first).text,
                    pattern_name(gather->pattern, gather->bytes), (unsigned long)gather->sequence);
}

static void handle_halt(struct launcher *launcher, int rank, uint64_t step)
{
    unsigned char latest[8];
    launcher->members[rank].halting = true;
    launcher->halt_step = step > launcher->halt_step ? step : launcher->halt_step;
    control_put_u64(latest, launcher->halt_step);
    const bool complete = ++launcher->halting == launcher->size;
    for (int i = 0; (complete || launcher->halting == 1) && i < launcher->size; i++)
        require(launcher, connection_send_copy(&launcher->members[i].connection, CONTROL_HALT, latest,
                                               complete ? sizeof latest : 0));
}

static void malformed(struct launcher *launcher, int rank, const char *what)
{
    struct member *member = &launcher->members[rank];
    connection_close(&member->connection);
    verdict_set(launcher, VERDICT_FINAL, STATUS_FORMAT, rank, 1,
                "rank %s on %s: %s; check that all workers run the same chorale version",
                rank_name(launcher->names, rank).text, member->host, what);
}

static void handle_frame(struct launcher *launcher, int rank, const struct control_frame *frame)
{
    struct member *member = &launcher->members[rank];
    if (frame->type == CONTROL_ABORT && member->state == MEMBER_JOINED)
        handle_abort(launcher, rank, frame);
    else if (frame->type == CONTROL_ANSWER && member->state != MEMBER_STARTED) {
        if (heartbeat_answer(launcher, rank, frame) != STATUS_OK)
            malformed(launcher, rank, status_message());
    } else if (frame->type == CONTROL_COLLECT && member->state == MEMBER_JOINED && launcher->welcomed) {
        if (!collect_frame(launcher, rank, frame))
            malformed(launcher, rank, "control channel: invalid collective");
    } else if (frame->type == CONTROL_GOODBYE && frame->length == 0 && member->state == MEMBER_JOINED)
        handle_goodbye(launcher, rank);
    else if (frame->type == CONTROL_HALT && frame->length == 8 && launcher->welcomed && !member->halting)
        handle_halt(launcher, rank, control_get_u64(frame->payload));
    else if (frame->type == CONTROL_SAVES && frame->length == 0 && member->state == MEMBER_JOINED)
        member->saves = true;
    else
        malformed(launcher, rank, "control channel: unexpected message");
}

void members_read(struct launcher *launcher, int rank)
{
    struct member *member = &launcher->members[rank];
    struct control_frame frame = {.length = 0};
    while (member->connection.fd >= 0 && !member->connection.ended) {
        enum status status =
            control_read(&member->connection.reader, member->connection.fd, CONTROL_MEMBER_LIMIT, &frame);
        if (status == STATUS_AGAIN)
            return;
        if (status == STATUS_OK) {
            handle_frame(launcher, rank, &frame);
        } else if (status == STATUS_FORMAT) {
            malformed(launcher, rank, status_message());
        } else { /* the worker is probably exiting: wait for its exit status, for a better error message */
            member->connection.ended = true;
            member->lost_due = launcher->hosted ? clock_ns() : deadline_after(LOST_GRACE);
        }
    }
}

/* --- deadlines --- */

static void check_lost(struct launcher *launcher, int rank)
{
    struct member *member = &launcher->members[rank];
    if (!deadline_passed(member->lost_due) || shutdown_is_exiting(launcher, rank, member->lost_due))
        return;
    member->lost_due = NEVER;
    if (member->state != MEMBER_JOINED || member->aborted || member->dead)
        return;
    if (launcher->hosted)
        verdict_set(
            launcher, VERDICT_FINAL, STATUS_PEER_LOST, rank, 1,
            "rank %s on %s: process %ld ended, was killed or lost its connection; check its output and the launcher's",
            rank_name(launcher->names, rank).text, member->host, member->joined_pid);
    else
        verdict_set(launcher, VERDICT_FINAL, STATUS_PEER_LOST, rank, 1,
                    "rank %s on %s: closed its control channel without leaving the job, but process %ld still runs",
                    rank_name(launcher->names, rank).text, member->host, (long)member->pid);
}

static void check_join(struct launcher *launcher)
{
    if (!deadline_passed(launcher->join_due))
        return;
    struct text ranks = {.length = 0}, stopped = {.length = 0};
    name_ranks(launcher, has_not_joined, &ranks);
    (void)heartbeat_add_stopped(launcher, &stopped);
    const struct rank_name server = rank_name(launcher->names, 0);
    if (launcher->hosted)
        verdict_set(launcher, VERDICT_FINAL, STATUS_TIMEOUT, -1, 1,
                    "%s, awaited by rank %s on %s: not joined within %.3g s; check that they started and can reach "
                    "rank %s, or raise the deadline%s",
                    text_string(&ranks), server.text, launcher->host, launcher->deadline, server.text,
                    text_string(&stopped));
    else
        verdict_set(
            launcher, VERDICT_FINAL, STATUS_TIMEOUT, -1, 1,
            "%s on %s: not joined within %.3g s of the first worker; check the host's load, or raise the deadline%s",
            text_string(&ranks), launcher->host, launcher->deadline, text_string(&stopped));
    text_release(&stopped);
    text_release(&ranks);
    launcher->join_due = NEVER;
}

/* Returns the host of the first worker that has not entered the collective. */
static const char *missing_host(const struct launcher *launcher)
{
    int rank = 0;
    while (rank + 1 < launcher->size && launcher->members[rank].arrived)
        rank++;
    return launcher->members[rank].host;
}

static void check_gather(struct launcher *launcher)
{
    struct gather *gather = &launcher->gather;
    if (!deadline_passed(gather->due))
        return;
    struct text ranks = {.length = 0}, stopped = {.length = 0};
    name_ranks(launcher, has_not_arrived, &ranks);
    (void)heartbeat_add_stopped(launcher, &stopped);
    verdict_set(
        launcher, VERDICT_FINAL, STATUS_TIMEOUT, -1, 1,
        "%s on %s: did not reach %s %lu within %.3g s of rank %s: stopped, hung or slow; raise the deadline if slow%s",
        text_string(&ranks), missing_host(launcher), pattern_name(gather->pattern, gather->bytes),
        (unsigned long)gather->sequence, launcher->members[gather->first].timeout,
        rank_name(launcher->names, gather->first).text, text_string(&stopped));
    text_release(&stopped);
    text_release(&ranks);
    gather->due = NEVER;
}

/* Returns the client's handshake deadline. Under the local launcher, the result is NEVER until all workers have joined.
 * Until then a silent client could be a suspended worker, and check_join() reports those more clearly. */
static uint64_t client_due(const struct launcher *launcher, const struct client *client)
{
    const bool awaited = !launcher->hosted && !client->connection.ended && launcher->joined < launcher->size;
    return client->connection.fd < 0 || awaited ? NEVER : client->due;
}

static void postpone(uint64_t *due, uint64_t ns)
{
    if (*due != NEVER)
        *due += ns;
}

/* Time during which this process was suspended (Ctrl-Z, system sleep) does not count toward deadlines. */
static void skip_suspension(struct launcher *launcher)
{
    const uint64_t before = launcher->checked_at, gap = clock_ns() - before;
    launcher->checked_at = before + gap;
    if (gap < SUSPENDED_NS)
        return;
    postpone(&launcher->join_due, gap);
    postpone(&launcher->gather.due, gap);
    for (int i = 0; i < launcher->size; i++)
        launcher->members[i].since += launcher->members[i].since < before ? gap : 0;
    for (int i = 0; i < launcher->size + EXTRA_CLIENTS; i++)
        postpone(&launcher->clients[i].due, gap);
}

void members_check_deadlines(struct launcher *launcher)
{
    skip_suspension(launcher);
    for (int i = 0; i < launcher->size; i++)
        check_lost(launcher, i);
    for (int i = 0; i < launcher->size + EXTRA_CLIENTS; i++) {
        struct client *client = &launcher->clients[i];
        if (deadline_passed(client_due(launcher, client)))
            reject(launcher, client, client->connection.ended ? CLOSED : "handshake timed out");
    }
    check_join(launcher);
    check_gather(launcher);
    heartbeat_check(launcher);
}

/* --- polling --- */

static uint64_t earlier(uint64_t a, uint64_t b)
{
    return a < b ? a : b;
}

static uint64_t next_deadline(const struct launcher *launcher)
{
    uint64_t next = earlier(launcher->beat_due, earlier(launcher->join_due, launcher->gather.due));
    if (launcher->verdict.certainty == VERDICT_TENTATIVE)
        next = earlier(next, launcher->verdict.due);
    for (int i = 0; i < launcher->size; i++)
        next = earlier(next, launcher->members[i].lost_due);
    for (int i = 0; i < launcher->size + EXTRA_CLIENTS; i++)
        next = earlier(next, client_due(launcher, &launcher->clients[i]));
    return next;
}

void members_watch(struct launcher *launcher, int fd, short events, bool *ready)
{
    *ready = false;
    if (fd < 0)
        return;
    launcher->ready[launcher->watching] = ready;
    launcher->watched[launcher->watching++] = (struct pollfd){.fd = fd, .events = events};
}

static void watch_connection(struct launcher *launcher, struct connection *connection)
{
    const short events = connection->queued > 0 ? POLLIN | POLLOUT : POLLIN;
    members_watch(launcher, connection->ended ? -1 : connection->fd, events, &connection->ready);
}

void members_poll(struct launcher *launcher, uint64_t due)
{
    members_watch(launcher, launcher->listener, POLLIN, &launcher->listener_ready);
    for (int i = 0; i < launcher->size; i++)
        watch_connection(launcher, &launcher->members[i].connection);
    for (int i = 0; i < launcher->size + EXTRA_CLIENTS; i++)
        watch_connection(launcher, &launcher->clients[i].connection);
    const uint64_t left_ms = deadline_left_ns(earlier(due, next_deadline(launcher))) / 1000000u;
    if (poll(launcher->watched, launcher->watching, (int)earlier(left_ms + 1, POLL_MS)) < 0 && errno != EINTR) {
        verdict_failed(launcher, fail(STATUS_INTERNAL, "poll: %s", strerror(errno)));
        clock_sleep_ns(1000000);
    }
    for (nfds_t i = 0; i < launcher->watching; i++)
        *launcher->ready[i] = launcher->watched[i].revents != 0;
    launcher->watching = 0;
}

void members_serve(struct launcher *launcher)
{
    for (int i = 0; i < launcher->size; i++) {
        connection_flush(&launcher->members[i].connection);
        if (launcher->members[i].connection.ready)
            members_read(launcher, i);
    }
    for (int i = 0; i < launcher->size + EXTRA_CLIENTS; i++)
        if (launcher->clients[i].connection.ready)
            members_read_client(launcher, i);
    if (launcher->listener_ready)
        accept_connections(launcher);
}
