/* test_plan.c - from a benchmark's times to a platform, predictions of NCCL, and chorale plan. */
#include <criterion/criterion.h>
#include <math.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "tests/cli/support_program.h"

TestSuite(plan, .init = program_setup, .fini = program_teardown);

/* A cluster with 4 workers per node. The overhead follows the depth of a tree, and a node sends 20 GB/s. */
static double true_us(int nodes, double bytes)
{
    return 11 * (log2(nodes) + 0.7) + 2 * (1 - 1 / (4.0 * nodes)) * bytes / 2e4;
}

static void calibrate(void)
{
    struct text text = {};
    struct outcome outcome;
    for (int nodes = 3; nodes <= 5; nodes += 2) {
        text_clear(&text);
        text_add(&text, "# OSU NCCL Allreduce Latency Test\n");
        for (size_t bytes = 8; bytes <= (size_t)8 << 30; bytes *= 2)
            text_addf(&text, "%zu %.3f\n", bytes, true_us(nodes, (double)bytes));
        program_write(nodes == 3 ? "a b.log" : "c.log", text_string(&text));
    }
    program_run("calibrate '--from=a b.log' --from c.log -n 12,20 --node-workers=4 --out=mine.txt", &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect(contains(outcome.out, "left out (those of 5 nodes): median 0 %"), "%s", outcome.out);
    outcome_release(&outcome);
    text_release(&text);
}

Test(plan, nccl_carries_over_to_other_node_counts)
{
    size_t index;
    json_t *row;
    calibrate();
    json_t *document =
        program_json("sim allreduce --allreduce=nccl -n 8,12,16,148 --bytes=100,3M,1G --platform=mine.txt --json");
    cr_assert_eq(json_array_size(json_object_get(document, "rows")), 12);
    json_array_foreach(json_object_get(document, "rows"), index, row)
    {
        const int nodes = (int)integer_of(row, "workers") / 4;
        const json_t *trust = json_object_get(row, "trust");
        cr_expect_float_eq(number_of(row, "time_us") / true_us(nodes, number_of(row, "bytes")), 1, 0.002, "row %zu",
                           index);
        cr_expect_str_eq(string_of(trust, "basis"), "fitted");
        cr_expect_eq(json_is_true(json_object_get(trust, "within_range")), nodes == 3 || nodes == 4);
    }
    json_decref(document);
}

Test(plan, nccl_in_training_and_in_methods)
{
    calibrate();
    program_write("model.txt", "model m parameters=10000000\ndevice d\nstep fixed=10ms per_image=0ms backward=0.5\n");
    json_t *document = program_json("sim train --allreduce=nccl --allreduce=local:period=5,inner=nccl -n 28 "
                                    "--overlap=none --platform=mine.txt --profile=model.txt --json");
    const json_t *rows = json_object_get(document, "rows");
    cr_expect_float_eq(number_of(json_array_get(rows, 0), "exposed_ms"), true_us(7, 4e7) / 1e3, 0.01);
    cr_expect_float_eq(number_of(json_array_get(rows, 1), "exposed_ms"), true_us(7, 4e7) / 5e3, 0.01);
    json_decref(document);
    REFUSED("sim allreduce --allreduce=nccl --platform=ideal --json", 2, "no times of this library",
            "calibrate --from");
    REFUSED("sim train --allreduce=nccl -n 28 --efficiency=90 --platform=mine.txt --profile=model.txt --json", 2,
            "do not follow");
    REFUSED("train --allreduce=local:inner=mpi --model=lenet --data=synthetic --steps=1 --out=run", 2, "MPI launcher",
            "--allreduce=local:inner=mpi");
}

Test(plan, calibrate_asks_for_what_a_log_lacks)
{
    program_write("osu.log", "# OSU MPI Allreduce Latency Test\n8 3.0\n1024 4.0\n");
    REFUSED("calibrate --from=osu.log", 2, "how many workers ran", "-n");
    REFUSED("calibrate --from=osu.log -n 6", 2, "--node-workers");
    REFUSED("calibrate --from=osu.log -n 6 --node-workers=6", 2, "one node", "--node-rate");
    REFUSED("calibrate --from=osu.log -n 6 --node-workers=3 --node-rate=800", 2, "unit");
    REFUSED("calibrate --from=osu.log -n 6 --node-workers=3", 2, "ends at 1024 B", "1 GiB");
    REFUSED("calibrate --from=osu.log -n 6 --node-workers=3 --out=./osu.log", 2, "osu.log exists");
    program_write("a.csv", "nodes,workers,bytes,time_us\n3,6,1K,5\n3,6,1G,9000\n");
    REFUSED("calibrate --from=a.csv -n 7", 2, "allreduce of 6 workers");
    program_write("a.csv", "nodes,workers,bytes,time_us\n3,2,1K,5\n");
    REFUSED("calibrate --from=a.csv", 2, "all nodes together");
}

/* Return the exact rows of a plan for ResNet-50 on the device that `lines` describe, without their wall times. */
static json_t *exact_rows(const char *lines)
{
    char profile[256];
    (void)snprintf(profile, sizeof profile,
                   "model resnet50 parameters=25557032\n%s\nstep fixed=20ms per_image=0ms backward=0.667\n", lines);
    program_write("device.txt", profile);
    json_t *plan = program_json("plan -n 4 --platform=ethernet-100g --profile=device.txt --json");
    json_t *rows = json_incref(json_object_get(plan, "exact"));
    cr_assert_gt(json_array_size(rows), 0);
    for (size_t k = 0; k < json_array_size(rows); k++)
        cr_assert_eq(json_object_del(json_array_get(rows, k), "wall_s"), 0);
    json_decref(plan);
    return rows;
}

Test(plan, the_kind_of_device_decides_and_its_name_does_not)
{
    json_t *gpu = exact_rows("device NVIDIA GH200");
    json_t *renamed = exact_rows("device NVIDIA GH200 with Grace CPU");
    json_t *cpu = exact_rows("device NVIDIA GH200\nkind cpu");
    json_t *released_cpu = exact_rows("device cpu threads=72");
    cr_expect(json_equal(gpu, renamed));
    cr_expect_not(json_equal(gpu, cpu));
    cr_expect(json_equal(cpu, released_cpu));
    json_decref(gpu);
    json_decref(renamed);
    json_decref(cpu);
    json_decref(released_cpu);
}

/* sim train is the oracle: it must repeat the winner, and no choice of a small grid may beat it. */
Test(plan, the_winner_is_what_sim_train_confirms)
{
    static const char setting[] =
        "--nodes=3x3 -n 9 --platform=ethernet-25g --profile=v100-fp32 --batch=16 --reduce-on=platform --json";
    static const char *const buckets[] = {"1M", "4M", "25M", "all"};
    char words[400];
    size_t index;
    json_t *row;
    (void)snprintf(words, sizeof words, "plan %s", setting);
    json_t *plan = program_json(words), *best = json_array_get(json_object_get(plan, "exact"), 0);
    const double best_ms = number_of(best, "step_ms");
    (void)snprintf(words, sizeof words, "sim train --allreduce=%s --bucket=%lld --overlap=%s %s",
                   string_of(best, "allreduce"), integer_of(best, "bucket_bytes"), string_of(best, "overlap"), setting);
    json_t *again = program_json(words);
    const char *key;
    json_object_foreach(again, key, row)
        cr_expect(strcmp(key, "wall_s") == 0 || json_equal(row, json_object_get(best, key)), "%s", key);
    json_decref(again);
    for (size_t b = 0; b < countof(buckets); b++) {
        (void)snprintf(words, sizeof words, "sim train --allreduce=ring,rhd,dbt,hierarchical,rd --bucket=%s %s",
                       buckets[b], setting);
        again = program_json(words);
        json_array_foreach(json_object_get(again, "rows"), index, row)
            cr_expect_leq(best_ms, number_of(row, "step_ms"), "%s, %s", string_of(row, "allreduce"), buckets[b]);
        json_decref(again);
    }
    json_array_foreach(json_object_get(plan, "exact"), index, row) cr_expect_leq(best_ms, number_of(row, "step_ms"));
    cr_expect_gt(json_array_size(json_object_get(plan, "inexact")), 3);
    json_array_foreach(json_object_get(plan, "inexact"), index, row)
        cr_expect_float_eq(number_of(row, "step_ms") * (1 + number_of(row, "extra_steps")), best_ms, 1e-6);
    json_decref(plan);
}

/* Tiny segments make the steady state too costly. Such rows must be what sim train gives for the first step. */
Test(plan, costly_candidates_are_simulated_for_one_step)
{
    static const char setting[] =
        "-n 16 --platform=ethernet-10g --profile=p100-fp32 --segment=16K --reduce-on=gpu --json";
    char words[400];
    size_t index, checked = 0;
    json_t *row;
    (void)snprintf(words, sizeof words, "plan %s", setting);
    json_t *plan = program_json(words);
    json_array_foreach(json_object_get(plan, "exact"), index, row)
    {
        if (integer_of(row, "counted_steps") != 1 || checked > 0 ||
            strcmp(string_of(row, "allreduce"), "recursive-halving-doubling") != 0)
            continue;
        (void)snprintf(words, sizeof words,
                       "sim train --allreduce=rhd --staging=segments --steps=1 --bucket=%lld --overlap=%s %s",
                       integer_of(row, "bucket_bytes"), string_of(row, "overlap"), setting);
        json_t *again = program_json(words);
        cr_expect_eq(number_of(row, "step_ms"), number_of(again, "step_ms"));
        json_decref(again);
        checked++;
    }
    cr_expect_eq(checked, 1, "rhd is missing");
    json_decref(plan);
}

/* On 8 workers, bcube and binary-blocks send exactly what rhd does. */
Test(plan, ranks_each_schedule_once)
{
    struct outcome outcome;
    program_run("plan -n 8 --platform=ethernet-10g --parameters=200k --step=1ms --json", &outcome);
    cr_expect(contains(outcome.out, "\"recursive-halving-doubling\"") && !contains(outcome.out, "bcube") &&
                  !contains(outcome.out, "binary-blocks"),
              "%s", outcome.out);
    outcome_release(&outcome);
}

Test(plan, names_the_limit)
{
    static const char *const cases[][2] = {
        {"--parameters=20M --step=10ms", "bandwidth"},
        {"--parameters=100 --step=50us --reduce-on=platform", "latency"},
        {"--parameters=100 --step=50us", "unknown"}, /* A GPU's overhead is assumed. */
        {"--parameters=1M --step=2s", "nothing"}};
    program_write("mine.txt", "platform mine\nnode workers=1\nlink intra latency=1us bandwidth=9GB/s\n"
                              "link inter latency=30us bandwidth=1.18GB/s\nreduce cost=0.2ns/B\n");
    for (size_t i = 0; i < countof(cases); i++) {
        char words[200];
        (void)snprintf(words, sizeof words, "plan -n 5 --platform=mine.txt --json %s", cases[i][0]);
        json_t *plan = program_json(words);
        cr_expect_str_eq(string_of(plan, "limit"), cases[i][1]);
        json_decref(plan);
    }
    REFUSED("plan -n 5 --platform=ideal --parameters=7B", 2, "--pass");
    REFUSED("plan --platform=ideal --profile=a100-amp", 2, "-n");
}

Test(plan, says_when_exact_training_suffices)
{
    struct outcome outcome;
    program_run("plan -n 3 --platform=dgx-a100 --profile=a100-amp --batch=64", &outcome);
    cr_expect(strncmp(outcome.out, "DDP baseline (default settings): 9", 34) == 0 &&
                  contains(outcome.out, "the network explains at most 1 % of the baseline step"),
              "%s", outcome.out);
    outcome_release(&outcome);
    program_run("sim train --allreduce=naive -n 7 --platform=ethernet-10g --profile=p100-fp32", &outcome);
    cr_expect(contains(outcome.out, "is not the fastest") && contains(outcome.out, "not fitted"), "%s", outcome.out);
    outcome_release(&outcome);
}
