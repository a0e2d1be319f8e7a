/* comm.c - the communicator: progress loop, progress thread, deadlines and memory for vectors. */
#include "comm/collective/comm.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "comm/bootstrap/job.h"
#include "comm/collective/comm_internal.h"
#include "comm/collective/executor.h"
#include "comm/collective/scratch.h"
#include "comm/engine/device_link.h"
#include "comm/machine/host.h"
#include "comm/machine/idle.h"
#include "comm/peers/peers.h"
#include "comm/transport/sockets.h"

constexpr int DEFAULT_WINDOW = 4;
constexpr int UNSCALED_WINDOW = 32;
constexpr double DEFAULT_DEADLINE = 30.0;
constexpr int NAMED_OPS = 4;     /* a timeout message lists at most this many pending ops per collective */
constexpr int REPORTED_OPS = 64; /* the timeout report file lists at most this many pending ops per collective */
constexpr int LONGEST_WAIT_NS = 1000000;
constexpr int POLLED_WAIT_NS = 50000; /* longest sleep while a device or another library needs polling */
constexpr int DRIVE_ROUNDS = 64;      /* number of idle polls before a waiting thread calls request.drive() */
constexpr int SHORTEST_SLEEP_NS = 20000;
/* If two deadline checks are further apart than this, assume that the process was suspended. */
constexpr uint64_t STANDSTILL_NS = 250000000;
constexpr int MIXED_WAIT_NS = 200000; /* longest sleep between polls if both shared memory and a network are in use */
constexpr int MIXED_YIELDS = 100;     /* idle polls before sleeping, with both shared memory and a network */
constexpr int THREAD_YIELDS = 50;     /* idle polls before the progress thread sleeps */
constexpr int BATCH = 32;             /* completions or messages handled per poll */

/* A sender must wait while a pending reduction still needs the sender's memory. After this many idle polls, or
 * before it sleeps, the receiver copies the data, so that the sender can continue. */
constexpr int QUIET_ROUNDS = 16;

/* ---- progress ---- */

enum status comm_fail(struct comm *comm, enum status status)
{
    if (comm->status == STATUS_OK) {
        node_revoke(comm->calls.mail.node);
        comm->status = status;
        snprintf(comm->message, sizeof comm->message, "%s", status_message());
    }
    return status;
}

/* Handle the messages in a pre-posted receive buffer. Reductions that can run now read that buffer without a copy. */
static enum status pool_arrived(struct calls *calls, const struct task *task)
{
    const unsigned char *bytes = task->parcel.data;
    bool moved = false;
    for (size_t at = 0; at < task->transfer.bytes || at == 0;) {
        struct wire_header header;
        TRY(wire_decode(bytes + at, task->transfer.bytes - at, &header));
        TRY(executor_arrived(calls, &header, bytes + at + WIRE_HEADER_BYTES));
        at += WIRE_HEADER_BYTES + header.bytes;
    }
    if (!TAILQ_EMPTY(&calls->transient))
        TRY(executor_advance(collective_of(TAILQ_FIRST(&calls->transient)), &moved));
    return executor_copy_transient(calls);
}

static enum status task_done(struct calls *calls, struct task *task)
{
    TRY(mail_completed(&calls->mail, task));
    if (task->kind == TASK_POOL) {
        TRY(pool_arrived(calls, task));
        return task_submit(&calls->mail, task);
    }
    if (task->kind != TASK_SMALL)
        return executor_task_done(calls, task);
    task_give(&calls->mail, task);
    return STATUS_OK;
}

static enum status progress_transport(struct calls *calls, bool *moved)
{
    struct transfer *done[BATCH];
    size_t count = 0;
    TRY(calls->mail.transport->ops->progress(calls->mail.transport, done, BATCH, &count));
    *moved = count > 0;
    for (size_t i = 0; i < count; i++)
        TRY(task_done(calls, done[i]->context));
    TRY(mail_post_receives(&calls->mail, moved));
    TRY(mail_post_sends(&calls->mail, moved));
    if (*moved)
        TRY(executor_advance_all(calls, moved));
    return mail_flush(&calls->mail);
}

