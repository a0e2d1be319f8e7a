/* test_death.c - kills workers and the launcher of the real program at random moments. The job must end within two
 * seconds, with one line that names the cause.
 *
 * Load can delay a single trial. Every trial must therefore meet LIMIT, which is below the 30 s deadline. Only the
 * fastest must meet PROMISED.
 */
#include <math.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/file.h"
#include "base/rng.h"
#include "support_program.h"
#include "tests/base/shared_memory.h"

constexpr double LIMIT = 20.0;
constexpr double PROMISED = 2.0;
constexpr double PATIENCE = 250.0; /* seconds after which a wait counts as a hang */
#define CNN "--model=cnn --image-size=28 --batch=8 --threads=1 --steps=1000000 --out=run"
#define BENCH "bench --sizes=8..16M --iters=3000 -w 0"

constexpr int WORKERS_MOST = 8;

TestSuite(death, .init = program_setup, .fini = program_teardown, .timeout = 300);

struct job_under_test {
    struct program program;
    struct process all[WORKERS_MOST + 1]; /* the workers by rank, then the launcher */
    int workers;
};

static void job_start(struct job_under_test *job, const char *words, int workers)
{
    job->workers = workers;
    program_start(&job->program, words);
    cr_assert(program_workers(&job->program, job->all, workers), "%s: the workers did not start", words);
    cr_assert(process_find((long)job->program.pid, &job->all[workers]));
}

/* Wait until `stream`, or else the file at `path`, has a complete line that is not a comment. */
static void await_line(FILE *stream, const char *path)
{
    static char text[1 << 16];
    bool found = false;
    for (uint64_t deadline = deadline_after(PATIENCE); !found && !deadline_passed(deadline); clock_sleep_ns(2000000)) {
        ssize_t count = 0;
        FILE *file = stream != nullptr ? stream : fopen(path, "re");
        if (file == nullptr)
            continue;
        count = pread(fileno(file), text, sizeof text - 1, 0);
        if (file != stream)
            (void)fclose(file);
        text[count > 0 ? count : 0] = '\0';
        for (const char *line = text; line != nullptr && *line != '\0' && !found; line = strchr(line, '\n')) {
            line += *line == '\n';
            found = *line != '#' && *line != '\0' && strchr(line, '\n') != nullptr;
        }
    }
    cr_assert(found, "the job wrote no output");
}

static void sleep_at_random(uint64_t key, uint64_t round, double most)
{
    clock_sleep_ns((uint64_t)(rng_uniform(key, round) * most * 1e9));
}

static double quickest = INFINITY; /* per test, because each test runs in its own process */

/* Expect that all processes exit and leave no files in /dev/shm. */
static void expect_gone(struct job_under_test *job, const char *what, struct outcome *outcome)
{
    double gone = processes_gone_after(job->all, job->workers + 1, LIMIT);
    printf("%s: gone after %.3f s\n", what, gone);
    (void)fflush(stdout);
    program_wait(&job->program, PATIENCE, outcome);
    cr_expect_lt(gone, LIMIT, "%s: not gone after %.3f s", what, gone);
    quickest = fmin(quickest, gone);
    cr_expect_not(outcome->timed_out, "%s", what);
    cr_expect_eq(outcome->left, 0, "%s: %d processes are left", what, outcome->left);
    for (int i = 0; i < job->workers; i++)
        cr_expect_not(shared_memory_left(job->all[i].pid), "%s: rank %d left shared memory", what, i);
}

static void expect_named(const struct outcome *outcome, const char *what, int rank, const char *how)
{
    char host[256] = "", named[512];
    cr_assert_eq(gethostname(host, sizeof host - 1), 0);
    (void)snprintf(named, sizeof named, "chorale: rank %d on %s: %s", rank, host, how);
    cr_expect_eq(strncmp(outcome->err, named, strlen(named)), 0, "%s: \"%s\" does not begin with \"%s\"", what,
                 outcome->err, named);
    expect_one_line(outcome, what);
}

static void kill_worker(struct job_under_test *job, const char *words, int victim)
{
    char what[256];
    struct outcome outcome;
    (void)snprintf(what, sizeof what, "%.200s: rank %d killed", words, victim);
    cr_assert_eq(kill((pid_t)job->all[victim].pid, SIGKILL), 0);
    expect_gone(job, what, &outcome);
    cr_expect_eq(outcome.exit_code, 1, "%s: exit code %d", what, outcome.exit_code);
    expect_named(&outcome, what, victim, "killed by signal 9 (SIGKILL): ");
    outcome_release(&outcome);
}

/* ---- one worker is killed ---- */

