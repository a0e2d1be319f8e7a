/* progress.c - see progress.h. */
#include "cli/common/progress.h"

#include <math.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <time.h>

#include "base/clock.h"
#include "cli/common/program.h"

constexpr double FIRST_S = 3.0;
constexpr double LONGEST_PAUSE_S = 60.0;
constexpr double BUSY_S =
    2.0; /* Short work on a crowded machine stays silent until it has used this much processor time. */
constexpr double ESTIMATE_S = 10.0;    /* shorter exchanges get no estimate */
constexpr double SEGMENTS_PER_S = 1e6; /* the order of magnitude that the simulator reaches on one core */

static struct {
    pthread_mutex_t lock; /* guards the fields up to `done_began_s` */
    pthread_cond_t ended;
    bool running;
    char name[256];
    double done, done_began_s; /* the finished share of the current simulation, and when that began */

    bool threaded, estimated;
    pthread_t thread;
    enum progress_kind kind;
    double began_s, began_cpu_s;
} state = {.lock = PTHREAD_MUTEX_INITIALIZER};

static double cpu_seconds(void)
{
    struct timespec now = {};
    (void)clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &now);
    return (double)now.tv_sec + (double)now.tv_nsec * 1e-9;
}

static void add_duration(struct text *line, double seconds)
{
    text_addf(line, "%.0f %s", seconds < 120 ? seconds : seconds / 60, seconds < 120 ? "s" : "min");
}

static void print_line(double now_s)
{
    struct text line = {};
    text_addf(&line, "progress: %s: running for ", state.name);
    add_duration(&line, now_s - state.began_s);
    if (state.done > 0)
        text_addf(&line, ", %.1f %% simulated", state.done * 100);
    if (state.done > 0 && state.kind == PROGRESS_REUSING)
        text_add(&line, "; repeated exchanges will take no time");
    if (state.done > 0 && state.kind == PROGRESS_STEADY) {
        text_add(&line, ", about ");
        add_duration(&line, fmax(1, (now_s - state.done_began_s) * (1 - state.done) / state.done));
        text_add(&line, " left");
    }
    program_note(nullptr, text_string(&line));
    text_release(&line);
}

static void *watch(void *unused)
{
    double next_s = state.began_s + FIRST_S;
    struct timespec until;
    (void)pthread_mutex_lock(&state.lock);
    while (state.running) {
        const double now_s = clock_seconds();
        if (now_s >= next_s && (state.kind == PROGRESS_FORKED || cpu_seconds() - state.began_cpu_s >= BUSY_S)) {
            print_line(now_s);
            next_s = now_s + fmin(LONGEST_PAUSE_S, now_s - state.began_s);
        }
        (void)clock_gettime(CLOCK_MONOTONIC, &until);
        until.tv_sec++;
        (void)pthread_cond_timedwait(&state.ended, &state.lock, &until);
    }
    (void)pthread_mutex_unlock(&state.lock);
    return unused;
}

void progress_begin(enum progress_kind kind, const char *format, ...)
{
    pthread_condattr_t monotonic;
    sigset_t all, before;
    va_list arguments;
    va_start(arguments, format);
    (void)vsnprintf(state.name, sizeof state.name, format, arguments);
    va_end(arguments);
    state.kind = kind;
    state.running = true;
    state.estimated = false;
    state.done = 0;
    state.began_s = state.done_began_s = clock_seconds();
    state.began_cpu_s = cpu_seconds();
    (void)pthread_condattr_init(&monotonic);
    (void)pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
    (void)pthread_cond_init(&state.ended, &monotonic);
    (void)pthread_condattr_destroy(&monotonic);
    (void)sigfillset(&all); /* Signals must reach the main thread. */
    (void)pthread_sigmask(SIG_SETMASK, &all, &before);
    state.threaded = pthread_create(&state.thread, nullptr, watch, nullptr) == 0;
    (void)pthread_sigmask(SIG_SETMASK, &before, nullptr);
}

void progress_rename(const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    (void)pthread_mutex_lock(&state.lock);
    (void)vsnprintf(state.name, sizeof state.name, format, arguments);
    (void)pthread_mutex_unlock(&state.lock);
    va_end(arguments);
}

void progress_end(void)
{
    (void)pthread_mutex_lock(&state.lock);
    state.running = false;
    (void)pthread_cond_signal(&state.ended);
    (void)pthread_mutex_unlock(&state.lock);
    if (state.threaded)
        (void)pthread_join(state.thread, nullptr);
    (void)pthread_cond_destroy(&state.ended);
}

void progress_estimate(double items, const char *unit, double items_per_s)
{
    struct text line = {};
    if (state.estimated || items / items_per_s < ESTIMATE_S)
        return;
    state.estimated = true;
    text_addf(&line, "progress: %s: one exchange has about %.0f million %s: expect roughly ", state.name, items * 1e-6,
              unit);
    add_duration(&line, items / items_per_s);
    text_add(&line, " for each exchange that differs from the earlier ones");
    program_note(nullptr, text_string(&line));
    text_release(&line);
}

static void on_done(void *, double done)
{
    (void)pthread_mutex_lock(&state.lock);
    if (done < state.done) /* A new simulation has started. */
        state.done_began_s = clock_seconds();
    state.done = done;
    (void)pthread_mutex_unlock(&state.lock);
}

static void on_exchange(void *, double segments)
{
    progress_estimate(segments, "segments", SEGMENTS_PER_S);
}

struct sim_progress progress_of_simulator(void)
{
    return (struct sim_progress){.call = on_done, .expect = on_exchange};
}