/* Process messages directly in the shared-memory ring buffers. Stop at a message whose collective has not started here
 * yet. Such a message would have to be copied now, but the collective has often started by the next poll. */
static enum status progress_node(struct calls *calls, bool *moved)
{
    struct node_message message;
    int taken = 0;
    for (; taken < BATCH && node_peek(calls->mail.node, &message); taken++) {
        struct wire_header header;
        TRY(wire_decode(message.header, WIRE_HEADER_BYTES + message.bytes, &header));
        if (header.bytes != message.bytes)
            return fail(STATUS_FORMAT, "wire: the header announces %u bytes of payload, but %zu arrived",
                        (unsigned)header.bytes, message.bytes);
        if (taken > 0 && executor_is_ahead(calls, &header))
            break;
        node_take(calls->mail.node, &message);
        TRY(executor_arrived(calls, &header, message.payload));
    }
    *moved = taken > 0;
    if (calls->mail.backlog != nullptr)
        TRY(mail_post_sends(&calls->mail, moved));
    if (!*moved)
        return STATUS_OK;
    TRY(executor_advance_all(calls, moved));
    TRY(executor_copy_transient(calls));
    node_release(calls->mail.node);
    node_kick(calls->mail.node);
    return STATUS_OK;
}

/* Poll shared memory and the network. Then wake local peers, in case network data was forwarded to them. */
static enum status progress_both(struct calls *calls, bool *moved)
{
    bool by_network = false;
    TRY(progress_node(calls, moved));
    TRY(progress_transport(calls, &by_network));
    if (by_network)
        node_kick(calls->mail.node);
    *moved = *moved || by_network;
    return STATUS_OK;
}

static enum status release_senders(struct comm *comm)
{
    TRY(executor_copy_borrowed(&comm->calls));
    node_kick(comm->calls.mail.node);
    return STATUS_OK;
}

static enum status progress_host(struct comm *comm, bool *moved)
{
    if (comm->calls.mail.node == nullptr)
        return progress_transport(&comm->calls, moved);
    TRY(comm->calls.mail.mixed ? progress_both(&comm->calls, moved) : progress_node(&comm->calls, moved));
    comm->quiet = *moved ? 0 : comm->quiet + 1;
    return comm->quiet % QUIET_ROUNDS == QUIET_ROUNDS - 1 ? release_senders(comm) : STATUS_OK;
}

static enum status progress_once(struct comm *comm, bool *moved)
{
    bool device_moved = false;
    if (comm->calls.link == nullptr)
        return progress_host(comm, moved);
    TRY(executor_resume(&comm->calls, &comm->calls.link->engine, &device_moved));
    TRY(progress_host(comm, moved));
    *moved = *moved || device_moved;
    return STATUS_OK;
}

enum status comm_progress(struct comm *comm, bool *moved)
{
    *moved = false;
    TRY(comm_failed(comm));
    const uint64_t began_ns = comm_issue_begin(comm);
    const enum status status = progress_once(comm, moved);
    if (*moved)
        comm_issue_end(comm, began_ns);
    if (status < 0) {
        (void)comm_fail(comm, status);
        (void)mail_flush(&comm->calls.mail); /* send queued messages, so peers learn of a mismatched call */
        return comm_failed(comm);
    }
    comm->moved = comm->moved || *moved;
    return STATUS_OK;
}

enum status comm_drive(struct comm *comm)
{
    bool moved = !comm->has_thread && comm->calls.active > 0;
    while (moved)
        TRY(comm_progress(comm, &moved));
    return STATUS_OK;
}

bool comm_has_thread(const struct comm *comm)
{
    return comm->has_thread;
}

/* Send a list of this worker's pending collectives to the control server, which writes the timeout report. */
static void report_pending(struct comm *comm)
{
    struct text text = {};
    text_addf(&text,
              "%.3f s without any progress, segments of %zu bytes: ", (double)(clock_ns() - comm->progressed_ns) / 1e9,
              comm->request.segment);
    calls_describe(&comm->calls, REPORTED_OPS, &text);
    job_send_pending(comm->request.job, text_string(&text));
    text_release(&text);
}

