/* library_thread.c - see library_thread.h. */
#include "comm/exchange/library_thread.h"

#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "base/memory.h"

constexpr unsigned PAUSE_NS = 50000000U; /* a wait checks its deadline at this interval */

struct slot {
    struct library_mean mean;
    uint64_t finished_ns;
};

struct library_thread {
    struct external_library *library;
    size_t capacity;
    pthread_t id;

    pthread_mutex_t lock; /* guards the fields below */
    pthread_cond_t changed;
    struct slot *slot; /* ticket t has slot t % capacity */
    uint64_t started, finished;
    bool closing;
    enum status status; /* after a failure, no further mean runs */
    char message[512];
};

static bool is_pending(const struct library_thread *thread, uint64_t ticket)
{
    return thread->status >= 0 && thread->finished <= ticket && ticket < thread->started;
}

/* The caller holds the lock. */
static void run_oldest(struct library_thread *thread)
{
    struct slot *slot = &thread->slot[thread->finished % thread->capacity];
    const struct library_mean mean = slot->mean;
    (void)pthread_mutex_unlock(&thread->lock);
    const enum status status =
        external_allreduce(thread->library, mean.from, mean.to, mean.count, DTYPE_F32, REDUCE_AVG, nullptr);
    (void)pthread_mutex_lock(&thread->lock);
    if (status < 0)
        (void)snprintf(thread->message, sizeof thread->message, "%s", status_message());
    slot->finished_ns = clock_ns();
    thread->status = status;
    thread->finished++;
    (void)pthread_cond_broadcast(&thread->changed);
}

static void *run(void *argument)
{
    struct library_thread *thread = argument;
    (void)pthread_mutex_lock(&thread->lock);
    while (!thread->closing) {
        if (is_pending(thread, thread->finished))
            run_oldest(thread);
        else
            (void)pthread_cond_wait(&thread->changed, &thread->lock);
    }
    (void)pthread_mutex_unlock(&thread->lock);
    return nullptr;
}

static void release(struct library_thread *thread)
{
    (void)pthread_cond_destroy(&thread->changed);
    (void)pthread_mutex_destroy(&thread->lock);
    free(thread->slot);
    free(thread);
}

static enum status launch(struct library_thread *thread)
{
    TRY(NEW(thread->slot, thread->capacity));
    const int error = pthread_create(&thread->id, nullptr, run, thread);
    return error == 0 ? STATUS_OK : fail(STATUS_INTERNAL, "can't start the thread for MPI: %s", strerror(error));
}

enum status library_thread_create(struct external_library *library, size_t capacity, struct library_thread **out)
{
    struct library_thread *thread;
    pthread_condattr_t monotonic;
    TRY(NEW(thread, 1));
    *thread = (struct library_thread){.library = library, .capacity = capacity};
    (void)pthread_mutex_init(&thread->lock, nullptr);
    (void)pthread_condattr_init(&monotonic);
    (void)pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
    (void)pthread_cond_init(&thread->changed, &monotonic);
    (void)pthread_condattr_destroy(&monotonic);
    const enum status status = launch(thread);
    if (status < 0)
        release(thread);
    else
        *out = thread;
    return status;
}

void library_thread_destroy(struct library_thread *thread)
{
    if (thread == nullptr)
        return;
    (void)pthread_mutex_lock(&thread->lock);
    const bool is_in_call = is_pending(thread, thread->finished);
    thread->closing = true;
    (void)pthread_cond_broadcast(&thread->changed);
    (void)pthread_mutex_unlock(&thread->lock);
    if (is_in_call)
        return;
    (void)pthread_join(thread->id, nullptr);
    release(thread);
}

uint64_t library_thread_start(struct library_thread *thread, struct library_mean mean)
{
    (void)pthread_mutex_lock(&thread->lock);
    const uint64_t ticket = thread->started++;
    thread->slot[ticket % thread->capacity] = (struct slot){.mean = mean};
    (void)pthread_cond_broadcast(&thread->changed);
    (void)pthread_mutex_unlock(&thread->lock);
    return ticket;
}

enum status library_thread_test(struct library_thread *thread, uint64_t ticket, uint64_t *finished_ns)
{
    enum status status = STATUS_OK;
    (void)pthread_mutex_lock(&thread->lock);
    if (thread->status < 0)
        status = fail(thread->status, "%s", thread->message);
    else if (is_pending(thread, ticket))
        status = STATUS_AGAIN;
    else
        *finished_ns = thread->slot[ticket % thread->capacity].finished_ns;
    (void)pthread_mutex_unlock(&thread->lock);
    return status;
}

/* Count pauses instead of reading the clock, so that the time of a suspended job does not count. */
enum status library_thread_wait(struct library_thread *thread, uint64_t ticket)
{
    const double deadline = external_deadline(thread->library);
    double waited = 0;
    (void)pthread_mutex_lock(&thread->lock);
    while (is_pending(thread, ticket) && waited <= deadline) {
        const struct timespec until = clock_timespec(clock_ns() + PAUSE_NS);
        if (pthread_cond_timedwait(&thread->changed, &thread->lock, &until) != 0)
            waited += PAUSE_NS * 1e-9;
    }
    const bool is_late = is_pending(thread, ticket);
    (void)pthread_mutex_unlock(&thread->lock);
    if (!is_late)
        return STATUS_OK;
    return fail(
        STATUS_TIMEOUT,
        "MPI_Allreduce not done within %g s: a worker is stuck, or the network is slow: use a longer --deadline",
        deadline);
}
