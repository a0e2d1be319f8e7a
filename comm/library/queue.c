/* queue.c - a group's pending calls, and the threads that run them.
 *
 * The waits here need no deadlines of their own, because every call has one. A callback may block until a later
 * callback has run, as in PyTorch's PowerSGD hook. The queue therefore adds a thread whenever it has no spare one. */
#include "comm/library/queue.h"

#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "comm/machine/idle.h"

/* A running callback delays the next one by up to this many seconds. Otherwise each slow one would cost a thread. */
constexpr double CALLBACK_SECONDS = 0.05;
#define NEVER UINT64_MAX

struct chorale_work {
    TAILQ_ENTRY(chorale_work) link;
    struct queue *queue;
    struct call call;
    enum status status; /* STATUS_AGAIN until the call is complete */
    char *error;
    bool forgotten;
    chorale_done *done;
    void *context;
    char spec[];
};

struct queue {
    queue_run_fn *run;
    void *context;
    bool disowned;
    pthread_mutex_t lock;   /* guards the fields below, and all works */
    pthread_cond_t wanted;  /* wakes the queue's threads */
    pthread_cond_t changed; /* wakes callers */
    /* A work moves from `pending` to `complete`, or to `callbacks` after chorale_forget(). */
    TAILQ_HEAD(, chorale_work) pending, complete, callbacks;
    bool busy, stop; /* `busy` means that a thread uses the comm. */
    int pauses;      /* callers that wait in queue_pause() */
    uint64_t callback_due;
    pthread_t *thread;
    size_t threads, capacity;
    size_t working; /* threads that are in a call or a callback */
};

/* ---- running calls; the caller holds the lock ---- */

static void wait_until(struct queue *queue, pthread_cond_t *condition, uint64_t ns)
{
    const struct timespec until = clock_timespec(ns);
    if (ns == NEVER)
        pthread_cond_wait(condition, &queue->lock);
    else
        (void)pthread_cond_timedwait(condition, &queue->lock, &until);
}

static bool can_run(const struct queue *queue)
{
    return !queue->busy && queue->pauses == 0 && !TAILQ_EMPTY(&queue->pending);
}

static void wake_thread(struct queue *queue)
{
    if (can_run(queue) || !TAILQ_EMPTY(&queue->callbacks))
        pthread_cond_signal(&queue->wanted);
}

static void run_first(struct queue *queue)
{
    chorale_work *work = TAILQ_FIRST(&queue->pending);
    TAILQ_REMOVE(&queue->pending, work, link);
    queue->busy = true;
    wake_thread(queue);
    pthread_mutex_unlock(&queue->lock);
    const enum status status = queue->run(queue->context, &work->call);
    pthread_mutex_lock(&queue->lock);
    work->status = status;
    if (status < 0)
        (void)memory_string(&work->error, status_message());
    TAILQ_INSERT_TAIL(work->forgotten ? &queue->callbacks : &queue->complete, work, link);
    queue->busy = false;
    pthread_cond_broadcast(&queue->changed);
}

static const char *error_of(const chorale_work *work)
{
    if (work->status >= 0)
        return "";
    return work->error != nullptr ? work->error : status_name(work->status);
}

static enum status result_of(const chorale_work *work)
{
    return work->status < 0 ? fail(work->status, "%s", error_of(work)) : work->status;
}

/* Call the work's callback and free it. This function needs the lock to be released. */
static void finish(chorale_work *work)
{
    if (work->done != nullptr)
        work->done(work->context, work->status, error_of(work));
    free(work->error);
    free(work);
}

static void call_back_first(struct queue *queue)
{
    chorale_work *work = TAILQ_FIRST(&queue->callbacks);
    TAILQ_REMOVE(&queue->callbacks, work, link);
    queue->callback_due = deadline_after(CALLBACK_SECONDS);
    wake_thread(queue);
    pthread_mutex_unlock(&queue->lock);
    finish(work);
    pthread_mutex_lock(&queue->lock);
    queue->callback_due = 0;
    pthread_cond_broadcast(&queue->changed);
}