static enum status check_deadline(struct comm *comm)
{
    struct job *job = comm->request.job;
    const uint64_t now = clock_ns(), gap = now - comm->checked_ns;
    comm->checked_ns = now;
    if (comm->moved || (job != nullptr && job_extends_deadline(job)))
        comm->progressed_ns = now;
    else if (gap > STANDSTILL_NS) /* this process was stopped, or the machine suspended */
        comm->progressed_ns += gap - STANDSTILL_NS;
    comm->moved = false;
    if (comm->calls.mismatch_until != 0 && now > comm->calls.mismatch_until)
        return fail(STATUS_MISMATCH, "%s (no details received): all workers must call the same collective",
                    comm->calls.mismatch);
    if (comm->waiters == 0 || (double)(now - comm->progressed_ns) / 1e9 <= comm->request.deadline)
        return STATUS_OK; /* the deadline applies only while a caller is waiting */
    /* On a slow link, a segment or the contents of a socket's buffer can take longer than the deadline. */
    const double quiet_s = sockets_quiet_seconds(comm->request.transport->sockets);
    if (quiet_s < comm->request.deadline) {
        comm->progressed_ns = now - (uint64_t)(quiet_s * 1e9);
        return STATUS_OK;
    }
    struct text text = {};
    if (job != nullptr)
        report_pending(comm);
    calls_describe(&comm->calls, NAMED_OPS, &text);
    const enum status status = fail(
        STATUS_TIMEOUT, "nothing moved for %.0f s: %s: a worker is hung or slow; raise the deadline to wait longer",
        comm->request.deadline, text_string(&text));
    text_release(&text);
    return status;
}

/* On every 64th idle poll, check whether another worker has failed or this wait has timed out. */
static enum status idle_check(struct comm *comm, unsigned idle)
{
    struct job *job = comm->request.job;
    if (idle % 64 != 63)
        return STATUS_OK;
    enum status status = job != nullptr ? job_check(job) : STATUS_OK;
    /* Answer the control server's request for pending operations only if this worker is blocked in a wait. */
    if (job != nullptr && comm->waiters > 0 && job_wants_pending(job))
        report_pending(comm);
    if (status >= 0)
        status = check_deadline(comm);
    return status < 0 ? comm_fail(comm, status) : STATUS_OK;
}

static uint64_t longest_wait(const struct comm *comm, uint64_t ns)
{
    return comm->calls.link != nullptr || comm->request.drive != nullptr ? POLLED_WAIT_NS : ns;
}

static bool is_crowded(const struct comm *comm)
{
    return comm->request.job != nullptr && job_is_crowded(comm->request.job);
}

/* Set *ns to the longest sleep on shared memory, or to 0 if a message is waiting. Only a message ends that sleep. So it
 * is short if the network needs polling too, or if a send waits for room in a ring. */
static enum status prepare_sleep(struct comm *comm, unsigned sleeps, uint64_t polled_ns, uint64_t *ns)
{
    const struct mail *mail = &comm->calls.mail;
    *ns = 0;
    const enum status status = release_senders(comm);
    if (status < 0)
        return comm_fail(comm, status);
    if (!node_prepare_sleep(mail->node))
        return STATUS_OK;
    *ns = mail->mixed || mail->backlog != nullptr
              ? idle_sleep_ns(sleeps, SHORTEST_SLEEP_NS, longest_wait(comm, polled_ns))
              : longest_wait(comm, LONGEST_WAIT_NS);
    if (mail->transport->peers != nullptr) /* Only node_sleep() ends the state that node_prepare_sleep() has begun. */
        *ns = 1 + peers_limit_sleep(mail->transport->peers, *ns);
    return STATUS_OK;
}

static enum status wait_on_node(struct comm *comm, unsigned idle)
{
    const struct mail *mail = &comm->calls.mail;
    const struct idle_limits mixed = {.yields = MIXED_YIELDS, .crowded = mail->mixed && is_crowded(comm)};
    const unsigned sleeps = idle_pause(mail->mixed ? &mixed : node_idle_limits(mail->node), idle);
    uint64_t ns = 0;
    if (sleeps > 0)
        TRY(prepare_sleep(comm, sleeps, MIXED_WAIT_NS, &ns));
    if (ns > 0)
        node_sleep(mail->node, ns);
    return STATUS_OK;
}