Test(death, a_killed_worker_ends_a_bench_at_any_moment)
{
    static const char *const jobs[] = {
        BENCH " -n 4 --allreduce=ring --provider=shm",
        BENCH " -n 3 --allreduce=recursive-halving-doubling --transport=tcp",
        BENCH " -n 5 --allreduce=gossip:graph=ring --transport=shm",
        BENCH " -n 4 --allreduce=naive --transport=tcp --json",
        BENCH " -n 2 --allreduce=double-buffered",
    };
    static const int workers[] = {4, 3, 5, 4, 2};
    need_shared_memory(5);
    uint64_t key = rng_key(test_seed(), "death", 1, 0);
    for (uint64_t round = 0; round < 10; round++) {
        struct job_under_test job;
        int victim = (int)rng_below(key, 2 * round, (uint64_t)workers[round % 5]);
        job_start(&job, jobs[round % 5], workers[round % 5]);
        sleep_at_random(key, 2 * round + 1, 1.2);
        kill_worker(&job, jobs[round % 5], victim);
    }
    cr_expect_lt(quickest, PROMISED);
}

static void kill_in_training(const char *words, int workers, uint64_t key, bool begun)
{
    struct job_under_test job;
    job_start(&job, words, workers);
    if (begun)
        await_line(nullptr, "run/metrics.jsonl");
    sleep_at_random(key, 0, begun ? 0.3 : 1.5);
    kill_worker(&job, words, (int)rng_below(key, 1, (uint64_t)workers));
}

Test(death, a_killed_worker_ends_training_at_any_moment)
{
    static const char *const jobs[] = {
        "train " CNN " -n 3 --allreduce=ring",
        "train " CNN " -n 2 --allreduce=double-buffered --transport=tcp",
        "train " CNN " -n 3 --allreduce=gossip:graph=ring",
    };
    static const int workers[] = {3, 2, 3};
    uint64_t seed = test_seed();
    for (uint64_t round = 0; round < 6; round++) {
        kill_in_training(jobs[round % 3], workers[round % 3], rng_key(seed, "death", 2, round), round >= 3);
        program_teardown();
        program_setup();
    }
    cr_expect_lt(quickest, PROMISED);
}

Test(death, a_killed_worker_ends_a_long_computation)
{
    kill_in_training("train --model=resnet18 --image-size=32 --batch=4 --threads=1 --steps=1000000 --out=run -n 2", 2,
                     rng_key(test_seed(), "death", 3, 0), true);
}

/* ---- one worker stops or exits early ---- */

/* On a loaded machine a short deadline may expire too early and name the wrong rank. Retry with a longer one. */
constexpr int DEADLINE_MOST = 60;
#define NEXT_DEADLINE(deadline) ((deadline)*4)

static void stop_rank_1(const char *words, const char *begun, struct outcome *outcome)
{
    struct job_under_test job;
    job_start(&job, words, 3);
    await_line(begun == nullptr ? job.program.out : nullptr, begun);
    cr_assert_eq(kill((pid_t)job.all[1].pid, SIGSTOP), 0);
    program_wait(&job.program, PATIENCE, outcome);
    cr_expect_not(outcome->timed_out, "%s", words);
    cr_expect_eq(outcome->exit_code, 1, "%s", words);
    cr_expect_lt(processes_gone_after(job.all, 4, LIMIT), LIMIT, "%s", words);
    expect_one_line(outcome, words);
    for (int rank = 0; rank < 3; rank++)
        cr_expect_not(shared_memory_left(job.all[rank].pid), "rank %d", rank);
}

/* The job counts as started once the file `begun` has a line. NULL selects stdout. */
static void expect_stopped_named(const char *words, const char *begun)
{
    bool named = false;
    for (int deadline = 2; !named && deadline < DEADLINE_MOST; deadline = NEXT_DEADLINE(deadline)) {
        struct outcome outcome;
        char all[512], seconds[16];
        (void)snprintf(all, sizeof all, "%s --deadline=%d", words, deadline);
        (void)snprintf(seconds, sizeof seconds, "%d s", deadline);
        stop_rank_1(all, begun, &outcome);
        named = contains(outcome.err, seconds) && (contains(outcome.err, "rank 1") || contains(outcome.err, " to 1 ") ||
                                                   contains(outcome.err, " from 1 "));
        cr_expect(named || NEXT_DEADLINE(deadline) < DEADLINE_MOST, "%s: \"%s\" does not name rank 1", all,
                  outcome.err);
        outcome_release(&outcome);
        program_teardown();
        program_setup();
    }
}

