/* fabric_keeper.c - a transport wrapper whose thread polls while the worker does not.
 *
 * We ask providers for manual progress (fi_domain(3)). Some of them repeat lost packets and acknowledgements in
 * software, so a worker that has finished must go on polling for its peers. It cannot do so itself while it waits in a
 * barrier, in another library or in the user's code. Completions that the thread reads are kept for the caller. */
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "base/memory.h"
#include "comm/transport/fabric/fabric_internal.h"

constexpr int BATCH = 16;
constexpr double EXIT_SECONDS = 0.2;
constexpr uint64_t SHORT_PAUSE_NS = 4000000;
constexpr uint64_t LONG_PAUSE_NS = 50000000;
constexpr int SHORT_PAUSES = 250; /* The long pause starts after this many without activity. */

struct keeper {
    struct transport transport; /* must be first */
    struct transport *inner;
    pthread_t thread;
    pthread_mutex_t sleep_lock; /* guards `stop` */
    pthread_cond_t wake;
    bool stop;

    pthread_mutex_t lock;          /* guards `inner` and the fields below */
    bool polled;                   /* the caller has polled since the thread last looked */
    struct transfer *first, *last; /* kept completions, linked through provider[0] */
    enum status status;            /* a failure of the thread's own poll */
    char message[512];             /* the message of that failure, or of the first kept transfer that failed */
};

/* libfabric's destructor unloads its providers, so no thread may poll once the process exits with an open transport. */
static atomic_bool exiting;
static atomic_int polling;

/* The wait is bounded, because a forked child inherits the count without the threads. */
static void stop_polling(void)
{
    const uint64_t due = deadline_after(EXIT_SECONDS);
    atomic_store(&exiting, true);
    while (atomic_load(&polling) > 0 && !deadline_passed(due))
        clock_sleep_ns(SHORT_PAUSE_NS);
}

static void watch_exit(void)
{
    (void)atexit(stop_polling);
}

static struct keeper *enter(struct transport *transport)
{
    struct keeper *keeper = (struct keeper *)transport;
    pthread_mutex_lock(&keeper->lock);
    return keeper;
}

static enum status leave(struct keeper *keeper, enum status status)
{
    pthread_mutex_unlock(&keeper->lock);
    return status;
}

/* ---- the thread ---- */

static void keep(struct keeper *keeper, struct transfer *transfer)
{
    if (transfer->status < 0 && keeper->message[0] == '\0')
        (void)snprintf(keeper->message, sizeof keeper->message, "%s", status_message());
    transfer->provider[0] = nullptr;
    if (keeper->first == nullptr)
        keeper->first = transfer;
    else
        keeper->last->provider[0] = transfer;
    keeper->last = transfer;
}

/* Poll unless the caller does. Returns true if there was any activity. */
static bool look(struct keeper *keeper)
{
    struct transfer *done[BATCH];
    size_t count = 0;
    if (pthread_mutex_trylock(&keeper->lock) != 0)
        return true;
    const bool polled = keeper->polled;
    keeper->polled = false;
    if (!polled && keeper->status == STATUS_OK) {
        keeper->status = keeper->inner->ops->progress(keeper->inner, done, BATCH, &count);
        if (keeper->status < 0)
            (void)snprintf(keeper->message, sizeof keeper->message, "%s", status_message());
    }
    for (size_t i = 0; i < count; i++)
        keep(keeper, done[i]);
    pthread_mutex_unlock(&keeper->lock);
    return polled || count > 0;
}

static void *keeper_thread(void *context)
{
    struct keeper *keeper = context;
    pthread_mutex_lock(&keeper->sleep_lock);
    for (unsigned quiet = 0; !keeper->stop;) {
        const uint64_t ns = clock_ns() + (quiet < SHORT_PAUSES ? SHORT_PAUSE_NS : LONG_PAUSE_NS);
        const struct timespec until = clock_timespec(ns);
        (void)pthread_cond_timedwait(&keeper->wake, &keeper->sleep_lock, &until);
        atomic_fetch_add(&polling, 1);
        quiet = !atomic_load(&exiting) && look(keeper) ? 0 : quiet + 1;
        atomic_fetch_sub(&polling, 1);
    }
    pthread_mutex_unlock(&keeper->sleep_lock);
    return nullptr;
}

/* ---- the transport ---- */

static enum status kept_send(struct transport *transport, int peer, uint64_t tag, const void *data, size_t bytes,
                             struct transfer *transfer)
{
    struct keeper *keeper = enter(transport);
    return leave(keeper, keeper->inner->ops->send(keeper->inner, peer, tag, data, bytes, transfer));
}

