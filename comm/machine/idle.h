/* idle.h - what a thread does between two polls that found nothing: spin, yield or sleep. All waiting loops use this.
 *
 * A yield costs little, and lets a worker on the same core run. A thread that only computes, however, keeps the core
 * for a whole time slice, which lasts milliseconds. We call such a thread a rival. It may be another program, a loader,
 * or a peer in a long computation. Linux does not report who is next, so each thread times its own yields.
 *
 *   without a rival   spin briefly, yield, then sleep
 *   beside a rival    spin for as long as that has recently paid off, then sleep; try yielding again after a while
 *
 * Crowded workers and helper threads do not spin beside a rival, because their own job needs the core.
 * Each thread has its own state, so all functions are thread-safe. None can fail. */
#ifndef CHORALE_COMM_IDLE_H
#define CHORALE_COMM_IDLE_H

#include <stdint.h>

struct idle_limits {
    unsigned spins, yields; /* the idle polls that spin, and those that then yield, if there is no rival */
    bool crowded;           /* other threads of the job need this core */
};

/* Call this after each poll that found nothing. `idle` counts such polls in a row, from 0 or 1. Returns 0 after it has
 * spun or yielded. Otherwise the caller must sleep, and the result counts the sleeps of this wait, from 1. */
unsigned idle_pause(const struct idle_limits *limits, unsigned idle);
/* The length of that sleep where no message can end it: a multiple of `shortest_ns` that grows with `sleeps`. */
uint64_t idle_sleep_ns(unsigned sleeps, uint64_t shortest_ns, uint64_t longest_ns);
/* Declare that the calling thread communicates while another thread of its process computes. */
void idle_become_helper(void);
/* True if the calling thread's latest wait has had to sleep. */
bool idle_has_slept(void);

static inline void idle_spin(void)
{
#if defined(__x86_64__)
    __builtin_ia32_pause();
#endif
}

/* ---- the decision alone, without clock or system calls ---- */

enum idle_move { IDLE_SPIN, IDLE_YIELD, IDLE_SLEEP };

/* One thread's experience. It starts zeroed. Times are in ns. */
struct idler {
    bool helper;
    unsigned suspicion;      /* set by a slow yield, and counted down by quick ones */
    uint64_t ban, ban_until; /* the length and the end of the latest ban on yielding */
    uint64_t ran;            /* the processor time used up to the latest slow yield */
    uint64_t excused;        /* the delay that crowded peers may still cause */
    uint64_t spin;           /* the limit for spinning during a ban */
    uint64_t began;          /* when the current wait began to spin during a ban, or 0 */
    unsigned idle, sleeps;   /* the current wait's latest poll, and its sleeps */
};

/* Choose the move for a poll beyond limits->spins. */
enum idle_move idler_choose(struct idler *idler, const struct idle_limits *limits, unsigned idle, uint64_t now);
/* Record a yield that took `ns`. If this returns true, the yield was slow, and idler_was_delayed() must follow. */
bool idler_yielded(struct idler *idler, const struct idle_limits *limits, uint64_t ns);
/* `ran` is the processor time that the thread has used since it started. */
void idler_was_delayed(struct idler *idler, const struct idle_limits *limits, uint64_t ns, uint64_t ran, uint64_t now);

#endif
