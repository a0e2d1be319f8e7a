/* scheduler.c - see scheduler.h. The threads are coroutines. */
#define _GNU_SOURCE    /* MAP_ANONYMOUS */
#undef _FORTIFY_SOURCE /* It forbids a jump to another stack. */
#include "tests/comm/bad_networks/scheduler.h"

#include <errno.h>
#include <math.h>
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <ucontext.h>

#include "base/event_queue.h"
#include "base/memory.h"

constexpr double CLOCK_READ_S = 1e-7; /* so that a loop which only reads the clock ends */
enum { THREADS_MOST = 512, STACK_BYTES = 1 << 20, MESSAGE_BYTES = 1024, PREEMPT_ONE_IN = 64 };
enum { SEAM_CLOCK = 1, SEAM_SLEEP, SEAM_CREATE, SEAM_JOIN, SEAM_LOCK, SEAM_UNLOCK, SEAM_WAIT, SEAM_BROADCAST };

struct thread {
    struct process *process;
    double due_s;         /* it can run from then on */
    const void *waits_on; /* a mutex, a condition or a thread */
    bool has_ended;
    uint64_t path;   /* its latest seams, with one byte each */
    int clock_reads; /* since the latest other seam */
    void *(*run)(void *);
    void *argument;
    void *stack;
    ucontext_t context; /* for its start */
    bool has_started;
    jmp_buf resume;
    char message[MESSAGE_BYTES]; /* for status_message() */
};

struct callback {
    void (*run)(void *argument);
    void *argument;
};

static struct {
    uint64_t draws;
    double now_s;
    bool prints;
    struct thread outside, *current, *thread[THREADS_MOST];
    int threads;
    void *free_stack[THREADS_MOST];
    int free_stacks;
    struct event_queue events;
    struct callback *callback;
    size_t callbacks, callback_capacity;
} world = {.current = &world.outside};

/* ---- randomness: SplitMix64, because every seam draws ---- */

void seed_draws(uint64_t seed)
{
    world.draws = seed;
    world.draws = draw_bits();
}

uint64_t draw_bits(void)
{
    uint64_t bits = world.draws += UINT64_C(0x9e3779b97f4a7c15);
    bits = (bits ^ bits >> 30) * UINT64_C(0xbf58476d1ce4e5b9);
    bits = (bits ^ bits >> 27) * UINT64_C(0x94d049bb133111eb);
    return bits ^ bits >> 31;
}

static double draw_fraction(void)
{
    return (double)(draw_bits() >> 11) * 0x1p-53;
}

int draw_below(int count)
{
    return (int)(draw_fraction() * count);
}

bool draw_chance(double probability)
{
    return draw_fraction() < probability;
}

/* The rounding to a float hides the last bit of pow(), which differs between processors. */
double draw_between(double low, double high)
{
    return (float)(low * pow(high / low, draw_fraction()));
}

/* ---- time and history ---- */

double now_s(void)
{
    return world.now_s;
}

void after(double seconds, void (*run)(void *argument), void *argument)
{
    if (GROW(world.callback, world.callback_capacity, world.callbacks + 1) < 0 ||
        event_queue_push(&world.events, world.now_s + seconds, 0, 0, (uint32_t)world.callbacks) < 0)
        violation("%s", status_message());
    world.callback[world.callbacks++] = (struct callback){run, argument};
}

void print_history(void)
{
    world.prints = true;
}

void note(const char *format, ...)
{
    va_list arguments;
    if (!world.prints)
        return;
    va_start(arguments, format);
    printf("%11.6f  ", world.now_s);
    vprintf(format, arguments);
    printf("\n");
    va_end(arguments);
}

[[noreturn]] void violation(const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    printf("%11.6f  VIOLATION: ", world.now_s);
    vprintf(format, arguments);
    printf("\n");
    va_end(arguments);
    exit(1);
}

void *allocate(size_t bytes)
{
    void *memory = calloc(1, bytes);
    if (memory == nullptr)
        violation("out of memory");
    return memory;
}

/* ---- scheduling ---- */

static bool is_over(const struct thread *thread)
{
    return thread->has_ended || thread->process->has_ended;
}

