/* channel.c - a worker's end of the control channel. */
#define _GNU_SOURCE /* POLLRDHUP */
#include "comm/bootstrap/channel.h"

#include <errno.h>
#include <math.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/memory.h"
#include "comm/bootstrap/activity.h"
#include "comm/control/address.h"
#include "comm/control/process.h"
#include "comm/machine/host.h"

constexpr double CHANNEL_GRACE = 3.0; /* seconds added to a worker's timeout, so that the server times out first */
constexpr int WAIT_PARTS = 8;         /* number of checks per timeout period that the server is still alive */
constexpr double ABORT_SECONDS = 3.0; /* timeout for rank 0 to acknowledge ABORT */
#define PRINT_NS 200000000u           /* time for rank 0 to print why joining failed; it closes its server first */
constexpr int BEAT_MS_MOST = 60000000;
#define RETRY_FIRST_NS 1000000u
#define RETRY_LAST_NS 200000000u

struct channel {
    int parent; /* pidfd of the external launcher, or -1 */
    int alarm;  /* see struct job_generation; or -1 */
    int fd;     /* non-blocking */
    int wake;   /* eventfd that channel_close() uses to stop the thread */
    pthread_t thread;
    bool running;
    int rank, size;
    struct rank_names names;
    uint64_t memory; /* identifies the /dev/shm and pid namespace of this process */
    bool hosted;
    bool tolerant; /* a lost worker does not trigger `failed` */
    double deadline;
    unsigned char token[AUTH_TOKEN_BYTES];
    unsigned char welcome[AUTH_MAC_BYTES]; /* the HMAC expected in WELCOME */
    atomic_bool report;                    /* this worker prints the error if the server is lost */
    atomic_bool asked;                     /* the server has requested this worker's pending operations */
    atomic_bool extended;                  /* restart the timeout, because some worker's phase has no deadline */
    atomic_uint activity;                  /* this worker's phase; see activity.h */
    atomic_uint heard;                     /* incremented whenever data arrives from the server */
    /* Heartbeat interval (0 = unknown) and number of missed heartbeats. Only the channel's thread uses them. */
    int beat_ms, silences;
    atomic_bool aborting; /* this worker has sent ABORT, so do not call `failed` */
    atomic_bool stopped;  /* the server has sent STOP and will print the error itself */
    atomic_bool crowded;  /* the server needed this connection's slot, so another attempt can succeed */
    atomic_bool claimed;  /* see channel_claim_report() */
    job_failed_fn *failed;
    void *context;
    uint32_t sequence;         /* number of the last collective; caller's thread only */
    pthread_mutex_t send_lock; /* one frame at a time on the socket */

    pthread_mutex_t lock; /* guards the fields below */
    pthread_cond_t changed;
    bool welcomed, acknowledged, gathered;
    bool halt_sent, halt_agreed;
    uint64_t halt_step; /* the step of the next channel_halts(); with `halt_agreed`, the step at which all halt */
    char server[CONTROL_HOST_BYTES + 1];   /* the server's host name; empty before WELCOME */
    struct control_process server_process; /* identifies rank 0's process; zero until WELCOME arrives */
    unsigned char *payload;                /* the last GATHERED frame */
    size_t payload_bytes;
    char text[CONTROL_TEXT_BYTES + 1]; /* error message; written once, before `status` */
    atomic_int status;
};

/* --- connecting --- */

struct server_name {
    char text[sizeof "rank " + sizeof(struct rank_name)];
};

static struct server_name server_name(bool hosted, struct rank_names names)
{
    struct server_name name = {"the launcher"};
    if (hosted)
        (void)snprintf(name.text, sizeof name.text, "rank %s", rank_name(names, 0).text);
    return name;
}

/* Read the challenge that a chorale server sends to every new connection. Fail if none arrives in time. */
static enum status read_challenge(int fd, uint64_t deadline, unsigned char nonce[AUTH_NONCE_BYTES])
{
    struct control_reader reader = {.have = 0};
    struct control_frame frame = {.length = 0};
    enum status status;
    while ((status = control_read(&reader, fd, CONTROL_UNKNOWN_SERVER_LIMIT, &frame)) == STATUS_AGAIN) {
        if (!address_wait(fd, POLLIN, deadline) || deadline_passed(deadline)) {
            status = fail(STATUS_TIMEOUT, "the port is open: it accepts connections but does not respond");
            break;
        }
    }
    if (status == STATUS_OK)
        status = control_challenge_get(&frame, nonce);
    control_reader_release(&reader);
    return status;
}