static enum status back_off(struct comm *comm, unsigned idle)
{
    TRY(idle_check(comm, idle));
    if (comm->request.drive != nullptr && (idle >= DRIVE_ROUNDS || is_crowded(comm) || idle_has_slept()))
        TRY(comm->request.drive(comm->request.context));
    if (comm->calls.mail.node != nullptr)
        return wait_on_node(comm, idle);
    comm->request.transport->ops->wait(comm->request.transport, longest_wait(comm, LONGEST_WAIT_NS), idle);
    return STATUS_OK;
}

enum status comm_wait_step(struct comm *comm, unsigned *idle)
{
    bool moved = false;
    TRY(comm_progress(comm, &moved));
    if (comm->request.polled != nullptr)
        comm->request.polled(comm->request.context, moved);
    *idle = moved ? 0 : *idle + 1;
    return moved ? STATUS_OK : back_off(comm, *idle);
}

void comm_enter(struct comm *comm)
{
    if (!comm->has_thread)
        return;
    atomic_fetch_add(&comm->wanted, 1);
    pthread_mutex_lock(&comm->lock);
    atomic_fetch_sub(&comm->wanted, 1);
}

void comm_leave(struct comm *comm)
{
    if (comm->calls.mail.node != nullptr)
        node_kick(comm->calls.mail.node);
    if (comm->calls.mail.open != nullptr && comm->status == STATUS_OK) {
        const enum status status = mail_flush(&comm->calls.mail);
        if (status < 0)
            (void)comm_fail(comm, status);
    }
    if (!comm->has_thread)
        return;
    if (comm->sleeps && (comm->stop || (comm->calls.active > 0 && comm->waiters == 0)))
        pthread_cond_signal(&comm->work);
    pthread_mutex_unlock(&comm->lock);
}

/* Idle without holding the lock. The transport's wait() is not thread-safe, so the progress thread sleeps instead. */
static void thread_wait(struct comm *comm, unsigned idle)
{
    struct node *node = comm->calls.mail.node;
    const uint64_t longest = longest_wait(comm, LONGEST_WAIT_NS / 2);
    uint64_t ns = 0;
    pthread_mutex_unlock(&comm->lock);
    const unsigned sleeps = idle_pause(&(struct idle_limits){.yields = THREAD_YIELDS}, idle);
    if (sleeps > 0 && node == nullptr)
        clock_sleep_ns(idle_sleep_ns(sleeps, SHORTEST_SLEEP_NS, longest));
    pthread_mutex_lock(&comm->lock);
    if (sleeps == 0 || node == nullptr || comm->status != STATUS_OK || comm->waiters > 0 || comm->stop)
        return;
    if (prepare_sleep(comm, sleeps, longest, &ns) < 0 || ns == 0)
        return;
    pthread_mutex_unlock(&comm->lock);
    node_sleep(node, ns);
    pthread_mutex_lock(&comm->lock);
}

/* Drive progress while collectives run and no caller is waiting. A failure is stored for the next caller. */
static void *progress_thread(void *context)
{
    struct comm *comm = context;
    unsigned idle = 0;
    idle_become_helper();
    pthread_mutex_lock(&comm->lock);
    while (!comm->stop) {
        if (comm->calls.active == 0 || comm->waiters > 0 || comm->status != STATUS_OK) {
            comm->sleeps = true;
            pthread_cond_wait(&comm->work, &comm->lock);
            comm->sleeps = false;
            idle = 0;
            continue;
        }
        bool moved = false;
        const enum status status = comm_progress(comm, &moved);
        idle = status < 0 || moved ? 0 : idle + 1;
        if (idle > 0 && idle_check(comm, idle) >= 0)
            thread_wait(comm, idle);
        if (atomic_load(&comm->wanted) > 0) {
            pthread_mutex_unlock(&comm->lock);
            while (atomic_load(&comm->wanted) > 0)
                clock_sleep_ns(20000); /* mutexes are unfair, so let the waiting caller lock first */
            pthread_mutex_lock(&comm->lock);
        }
    }
    pthread_mutex_unlock(&comm->lock);
    return nullptr;
}

/* ---- memory for vectors ---- */

/* A vector outside shared memory. */
struct plain {
    void *memory;
    size_t bytes;
    struct plain *next;
};

