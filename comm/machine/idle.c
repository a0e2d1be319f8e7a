/* idle.c - see idle.h. */
#include "comm/machine/idle.h"

#include <sched.h>
#include <time.h>

#include "base/clock.h"

constexpr uint64_t US = 1000;
constexpr uint64_t MS = 1000000;

/* Linux's shortest time slice is 0.7 ms. One slow yield may be an accident, but two within SUSPICION yields show a
 * rival. */
#define SLOW_YIELD (600 * US)
constexpr int SUSPICION = 16;

/* Among crowded workers a yield passes through several peers, and each works about as long as this thread does. The
 * thread's own processor time therefore excuses PEERS times as much delay. It saves up at most EXCUSED_MOST. */
#define SLOW_YIELD_CROWDED (2 * MS)
constexpr int PEERS = 8;
#define EXCUSED_MOST (32 * MS)

/* Each ban is twice as long as the one before, because each new try costs a time slice. */
#define FIRST_BAN (128 * MS)
#define LONGEST_BAN (1024 * MS)

#define LONGEST_SPIN (1024 * US)
#define SHORTEST_SPIN (4 * US)

static thread_local struct idler mine;

static uint64_t clamp(uint64_t value, uint64_t least, uint64_t most)
{
    return value < least ? least : value > most ? most : value;
}

/* Spinning in vain suggests that the awaited worker is not running. It may even need this very core. */
static void begin_wait(struct idler *idler)
{
    if (idler->began != 0)
        idler->spin = clamp(idler->sleeps > 0 ? idler->spin / 2 : idler->spin * 2, SHORTEST_SPIN, LONGEST_SPIN);
    idler->began = 0;
    idler->sleeps = 0;
}

static bool needs_no_sleep(struct idler *idler, const struct idle_limits *limits, unsigned idle, uint64_t now)
{
    if (now >= idler->ban_until)
        return idle - limits->spins < limits->yields;
    if (limits->crowded || idler->helper)
        return false;
    if (idler->began == 0)
        idler->began = now;
    return now - idler->began < idler->spin;
}

enum idle_move idler_choose(struct idler *idler, const struct idle_limits *limits, unsigned idle, uint64_t now)
{
    if (idle <= idler->idle)
        begin_wait(idler);
    idler->idle = idle;
    if (idler->sleeps == 0 && needs_no_sleep(idler, limits, idle, now))
        return now < idler->ban_until ? IDLE_SPIN : IDLE_YIELD;
    idler->sleeps++;
    return IDLE_SLEEP;
}

bool idler_yielded(struct idler *idler, const struct idle_limits *limits, uint64_t ns)
{
    if (ns >= (limits->crowded ? SLOW_YIELD_CROWDED : SLOW_YIELD))
        return true;
    if (idler->suspicion > 0 && --idler->suspicion == 0)
        idler->ban = 0;
    return false;
}

void idler_was_delayed(struct idler *idler, const struct idle_limits *limits, uint64_t ns, uint64_t ran, uint64_t now)
{
    const uint64_t excused = clamp(idler->excused + (ran - idler->ran) * PEERS, 0, EXCUSED_MOST);
    const bool by_peers = limits->crowded && idler->ban == 0 && ns <= excused;
    idler->excused = ns <= excused ? excused - ns : 0;
    idler->ran = ran;
    if (idler->suspicion > 0 && !by_peers) {
        idler->ban = clamp(2 * idler->ban, FIRST_BAN, LONGEST_BAN);
        idler->ban_until = now + idler->ban;
        idler->spin = LONGEST_SPIN;
    }
    idler->suspicion = SUSPICION;
}

static void yield(const struct idle_limits *limits, uint64_t before)
{
    struct timespec ran = {};
    (void)sched_yield();
    const uint64_t now = clock_ns();
    if (!idler_yielded(&mine, limits, now - before))
        return;
    (void)clock_gettime(CLOCK_THREAD_CPUTIME_ID, &ran);
    idler_was_delayed(&mine, limits, now - before, (uint64_t)ran.tv_sec * 1000 * MS + (uint64_t)ran.tv_nsec, now);
}

unsigned idle_pause(const struct idle_limits *limits, unsigned idle)
{
    if (idle < limits->spins) {
        if (mine.sleeps > 0)
            begin_wait(&mine);
        idle_spin();
        return 0;
    }
    const uint64_t now = clock_ns();
    const enum idle_move move = idler_choose(&mine, limits, idle, now);
    if (move == IDLE_SPIN)
        idle_spin();
    if (move == IDLE_YIELD)
        yield(limits, now);
    return mine.sleeps;
}

/* Linear backoff: a short wait adds little latency, and a long one uses little CPU time. */
uint64_t idle_sleep_ns(unsigned sleeps, uint64_t shortest_ns, uint64_t longest_ns)
{
    const uint64_t ns = shortest_ns * (1 + sleeps / 16);
    return ns < longest_ns ? ns : longest_ns;
}

void idle_become_helper(void)
{
    mine.helper = true;
}

bool idle_has_slept(void)
{
    return mine.sleeps > 0;
}