static enum status connect_once(const char *host, int port, uint64_t deadline, int *fd,
                                unsigned char nonce[AUTH_NONCE_BYTES])
{
    struct addrinfo *list = nullptr;
    TRY(address_resolve(host, port, &list));
    const int error = address_connect(list, deadline, fd);
    freeaddrinfo(list);
    if (error != 0)
        return fail(STATUS_UNAVAILABLE, "%s", strerror(error));
    enum status status = read_challenge(*fd, deadline, nonce);
    if (status != STATUS_OK) {
        close(*fd);
        *fd = -1;
    }
    return status;
}

static enum status connect_until(const struct channel_request *request, int *fd, unsigned char nonce[AUTH_NONCE_BYTES])
{
    uint64_t deadline = deadline_after(request->deadline), pause = RETRY_FIRST_NS;
    char host[ADDRESS_HOST_BYTES];
    enum status status;
    int port = 0;
    const struct server_name server = server_name(request->hosted, request->options->names);
    char what[sizeof server + sizeof "'s address"];
    (void)snprintf(what, sizeof what, "%s's address", server.text);
    TRY(address_split(request->hosted ? what : "CHORALE_CONTROL", request->address, host, &port));
    while ((status = connect_once(host, port, deadline, fd, nonce)) != STATUS_OK) {
        if (status == STATUS_NO_MEMORY)
            return status;
        if (request->listens || deadline_passed(deadline)) {
            char why[256];
            (void)snprintf(why, sizeof why, "%.255s", status_message());
            char cure[128] = "is it still running?";
            if (request->hosted)
                (void)snprintf(cure, sizeof cure, "check that %s runs there and no other program uses the port",
                               server.text);
            return fail(STATUS_TIMEOUT, "connect to %s at %s: %s (tried for %.3g s): %s", server.text, request->address,
                        why, request->deadline, cure);
        }
        clock_sleep_ns(pause);
        pause = pause < RETRY_LAST_NS ? pause * 2 : pause;
    }
    address_tune(*fd, request->deadline);
    return STATUS_OK;
}

/* --- the thread that reads from the server --- */

/* Record the first failure and wake all waiters. */
static void note_failure(struct channel *channel, enum status status, const char *text)
{
    pthread_mutex_lock(&channel->lock);
    if (atomic_load(&channel->status) == STATUS_OK) {
        (void)snprintf(channel->text, sizeof channel->text, "%s", text);
        atomic_store(&channel->status, status);
        pthread_cond_broadcast(&channel->changed);
    }
    pthread_mutex_unlock(&channel->lock);
}

/* After STOP, wait until rank 0 has printed the error and closed the connection. Launchers such as mpirun kill all
 * workers when the first one exits, so an earlier exit could lose the error. This worker may then be killed itself.
 * Returns true if it has waited. */
static bool let_rank_0_print(struct channel *channel)
{
    if (!channel->hosted || channel->rank == 0 || !atomic_load(&channel->stopped))
        return false;
    job_remove_leftovers((long)getpid());
    (void)address_wait(channel->fd, POLLRDHUP, deadline_after(ABORT_SECONDS));
    return true;
}

/* Handle a failure that the channel's thread has detected. The thread exits after this call. */
static void channel_fail(struct channel *channel, enum status status, const char *text, bool report)
{
    note_failure(channel, status, text);
    pthread_mutex_lock(&channel->lock);
    bool notify = channel->welcomed && channel->failed != nullptr && !atomic_load(&channel->aborting);
    pthread_mutex_unlock(&channel->lock);
    if (channel->tolerant && control_is_loss(status))
        return;
    if (notify && channel_claim_report(channel)) { /* during the handshake, channel_open() returns the error instead */
        (void)let_rank_0_print(channel);
        channel->failed(channel->context, status, text, report);
    }
}

static void raise_flag(struct channel *channel, bool *flag)
{
    pthread_mutex_lock(&channel->lock);
    *flag = true;
    pthread_cond_broadcast(&channel->changed);
    pthread_mutex_unlock(&channel->lock);
}

/* Take over the reader's buffer to avoid copying a large result. */
static void handle_gathered(struct channel *channel, struct control_reader *reader, size_t length)
{
    pthread_mutex_lock(&channel->lock);
    free(channel->payload);
    channel->payload = reader->payload;
    channel->payload_bytes = length;
    reader->payload = nullptr;
    reader->capacity = 0;
    channel->gathered = true;
    pthread_cond_broadcast(&channel->changed);
    pthread_mutex_unlock(&channel->lock);
}

