/* test_tolerate.c - `chorale train --tolerate`, with workers that die, hang and return. */
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

#include "algos/method.h"
#include "algos/spec.h"
#include "tests/cli/support_program.h"
#include "tests/cli/support_set.h"

#define TRAIN "train --model=cnn --image-size=9 --batch=4 --threads=1 --data=. --eval=never --lr-schedule=constant "
#define RUN "\"$CHORALE\" " TRAIN
/* `await TEXT FILE` gives up after two minutes or more. */
#define AWAIT                                                                                                          \
    "await() {\n"                                                                                                      \
    "  for i in $(seq 2400); do grep -qs \"$1\" $2 && return; sleep 0.05; done\n"                                      \
    "  echo \"$2 lacks $1\" >>log; exit 1\n"                                                                           \
    "}\n"                                                                                                              \
    "trap 'cat log >&2' EXIT\n"
/* `start R` starts worker R with torchrun's variables, and stores its pid in pR. Each script has its own address,
 * because other tests could pick the same port while worker 0 is missing. */
#define BY_HAND(workers, options)                                                                                      \
    AWAIT FREE_PORT "\nexport MASTER_ADDR=127.$(($$ / 65536 + 1)).$(($$ / 256 % 256)).$(($$ % 256))\n"                 \
                    "export MASTER_PORT=$PORT WORLD_SIZE=" workers "\n"                                                \
                    "start() { RANK=$1 " RUN "--allreduce=gossip --out=a --checkpoint=never " options                  \
                    " 2>>log & eval p$1=$!; }\n"
constexpr int MAX_STEPS = 400;

static void setup(void)
{
    program_setup();
    put_set();
}

TestSuite(tolerate, .init = setup, .fini = program_teardown, .timeout = 600);

/* Run a script, and expect success and `fragment` on stderr. */
__attribute__((format(printf, 2, 3))) static void run(const char *fragment, const char *format, ...)
{
    char script[4096];
    struct outcome outcome;
    va_list arguments;
    va_start(arguments, format);
    (void)vsnprintf(script, sizeof script, format, arguments);
    va_end(arguments);
    script_run(script, &outcome);
    cr_assert(outcome.exit_code == 0 && contains(outcome.err, fragment), "%s: exit %d: %s", script, outcome.exit_code,
              outcome.err);
    outcome_release(&outcome);
}

struct rows {
    double loss[MAX_STEPS];
    json_int_t workers[MAX_STEPS];
};

/* Read a log, which must have each step exactly once. */
static struct rows read_rows(const char *path, int steps)
{
    struct rows rows = {.loss = {}};
    FILE *file = fopen(path, "r");
    int step = 0;
    cr_assert_not_null(file);
    for (json_t *row; (row = json_loadf(file, JSON_DISABLE_EOF_CHECK, nullptr)) != nullptr; step++) {
        cr_assert(step < steps && integer_of(row, "step") == step, "%s: line %d", path, step);
        rows.loss[step] = number_of(row, "loss");
        rows.workers[step] = integer_of(row, "images") / 4;
        json_decref(row);
    }
    (void)fclose(file);
    cr_assert_eq(step, steps);
    return rows;
}

static void expect_same_losses(int steps, const char *what)
{
    const struct rows a = read_rows("a/metrics.jsonl", steps), b = read_rows("b/metrics.jsonl", steps);
    for (int step = 0; step < steps; step++)
        cr_assert(a.loss[step] == b.loss[step] && a.workers[step] == b.workers[step], "%s, step %d: %.9g and %.9g",
                  what, step, a.loss[step], b.loss[step]);
}

Test(tolerate, gossip_continues_like_a_resumed_run_without_worker_0)
{
    /* All workers are equal during the warm-up, so the averages of --change-workers are an oracle. */
    const char *options = "--allreduce=gossip:warmup=16 --optimizer=adamw --lr=0.01";
    run("worker 0 left: 3 of 4 workers continue from their models at step 16",
        RUN "-n 4 %s --steps=30 --out=a --tolerate=1 --inject=die=0@21", options);
    run("", RUN "-n 4 %s --steps=16 --out=b && " RUN "-n 3 %s --steps=30 --out=b --resume --change-workers", options,
        options);
    expect_same_losses(30, "gossip");
}

Test(tolerate, exact_training_continues_bitwise_like_a_resumed_run)
{
    run("worker 1 left: 2 of 3 workers continue from the checkpoint at step 10",
        RUN "-n 3 --steps=20 --checkpoint=5 --out=a --tolerate=1 --inject=die=1@13");
    run("", RUN "-n 3 --steps=10 --out=b && " RUN "-n 2 --steps=20 --out=b --resume --change-workers");
    expect_same_losses(20, "ring");
}

