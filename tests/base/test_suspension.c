/* test_suspension.c - the clock of a process that is stopped, and of one that only sleeps or computes. */
#include <criterion/criterion.h>
#include <signal.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/suspension.h"

constexpr uint64_t PAUSE_NS = 600000000;
constexpr uint64_t SLACK_NS = 2000000;

struct reading {
    uint64_t own_ns, system_ns, suspended_ns, waited_ns;
};

/* Run `action` in a watched child, and continue the child PAUSE_NS after each stop. */
static struct reading time_in_child(void (*action)(void))
{
    struct reading reading;
    int ends[2], status;
    cr_assert_eq(pipe(ends), 0);
    const pid_t child = fork();
    if (child == 0) {
        if (suspension_watch() != STATUS_OK)
            _exit(1);
        const uint64_t system_ns = clock_system_ns(), own_ns = clock_ns();
        action();
        reading.own_ns = clock_ns() - own_ns;
        reading.suspended_ns = suspension_total_ns();
        reading.waited_ns = suspension_watch_wait_ns();
        reading.system_ns = clock_system_ns() - system_ns;
        _exit(write(ends[1], &reading, sizeof reading) != sizeof reading);
    }
    while (waitpid(child, &status, WUNTRACED) == child && WIFSTOPPED(status)) {
        clock_sleep_ns(PAUSE_NS);
        cr_assert_eq(kill(child, SIGCONT), 0);
    }
    cr_assert_eq(status, 0);
    cr_assert_eq(read(ends[0], &reading, sizeof reading), (ssize_t)sizeof reading);
    return reading;
}

static void stop_twice(void)
{
    (void)raise(SIGSTOP);
    (void)clock_ns();
    (void)raise(SIGSTOP);
}

static void sleep_and_compute(void)
{
    clock_sleep_ns(PAUSE_NS);
    for (const uint64_t end_ns = clock_system_ns() + PAUSE_NS; clock_system_ns() < end_ns;)
        continue;
}

Test(suspension, is_left_out_of_the_clock)
{
    const struct reading reading = time_in_child(stop_twice);
    /* The time for which the thread has waited for a core is never a suspension, even if it came before the stop. */
    cr_expect_geq(reading.suspended_ns + reading.waited_ns, 2 * (PAUSE_NS - SLACK_NS));
    cr_expect_leq(reading.own_ns + reading.suspended_ns, reading.system_ns);
}

Test(suspension, is_not_seen_in_a_long_sleep_or_computation)
{
    const struct reading reading = time_in_child(sleep_and_compute);
    cr_expect_lt(reading.suspended_ns, PAUSE_NS / 2);
    cr_expect_gt(reading.own_ns, 3 * PAUSE_NS / 2);
}