static enum status plain_alloc(struct comm *comm, size_t bytes, void **out)
{
    enum status status = STATUS_OK;
    struct plain *plain;
    const uint64_t available = host_memory_available();
    *out = nullptr;
    if (available != 0 && bytes > available)
        return fail(STATUS_NO_MEMORY, "out of memory: a buffer of %zu MiB is needed, but only %llu MiB are available",
                    bytes >> 20, (unsigned long long)(available >> 20));
    TRY(NEW(plain, 1));
    TRY_TO(done, memory_pages(&plain->memory, bytes));
    plain->bytes = bytes;
    plain->next = comm->plains;
    comm->plains = plain;
    *out = plain->memory;
done:
    if (status < 0)
        free(plain);
    return status;
}

static void plain_free(struct comm *comm, void *memory)
{
    for (struct plain **at = &comm->plains; *at != nullptr; at = &(*at)->next) {
        struct plain *plain = *at;
        if (plain->memory != memory)
            continue;
        *at = plain->next;
        memory_pages_release(plain->memory, plain->bytes);
        free(plain);
        return;
    }
}

enum status comm_alloc(struct comm *comm, size_t bytes, void **memory)
{
    comm_enter(comm);
    enum status status =
        comm->calls.mail.node != nullptr ? node_alloc(comm->calls.mail.node, bytes, ARENA_HOST, memory) : STATUS_AGAIN;
    if (status == STATUS_AGAIN)
        status = plain_alloc(comm, bytes, memory);
    comm_leave(comm);
    return status;
}

enum status comm_adopt(struct comm *comm, void *memory, size_t bytes, int fd)
{
    if (comm->calls.mail.node == nullptr)
        return fail(STATUS_UNAVAILABLE, "adopt memory: no other worker shares memory with this one");
    comm_enter(comm);
    const enum status status = node_adopt(comm->calls.mail.node, memory, bytes, fd);
    comm_leave(comm);
    return status;
}

void comm_free(struct comm *comm, void *memory)
{
    if (memory == nullptr)
        return;
    comm_enter(comm);
    if (comm->calls.mail.node == nullptr || !node_free(comm->calls.mail.node, memory))
        plain_free(comm, memory);
    comm_leave(comm);
}

enum status comm_device_alloc(struct comm *comm, size_t bytes, void **memory)
{
    if (comm->calls.link == nullptr)
        return fail(STATUS_USAGE, "comm: can't allocate device memory: the communicator has no device");
    comm_enter(comm);
    const enum status status = device_memory_alloc(comm->calls.link, bytes, false, memory);
    comm_leave(comm);
    return status;
}

void comm_device_free(struct comm *comm, void *memory)
{
    if (memory == nullptr || comm->calls.link == nullptr)
        return;
    comm_enter(comm);
    device_memory_free(comm->calls.link, memory);
    comm_leave(comm);
}

bool comm_owns_host(const struct comm *comm, const void *memory)
{
    const unsigned char *at = memory;
    struct arena_ref ref;
    for (const struct plain *p = comm->plains; p != nullptr; p = p->next)
        if (at >= (const unsigned char *)p->memory && at < (const unsigned char *)p->memory + p->bytes)
            return true;
    return comm->calls.mail.node != nullptr && node_locate(comm->calls.mail.node, memory, 1, &ref) &&
           !device_memory_owns(comm->calls.link, memory);
}

/* ---- open, close ---- */

static enum status world_create(struct comm *comm)
{
    comm->world = (struct team){.comm = comm, .rank = comm_rank(comm), .size = comm_size(comm)};
    TRY(NEW(comm->world.ranks, (size_t)comm->world.size));
    for (int r = 0; r < comm->world.size; r++)
        comm->world.ranks[r] = r;
    TRY(team_set_job_ranks(&comm->world, comm->request.transport->names));
    calls_add_team(&comm->calls, &comm->world);
    return STATUS_OK;
}

/* A device's segments are long, so a few of them cover the transport's window and its connections. */
static unsigned device_window(const struct transport *transport)
{
    const size_t for_bytes = transport->window * transport->segment / DEVICE_SEGMENT;
    const size_t for_connections = 2 * (size_t)transport->connections;
    const size_t needed = for_bytes > for_connections ? for_bytes : for_connections;
    return needed > DEFAULT_WINDOW ? (unsigned)needed : DEFAULT_WINDOW;
}

