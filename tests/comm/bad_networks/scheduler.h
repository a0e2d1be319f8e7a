/* scheduler.h - virtual time, and the threads of all simulated processes, of which one runs at a time.
 *
 * The product is linked with --wrap for every function that a SEAM() of this folder names. So its code stays as it is, and
 * blocks as usual. Each such call is a point at which another thread can run, or a fault can strike. Time stands still while
 * any thread can run. All choices come from one seeded sequence. A seed has a real process to itself, so nothing is freed. */
#ifndef CHORALE_TESTS_BAD_NETWORKS_SCHEDULER_H
#define CHORALE_TESTS_BAD_NETWORKS_SCHEDULER_H

#include <stddef.h>
#include <stdint.h>

/* Begin the definition of a function's replacement, in which REAL(name) is the original. */
#define SEAM(type, name)                                                                                               \
    typeof(name) __wrap_##name, __real_##name;                                                                         \
    type __wrap_##name
#define REAL(name) __real_##name

enum { SITES_MOST = 7, FILES_MOST = 256, PLACES = 1 << 14 };

struct thread;

struct process {
    int site;
    bool has_ended;
    double paused_until_s;
    struct file *file[FILES_MOST]; /* by descriptor */
    struct life *life;             /* see properties.h */

    /* An ambush strikes at the n-th different place in the code, so rare places are hit as often as busy loops. */
    void (*ambush)(struct process *process);
    int places_left;
    bool counts_only_clock; /* process_set_ambush() clears this */
    bool has_passed[PLACES];
};

/* ---- randomness ---- */

void seed_draws(uint64_t seed);
uint64_t draw_bits(void);
int draw_below(int count);
bool draw_chance(double probability);
double draw_between(double low, double high); /* evenly on a logarithmic scale */

/* ---- time and history ---- */

double now_s(void);
/* Call `run` outside all threads after this time. */
void after(double seconds, void (*run)(void *argument), void *argument);
/* Add a line to the history. */
void note(const char *format, ...) __attribute__((format(printf, 1, 2)));
void print_history(void); /* from now on */
/* End the seed as a failure. */
[[noreturn]] void violation(const char *format, ...) __attribute__((format(printf, 1, 2)));
void *allocate(size_t bytes); /* zeroed */

/* ---- processes and threads ---- */

struct process *process_start(int site, void *(*run)(void *), void *argument);
void process_end(struct process *process); /* Its threads run no further than to their next call of a seam. */
void process_set_ambush(struct process *process, int places, void (*ambush)(struct process *process));
struct process *this_process(void);
struct thread *this_thread(void);

/* Every seam calls this first, with a number of its own. */
void pass_seam(int seam);
/* Sleep until thread_wake() or this time, which can be INFINITY. The caller must check its condition again. */
void thread_wait(double until_s);
void thread_wake(struct thread *thread); /* accepts NULL */
void thread_sleep(double seconds);

/* Run the threads and the events, of which one must end the real process. */
[[noreturn]] void scheduler_run(void);

#endif