Test(tolerate, each_death_names_a_first_rank)
{
    run("worker 1 left: 1 of 3 workers continue from the checkpoint at step 10",
        RUN "-n 3 --steps=20 --checkpoint=5 --out=a --tolerate=2 --inject=die=0@7,die=1@13 2>log && cat log >&2 && "
            "! grep 'no effect' log");
}

Test(tolerate, snapshots_change_no_bit)
{
    run("", RUN "-n 3 --allreduce=sgp:order=overlapped --steps=40 --out=a --tolerate=2 && " RUN
                "-n 3 --allreduce=sgp:order=overlapped --steps=40 --out=b");
    expect_same_losses(40, "sgp");
}

static double mean_loss(const struct rows *rows, int from)
{
    double sum = 0;
    for (int step = from; step < from + 8; step++)
        sum += rows->loss[step];
    return sum / 8;
}

Test(tolerate, every_method_keeps_its_progress)
{
    size_t count = 0;
    const struct method *const *methods = catalogue_methods(&count);
    for (size_t m = 0; m < count; m++) {
        run("at step 32 of 48",
            "rm -rf a; " RUN
            "-n 3 --allreduce=%s --lr=0.5 --steps=48 --checkpoint=16 --out=a --tolerate=1 --inject=die=%zu@37",
            methods[m]->name, m % 3);
        const struct rows rows = read_rows("a/metrics.jsonl", 48);
        const double first = mean_loss(&rows, 0), halfway = (first + mean_loss(&rows, 24)) / 2;
        cr_expect(rows.workers[31] == 3 && rows.workers[32] == 2, "%s", methods[m]->name);
        cr_expect(mean_loss(&rows, 32) < halfway && mean_loss(&rows, 40) < halfway, "%s: %g, %g, %g, %g",
                  methods[m]->name, first, mean_loss(&rows, 24), mean_loss(&rows, 32), mean_loss(&rows, 40));
    }
}

Test(tolerate, the_last_worker_continues_alone)
{
    run("1 of 2 workers continue from the initial model at step 0",
        RUN "-n 2 --allreduce=gossip --steps=20 --out=a --tolerate=1 --inject=die=0@5:exit0");
    run("", RUN "-n 1 --allreduce=gossip --steps=20 --out=b");
    expect_same_losses(20, "gossip");
    run("1 of 2 workers continue from the checkpoint at step 8",
        RUN "-n 2 --allreduce=diloco:period=3 --steps=20 --checkpoint=8 --out=c --tolerate=1 --inject=die=1@11");
}

Test(tolerate, shards_and_nodes_follow_the_workers)
{
    run("4 of 5 workers", RUN "-n 5 --nodes=2+1+2 --allreduce=gossip --shard=label --batch=3 --epochs=9 --out=a "
                              "--transport=tcp --tolerate=1 --inject=die=2@20,straggler=4:1.1 && "
                              "grep -q '\"nodes\": \"2x2\"' a/summary.json && grep -q straggler=3: a/summary.json");
}

/* The workers stay equal in this warm-up, which outlasts the deadline. The oracle resumes a run at the same steps. */
Test(tolerate, a_restarted_worker_gets_a_neighbours_model)
{
#define EQUAL RUN "--allreduce=gossip:warmup=10000 "
    run("worker 0 joined with worker 1's model: 3 of 3", "%s%s", AWAIT,
        EQUAL "-n 3 --steps=10000 --out=a --checkpoint=never --tolerate=1 --max-restarts=1 "
              "--inject=die=0@20,delay=3ms --transport=tcp 2>log &\n"
              "await 'joined.* at step' log; joined=$(sed -n 's/.*joined.* at step \\([0-9]*\\).*/\\1/p' log)\n"
              "end=$((joined + 20)); await \"step.:$end,\" a/metrics.jsonl; kill $!; wait\n"
              "part() { " EQUAL "--out=b --checkpoint=end --resume --change-workers -n $1 --steps=$2; }\n"
              "losses() { head -n $end $1/metrics.jsonl | cut -d, -f1-5 >$1/losses; }\n"
              "part 3 16 && { [ $joined = 16 ] || part 2 $joined; } && part 3 $end &&\n"
              "losses a && losses b && grep -q loss a/losses && diff a/losses b/losses >&2");
}

