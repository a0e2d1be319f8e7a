/* plain_library.c - threads, callbacks and non-blocking calls of libchorale.so, for ThreadSanitizer. */
#include <pthread.h>
#include <semaphore.h>
#include <stdatomic.h>

#include "tests/comm/support_library.h"

enum { WORKERS = 3, CALLS = 40, THREADS = 4 };

static atomic_int called_back;

static int add(chorale_group *group, int32_t *value, chorale_work **work)
{
    return chorale_allreduce(group, nullptr, value, value, 1, CHORALE_I32, CHORALE_SUM, work);
}

/* All calls are equal, so their order among the threads does not matter. */
static void *call_often(void *group)
{
    for (int k = 0; k < CALLS; k++) {
        chorale_work *work = nullptr;
        void *memory = nullptr;
        OK(chorale_alloc(group, sizeof(int32_t), &memory));
        int32_t *value = memory;
        *value = 1 << chorale_rank(group);
        OK(add(group, value, k % 3 > 0 ? &work : nullptr));
        OK(chorale_check(group, CHORALE_ALLREDUCE, "ring"));
        if (work != nullptr)
            OK(chorale_wait(work, k % 2 * 100));
        MUST(*value == (1 << WORKERS) - 1);
        chorale_free(group, memory);
    }
    return nullptr;
}

static void threads_share_two_groups(struct player *p)
{
    chorale_group *first = player_open(p), *second = player_open(p);
    pthread_t threads[THREADS];
    for (int t = 0; t < THREADS; t++)
        MUST(pthread_create(&threads[t], nullptr, call_often, t % 2 == 0 ? first : second) == 0);
    for (int t = 0; t < THREADS; t++)
        pthread_join(threads[t], nullptr);
    OK(chorale_close(first));
    OK(chorale_close(second));
}

static void post(void *semaphore, int status, const char *error)
{
    MUST(status == CHORALE_OK && error[0] == '\0');
    sem_post(semaphore);
}

static void await_another_callback(void *group, int status, const char *error)
{
    chorale_work *work = nullptr;
    sem_t done;
    MUST(status == CHORALE_OK && error[0] == '\0' && sem_init(&done, 0, 0) == 0);
    FAILS(chorale_close(group), CHORALE_USAGE, "callback");
    OK(chorale_barrier(group, &work));
    chorale_forget(work, post, &done);
    sem_wait(&done);
    OK(chorale_barrier(group, nullptr));
    called_back++;
}

/* Rank 0 queues all calls before the others begin. */
static void callbacks_wait_and_close_drains(struct player *p)
{
    chorale_group *group = player_open(p);
    int32_t values[CALLS];
    if (p->rank > 0)
        players_meet(p);
    for (int k = 0; k < CALLS; k++) {
        chorale_work *work = nullptr;
        values[k] = k << p->rank;
        OK(add(group, &values[k], &work));
        chorale_forget(work, p->rank == 0 ? await_another_callback : nullptr, group);
    }
    if (p->rank == 0)
        players_meet(p);
    for (int k = 0; p->rank > 0 && k < 2 * CALLS; k++)
        OK(chorale_barrier(group, nullptr));
    OK(chorale_close(group));
    MUST(p->rank > 0 || called_back == CALLS);
    for (int k = 0; k < CALLS; k++)
        MUST(values[k] == k * ((1 << WORKERS) - 1));
}

static void abort_interrupts_a_barrier(struct player *p)
{
    chorale_group *group = player_open(p);
    chorale_work *work = nullptr;
    if (p->rank > 0) {
        OK(chorale_barrier(group, &work));
        MUST(chorale_wait(work, 0.02) == CHORALE_AGAIN && chorale_test(work) == CHORALE_AGAIN);
    }
    players_meet(p);
    if (p->rank == 1)
        chorale_abort(group, "enough");
    if (p->rank > 0)
        FAILS(chorale_wait(work, 0), CHORALE_PEER_LOST, "enough");
    players_meet(p);
    FAILS(chorale_close(group), CHORALE_PEER_LOST, "enough");
}

static void *give_up(void *group)
{
    chorale_abort(group, "watchdog");
    return nullptr;
}

static void close_follows_another_threads_abort(struct player *p)
{
    chorale_group *group = player_open(p);
    pthread_t watchdog;
    players_meet(p);
    if (p->rank == 1) {
        MUST(pthread_create(&watchdog, nullptr, give_up, group) == 0);
        FAILS(chorale_barrier(group, nullptr), CHORALE_PEER_LOST, "watchdog");
        FAILS(chorale_close(group), CHORALE_PEER_LOST, "watchdog");
        pthread_join(watchdog, nullptr);
        players_meet(p);
    } else {
        players_meet(p);
        FAILS(chorale_close(group), CHORALE_PEER_LOST, "watchdog");
    }
}

int main(void)
{
    MUST(players_run(WORKERS, -1, threads_share_two_groups));
    MUST(players_run(WORKERS, -1, callbacks_wait_and_close_drains));
    MUST(players_run(WORKERS, -1, abort_interrupts_a_barrier));
    MUST(players_run(WORKERS, -1, close_follows_another_threads_abort));
    return 0;
}