Test(death, a_stopped_worker_is_named_at_the_deadline)
{
    expect_stopped_named(BENCH " -n 3 --allreduce=ring", nullptr);
    expect_stopped_named("train " CNN " -n 3 --allreduce=ring", "run/metrics.jsonl");
}

Test(death, a_worker_that_ends_early_with_0_is_a_failure)
{
    struct outcome outcome;
    script_run("exec \"$CHORALE\" run -n 3 -- sh -c 'test $RANK = 1 && exit 0; exec \"$CHORALE\" " BENCH "'", &outcome);
    cr_expect_eq(outcome.exit_code, 1);
    expect_named(&outcome, "a worker that exits with 0", 1, "ended (exit 0) without joining");
    outcome_release(&outcome);
}

/* Read the timeout report that the error message names. */
static char *answers_of(const struct outcome *outcome)
{
    char *path = strstr(outcome->err, "pending operations: "), *text = nullptr;
    size_t length = 0;
    cr_assert_not_null(path, "%s", outcome->err);
    path += strlen("pending operations: ");
    path[strcspn(path, " \n")] = '\0'; /* cut off " on HOST" */
    cr_assert_eq(file_read(path, 1 << 20, &text, &length), STATUS_OK, "%s", status_message());
    return text;
}

/* Rank 1 computes 1000 times slower, so that the other workers time out. */
#define LONG "--model=cnn --image-size=28 --batch=64 --threads=1 --steps=1000000 --out=run"
#define STRAGGLER "*(rank 1 on *alive but not communicating*"

Test(death, names_a_straggler_and_reports_pending_operations)
{
    struct outcome outcome;
    script_run_until("exec \"$CHORALE\" train " LONG
                     " -n 3 --allreduce=ring --deadline=$DEADLINE --inject=straggler=1:1000",
                     STRAGGLER, &outcome);
    cr_expect_eq(outcome.exit_code, 1);
    expect_one_line(&outcome, "a straggler");
    char *answers = answers_of(&outcome);
    cr_expect(contains(answers, "rank 0 on ") && contains(answers, "rank 2 on "), "%s", answers);
    cr_expect(contains(answers, "is alive but not communicating"), "%s", answers);
    cr_expect(contains(answers, "ring of ") && contains(answers, "lane 0: ") && contains(answers, "next is number "),
              "%s", answers);
    free(answers);
    outcome_release(&outcome);
}

/* Rank 0 must write the full report even when it times out itself. */
Test(death, names_a_straggler_when_rank_0_runs_the_server)
{
    struct outcome outcome;
    script_run_until(FREE_PORT
                     "; export WORLD_SIZE=3 MASTER_ADDR=127.0.0.1 MASTER_PORT=$PORT; for RANK in 0 1 2; do export "
                     "RANK; \"$CHORALE\" train " LONG " --allreduce=ring --deadline=$DEADLINE "
                     "--inject=straggler=1:1000 >out$RANK 2>err$RANK & done; wait; cat err* >&2",
                     STRAGGLER, &outcome);
    expect_one_line(&outcome, "a straggler");
    char *answers = answers_of(&outcome);
    cr_expect(contains(answers, "rank 0 on ") && contains(answers, "rank 2 on "), "%s", answers);
    free(answers);
    outcome_release(&outcome);
}

/* A worker that dies between connect() and HELLO must be reported as a death, not as a rejected connection. */
static void end_before_handshake(const char *rank_0, const char *rank_1, int victim, const char *how)
{
    char script[1024];
    struct outcome outcome;
    (void)snprintf(script, sizeof script,
                   "exec \"$CHORALE\" run -n 3 -- bash -c 'connect() { exec 3<>/dev/tcp/${CHORALE_CONTROL/:/\\/}; : "
                   ">connected; }; case $RANK in 0) %s;; 1) %s;; esac; until [ -e connected ]; do sleep 0.01; done; "
                   "exec \"$CHORALE\" " BENCH "'",
                   rank_0, rank_1);
    script_run(script, &outcome);
    cr_expect_eq(outcome.exit_code, 1);
    expect_named(&outcome, script, victim, how);
    outcome_release(&outcome);
}

Test(death, names_a_worker_that_exits_before_the_handshake)
{
    end_before_handshake("connect; sleep 100", "until [ -e connected ]; do sleep 0.01; done; exit 0", 1,
                         "ended (exit 0) without joining");
}

Test(death, names_a_worker_killed_before_the_handshake)
{
    end_before_handshake("connect; kill -9 $$", "sleep 100", 0, "killed by signal 9");
}

