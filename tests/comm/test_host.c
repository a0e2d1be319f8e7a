/* test_host.c - process information from /proc, and CPU sets. */
#include <criterion/criterion.h>
#include <stdcountof.h>

#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "comm/machine/host.h"

TestSuite(host, .timeout = 60);

/* Parentheses and spaces in a process name must not confuse the parser. */
Test(host, reads_state_parent_and_group)
{
    struct host_process process;
    int status = 0;
    const pid_t child = fork();
    cr_assert_geq(child, 0);
    if (child == 0) {
        (void)setpgid(0, 0);
        (void)prctl(PR_SET_NAME, "a) Z 1 (b", 0, 0, 0);
        (void)raise(SIGSTOP);
        _exit(0);
    }
    cr_assert_eq(waitpid(child, &status, WUNTRACED), child);
    cr_assert(host_process(child, &process));
    cr_expect_eq(process.state, 'T');
    cr_expect_eq(process.parent, getpid());
    cr_expect_eq(process.group, child);
    cr_assert_eq(kill(child, SIGKILL), 0);
    cr_assert_eq(waitid(P_PID, (id_t)child, nullptr, WEXITED | WNOWAIT), 0);
    cr_assert(host_process(child, &process));
    cr_expect_eq(process.state, 'Z');
    cr_assert_eq(waitpid(child, &status, 0), child);
    cr_expect_not(host_process(child, &process));
}

/* The child touches 64 MiB, so that its exit takes long enough to observe. */
static bool is_seen_dying(void)
{
    struct host_process process = {.state = 'R'};
    const pid_t child = fork();
    cr_assert_geq(child, 0);
    if (child == 0) {
        constexpr int BYTES = 64 << 20;
        volatile char *memory = malloc(BYTES);
        for (size_t i = 0; memory != nullptr && i < BYTES; i += 4096)
            memory[i] = 1;
        (void)raise(SIGSTOP);
        _exit(0);
    }
    cr_assert_eq(waitpid(child, nullptr, WUNTRACED), child);
    cr_assert(host_process(child, &process));
    cr_expect_not(process.dying);
    cr_assert_eq(kill(child, SIGKILL), 0);
    bool dying = false;
    while (!dying && host_process(child, &process) && process.state != 'Z')
        dying = process.dying;
    cr_assert_eq(waitpid(child, nullptr, 0), child);
    return dying;
}

Test(host, a_process_that_is_killed_is_dying_before_it_is_dead)
{
    bool seen = false;
    for (int turn = 0; turn < 100 && !seen; turn++)
        seen = is_seen_dying();
    cr_expect(seen);
}

Test(host, counts_and_formats_cpu_sets)
{
    struct host_cpus cpus = {{0}};
    struct text text = {};
    static const unsigned some[] = {0, 1, 2, 63, 64, 200, HOST_CPUS - 1};
    for (size_t i = 0; i < countof(some); i++)
        host_cpus_add(&cpus, some[i]);
    host_cpus_describe(&cpus, &text);
    cr_expect_str_eq(text_string(&text), "0-2,63-64,200,1023");
    cr_expect_eq(host_cpus_count(&cpus), 7);
    cr_expect(host_cpus_has(&cpus, 64));
    cr_expect_not(host_cpus_has(&cpus, 65));
    cr_expect_not(host_cpus_has(&cpus, HOST_CPUS));
    text_release(&text);
}