static enum status kept_receive(struct transport *transport, int peer, uint64_t tag, uint64_t ignore, void *data,
                                size_t bytes, struct transfer *transfer)
{
    struct keeper *keeper = enter(transport);
    return leave(keeper, keeper->inner->ops->receive(keeper->inner, peer, tag, ignore, data, bytes, transfer));
}

static enum status kept_progress(struct transport *transport, struct transfer **done, size_t limit, size_t *count)
{
    struct keeper *keeper = enter(transport);
    keeper->polled = true;
    *count = 0;
    if (keeper->status < 0)
        return leave(keeper, fail(keeper->status, "%s", keeper->message));
    if (keeper->first == nullptr)
        return leave(keeper, keeper->inner->ops->progress(keeper->inner, done, limit, count));
    for (; keeper->first != nullptr && *count < limit; keeper->first = keeper->first->provider[0]) {
        if (keeper->first->status < 0) /* Error messages are per thread. */
            (void)fail(keeper->first->status, "%s", keeper->message);
        done[(*count)++] = keeper->first;
    }
    if (keeper->first == nullptr)
        keeper->message[0] = '\0';
    return leave(keeper, STATUS_OK);
}

static void kept_wait(struct transport *transport, uint64_t ns, unsigned idle)
{
    struct keeper *keeper = enter(transport);
    if (keeper->first == nullptr)
        keeper->inner->ops->wait(keeper->inner, ns, idle);
    (void)leave(keeper, STATUS_OK);
}

static void kept_cancel(struct transport *transport, struct transfer *transfer)
{
    struct keeper *keeper = enter(transport);
    const struct transfer *kept = keeper->first;
    while (kept != nullptr && kept != transfer)
        kept = kept->provider[0];
    if (kept == nullptr)
        keeper->inner->ops->cancel(keeper->inner, transfer);
    (void)leave(keeper, STATUS_OK);
}

static void kept_revoke(struct transport *transport)
{
    struct keeper *keeper = enter(transport);
    keeper->inner->ops->revoke(keeper->inner);
    (void)leave(keeper, STATUS_OK);
}

static void kept_describe(const struct transport *transport, struct text *text)
{
    const struct transport *inner = ((const struct keeper *)transport)->inner;
    inner->ops->describe(inner, text);
}

static void release(struct keeper *keeper)
{
    keeper->inner->ops->close(keeper->inner);
    pthread_cond_destroy(&keeper->wake);
    pthread_mutex_destroy(&keeper->sleep_lock);
    pthread_mutex_destroy(&keeper->lock);
    free(keeper);
}

static void kept_close(struct transport *transport)
{
    struct keeper *keeper = (struct keeper *)transport;
    if (keeper == nullptr)
        return;
    pthread_mutex_lock(&keeper->sleep_lock);
    keeper->stop = true;
    pthread_cond_signal(&keeper->wake);
    pthread_mutex_unlock(&keeper->sleep_lock);
    pthread_join(keeper->thread, nullptr);
    release(keeper);
}

static const struct transport_ops kept_ops = {.close = kept_close,
                                              .send = kept_send,
                                              .receive = kept_receive,
                                              .progress = kept_progress,
                                              .wait = kept_wait,
                                              .cancel = kept_cancel,
                                              .revoke = kept_revoke,
                                              .describe = kept_describe};

enum status fabric_keep(struct transport *inner, struct transport **transport)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    struct keeper *keeper;
    pthread_condattr_t monotonic;
    sigset_t all, before;
    if (NEW(keeper, 1) < 0) {
        inner->ops->close(inner);
        return STATUS_NO_MEMORY;
    }
    pthread_once(&once, watch_exit);
    keeper->transport = *inner;
    keeper->transport.ops = &kept_ops;
    keeper->inner = inner;
    pthread_mutex_init(&keeper->lock, nullptr);
    pthread_mutex_init(&keeper->sleep_lock, nullptr);
    pthread_condattr_init(&monotonic);
    pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
    pthread_cond_init(&keeper->wake, &monotonic);
    pthread_condattr_destroy(&monotonic);
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    const int error = pthread_create(&keeper->thread, nullptr, keeper_thread, keeper);
    pthread_sigmask(SIG_SETMASK, &before, nullptr);
    if (error != 0) {
        release(keeper);
        return fail(STATUS_UNAVAILABLE, "start the transport's thread: %s: check ulimit -u", strerror(error));
    }
    *transport = &keeper->transport;
    return STATUS_OK;
}