/* The run has no end, so the order of events does not depend on the machine's speed. */
Test(tolerate, workers_come_and_go_until_too_many_are_missing)
{
    run("3 workers are lost, more than --tolerate=2 allows", "%s%s",
        BY_HAND("5", "--steps=100000000 --tolerate=2 --inject=delay=2ms --transport=tcp"),
        "for r in 0 1 2 3 4; do start $r; done; await '\"step\":40' a/metrics.jsonl\n"
        "kill -STOP $p1; kill -9 $p0; sleep 0.2; kill -9 $p1\n" /* the next leader dies while the others wait for it */
        "await 'worker 0 left, worker 1 left: 3 of 5' log\n"
        "start 0; await \"worker 0 joined with worker 2's model: 4 of 5\" log\n"
        "CHORALE_JOB_TOKEN=of-a-different-job CHORALE_DEADLINE=0.2 start 1; wait $p1 && exit 1\n"
        "start 1; await \"worker 1 joined with worker 2's model: 5 of 5\" log\n"
        "kill -9 $p1 $p2 $p4; wait $p0; a=$?; wait $p3; b=$?; wait\n"
        "[ $a$b = 11 ] && [ $(grep -c 'are lost' log) = 1 ] && grep -q 'no answer from worker 0' log");
}

/* Worker 0 of 3 hangs, and wakes up after the others have finished. The script `meanwhile` begins with the hang. */
static void expect_worker_0_dropped(const char *meanwhile)
{
    char script[4096];
    struct outcome outcome;
    (void)snprintf(script, sizeof script,
                   "%sfor r in 0 1 2; do start $r; done\n"
                   "while grep -qs '^State:.[RSD]' /proc/$p0/status; do sleep 0.02; done\n"
                   "%s\nwait $p1; a=$?; wait $p2; b=$?\n"
                   "while grep -qs '^State:.[RSDT]' /proc/$p0/status; do kill -CONT $p0; sleep 0.02; done\n"
                   "wait $p0; echo \"exits $? $a $b\" >>log",
                   BY_HAND("3", "--steps=30 --tolerate=2 --inject=die=0@20:stop --transport=tcp --deadline=$DEADLINE"),
                   meanwhile);
    script_run_until(script, "*exits 1 0 0*", &outcome);
    cr_expect(contains(outcome.err, "the job dropped it") && contains(outcome.err, "worker 0 left: 2 of 3") &&
                  !contains(outcome.err, "metrics.jsonl"),
              "%s", outcome.err);
    outcome_release(&outcome);
}

Test(tolerate, a_hung_worker_0_is_dropped_and_cannot_continue_alone)
{
    expect_worker_0_dropped("");
}

/* The pause exceeds two deadlines, so that a retry with a longer deadline cannot hide a leader that gives up early. */
Test(tolerate, the_next_leader_waits_for_a_worker_that_notices_the_hang_late)
{
    expect_worker_0_dropped("kill -STOP $p2; sleep $((2 * DEADLINE + 1)); kill -CONT $p2");
}

/* Worker 0 of 3 stops before the `call` of hold.c, and wakes up after the others have finished. It must then fail and
 * leave their files as they are. The summary must list it as the only change. */
static void expect_no_trace_of_worker_0(const char *call, const char *options)
{
    char script[4096];
    struct outcome outcome;
    (void)snprintf(script, sizeof script,
                   "OPTIONS='%s'\n%sexport LD_PRELOAD=" CHORALE_WORKERS "/hold.so HOLD_RANK=0 HOLD_STOP=%s\n"
                   "start 0; unset LD_PRELOAD; start 1; start 2; wait $p1; a=$?; wait $p2; b=$?\n"
                   "grep -qs '^State:.T' /proc/$p0/status || echo 'never stopped' >>log; cksum a/* >before\n"
                   "while grep -qs '^State:.[RSDT]' /proc/$p0/status; do kill -CONT $p0; sleep 0.02; done\n"
                   "wait $p0; echo \"exits $? $a $b\" >>log; cksum a/* | diff before - >>log && echo unchanged >>log",
                   options, BY_HAND("3", "--steps=20 --tolerate=1 --deadline=$DEADLINE $OPTIONS"), call);
    script_run_until(script, "*worker 0 left: 2 of 3*exits 1 0 0*", &outcome);
    cr_expect(contains(outcome.err, "unchanged") && !contains(outcome.err, "never stopped"), "%s", outcome.err);
    outcome_release(&outcome);
    json_t *summary = json_load_file("a/summary.json", 0, nullptr);
    cr_expect_eq(integer_of(summary, "workers"), 2);
    cr_expect_eq(json_array_size(json_object_get(json_object_get(summary, "tolerance"), "changes")), 1);
    json_decref(summary);
}

