/* suspension.c - see suspension.h. */
#include "base/suspension.h"

#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "base/clock.h"

constexpr uint64_t SLEEP_NS = 50000000;
constexpr uint64_t SHORTEST_NS = 250000000; /* of a suspension */
constexpr uint64_t RECENT_NS = 1000000;     /* A reading this soon after `running_ns` takes no lock. */

static struct {
    pthread_mutex_t lock; /* held to change the fields */
    pthread_cond_t judged;
    _Atomic uint64_t running_ns; /* the latest clock_system_ns() at which the process ran; 0 without the thread */
    _Atomic uint64_t total_ns;   /* changes before `running_ns` */
    _Atomic uint64_t wait_ns;
} watch = {.lock = PTHREAD_MUTEX_INITIALIZER, .judged = PTHREAD_COND_INITIALIZER};

/* ---- the thread ---- */

/* Return the second field of a thread's schedstat, or 0 if the kernel has no such file. */
static uint64_t read_wait_ns(int schedstat)
{
    char line[96] = "", *second = line;
    if (lseek(schedstat, 0, SEEK_SET) == 0 && read(schedstat, line, sizeof line - 1) > 0)
        (void)strtoull(line, &second, 10);
    return strtoull(second, nullptr, 10);
}

static void judge_gap(int schedstat)
{
    pthread_mutex_lock(&watch.lock);
    const uint64_t now_ns = clock_system_ns(), wait_ns = read_wait_ns(schedstat);
    const uint64_t explained_ns = watch.running_ns + RECENT_NS + (wait_ns - watch.wait_ns);
    if (now_ns > explained_ns + SHORTEST_NS)
        watch.total_ns += now_ns - explained_ns;
    watch.wait_ns = wait_ns;
    watch.running_ns = now_ns;
    pthread_cond_broadcast(&watch.judged);
    pthread_mutex_unlock(&watch.lock);
}

static void *watch_sleeps(void *unused)
{
    const int schedstat = open("/proc/thread-self/schedstat", O_RDONLY | O_CLOEXEC);
    (void)prctl(PR_SET_NAME, "suspension", 0, 0, 0);
    for (;;) {
        judge_gap(schedstat);
        clock_sleep_ns(SLEEP_NS);
    }
    return unused;
}

static void forget_thread(void)
{
    watch.running_ns = 0;
}

enum status suspension_watch(void)
{
    sigset_t all, before;
    pthread_t thread;
    watch.running_ns = clock_system_ns();
    (void)sigfillset(&all);
    (void)pthread_sigmask(SIG_SETMASK, &all, &before);
    int error = pthread_atfork(nullptr, nullptr, forget_thread);
    if (error == 0)
        error = pthread_create(&thread, nullptr, watch_sleeps, nullptr);
    (void)pthread_sigmask(SIG_SETMASK, &before, nullptr);
    if (error != 0) {
        forget_thread();
        return fail(STATUS_UNAVAILABLE, "cannot start a thread for the clock: %s: raise the limit with ulimit -u",
                    strerror(error));
    }
    (void)pthread_detach(thread);
    return STATUS_OK;
}

/* ---- reading ---- */

/* After a long gap, only the thread can tell whether it was a suspension. */
static uint64_t read_judged_ns(void)
{
    pthread_mutex_lock(&watch.lock);
    uint64_t now_ns = clock_system_ns();
    while (now_ns - watch.running_ns > SHORTEST_NS) {
        pthread_cond_wait(&watch.judged, &watch.lock);
        now_ns = clock_system_ns();
    }
    watch.running_ns = now_ns;
    const uint64_t total_ns = watch.total_ns;
    pthread_mutex_unlock(&watch.lock);
    return now_ns - total_ns;
}

uint64_t suspension_clock_ns(void)
{
    /* In this order, a suspension between the three readings makes the time look old. */
    const uint64_t running_ns = watch.running_ns;
    const uint64_t total_ns = watch.total_ns;
    const uint64_t now_ns = clock_system_ns();
    const bool is_judged = running_ns == 0 || now_ns - running_ns <= RECENT_NS;
    return is_judged ? now_ns - total_ns : read_judged_ns();
}

uint64_t suspension_total_ns(void)
{
    (void)suspension_clock_ns();
    return watch.total_ns;
}

uint64_t suspension_watch_wait_ns(void)
{
    return watch.wait_ns;
}