/* Draw one of the threads that can run. If there is none, return NULL, and lower *next_s to the time of the first. */
static struct thread *draw_ready_thread(double *next_s)
{
    struct thread *ready[THREADS_MOST];
    int count = 0, kept = 0;
    for (int i = 0; i < world.threads; i++) {
        struct thread *thread = world.thread[i];
        if (is_over(thread) && thread != world.current) {
            world.free_stack[world.free_stacks++] = thread->stack;
            continue;
        }
        world.thread[kept++] = thread;
        const double paused_until_s = is_over(thread) ? (double)INFINITY : thread->process->paused_until_s;
        const double ready_s = thread->due_s > paused_until_s ? thread->due_s : paused_until_s;
        if (ready_s <= world.now_s)
            ready[count++] = thread;
        else if (ready_s < *next_s)
            *next_s = ready_s;
    }
    world.threads = kept;
    return count > 0 ? ready[draw_below(count)] : nullptr;
}

/* The events run on the stack of the thread that yields, so they must call no seam. */
static struct thread *next_thread(void)
{
    for (;;) {
        struct event event;
        while (event_queue_next_s(&world.events) <= world.now_s && event_queue_pop(&world.events, &event))
            world.callback[event.record].run(world.callback[event.record].argument);
        double next_s = event_queue_next_s(&world.events);
        struct thread *thread = draw_ready_thread(&next_s);
        if (thread != nullptr)
            return thread;
        world.now_s = next_s;
    }
}

/* swapcontext() would make a system call each time. */
static void switch_thread(struct thread *from, struct thread *to)
{
    from->has_started = true;
    if (_setjmp(from->resume) != 0)
        return;
    if (to->has_started)
        _longjmp(to->resume, 1);
    (void)setcontext(&to->context);
}

static void yield(void)
{
    struct thread *self = world.current;
    const int error = errno;
    world.current = next_thread();
    if (world.current != self)
        switch_thread(self, world.current);
    errno = error;
}

static char *own_message(void)
{
    return world.current->message;
}

[[noreturn]] void scheduler_run(void)
{
    status_share(own_message);
    yield();
    abort();
}

/* A place is known by the thread's latest seams. Unlike an address, that is the same in every build. */
static void pass_place(struct thread *thread)
{
    struct process *process = thread->process;
    const uint64_t key = thread->path << 24 | (uint64_t)(thread->clock_reads < 100 ? thread->clock_reads : 100);
    bool *has_passed = &process->has_passed[(key * UINT64_C(0x9e3779b97f4a7c15) >> 40) % PLACES];
    if (*has_passed)
        return;
    *has_passed = true;
    if (--process->places_left > 0)
        return;
    process->ambush(process);
    yield();
}

void pass_seam(int seam)
{
    struct thread *thread = world.current;
    thread->clock_reads = seam == SEAM_CLOCK ? thread->clock_reads + 1 : 0;
    if (seam != SEAM_CLOCK)
        thread->path = thread->path << 8 | (uint64_t)seam;
    if (thread->process->places_left > 0 && (seam == SEAM_CLOCK || !thread->process->counts_only_clock))
        pass_place(thread);
    if (draw_bits() % PREEMPT_ONE_IN == 0 || thread->process->has_ended)
        yield();
}

void thread_wait(double until_s)
{
    world.current->due_s = until_s;
    yield();
}

void thread_wake(struct thread *thread)
{
    if (thread != nullptr)
        thread->due_s = 0;
}

void thread_sleep(double seconds)
{
    for (const double until_s = world.now_s + seconds; world.now_s < until_s;)
        thread_wait(until_s);
}

static void wait_on(const void *object, double until_s)
{
    world.current->waits_on = object;
    thread_wait(until_s);
    world.current->waits_on = nullptr;
}

static void wake_all_on(const void *object)
{
    for (int i = 0; i < world.threads; i++)
        if (world.thread[i]->waits_on == object)
            thread_wake(world.thread[i]);
}

/* ---- processes and threads ---- */

static void run_thread(void)
{
    struct thread *self = world.current;
    self->run(self->argument);
    self->has_ended = true;
    wake_all_on(self);
    yield();
}

static void *take_stack(void)
{
    if (world.free_stacks > 0)
        return world.free_stack[--world.free_stacks];
    return mmap(nullptr, STACK_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_STACK, -1, 0);
}