static enum status handle_welcome(struct channel *channel, const struct control_frame *frame)
{
    if (frame->length < CONTROL_WELCOME_FIXED || frame->length > CONTROL_WELCOME_BYTES ||
        !auth_equal(frame->payload, channel->welcome))
        return fail(STATUS_USAGE,
                    "cannot join the job: expected %s, but reached another job's server (different token)",
                    server_name(channel->hosted, channel->names).text);
    pthread_mutex_lock(&channel->lock);
    channel->server_process = control_process_get(frame->payload + AUTH_MAC_BYTES);
    control_line_get(channel->server, frame->payload + CONTROL_WELCOME_FIXED, frame->length - CONTROL_WELCOME_FIXED);
    pthread_mutex_unlock(&channel->lock);
    raise_flag(channel, &channel->welcomed);
    return STATUS_OK;
}

/* If the dead process ran on this node, remove its /dev/shm files. External launchers do not always remove them. */
static void remove_files_of(const struct channel *channel, struct control_process dead)
{
    if (dead.pid > 1 && dead.memory == channel->memory)
        job_remove_leftovers((long)dead.pid);
}

static enum status server_lost(struct channel *channel)
{
    if (!channel->hosted)
        return fail(STATUS_PEER_LOST, "the launcher is gone: it was killed or has crashed; start the job again");
    remove_files_of(channel, channel->server_process);
    if (channel->server[0] == '\0')
        return fail(STATUS_PEER_LOST,
                    "rank %s: ended or lost its connection before all workers had joined; check its output",
                    rank_name(channel->names, 0).text);
    return fail(STATUS_PEER_LOST,
                "rank %s on %s: ended, was killed or lost its connection; check the launcher's output",
                rank_name(channel->names, 0).text, channel->server);
}

/* Returns true if losing rank 0's server is harmless, because this worker has already left the job. */
static bool may_end(struct channel *channel)
{
    pthread_mutex_lock(&channel->lock);
    const bool left = channel->hosted && channel->acknowledged;
    pthread_mutex_unlock(&channel->lock);
    return left;
}

static enum status send_frame(struct channel *channel, enum control_type type, const unsigned char *head,
                              size_t head_bytes, const void *body, size_t body_bytes);

static enum status send_answer(struct channel *channel, const char *text, size_t length)
{
    unsigned char activity[4];
    control_put_u32(activity, atomic_load(&channel->activity));
    return send_frame(channel, CONTROL_ANSWER, activity, sizeof activity, text, length);
}

/* Reply at once to show that this worker is alive. If the server wants a list of pending operations,
 * channel_send_pending() sends it later. */
static enum status handle_ask(struct channel *channel, const struct control_frame *frame)
{
    if (frame->length != 8)
        return fail(STATUS_FORMAT, "control channel: truncated message");
    if (control_get_u32(frame->payload + 4) != 0)
        atomic_store(&channel->extended, true);
    const uint32_t ms = control_get_u32(frame->payload);
    if (ms == 0)
        atomic_store(&channel->asked, true);
    else if (channel->hosted && channel->rank > 0)
        channel->beat_ms = ms < BEAT_MS_MOST ? (int)ms : BEAT_MS_MOST;
    (void)send_answer(channel, nullptr, 0); /* ignore errors: the next read detects a lost server */
    return STATUS_OK;
}

/* Send the earliest step at which this worker can halt, once. */
static enum status send_halt(struct channel *channel)
{
    unsigned char step[8];
    pthread_mutex_lock(&channel->lock);
    const bool first = !channel->halt_sent;
    channel->halt_sent = true;
    control_put_u64(step, channel->halt_step);
    pthread_mutex_unlock(&channel->lock);
    return first ? send_frame(channel, CONTROL_HALT, step, sizeof step, nullptr, 0) : STATUS_OK;
}

/* This thread answers, because the caller's thread may be waiting for a worker that is already in channel_halts(). */
static enum status handle_halt(struct channel *channel, const struct control_frame *frame)
{
    (void)send_halt(channel); /* ignore errors: the next read detects a lost server */
    if (frame->length == 0)
        return STATUS_OK;
    if (frame->length != 8)
        return fail(STATUS_FORMAT, "control channel: truncated message");
    pthread_mutex_lock(&channel->lock);
    channel->halt_step = control_get_u64(frame->payload);
    pthread_mutex_unlock(&channel->lock);
    raise_flag(channel, &channel->halt_agreed);
    return STATUS_OK;
}