static enum status add_thread(struct queue *queue);

static void *serve(void *context)
{
    struct queue *queue = context;
    idle_become_helper();
    pthread_mutex_lock(&queue->lock);
    while (!queue->stop) {
        const bool has_callback = !TAILQ_EMPTY(&queue->callbacks);
        const bool calls_back = has_callback && clock_ns() >= queue->callback_due;
        if (!calls_back && !can_run(queue)) {
            wait_until(queue, &queue->wanted, has_callback ? queue->callback_due : NEVER);
            continue;
        }
        if (++queue->working == queue->threads && has_callback)
            (void)add_thread(queue); /* Without a spare thread, this one continues afterwards. */
        (calls_back ? call_back_first : run_first)(queue);
        queue->working--;
    }
    pthread_mutex_unlock(&queue->lock);
    return nullptr;
}

static enum status add_thread(struct queue *queue)
{
    sigset_t all, before;
    TRY(GROW(queue->thread, queue->capacity, queue->threads + 1));
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    const int error = pthread_create(&queue->thread[queue->threads], nullptr, serve, queue);
    pthread_sigmask(SIG_SETMASK, &before, nullptr);
    if (error != 0)
        return fail(STATUS_UNAVAILABLE, "start the group's thread: %s: check ulimit -u", strerror(error));
    queue->threads++;
    return STATUS_OK;
}

/* ---- callers ---- */

/* Wait for the work, and release the lock. A caller without a time limit runs its own call to save a thread switch. */
static enum status await_and_unlock(chorale_work *work, uint64_t due)
{
    struct queue *queue = work->queue;
    while (work->status == STATUS_AGAIN && (due == NEVER || !deadline_passed(due))) {
        if (due == NEVER && can_run(queue) && TAILQ_FIRST(&queue->pending) == work) {
            run_first(queue);
            wake_thread(queue);
        } else {
            wait_until(queue, &queue->changed, due);
        }
    }
    const enum status status = result_of(work);
    if (status != STATUS_AGAIN)
        TAILQ_REMOVE(&queue->complete, work, link);
    pthread_mutex_unlock(&queue->lock);
    if (status != STATUS_AGAIN)
        finish(work);
    return status;
}

static bool is_own_thread(const struct queue *queue)
{
    for (size_t i = 0; i < queue->threads; i++)
        if (pthread_equal(queue->thread[i], pthread_self()))
            return true;
    return false;
}

enum status queue_submit(struct queue *queue, const struct call *call, chorale_work **out)
{
    const size_t length = strlen(call->spec) + 1;
    void *memory = nullptr;
    TRY(memory_zeroed(&memory, 1, sizeof(chorale_work) + length));
    chorale_work *work = memory;
    *work = (chorale_work){.queue = queue, .call = *call, .status = STATUS_AGAIN};
    work->call.spec = memcpy(work->spec, call->spec, length);
    pthread_mutex_lock(&queue->lock);
    TAILQ_INSERT_TAIL(&queue->pending, work, link);
    if (out == nullptr)
        return await_and_unlock(work, NEVER);
    if (is_own_thread(queue)) /* This callback may now wait for the new call's callback. */
        queue->callback_due = 0;
    wake_thread(queue);
    pthread_mutex_unlock(&queue->lock);
    *out = work;
    return STATUS_OK;
}

static enum status check_work(const chorale_work *work)
{
    if (work != nullptr)
        return queue_check_owner(work->queue);
    (void)fail(STATUS_USAGE, "the work is NULL: check the status of the call that should have started it");
    return STATUS_USAGE;
}

int chorale_test(chorale_work *work)
{
    TRY(check_work(work));
    pthread_mutex_lock(&work->queue->lock);
    const enum status status = result_of(work);
    pthread_mutex_unlock(&work->queue->lock);
    return status;
}

