/* test_inject.c - --inject slows links and kills workers, but does not change results. */
#include <string.h>

#include "tests/cli/support_program.h"

TestSuite(inject_program, .init = program_setup, .fini = program_teardown, .timeout = 300);

#define CNN "train --model=cnn --image-size=28 --batch=8 --threads=1 --eval=never --out=run "

/* A ring of two workers has two rounds, so the delay counts twice. */
static void slow_ring(const char *transport)
{
    char words[256];
    (void)snprintf(words, sizeof words,
                   "bench --allreduce=ring -n 2 --sizes=4K --iters=3 -w 0 --check --json --transport=%s "
                   "--inject=jitter=1us,delay=3ms",
                   transport);
    json_t *document = program_json(words);
    const json_t *rows = json_object_get(document, "rows");
    cr_assert_eq(json_array_size(rows), 2);
    for (size_t i = 0; i < 2; i++) {
        const json_t *row = json_array_get(rows, i);
        cr_expect_str_eq(string_of(row, "inject"), "delay=3000us,jitter=1us");
        cr_expect_eq(integer_of(row, "wrong"), 0);
        cr_expect_geq(number_of(row, "time_us"), 6000.0);
    }
    json_decref(document);
}

/* Scripts pass an empty value when their variable is unset. */
Test(inject_program, ignores_an_empty_value)
{
    json_t *document = program_json("bench --allreduce=ring -n 2 --sizes=8 --iters=1 -w 0 --json --inject=");
    const json_t *row = json_array_get(json_object_get(document, "rows"), 0);
    cr_expect(json_is_null(json_object_get(row, "inject")));
    cr_expect(!contains(string_of(row, "network"), "impaired"));
    json_decref(document);
}

Test(inject_program, slows_shared_memory_and_tcp)
{
    slow_ring("shm");
    slow_ring("tcp");
}

Test(inject_program, refuses_node_bandwidth_without_real_nodes)
{
    REFUSED("bench -n 3 --sizes=8 --inject=node-bandwidth=1Gbit/s", 2, "on one node", "CHORALE_NODE");
    REFUSED("sim train -n 3 --platform=ideal --profile=p100-fp32 --inject=node-bandwidth=1Gbit/s", 2,
            "node-bandwidth= applies only to real links");
}

Test(inject_program, every_algorithm_runs)
{
    json_t *document = program_json("bench --allreduce=all -n 4 --sizes=40000 --iters=1 -w 0 --check --json "
                                    "--in-place=only --inject=delay=50us,jitter=200us,bandwidth=500MB/s,straggler=2:2");
    const json_t *rows = json_object_get(document, "rows");
    cr_expect_gt(json_array_size(rows), 20);
    for (size_t i = 0; i < json_array_size(rows); i++)
        if (json_is_null(json_object_get(json_array_get(rows, i), "refused")))
            cr_expect_eq(integer_of(json_array_get(rows, i), "wrong"), 0);
    json_decref(document);
}

Test(inject_program, training_keeps_its_result_and_records_the_faults)
{
    json_t *plain = program_json(CNN "-n 2 --steps=4 --json");
    program_teardown();
    program_setup();
    json_t *slow = program_json(CNN "-n 2 --steps=4 --json --inject=delay=1ms,straggler=1:3,vary=0.5");
    cr_expect(json_is_null(json_object_get(plain, "inject")));
    cr_expect_str_eq(string_of(slow, "inject"), "delay=1000us,straggler=1:3,vary=0.5");
    cr_expect(json_equal(json_object_get(plain, "parameter_hash"), json_object_get(slow, "parameter_hash")));
    cr_expect(contains(string_of(json_object_get(slow, "versions"), "transport"), "impaired by delay=1000us"));
    json_decref(plain);
    json_decref(slow);
}

static void dies(const char *words, const char *what)
{
    struct outcome outcome;
    program_run(words, &outcome);
    cr_expect_eq(outcome.exit_code, 1, "%s: %s", words, outcome.err);
    expect_one_line(&outcome, words);
    cr_expect(contains(outcome.err, what), "%s: %s", words, outcome.err);
    outcome_release(&outcome);
}

Test(inject_program, a_worker_dies_as_asked)
{
#define BENCH "bench --allreduce=ring -n 3 --sizes=8..64K --iters=5 -w 0 "
    dies(BENCH "--inject=die=1@12", "rank 1 on ");
    dies(BENCH "--inject=die=2@12:kill", "killed by signal 9");
    dies(BENCH "--inject=die=2@12:exit0", "ended early (exit 0)");
    dies(CNN "-n 2 --steps=100 --inject=die=1@2", "rank 1 on ");
}

Test(inject_program, a_worker_stops_as_asked)
{
    struct outcome outcome;
    script_run_until("exec \"$CHORALE\" " BENCH "--deadline=$DEADLINE --inject=die=0@12:stop",
                     "*rank 0 on *is stopped*", &outcome);
    cr_expect_eq(outcome.exit_code, 1, "%s", outcome.err);
    expect_one_line(&outcome, "rank 0 is stopped");
    outcome_release(&outcome);
}

Test(inject_program, warns_when_the_fatal_step_is_never_reached)
{
    struct outcome outcome;
    program_run(CNN "-n 2 --steps=2 --inject=die=1@2", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect_not_null(strstr(outcome.err, "had no effect"), "%s", outcome.err);
    outcome_release(&outcome);
}

Test(inject_program, does_not_warn_after_a_stopped_worker_was_continued)
{
    struct outcome outcome;
    script_run("\"$CHORALE\" " CNN "-n 2 --steps=2 --inject=die=0@1:stop &\n"
               "while grep -qs '^State:.[RSDT]' /proc/$!/status; do\n"
               "  kill -CONT $(cat /proc/$!/task/*/children); sleep 0.1\n"
               "done 2>/dev/null; wait $!",
               &outcome);
    cr_expect(outcome.exit_code == 0 && strstr(outcome.err, "had no effect") == nullptr, "%s", outcome.err);
    outcome_release(&outcome);
}

#define SIM "sim train -n 3 --platform=ideal --profile=p100-fp32 "

Test(inject_program, the_simulator_reports_the_slowest_worker_and_the_others)
{
    json_t *row = program_json(SIM "--allreduce=none --inject=straggler=1:4.0 --json");
    cr_expect_str_eq(string_of(row, "inject"), "straggler=1:4");
    cr_expect_float_eq(number_of(row, "slowest_steps_per_s"), 1 / (4 * 0.164), 1e-4);
    cr_expect_float_eq(number_of(row, "others_steps_per_s"), 1 / 0.164, 1e-4);
    json_decref(row);
}

Test(inject_program, rejects_unsupported_faults)
{
    REFUSED(SIM "--inject=jitter=1ms", 2, "jitter=", "platform file");
    REFUSED("sim allreduce --platform=ideal --inject=vary=1", 2, "--inject", "sim train");
    REFUSED("bench -n 2 --inject=vary=1", 2, "vary=", "jitter=");
    REFUSED("train -n 2 --inject=die=1@2s", 2, "simulated time", "--platform");
    REFUSED("bench -n 1 --inject=die=0@1:stop --sizes=8", 2, "die=0@1:stop", "only worker");
    REFUSED("bench -n 2 --inject=drop=0.1", 2, "drop=0.1", "deadlock");
    REFUSED("train -n 2 --inject=drop=0.1", 2, "drop=0.1", "deadlock");
    REFUSED("bench -n 2 --inject=delay=1us@0-2 --sizes=8", 2, "rank 2", "2 workers");
    REFUSED("train -n 2 --inject=slow=1", 2, "slow=1", "delay, jitter");
}