/* Returns an error if the job has failed. Sets *stopped on a STOP frame. */
static enum status handle_frame(struct channel *channel, struct control_reader *reader,
                                const struct control_frame *frame, bool *stopped)
{
    char text[CONTROL_TEXT_BYTES + 1];
    enum status why;
    switch (frame->type) {
    case CONTROL_WELCOME:
        return handle_welcome(channel, frame);
    case CONTROL_GATHERED:
        handle_gathered(channel, reader, frame->length);
        return STATUS_OK;
    case CONTROL_GOODBYE_ACK:
        raise_flag(channel, &channel->acknowledged);
        return STATUS_OK;
    case CONTROL_ASK:
        return handle_ask(channel, frame);
    case CONTROL_HALT:
        return handle_halt(channel, frame);
    case CONTROL_STOP:
        if (frame->length < CONTROL_PROCESS_BYTES)
            return fail(STATUS_FORMAT, "control channel: truncated message");
        TRY(control_text_get(frame->payload + CONTROL_PROCESS_BYTES, frame->length - CONTROL_PROCESS_BYTES, &why,
                             text));
        remove_files_of(channel, control_process_get(frame->payload));
        *stopped = true;
        atomic_store(&channel->crowded, control_stop_is_crowded(why, text));
        return fail(why, "%s", text);
    default:
        return fail(STATUS_FORMAT, "control channel: %s sent a message of unexpected type %d",
                    server_name(channel->hosted, channel->names).text, (int)frame->type);
    }
}

/* Handle all available frames. Returns false when the thread should exit. */
static bool read_frames(struct channel *channel, struct control_reader *reader)
{
    struct control_frame frame = {.length = 0};
    bool stopped = false;
    enum status status = STATUS_OK;
    while (status == STATUS_OK) {
        status = control_read(reader, channel->fd, CONTROL_WORKER_LIMIT, &frame);
        if (status == STATUS_PEER_LOST && may_end(channel))
            return false;
        if (status == STATUS_PEER_LOST || status == STATUS_IO)
            status = server_lost(channel);
        if (status == STATUS_OK)
            status = handle_frame(channel, reader, &frame, &stopped);
    }
    if (status == STATUS_AGAIN)
        return true;
    if (stopped && (status != STATUS_REFUSED || channel->welcomed)) /* a rejected worker prints its own error */
        atomic_store(&channel->stopped, true);
    /* Print the error only once. After STOP, the server's process prints. Without STOP, `report` decides. */
    channel_fail(channel, status, status_message(),
                 stopped ? channel->hosted && channel->rank == 0 : atomic_load(&channel->report));
    return false;
}

/* Fail when the launcher dies. Otherwise the workers would keep running, for example after mpirun is killed. */
static void parent_gone(struct channel *channel)
{
    channel_fail(channel, STATUS_PEER_LOST,
                 "the launcher is gone: it was killed, interrupted twice, or has crashed; start the job again",
                 channel->rank == 0);
}

/* Returns true if too many of the server's heartbeats are missing. The function counts poll() timeouts, not seconds, so
 * suspending this worker causes no false alarm. */
static bool is_silent(struct channel *channel)
{
    const int most = control_missed_beats_most((uint32_t)channel->beat_ms);
    if (channel->beat_ms == 0 || ++channel->silences < most || may_end(channel))
        return false;
    const double seconds = most * (double)channel->beat_ms / 1e3;
    const enum status status =
        fail(STATUS_TIMEOUT, "rank %s on %s: no heartbeat for %.3g s; it is stopped, hung or unreachable",
             rank_name(channel->names, 0).text, channel->server, seconds);
    channel_fail(channel, status, status_message(), atomic_load(&channel->report));
    return true;
}

static void *channel_thread(void *argument)
{
    struct channel *channel = argument;
    struct control_reader reader = {.have = 0};
    for (bool open = true; open;) {
        struct pollfd ready[4] = {{.fd = channel->wake, .events = POLLIN},
                                  {.fd = channel->fd, .events = POLLIN},
                                  {.fd = channel->parent, .events = POLLIN},
                                  {.fd = channel->alarm, .events = POLLIN}};
        const int count = poll(ready, 4, channel->beat_ms > 0 ? channel->beat_ms : -1);
        if (count < 0)
            continue; /* EINTR; all signals are blocked here, but a debugger may interrupt */
        if (count == 0) {
            open = !is_silent(channel);
            continue;
        }
        channel->silences = 0;
        if (ready[0].revents != 0)
            break;
        if (ready[1].revents != 0) {
            atomic_fetch_add(&channel->heard, 1);
            open = read_frames(channel, &reader);
        }
        if (open && ready[2].revents != 0) {
            parent_gone(channel);
            open = false;
        }
        if (open && ready[3].revents != 0) {
            note_failure(channel, STATUS_PEER_LOST, "a site has left");
            open = false;
        }
    }
    control_reader_release(&reader);
    return nullptr;
}