Test(death, names_a_worker_stopped_before_the_handshake)
{
    struct outcome outcome;
    script_run_until("exec \"$CHORALE\" run -n 2 --deadline=$DEADLINE -- bash -c 'if [ $RANK = 0 ]; then exec "
                     "3<>/dev/tcp/${CHORALE_CONTROL/:/\\/}; kill -STOP $$; fi; exec \"$CHORALE\" bench "
                     "--deadline=$DEADLINE'",
                     "*rank 0 on *is stopped*", &outcome);
    cr_expect_eq(outcome.exit_code, 1);
    expect_one_line(&outcome, "stopped before the handshake");
    outcome_release(&outcome);
}

Test(death, detects_mismatched_collectives)
{
    struct outcome outcome;
    script_run("exec \"$CHORALE\" run -n 2 -- sh -c 'exec \"$CHORALE\" bench --allreduce=ring -b $((RANK+1))K -e 2K "
               "-f 1024 --iters=2'",
               &outcome);
    cr_expect_eq(outcome.exit_code, 1);
    expect_one_line(&outcome, "other sizes");
    cr_expect(contains(outcome.err, "of 256 elements") && contains(outcome.err, "of 512 elements"), "%s", outcome.err);
    outcome_release(&outcome);
}

/* ---- the launcher ---- */

static void signal_launcher(const char *words, int workers, bool begun, int number, int exit_code, uint64_t key)
{
    struct job_under_test job;
    struct outcome outcome;
    job_start(&job, words, workers);
    if (begun)
        await_line(job.program.out, nullptr);
    sleep_at_random(key, 0, 1);
    cr_assert_eq(kill(job.program.pid, number), 0);
    expect_gone(&job, words, &outcome);
    cr_expect_eq(outcome.exit_code, exit_code, "%s: exit code %d", words, outcome.exit_code);
    if (number != SIGKILL)
        cr_expect(contains(outcome.err, number == SIGINT ? "SIGINT" : "SIGTERM"), "%s", outcome.err);
    if (begun || number != SIGKILL)
        expect_one_line(&outcome, words);
    outcome_release(&outcome);
}

Test(death, ctrl_c_ends_the_job_with_130)
{
    uint64_t seed = test_seed();
    signal_launcher(BENCH " -n 4 --allreduce=ring", 4, false, SIGINT, 130, rng_key(seed, "death", 4, 0));
    signal_launcher(BENCH " -n 3 --allreduce=ring --transport=tcp", 3, true, SIGINT, 130, rng_key(seed, "death", 4, 1));
    signal_launcher("train " CNN " -n 2 --allreduce=ring", 2, false, SIGINT, 130, rng_key(seed, "death", 4, 2));
    signal_launcher(BENCH " -n 2 --allreduce=ring", 2, true, SIGTERM, 143, rng_key(seed, "death", 4, 3));
}

/* bash only leaves a loop on Ctrl-C if the command dies of SIGINT; exit code 130 is not enough. */
Test(death, ctrl_c_ends_the_loop_of_a_script)
{
    struct outcome outcome;
    script_run("exec setsid --wait bash -c 'export GROUP=$$; for i in 1 2; do \"$CHORALE\" run -n 2 -- sh -c "
               "\"echo \\$RANK; kill -INT -\\$GROUP; sleep 60\"; done; echo next'",
               &outcome);
    cr_expect_eq(outcome.exit_code, 130, "%d: %s", outcome.exit_code, outcome.err);
    cr_expect(!contains(outcome.out, "next") && strlen(outcome.out) <= strlen("0\n1\n"), "%s", outcome.out);
    outcome_release(&outcome);
}

Test(death, workers_exit_with_one_message_when_the_launcher_is_killed)
{
    need_shared_memory(4);
    uint64_t seed = test_seed();
    signal_launcher(BENCH " -n 4 --allreduce=ring --provider=shm", 4, true, SIGKILL, 137, rng_key(seed, "death", 5, 0));
    signal_launcher(BENCH " -n 3 --allreduce=ring --transport=tcp", 3, true, SIGKILL, 137,
                    rng_key(seed, "death", 5, 1));
    signal_launcher(BENCH " -n 3 --allreduce=ring", 3, false, SIGKILL, 137, rng_key(seed, "death", 5, 2));
    signal_launcher("train " CNN " -n 3 --allreduce=double-buffered", 3, true, SIGKILL, 137,
                    rng_key(seed, "death", 5, 3));
}