/* The wide window of a long path stands for a number of bytes. Longer segments must not multiply its buffers. */
static unsigned host_window(const struct transport *transport, size_t segment)
{
    if (transport->window <= UNSCALED_WINDOW || segment <= transport->segment)
        return transport->window;
    const size_t for_bytes = transport->window * transport->segment / segment;
    return for_bytes > UNSCALED_WINDOW ? (unsigned)for_bytes : UNSCALED_WINDOW;
}

static struct comm_request with_defaults(struct comm_request request)
{
    const bool by_device = request.segment == 0 && request.device != nullptr;
    if (request.segment == 0)
        request.segment = by_device ? DEVICE_SEGMENT : request.transport->segment;
    if (request.segment == 0)
        request.segment = DEFAULT_SEGMENT;
    if (request.window == 0)
        request.window = by_device ? device_window(request.transport) : host_window(request.transport, request.segment);
    if (request.window == 0)
        request.window = DEFAULT_WINDOW;
    request.scratch = request.scratch > 0 ? request.scratch : SLICES_SCRATCH;
    request.deadline = request.deadline > 0 ? request.deadline : DEFAULT_DEADLINE;
    return request;
}

static enum status start_thread(struct comm *comm)
{
    comm->has_thread = true;
    const int error = pthread_create(&comm->thread, nullptr, progress_thread, comm);
    if (error == 0)
        return STATUS_OK;
    comm->has_thread = false;
    return fail(STATUS_INTERNAL, "comm: can't start the progress thread: %s", strerror(error));
}

static enum status open_link(struct comm *comm, size_t segment)
{
    const struct comm_request *request = &comm->request;
    struct calls *calls = &comm->calls;
    struct mail *mail = &calls->mail;
    const struct device_link_request link = {.device = request->device,
                                             .transport = request->transport,
                                             .node = mail->node,
                                             .job = request->transport->peers == nullptr ? request->job : nullptr,
                                             .segment_bytes = segment,
                                             .small_bytes = mail->small.bytes,
                                             .deadline = request->deadline,
                                             .note = request->note,
                                             .context = request->context};
    TRY(device_link_open(&link, &calls->link));
    mail->device = &calls->link->engine;
    return STATUS_OK;
}

static enum status open_engines(struct comm *comm)
{
    const struct comm_request *request = &comm->request;
    struct calls *calls = &comm->calls;
    struct mail *mail = &calls->mail;
    calls->note = request->note;
    calls->context = request->context;
    TRY(NEW_IN(&mail->region, calls->cannot_map_us, (size_t)request->transport->size));
    TRY(NEW_IN(&mail->region, calls->cannot_be_mapped, (size_t)request->transport->size));
    host_engine_init(&calls->host, &mail->bounce);
    comm->device_window = request->window;
    return request->device != nullptr ? open_link(comm, mail->segment) : STATUS_OK;
}

enum status comm_add_device(struct comm *comm, struct device *device)
{
    comm_enter(comm);
    comm->request.device = device;
    comm->device_window = device_window(comm->request.transport);
    enum status status = open_link(comm, DEVICE_SEGMENT);
    if (status < 0)
        status = comm_fail(comm, status);
    comm_leave(comm);
    return status;
}

enum status comm_open(const struct comm_request *request, struct comm **out)
{
    enum status status = STATUS_OK;
    struct comm *comm;
    if (NEW(comm, 1) < 0) {
        request->transport->ops->close(request->transport);
        return STATUS_NO_MEMORY;
    }
    comm->request = with_defaults(*request);
    comm->calls.mail.transport = request->transport;
    comm->calls.job = request->job;
    comm->calls.window =
        comm->request.window < PROGRESSION_OUTSTANDING ? comm->request.window : PROGRESSION_OUTSTANDING;
    TAILQ_INIT(&comm->calls.transient);
    pthread_mutex_init(&comm->lock, nullptr);
    pthread_cond_init(&comm->work, nullptr);
    if (comm->request.window > PROGRESSION_WINDOW_MOST || comm->request.segment < 8)
        TRY_TO(done, fail(STATUS_USAGE,
                          "comm: the segment size must be at least 8 bytes, and the receive window from 1 to %d",
                          PROGRESSION_WINDOW_MOST));
    TRY_TO(done, world_create(comm));
    TRY_TO(done, mail_open(&comm->calls.mail, comm->request.segment));
    TRY_TO(done, open_engines(comm));
    comm->progressed_ns = comm->checked_ns = clock_ns();
    if (request->progress_thread && comm->request.transport->size > 1)
        TRY_TO(done, start_thread(comm));
    *out = comm;
done:
    if (status < 0)
        comm_close(comm);
    return status;
}