/* --- functions that the worker's other threads call --- */

void channel_set_reporter(struct channel *channel, bool report)
{
    atomic_store(&channel->report, report);
}

enum status channel_check(struct channel *channel)
{
    int status = atomic_load_explicit(&channel->status, memory_order_acquire);
    return status == STATUS_OK ? STATUS_OK : fail((enum status)status, "%s", channel->text);
}

static enum status send_all(struct channel *channel, const unsigned char *bytes, size_t length, uint64_t deadline)
{
    for (size_t sent = 0; sent < length;) {
        ssize_t count = send(channel->fd, bytes + sent, length - sent, MSG_NOSIGNAL | MSG_DONTWAIT);
        if (count >= 0) {
            sent += (size_t)count;
            continue;
        }
        if (errno != EAGAIN && errno != EWOULDBLOCK && errno != EINTR)
            return fail(STATUS_PEER_LOST, "control channel: send: %s: %s is gone", strerror(errno),
                        server_name(channel->hosted, channel->names).text);
        if (!address_wait(channel->fd, POLLOUT, deadline))
            return fail(STATUS_TIMEOUT, "control channel: %s is not reading; it is stopped or hung",
                        server_name(channel->hosted, channel->names).text);
    }
    return STATUS_OK;
}

/* Send a frame whose payload is `head` followed by `body`. */
static enum status send_frame(struct channel *channel, enum control_type type, const unsigned char *head,
                              size_t head_bytes, const void *body, size_t body_bytes)
{
    uint64_t deadline = deadline_after(channel->deadline);
    unsigned char *bytes = nullptr;
    TRY(NEW(bytes, CONTROL_HEADER_BYTES + head_bytes + body_bytes));
    control_header(bytes, type, head_bytes + body_bytes);
    if (head_bytes > 0)
        memcpy(bytes + CONTROL_HEADER_BYTES, head, head_bytes);
    if (body_bytes > 0)
        memcpy(bytes + CONTROL_HEADER_BYTES + head_bytes, body, body_bytes);
    pthread_mutex_lock(&channel->send_lock);
    enum status status = send_all(channel, bytes, CONTROL_HEADER_BYTES + head_bytes + body_bytes, deadline);
    pthread_mutex_unlock(&channel->send_lock);
    free(bytes);
    return status;
}

/* Wait on the condition variable. Returns false on timeout. */
static bool timed_wait(struct channel *channel, double seconds)
{
    const struct timespec until = clock_timespec(deadline_after(seconds));
    return pthread_cond_timedwait(&channel->changed, &channel->lock, &until) != ETIMEDOUT;
}

/* Wait for `*flag` or a failure; the caller holds the lock. Any data from the server restarts the timeout. */
static enum status wait_locked(struct channel *channel, const bool *flag, const char *what)
{
    const double seconds = channel->deadline + CHANNEL_GRACE;
    unsigned heard = atomic_load(&channel->heard);
    for (int looks = 0; !*flag && atomic_load(&channel->status) == STATUS_OK;) {
        if (timed_wait(channel, seconds / WAIT_PARTS) || *flag)
            continue;
        const unsigned before = heard;
        heard = atomic_load(&channel->heard);
        looks = heard == before ? looks + 1 : 0;
        if (looks == WAIT_PARTS)
            return fail(STATUS_TIMEOUT, "%s: no answer from %s in %.3g s; it is stopped or hung", what,
                        server_name(channel->hosted, channel->names).text, seconds);
    }
    return *flag ? STATUS_OK : channel_check(channel);
}

static enum status await(struct channel *channel, const bool *flag, const char *what)
{
    pthread_mutex_lock(&channel->lock);
    enum status status = wait_locked(channel, flag, what);
    pthread_mutex_unlock(&channel->lock);
    return status;
}

/* If sending failed because the connection closed, wait for the reader thread to report the cause. */
static enum status send_or_reason(struct channel *channel, enum status sent)
{
    const bool never = false;
    return sent == STATUS_PEER_LOST ? await(channel, &never, "control channel") : sent;
}

/* The caller holds the lock. */
static bool read_result(const struct channel *channel, bool is_compressed, size_t bytes, void *result)
{
    if (channel->payload_bytes < 4 || control_get_u32(channel->payload) != channel->sequence)
        return false;
    const size_t length = channel->payload_bytes - 4;
    if (is_compressed)
        return pattern_expand(channel->payload + 4, length, result, bytes);
    if (length == bytes && bytes > 0)
        memcpy(result, channel->payload + 4, bytes);
    return length == bytes;
}

