/* test_idle.c - the decision to spin, yield or sleep, on a scripted clock; and a real wait beside a rival. */
#include "comm/machine/idle.h"

#include <criterion/criterion.h>
#include <sched.h>

#include "base/clock.h"
#include "comm/transport/transport.h"

constexpr uint64_t US = 1000;
constexpr uint64_t MS = 1000000;
#define SLICE (4 * MS)
#define POLL US

static const struct idle_limits alone = {.yields = 1000}, crowded = {.yields = 300, .crowded = true};

/* A thread on a core where each yield takes `yield_ns`. */
struct core {
    struct idler idler;
    const struct idle_limits *limits;
    uint64_t yield_ns, now, ran;
    unsigned moves[3]; /* indexed by enum idle_move */
};

static void work(struct core *core, uint64_t ns)
{
    core->now += ns;
    core->ran += ns;
}

/* Wait for a message that arrives after `ns`. A peer `on_this_core` sends it only once this thread stops spinning. */
static void await(struct core *core, uint64_t ns, bool on_this_core)
{
    uint64_t due = core->now + ns;
    for (unsigned idle = 1; core->now < due; idle++) {
        const enum idle_move move = idler_choose(&core->idler, core->limits, idle, core->now);
        core->moves[move]++;
        work(core, POLL);
        due += move == IDLE_SPIN && on_this_core ? POLL : 0;
        if (move == IDLE_SLEEP)
            core->now = core->now > due ? core->now : due;
        if (move != IDLE_YIELD)
            continue;
        core->now += core->yield_ns;
        if (idler_yielded(&core->idler, core->limits, core->yield_ns))
            idler_was_delayed(&core->idler, core->limits, core->yield_ns, core->ran, core->now);
    }
}

/* Alternate between work and short waits for `ns`, and count only these moves. */
static void exchange(struct core *core, uint64_t ns, uint64_t work_ns, bool on_this_core)
{
    core->moves[IDLE_SPIN] = core->moves[IDLE_YIELD] = core->moves[IDLE_SLEEP] = 0;
    for (const uint64_t end = core->now + ns; core->now < end;) {
        work(core, work_ns);
        await(core, 20 * US, on_this_core);
    }
}

Test(idle, without_a_rival_a_wait_yields_and_then_sleeps)
{
    struct core core = {.limits = &alone, .now = 1};
    exchange(&core, 100 * MS, 10 * US, false);
    cr_expect(core.moves[IDLE_YIELD] > 0 && core.moves[IDLE_SPIN] == 0 && core.moves[IDLE_SLEEP] == 0);
    core.moves[IDLE_YIELD] = 0;
    await(&core, 100 * MS, false);
    cr_expect_eq(core.moves[IDLE_YIELD], alone.yields - 1); /* The polls count from 1. */
    cr_expect_eq(core.moves[IDLE_SLEEP], 1);
}

Test(idle, a_rival_gets_under_a_hundredth_of_the_time_from_yields)
{
    for (uint64_t slice = 750 * US; slice <= 2 * SLICE; slice *= 2) {
        struct core core = {.limits = &alone, .yield_ns = slice, .now = 1};
        exchange(&core, 10000 * MS, 100 * US, false);
        cr_expect_lt(core.moves[IDLE_YIELD] * slice, 100 * MS);
        cr_expect_eq(core.moves[IDLE_SLEEP], 0); /* A sleep would give the core away too. */
    }
}

Test(idle, yielding_resumes_after_the_rival_has_left)
{
    struct core core = {.limits = &alone, .yield_ns = SLICE, .now = 1};
    exchange(&core, 5000 * MS, 100 * US, false);
    core.yield_ns = 0;
    exchange(&core, 1100 * MS, 100 * US, false);
    exchange(&core, 100 * MS, 100 * US, false);
    cr_expect(core.moves[IDLE_YIELD] > 0 && core.moves[IDLE_SPIN] == 0);
}

Test(idle, rare_slow_yields_change_nothing)
{
    struct core core = {.limits = &alone, .now = 1};
    for (int accident = 0; accident < 20; accident++) {
        core.yield_ns = 1000 * MS;
        await(&core, US, false);
        core.yield_ns = 0;
        exchange(&core, MS, 10 * US, false);
        cr_assert_eq(core.moves[IDLE_SPIN] + core.moves[IDLE_SLEEP], 0);
    }
}

/* This happens to unbound workers, and to jobs that do not know how few cores they have. */
Test(idle, spinning_stops_if_it_holds_up_the_peer)
{
    struct core core = {.limits = &alone, .yield_ns = SLICE, .now = 1};
    exchange(&core, 1000 * MS, 100 * US, true);
    cr_expect_gt(core.moves[IDLE_SLEEP], 0);
    cr_expect_lt(core.moves[IDLE_SPIN] * POLL, 50 * MS);
    exchange(&core, 2000 * MS, 100 * US, false); /* The peer has moved to another core. */
    exchange(&core, 100 * MS, 100 * US, false);
    cr_expect_eq(core.moves[IDLE_SLEEP], 0);
}

Test(idle, crowded_workers_and_helpers_sleep_beside_a_rival)
{
    struct core cores[] = {{.limits = &crowded}, {.limits = &alone, .idler.helper = true}};
    for (struct core *core = cores; core < cores + 2; core++) {
        core->yield_ns = SLICE;
        core->ran = 1000 * MS; /* Earlier work excuses only a few slices. */
        exchange(core, 10000 * MS, 100 * US, false);
        cr_expect_eq(core->moves[IDLE_SPIN], 0);
        cr_expect_lt(core->moves[IDLE_YIELD] * SLICE, 100 * MS);
    }
}

Test(idle, crowded_peers_that_work_as_long_as_we_do_are_no_rivals)
{
    for (uint64_t peers = 1; peers <= 7; peers++) {
        for (uint64_t work_ns = 10 * US; work_ns <= SLICE; work_ns *= 3) {
            struct core core = {.limits = &crowded, .yield_ns = peers * work_ns, .now = 1};
            exchange(&core, 200 * MS, work_ns, true);
            cr_expect_eq(core.moves[IDLE_SPIN] + core.moves[IDLE_SLEEP], 0);
        }
    }
}

static thread_local unsigned yields;

/* This replaces the C library's function: every yield loses a time slice. */
int sched_yield(void)
{
    yields++;
    clock_sleep_ns(SLICE);
    return 0;
}

/* The bound grows with the elapsed time, so it holds under any load. */
Test(idle, a_transport_stops_yielding_to_a_rival)
{
    struct transport *transport = nullptr;
    cr_assert_eq(solo_open(&transport), STATUS_OK);
    const uint64_t begin = clock_ns();
    for (int wait = 0; wait < 50; wait++)
        transport->ops->wait(transport, US, 1);
    cr_expect_geq(yields, 2);
    cr_expect_leq(yields, 2 + (clock_ns() - begin) / (100 * MS));
    transport->ops->close(transport);
}