void comm_close(struct comm *comm)
{
    if (comm == nullptr)
        return;
    if (comm->has_thread) {
        comm_enter(comm);
        comm->stop = true;
        comm_leave(comm);
        pthread_join(comm->thread, nullptr);
    }
    device_link_release(comm->calls.link, comm->status == STATUS_OK);
    mail_close(&comm->calls.mail);
    device_link_close(comm->calls.link);
    while (comm->plains != nullptr)
        plain_free(comm, comm->plains->memory);
    scratch_close(comm);
    early_free(&comm->calls.early);
    calls_remove_team(&comm->calls, &comm->world);
    pthread_cond_destroy(&comm->work);
    pthread_mutex_destroy(&comm->lock);
    free(comm);
}

struct rank_names comm_names(const struct comm *comm)
{
    return comm->request.transport->names;
}

int comm_rank(const struct comm *comm)
{
    return comm->request.transport->rank;
}

int comm_size(const struct comm *comm)
{
    return comm->request.transport->size;
}

size_t comm_segment(const struct comm *comm)
{
    return comm->request.segment;
}

unsigned comm_window(const struct comm *comm)
{
    return comm->request.window;
}

const char *comm_transport(const struct comm *comm)
{
    return comm->request.transport->name;
}

bool comm_lacks_shared_memory(const struct comm *comm)
{
    return comm != nullptr && comm->request.transport->node == nullptr;
}

struct comm_network comm_network(const struct comm *comm)
{
    const struct transport *transport = comm->request.transport;
    const enum peer_access access = comm->calls.link != nullptr ? comm->calls.link->peer_access : PEER_ACCESS_UNKNOWN;
    return (struct comm_network){.provider = transport->provider,
                                 .adapters = transport->adapters,
                                 .passed_over = transport->passed_over,
                                 .connections = transport->connections > 1 ? transport->connections : 1,
                                 .knows_peer_access = access != PEER_ACCESS_UNKNOWN,
                                 .has_peer_access = access == PEER_ACCESS_PRESENT};
}

void comm_describe(const struct comm *comm, struct text *text)
{
    comm->request.transport->ops->describe(comm->request.transport, text);
    text_addf(text, ", segment %zu B, window %u", comm->request.segment, comm->request.window);
    if (comm->calls.link != nullptr)
        device_link_describe(comm->calls.link, text);
}

struct comm_totals comm_totals(const struct comm *comm)
{
    const struct totals *totals = &comm->calls.totals;
    return (struct comm_totals){.bytes_sent = atomic_load(&totals->bytes_sent),
                                .infinite = atomic_load(&totals->infinite),
                                .nan = atomic_load(&totals->nan),
                                .flushed = atomic_load(&totals->flushed)};
}

void comm_measure_issuing(struct comm *comm)
{
    comm_enter(comm);
    comm->measures_issuing = true;
    comm_leave(comm);
}

double comm_issue_seconds(const struct comm *comm)
{
    return (double)atomic_load(&comm->issue_ns) * 1e-9;
}

void comm_set_deadline(struct comm *comm, double seconds)
{
    comm_enter(comm);
    comm->request.deadline = seconds;
    comm_leave(comm);
}

void comm_revoke(struct comm *comm)
{
    struct transport *transport = comm->request.transport;
    comm_enter(comm);
    if (transport->ops->revoke != nullptr)
        transport->ops->revoke(transport);
    comm_leave(comm);
}

struct team *comm_world(struct comm *comm)
{
    return &comm->world;
}