static struct thread *start_thread(struct process *process, void *(*run)(void *), void *argument)
{
    struct thread *thread = allocate(sizeof *thread);
    *thread = (struct thread){.process = process, .run = run, .argument = argument, .stack = take_stack()};
    if (world.threads == THREADS_MOST || thread->stack == MAP_FAILED)
        violation("site %d starts too many threads", process->site);
    (void)getcontext(&thread->context);
    thread->context.uc_stack = (stack_t){.ss_sp = thread->stack, .ss_size = STACK_BYTES};
    makecontext(&thread->context, run_thread, 0);
    return world.thread[world.threads++] = thread;
}

struct process *process_start(int site, void *(*run)(void *), void *argument)
{
    struct process *process = allocate(sizeof *process);
    process->site = site;
    (void)start_thread(process, run, argument);
    return process;
}

void process_end(struct process *process)
{
    process->has_ended = true;
}

void process_set_ambush(struct process *process, int places, void (*ambush)(struct process *process))
{
    process->ambush = ambush;
    process->places_left = places;
    process->counts_only_clock = false;
    memset(process->has_passed, 0, sizeof process->has_passed);
}

struct process *this_process(void)
{
    return world.current->process;
}

struct thread *this_thread(void)
{
    return world.current;
}

/* ---- the clock's seams; the hosts' clocks have different origins ---- */

static double clock_origin_s(void)
{
    return 100.0 + 1000.0 * this_process()->site;
}

static double seconds_of(const struct timespec *time)
{
    return (double)time->tv_sec + 1e-9 * (double)time->tv_nsec;
}

SEAM(int, clock_gettime)(clockid_t clock, struct timespec *time)
{
    (void)clock;
    pass_seam(SEAM_CLOCK);
    world.now_s += CLOCK_READ_S;
    const double seconds = clock_origin_s() + world.now_s;
    time->tv_sec = (time_t)seconds;
    time->tv_nsec = (long)(1e9 * (seconds - (double)time->tv_sec));
    return 0;
}

SEAM(int, nanosleep)(const struct timespec *time, struct timespec *left)
{
    (void)left;
    pass_seam(SEAM_SLEEP);
    thread_sleep(seconds_of(time));
    return 0;
}

/* ---- the threads' seams ---- */

SEAM(int, pthread_create)(pthread_t *thread, const pthread_attr_t *attributes, void *(*run)(void *), void *argument)
{
    (void)attributes;
    *thread = (pthread_t)start_thread(this_process(), run, argument);
    pass_seam(SEAM_CREATE);
    return 0;
}

SEAM(int, pthread_join)(pthread_t handle, void **result)
{
    const struct thread *thread = (const struct thread *)handle; /* NOLINT(performance-no-int-to-ptr) */
    (void)result;
    pass_seam(SEAM_JOIN);
    while (!thread->has_ended)
        wait_on(thread, INFINITY);
    return 0;
}

SEAM(int, pthread_detach)(pthread_t handle)
{
    (void)handle;
    return 0;
}

/* A new mutex is all zeros, so its first byte can hold its state. */
enum { MUTEX_FREE, MUTEX_HELD, MUTEX_WANTED };

static void acquire(pthread_mutex_t *mutex)
{
    unsigned char *state = (unsigned char *)mutex;
    while (*state != MUTEX_FREE) {
        *state = MUTEX_WANTED;
        wait_on(mutex, INFINITY);
    }
    *state = MUTEX_HELD;
}

static void release(pthread_mutex_t *mutex)
{
    unsigned char *state = (unsigned char *)mutex;
    if (*state == MUTEX_FREE)
        violation("site %d unlocks a free mutex", this_process()->site);
    if (*state == MUTEX_WANTED)
        wake_all_on(mutex);
    *state = MUTEX_FREE;
}

SEAM(int, pthread_mutex_lock)(pthread_mutex_t *mutex)
{
    pass_seam(SEAM_LOCK);
    acquire(mutex);
    return 0;
}

SEAM(int, pthread_mutex_unlock)(pthread_mutex_t *mutex)
{
    release(mutex);
    pass_seam(SEAM_UNLOCK);
    return 0;
}

SEAM(int, pthread_cond_timedwait)(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *until)
{
    const double until_s = seconds_of(until) - clock_origin_s();
    pass_seam(SEAM_WAIT);
    release(mutex);
    wait_on(condition, until_s);
    acquire(mutex);
    return world.now_s >= until_s ? ETIMEDOUT : 0;
}

SEAM(int, pthread_cond_broadcast)(pthread_cond_t *condition)
{
    pass_seam(SEAM_BROADCAST);
    wake_all_on(condition);
    return 0;
}