/* Run as pid 1, which receives only the signals that it handles. */
static void end_container(int number)
{
    struct program program;
    struct outcome outcome;
    char path[64], text[32] = "";
    program_start_script(&program, "exec unshare --pid --fork --kill-child \"$CHORALE\" train " CNN);
    await_line(nullptr, "run/metrics.jsonl");
    snprintf(path, sizeof path, "/proc/%ld/task/%ld/children", (long)program.pid, (long)program.pid);
    FILE *file = fopen(path, "re");
    cr_assert(file != nullptr && fgets(text, sizeof text, file) != nullptr);
    (void)fclose(file);
    cr_assert_eq(kill((pid_t)strtol(text, nullptr, 10), number), 0);
    program_wait(&program, LIMIT, &outcome);
    cr_expect_eq(outcome.exit_code, 128 + number, "signal %d: %d: %s", number, outcome.exit_code, outcome.err);
    outcome_release(&outcome);
    script_run("rm -r run", &outcome);
    outcome_release(&outcome);
}

static bool can(const char *command)
{
    struct outcome outcome;
    script_run(command, &outcome);
    const bool succeeds = outcome.exit_code == 0;
    outcome_release(&outcome);
    return succeeds;
}

Test(death, the_first_process_of_a_container_ends_by_signals)
{
    if (!can("unshare --pid --fork true"))
        cr_skip_test("no permission to unshare");
    end_container(SIGTERM);
    end_container(SIGINT);
    end_container(SIGHUP);
}

/* If libfabric were linked, its psm library would install signal handlers before main(). */
Test(death, ctrl_c_before_main_ends_by_the_signal)
{
    struct outcome outcome;
    if (!can("command -v ${CC:-cc}"))
        cr_skip_test("no C compiler");
    script_run("cat >early.c <<'END'\n"
               "#include <signal.h>\n"
               "#include <unistd.h>\n"
               "__attribute__((constructor)) static void early(void) { kill(getpid(), SIGINT); }\n"
               "END\n"
               "${CC:-cc} -shared -fPIC -o early.so early.c && export ASAN_OPTIONS=verify_asan_link_order=0 && "
               "unset IPATH_NO_BACKTRACE && LD_PRELOAD=$PWD/early.so exec \"$CHORALE\" list",
               &outcome);
    cr_expect_eq(outcome.exit_code, 130, "%d: %s", outcome.exit_code, outcome.err);
    cr_expect_str_empty(outcome.out);
    outcome_release(&outcome);
}

/* If main() reset the SIGPROF handler, the profiler's next tick would kill the program. */
Test(death, a_profiler_keeps_its_signal)
{
    struct outcome outcome;
    if (!can("command -v ${CC:-cc}"))
        cr_skip_test("no C compiler");
    script_run("cat >profiler.c <<'END'\n"
               "#include <signal.h>\n"
               "#include <stdio.h>\n"
               "static void tick(int number) { (void)number; }\n"
               "__attribute__((constructor)) static void begin(void) { signal(SIGPROF, tick); }\n"
               "__attribute__((destructor)) static void end(void) {\n"
               "    fputs(signal(SIGPROF, tick) == tick ? \"kept\" : \"lost\", stderr);\n"
               "}\n"
               "END\n"
               "${CC:-cc} -shared -fPIC -o profiler.so profiler.c && export ASAN_OPTIONS=verify_asan_link_order=0 && "
               "LD_PRELOAD=$PWD/profiler.so exec \"$CHORALE\" list",
               &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%d: %s", outcome.exit_code, outcome.err);
    cr_expect_str_eq(outcome.err, "kept");
    outcome_release(&outcome);
}

/* ---- the tests' own time limit ---- */

Test(death, a_time_limit_ends_children_of_workers)
{
    struct job_under_test job;
    struct outcome outcome;
    job_start(&job, "run -n 2 -- sh -c 'sleep 1000 & : > started$RANK; sleep 1000'", 2);
    while (access("started0", F_OK) != 0 || access("started1", F_OK) != 0)
        clock_sleep_ns(2000000);
    program_wait(&job.program, 0.1, &outcome);
    cr_expect(outcome.timed_out);
    cr_expect_lt(processes_gone_after(job.all, 3, LIMIT), LIMIT);
    cr_expect_eq(outcome.left, 0, "%d processes are left", outcome.left);
    outcome_release(&outcome);
}

/* ---- cleanup ---- */

Test(death, the_next_job_runs_after_a_kill)
{
    struct job_under_test job;
    struct outcome outcome;
    job_start(&job, BENCH " -n 4 --allreduce=ring", 4);
    await_line(job.program.out, nullptr);
    kill_worker(&job, "the job before", 2);
    program_run("bench -n 4 --allreduce=ring -b 1M -e 1M --iters=2 --check", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    outcome_release(&outcome);
}