static enum status copy_result(struct channel *channel, struct pattern pattern, size_t contributed, void *result)
{
    const size_t bytes = pattern_result_bytes(pattern, channel->size, contributed, channel->rank);
    if (read_result(channel, pattern_compresses(pattern, contributed), bytes, result))
        return STATUS_OK;
    return fail(STATUS_INTERNAL, "%s %lu: %s answered with %zu bytes that are not the %zu of its result",
                pattern_name(pattern, contributed), (unsigned long)channel->sequence,
                server_name(channel->hosted, channel->names).text, channel->payload_bytes, bytes);
}

static enum status send_contribution(struct channel *channel, struct pattern pattern, const void *mine, size_t bytes)
{
    unsigned char head[CONTROL_COLLECT_FIXED];
    control_put_u32(head, ++channel->sequence);
    control_put_u32(head + 4, pattern.kind);
    control_put_u32(head + 8, pattern.argument);
    return send_frame(channel, CONTROL_COLLECT, head, sizeof head, mine, bytes);
}

enum status channel_collect(struct channel *channel, struct pattern pattern, const void *mine, size_t bytes,
                            void *result)
{
    const char *name = pattern_name(pattern, bytes);
    TRY(channel_check(channel));
    pthread_mutex_lock(&channel->lock);
    channel->gathered = false;
    pthread_mutex_unlock(&channel->lock);
    TRY(send_or_reason(channel, send_contribution(channel, pattern, mine, bytes)));
    pthread_mutex_lock(&channel->lock);
    enum status status = wait_locked(channel, &channel->gathered, name);
    if (status == STATUS_OK)
        status = copy_result(channel, pattern, bytes, result);
    free(channel->payload);
    channel->payload = nullptr;
    channel->payload_bytes = 0;
    pthread_mutex_unlock(&channel->lock);
    return status;
}

enum status channel_saves_on_signal(struct channel *channel)
{
    return send_frame(channel, CONTROL_SAVES, nullptr, 0, nullptr, 0);
}

enum status channel_halts(struct channel *channel, uint64_t step, bool wanted, bool *halts)
{
    pthread_mutex_lock(&channel->lock);
    const bool goes_on = !wanted && !channel->halt_sent;
    if (!channel->halt_sent)
        channel->halt_step = step + goes_on;
    pthread_mutex_unlock(&channel->lock);
    *halts = false;
    if (goes_on)
        return STATUS_OK;
    TRY(send_or_reason(channel, send_halt(channel)));
    TRY(await(channel, &channel->halt_agreed, "agree on the last step"));
    *halts = channel->halt_step == step; /* it no longer changes */
    return STATUS_OK;
}

void channel_host(const struct channel *channel, bool other_end, char *text, size_t bytes)
{
    char address[ADDRESS_BYTES], host[ADDRESS_HOST_BYTES];
    int port = 0;
    address_of(channel->fd, other_end, address);
    if (address_split("control channel", address, host, &port) == STATUS_OK)
        (void)snprintf(text, bytes, "%s", host);
}

const unsigned char *channel_token(const struct channel *channel)
{
    return channel->token;
}

double channel_round_trip(const struct channel *channel)
{
    return address_round_trip(channel->fd);
}

enum status channel_goodbye(struct channel *channel)
{
    TRY(channel_check(channel));
    TRY(send_or_reason(channel, send_frame(channel, CONTROL_GOODBYE, nullptr, 0, nullptr, 0)));
    return await(channel, &channel->acknowledged, "leave the job");
}

bool channel_wants_pending(struct channel *channel)
{
    return atomic_load_explicit(&channel->asked, memory_order_relaxed) && atomic_exchange(&channel->asked, false);
}

void channel_send_pending(struct channel *channel, const char *text)
{
    const size_t length = strnlen(text, CONTROL_ANSWER_BYTES);
    (void)send_answer(channel, text, length); /* ignore errors: the channel's thread detects a lost server */
}

enum job_phase channel_enter(struct channel *channel, enum job_phase phase)
{
    const unsigned before = atomic_load_explicit(&channel->activity, memory_order_relaxed);
    const enum job_phase left = activity_phase(before);
    if (phase != JOB_COMPUTES || left != JOB_COMPUTES)
        atomic_store_explicit(&channel->activity, activity_after(before, phase), memory_order_relaxed);
    return left;
}

