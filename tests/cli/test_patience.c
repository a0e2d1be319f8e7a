/* test_patience.c - slow output, disks and Ctrl-Z must not cause timeouts. One warning names the slow worker. */
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/file.h"
#include "support_program.h"

constexpr double DEADLINE = 3.0;
#define OPTIONS " -n 2 --deadline=3"
#define CNN "train" OPTIONS " --model=cnn --image-size=16 --batch=4 --threads=1 --eval=never"
constexpr double PATIENCE = 250.0; /* seconds after which a wait counts as a hang */
#define HOLD(rank) "touch hold && export LD_PRELOAD=" CHORALE_WORKERS "/hold.so HOLD_RANK=" rank "; "
#define SET                                                                                                            \
    "mkdir set && printf '\\0\\1' | tee set/train.bin >set/test.bin && "                                               \
    "truncate -s 122960 set/train.bin && truncate -s 30740 set/test.bin && "

TestSuite(timeout, .init = program_setup, .fini = program_teardown, .timeout = 300);

static void pause_seconds(double seconds)
{
    clock_sleep_ns((uint64_t)(seconds * 1e9));
}

static void await_text(FILE *stream, const char *wanted)
{
    char text[4096] = "";
    for (uint64_t deadline = deadline_after(PATIENCE); !contains(text, wanted); clock_sleep_ns(2000000)) {
        const ssize_t count = pread(fileno(stream), text, sizeof text - 1, 0);
        text[count > 0 ? count : 0] = '\0';
        cr_assert_not(deadline_passed(deadline), "\"%s\" is not in \"%s\"", wanted, text);
    }
}

/* The script blocks while the file `hold` exists, for longer than the deadline, and must then succeed. `line` is the
 * expected warning, or NULL if stderr is blocked too. */
static void expect_awaited(const char *script, const char *line)
{
    struct program program;
    struct outcome outcome;
    program_start_script(&program, script);
    if (line != nullptr)
        await_text(program.err, line);
    pause_seconds(2 * DEADLINE + (line == nullptr ? PATIENCE / 50 : 0));
    cr_assert_eq(unlink("hold"), 0);
    program_wait(&program, PATIENCE, &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s: %s", script, outcome.err);
    if (line != nullptr)
        expect_one_line(&outcome, script);
    outcome_release(&outcome);
}

Test(timeout, a_checkpoint_may_take_longer_than_the_deadline)
{
    expect_awaited(HOLD("0") "exec \"$CHORALE\" " CNN " --steps=2 --out=run", "rank 0 on ");
    cr_expect(file_exists("run/checkpoint-000000002"));
}

Test(timeout, one_worker_may_take_longer_to_read_its_data)
{
    expect_awaited(SET HOLD("1") "exec \"$CHORALE\" " CNN " --steps=2 --data=set", "has been reading the data");
}

/* Rank 0 of chorale calibrate fits the platform in this phase, and reads no file. */
Test(timeout, a_long_computation_is_not_blamed_on_the_disk)
{
    expect_awaited("touch hold; TEST_DEADLINE=3 exec \"$CHORALE\" run" OPTIONS " -- " CHORALE_WORKERS
                   "/comm_worker_job alone .",
                   "has been computing alone");
}

/* Shell prefix that creates a full pipe, and drains it once `hold` is removed. */
#define FULL                                                                                                           \
    "touch hold; mkfifo pipe; exec 3<>pipe; dd if=/dev/zero of=pipe oflag=nonblock bs=4096 2>/dev/null; "              \
    "(while [ -e hold ]; do sleep 0.01; done; exec cat <pipe >all 3<&-) & "

Test(timeout, output_may_be_read_late)
{
    expect_awaited(FULL "\"$CHORALE\" bench" OPTIONS " --sizes=8 --iters=2 >pipe 3<&- && exec 3<&- && wait && "
                        "tail -n 2 all | grep -q 'Avg bus bandwidth'",
                   "its output has not been read");
    program_teardown();
    program_setup();
    expect_awaited(FULL "\"$CHORALE\" " CNN " --steps=2 >pipe 3<&- && exec 3<&- && wait",
                   "its output has not been read");
}

Test(timeout, errors_may_be_read_late_too)
{
    expect_awaited(FULL "\"$CHORALE\" bench" OPTIONS " --sizes=8 --iters=2 >pipe 2>&1 3<&-", nullptr);
}

Test(timeout, a_closed_output_pipe_ends_the_job_silently)
{
    struct outcome outcome;
    script_run("(\"$CHORALE\" bench" OPTIONS
               " --allreduce=all --sizes=8..64K; echo $? >code) | head -n 1; read code <code; "
               "exit $code",
               &outcome);
    cr_expect_eq(outcome.exit_code, 128 + SIGPIPE);
    cr_expect_str_empty(outcome.err);
    outcome_release(&outcome);
}

static void await_state(const struct process *processes, int count, bool stopped)
{
    struct process now;
    const uint64_t deadline = deadline_after(PATIENCE);
    for (int i = 0; i < count; i++)
        while (!process_find(processes[i].pid, &now) || (now.state == 'T') != stopped) {
            cr_assert_not(deadline_passed(deadline), "process %ld is in state %c", processes[i].pid, now.state);
            clock_sleep_ns(2000000);
        }
}

/* Start in a new process group, as a shell does: the kernel ignores SIGTSTP in orphaned groups. */
#define IN_GROUP                                                                                                       \
    "exec ${PYTHON:-python3} -c 'import os, sys\n"                                                                     \
    "os.setpgid(0, 0)\n"                                                                                               \
    "os.execv(sys.argv[1], sys.argv[1:])' \"$CHORALE\" "

Test(timeout, ctrl_z_stops_a_job_until_it_is_continued)
{
    struct program program;
    struct outcome outcome;
    struct process all[3];
    program_start_script(&program, IN_GROUP CNN " --steps=2000");
    await_text(program.out, " of 2000, loss");
    cr_assert(program_workers(&program, all, 2));
    cr_assert(process_find((long)program.pid, &all[2]));
    cr_assert_eq(kill(program.pid, SIGTSTP), 0);
    await_state(all, 3, true);
    pause_seconds(3 * DEADLINE);
    cr_assert_eq(kill(program.pid, SIGCONT), 0);
    program_wait(&program, PATIENCE, &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect_str_empty(outcome.err);
    outcome_release(&outcome);
}

/* timeout(1) creates its own process group. The inner shell must not fork: while it waits for a stopped child's exec,
 * it never shows as stopped. */
Test(timeout, ctrl_z_stops_descendants_in_other_process_groups)
{
    struct program program;
    struct outcome outcome;
    struct process child = {.pid = 0};
    char line[32] = "";
    program_start_script(&program, IN_GROUP
                         "run -n 1 -- sh -c \"timeout 200 sh -c 'echo \\$\\$; while [ ! -e end ]; do :; done'; :\"");
    await_text(program.out, "\n");
    cr_assert_gt(pread(fileno(program.out), line, sizeof line - 1, 0), 0);
    child.pid = strtol(line, nullptr, 10);
    cr_assert_eq(kill(program.pid, SIGTSTP), 0);
    await_state(&child, 1, true);
    cr_assert_eq(kill(program.pid, SIGCONT), 0);
    await_state(&child, 1, false);
    cr_assert_eq(close(creat("end", 0600)), 0);
    program_wait(&program, PATIENCE, &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
}