int chorale_wait(chorale_work *work, double seconds)
{
    TRY(check_work(work));
    pthread_mutex_lock(&work->queue->lock);
    return await_and_unlock(work, deadline_after(seconds));
}

void chorale_forget(chorale_work *work, chorale_done *done, void *context)
{
    if (check_work(work) < 0) {
        if (done != nullptr)
            done(context, STATUS_USAGE, status_message());
        return;
    }
    struct queue *queue = work->queue;
    pthread_mutex_lock(&queue->lock);
    work->forgotten = true;
    work->done = done;
    work->context = context;
    const bool complete = work->status != STATUS_AGAIN;
    if (complete)
        TAILQ_REMOVE(&queue->complete, work, link);
    pthread_mutex_unlock(&queue->lock);
    if (complete)
        finish(work);
}

void queue_pause(struct queue *queue)
{
    pthread_mutex_lock(&queue->lock);
    queue->pauses++;
    while (queue->busy)
        wait_until(queue, &queue->changed, NEVER);
    queue->pauses--;
    queue->busy = true;
    pthread_mutex_unlock(&queue->lock);
}

void queue_resume(struct queue *queue)
{
    pthread_mutex_lock(&queue->lock);
    queue->busy = false;
    pthread_cond_broadcast(&queue->changed);
    wake_thread(queue);
    pthread_mutex_unlock(&queue->lock);
}

/* ---- open, close ---- */

void queue_disown(struct queue *queue)
{
    queue->disowned = true;
}

enum status queue_check_owner(const struct queue *queue)
{
    if (queue->disowned)
        return fail(STATUS_USAGE, "a forked child cannot use its parent's group: make the call in the parent");
    return STATUS_OK;
}

enum status queue_open(queue_run_fn *run, void *context, struct queue **out)
{
    struct queue *queue = nullptr;
    pthread_condattr_t monotonic;
    TRY(NEW(queue, 1));
    *queue = (struct queue){.run = run, .context = context};
    TAILQ_INIT(&queue->pending);
    TAILQ_INIT(&queue->complete);
    TAILQ_INIT(&queue->callbacks);
    pthread_mutex_init(&queue->lock, nullptr);
    pthread_condattr_init(&monotonic);
    pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
    pthread_cond_init(&queue->wanted, &monotonic);
    pthread_cond_init(&queue->changed, &monotonic);
    pthread_condattr_destroy(&monotonic);
    const enum status status = add_thread(queue);
    if (status < 0)
        queue_close(queue);
    else
        *out = queue;
    return status;
}

enum status queue_drain(struct queue *queue)
{
    pthread_mutex_lock(&queue->lock);
    const bool inside = is_own_thread(queue);
    while (!inside &&
           (queue->busy || queue->working > 0 || !TAILQ_EMPTY(&queue->pending) || !TAILQ_EMPTY(&queue->callbacks)))
        wait_until(queue, &queue->changed, NEVER);
    pthread_mutex_unlock(&queue->lock);
    return inside ? fail(STATUS_USAGE, "close: a callback cannot close its group: use another thread") : STATUS_OK;
}

void queue_close(struct queue *queue)
{
    if (queue == nullptr)
        return;
    pthread_mutex_lock(&queue->lock);
    queue->stop = true;
    pthread_cond_broadcast(&queue->wanted);
    pthread_mutex_unlock(&queue->lock);
    for (size_t i = 0; i < queue->threads; i++)
        pthread_join(queue->thread[i], nullptr);
    for (chorale_work *work = TAILQ_FIRST(&queue->complete), *next; work != nullptr; work = next) {
        next = TAILQ_NEXT(work, link);
        finish(work);
    }
    pthread_cond_destroy(&queue->changed);
    pthread_cond_destroy(&queue->wanted);
    pthread_mutex_destroy(&queue->lock);
    free(queue->thread);
    free(queue);
}