bool channel_extends_deadline(struct channel *channel)
{
    return atomic_load_explicit(&channel->extended, memory_order_relaxed) && atomic_exchange(&channel->extended, false);
}

bool channel_claim_report(struct channel *channel)
{
    return !atomic_exchange(&channel->claimed, true);
}

bool channel_has_reported(struct channel *channel)
{
    const enum status status = (enum status)atomic_load(&channel->status);
    return status != STATUS_OK && channel->failed != nullptr && !(channel->tolerant && control_is_loss(status));
}

/* Wait for rank 0's STOP frame, which confirms that rank 0 will print the error. Returns false on timeout. */
static bool await_stop(struct channel *channel)
{
    const uint64_t deadline = deadline_after(ABORT_SECONDS);
    while (!atomic_load(&channel->stopped) && !deadline_passed(deadline))
        clock_sleep_ns(1000000);
    return atomic_load(&channel->stopped);
}

/* This worker reported a timeout, and rank 0 did not answer. Add to the error message that rank 0 is unresponsive. */
static void blame_server(struct channel *channel, const char *text)
{
    char server[CONTROL_HOST_BYTES + 1];
    pthread_mutex_lock(&channel->lock);
    memcpy(server, channel->server, sizeof server);
    pthread_mutex_unlock(&channel->lock);
    (void)fail(STATUS_TIMEOUT, "%s (rank %s on %s does not answer: it is stopped, hung or unreachable)", text,
               rank_name(channel->names, 0).text, server);
}

bool channel_abort(struct channel *channel, enum status status, const char *text)
{
    unsigned char payload[4 + CONTROL_TEXT_BYTES];
    char copy[CONTROL_TEXT_BYTES + 1]; /* `text` may be status_message(), which a failed send overwrites */
    size_t length = control_text_put(payload, status, text);
    (void)snprintf(copy, sizeof copy, "%s", text);
    const bool awaits = channel->hosted && channel->rank > 0;
    atomic_store(&channel->aborting, true);
    note_failure(channel, status, copy); /* makes job_check() fail in this worker's other threads */
    const bool sent = send_frame(channel, CONTROL_ABORT, payload, length, nullptr, 0) == STATUS_OK;
    /* Wait even if the send failed: rank 0 may have sent STOP and exited after another worker's abort. */
    const bool heard = awaits ? await_stop(channel) : sent;
    (void)let_rank_0_print(channel);
    if (!heard && awaits && status == STATUS_TIMEOUT)
        blame_server(channel, copy);
    else if (!heard)
        (void)fail(status, "%s", copy);
    return heard;
}

enum status channel_agree(struct channel *channel, enum status status, const char *text)
{
    unsigned char payload[4 + CONTROL_TEXT_BYTES];
    char copy[CONTROL_TEXT_BYTES + 1];
    (void)snprintf(copy, sizeof copy, "%s", text);
    TRY(channel_check(channel));
    /* If sending fails, the channel's thread reports the lost server. */
    (void)send_frame(channel, CONTROL_ABORT, payload, control_text_put(payload, status, copy), nullptr, 0);
    for (const uint64_t due = deadline_after(ABORT_SECONDS); !deadline_passed(due); clock_sleep_ns(1000000))
        TRY(channel_check(channel));
    (void)fail(status, "%s", copy);
    if (channel->hosted && status == STATUS_TIMEOUT)
        blame_server(channel, copy);
    note_failure(channel, status, status_message());
    return channel_check(channel);
}

/* --- setup and cleanup --- */

static enum status locks_init(struct channel *channel)
{
    pthread_condattr_t attributes;
    int error = pthread_condattr_init(&attributes);
    if (error == 0) {
        error = pthread_condattr_setclock(&attributes, CLOCK_MONOTONIC);
        if (error == 0)
            error = pthread_cond_init(&channel->changed, &attributes);
        pthread_condattr_destroy(&attributes);
    }
    if (error != 0)
        return fail(STATUS_INTERNAL, "control channel: condition variable: %s", strerror(error));
    pthread_mutex_init(&channel->lock, nullptr);
    pthread_mutex_init(&channel->send_lock, nullptr);
    return STATUS_OK;
}

void channel_disown(const struct channel *channel)
{
    close(channel->fd);
}

void channel_close(struct channel *channel)
{
    if (channel == nullptr)
        return;
    if (channel->running) {
        (void)eventfd_write(channel->wake, 1);
        pthread_join(channel->thread, nullptr);
    }
    if (channel->fd >= 0)
        close(channel->fd);
    if (channel->wake >= 0)
        close(channel->wake);
    if (channel->parent >= 0)
        close(channel->parent);
    pthread_mutex_destroy(&channel->send_lock);
    pthread_mutex_destroy(&channel->lock);
    pthread_cond_destroy(&channel->changed);
    free(channel->payload);
    free(channel);
}