Test(tolerate, a_dropped_worker_0_does_not_replace_the_summary)
{
    expect_no_trace_of_worker_0("fsync:1", "");
    run("", "! ls -A a | grep generation");
}

/* The subfolder stands for the workers behind a rejecting firewall, which are `ahead` generations further. */
static void expect_yielding(int ahead)
{
    run("another part continues",
        "AHEAD=%d\n%sstart 0; start 1; await loss a/metrics.jsonl\n"
        "other=$(echo a/.generation-0-* | sed s/-0-/-$AHEAD-/); mkdir $other; kill -KILL $p1\n"
        "wait $p0; [ $? = 1 ] && [ -d $other ] && [ ! -e a/summary.json ] && rm -r a",
        ahead, BY_HAND("2", "--steps=1000000 --tolerate=1"));
}

Test(tolerate, only_one_part_of_a_split_job_continues)
{
    expect_yielding(1);
    expect_yielding(2);
}

/* Its first fsync() is for the log. After its checkpoint, it would delete the later ones. */
Test(tolerate, a_dropped_worker_0_does_not_delete_checkpoints)
{
    expect_no_trace_of_worker_0("fsync:2", "--allreduce=ring --checkpoint=5");
}

/* The others must not take its lock on the folder for that of another run. */
Test(tolerate, worker_0_may_hang_while_it_opens_the_data)
{
    run("", "mkdir set && printf '\\0\\1' | tee set/train.bin >set/test.bin && "
            "truncate -s 122960 set/train.bin && truncate -s 30740 set/test.bin");
    expect_no_trace_of_worker_0("pread:1", "--data=set");
}

/* It first lists /dev/shm, inside job_join(). The others then begin in generation 1, but have not been restarted. */
Test(tolerate, worker_0_may_hang_while_it_joins)
{
    expect_no_trace_of_worker_0("opendir:1", "");
}

/* Worker 1 has given up worker 0 by the time that both others wake up. */
Test(tolerate, a_leader_that_wakes_up_in_time_keeps_all_workers)
{
    struct outcome outcome;
    char script[4096];
    (void)snprintf(
        script, sizeof script, "%s%s",
        BY_HAND("3", "--steps=100000000 --tolerate=1 --inject=delay=2ms --transport=tcp --deadline=$DEADLINE"),
        "settle() { while grep -qs '^State:.[RSD]' /proc/$p0/status && ! grep -qs \"$1\" $2; do sleep 0.05; done; }\n"
        "for r in 0 1 2; do start $r; done; settle step a/metrics.jsonl\n"
        "kill -STOP $p0 $p2; sleep $((2 * DEADLINE + 5)); kill -CONT $p0; sleep 1; kill -CONT $p2\n"
        "settle 'workers continue' log; kill -9 $p0 $p1 $p2; wait");
    script_run_until(script, "*3 of 3 workers continue*", &outcome);
    outcome_release(&outcome);
}

Test(tolerate, half_of_the_workers_cannot_drop_the_silent_half)
{
    struct outcome outcome;
    script_run_until(RUN "-n 2 --allreduce=gossip --steps=30 --tolerate=1 --inject=die=1@20:stop --transport=tcp "
                         "--deadline=$DEADLINE",
                     "*no majority*", &outcome);
    cr_expect(outcome.exit_code == 1 && contains(outcome.err, "no majority"), "%s", outcome.err);
    outcome_release(&outcome);
}

Test(tolerate, other_errors_still_end_the_job)
{
    REFUSED(TRAIN "-n 3 --allreduce=gossip --tolerate=1 --steps=50 --lr=1000000 --lr-batch=1 --weight-decay=1", 1,
            "lower --lr");
}

Test(tolerate, refuses_runs_that_could_not_continue)
{
    REFUSED(TRAIN "-n 2 --allreduce=gossip --tolerate=2", 2, "no worker would be left");
    REFUSED(TRAIN "--allreduce=gossip --tolerate=1", 2, "no worker would be left");
    REFUSED(TRAIN "-n 2 --tolerate=1 --checkpoint=never", 2, "use --checkpoint");
    REFUSED(TRAIN "-n 2 --max-restarts=1", 2, "requires --tolerate");
    REFUSED(TRAIN "-n 4 --allreduce=gossip:graph=hypercube --tolerate=1", 2, "could leave 3 workers");
}