static enum status create(const struct channel_request *request, struct channel **out)
{
    struct channel *channel = nullptr;
    struct host_identity identity;
    host_identify(&identity);
    TRY(NEW(channel, 1));
    if (locks_init(channel) != STATUS_OK) {
        free(channel);
        return STATUS_INTERNAL;
    }
    channel->fd = -1;
    channel->wake = -1;
    channel->alarm = request->options->generation != nullptr ? request->options->generation->alarm : -1;
    channel->parent = request->parent > 0 ? process_open(request->parent) : -1;
    channel->rank = request->rank;
    channel->size = request->size;
    channel->names = request->options->names;
    channel->memory = identity.memory;
    channel->hosted = request->hosted;
    channel->tolerant = request->options->tolerate > 0;
    atomic_init(&channel->report, request->rank == (request->hosted ? 1 : 0));
    channel->deadline = request->deadline;
    channel->failed = request->options->failed;
    channel->context = request->options->context;
    *out = channel;
    return STATUS_OK;
}

/* Report to the server that the channel's thread could not start. The server accepts ABORT only after HELLO. */
static enum status give_up(struct channel *channel, const char *host, const unsigned char *hello, size_t length,
                           enum status status)
{
    unsigned char payload[4 + CONTROL_TEXT_BYTES];
    char why[CONTROL_TEXT_BYTES + 1];
    (void)snprintf(why, sizeof why, "rank %s on %s: %s", rank_name(channel->names, channel->rank).text, host,
                   status_message());
    if (send_frame(channel, CONTROL_HELLO, hello, length, nullptr, 0) == STATUS_OK &&
        send_frame(channel, CONTROL_ABORT, payload, control_text_put(payload, status, why), nullptr, 0) == STATUS_OK)
        atomic_store(&channel->stopped, true);
    return fail(status, "%s", why);
}

static enum status handshake(struct channel *channel, const struct channel_request *request)
{
    struct control_hello fields = {.rank = (uint32_t)request->rank,
                                   .size = (uint32_t)request->size,
                                   .process = {.pid = (uint32_t)getpid(), .memory = channel->memory},
                                   .deadline_ms = (uint32_t)ceil(request->deadline * 1e3)};
    unsigned char nonce[AUTH_NONCE_BYTES], hello[CONTROL_HELLO_BYTES];
    memcpy(channel->token, request->token, sizeof channel->token);
    control_host_name(fields.host);
    TRY(auth_random(fields.nonce, sizeof fields.nonce));
    TRY(connect_until(request, &channel->fd, nonce));
    if (request->options->generation != nullptr)
        request->options->generation->has_contact = true;
    const size_t length = control_hello_put(hello, &fields, request->token, nonce);
    auth_mac(request->token, AUTH_SERVER, nonce, fields.nonce, nullptr, 0, channel->welcome);
    const enum status started = control_thread_start(&channel->thread, &channel->wake, channel_thread, channel);
    channel->running = started == STATUS_OK;
    if (started != STATUS_OK)
        return give_up(channel, fields.host, hello, length, started);
    TRY(send_or_reason(channel, send_frame(channel, CONTROL_HELLO, hello, length, nullptr, 0)));
    return await(channel, &channel->welcomed, "join the job");
}

static enum status open_once(const struct channel_request *request, struct channel **out, bool *crowded)
{
    struct channel *channel = nullptr;
    TRY(create(request, &channel));
    const enum status status = handshake(channel, request);
    if (status != STATUS_OK) {
        *crowded = status == STATUS_REFUSED && atomic_load(&channel->crowded);
        if (request->reported != nullptr)
            *request->reported = atomic_load(&channel->stopped);
        if (request->reported != nullptr && let_rank_0_print(channel))
            clock_sleep_ns(PRINT_NS);
        channel_close(channel);
        return status;
    }
    *out = channel;
    return STATUS_OK;
}

enum status channel_open(const struct channel_request *request, struct channel **out)
{
    const uint64_t due = deadline_after(request->deadline);
    for (uint64_t pause = RETRY_FIRST_NS;; pause = pause < RETRY_LAST_NS ? pause * 2 : pause) {
        bool crowded = false;
        const enum status status = open_once(request, out, &crowded);
        if (!crowded || deadline_passed(due))
            return status;
        clock_sleep_ns(pause);
    }
}
