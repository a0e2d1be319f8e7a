/* test_invent.c - `chorale invent`, and its files in the other commands. */
#include <math.h>
#include <stdcountof.h>
#include <string.h>

#include "base/file.h"
#include "support_program.h"

#define SLOW "--platform=slow.txt -n 5 --bytes=512K"
#define HEAD "chorale-trees 1\nsize workers=3 chunks=1\n"

static void set_up(void)
{
    program_setup();
    program_write("slow.txt",
                  "platform slow\nnode workers=1\nlink intra latency=1us bandwidth=4GB/s\nreduce cost=0.1ns/B\n"
                  "link inter latency=10us bandwidth=0.1GB/s\nlink inter node=3 bandwidth=0.05GB/s\n");
}

TestSuite(invent, .init = set_up, .fini = program_teardown, .timeout = 300);

static void prints(const char *words, const char *expected)
{
    struct outcome outcome;
    program_run(words, &outcome);
    cr_expect(outcome.exit_code == 0 && contains(outcome.out, expected), "%s: %s%s", words, outcome.out, outcome.err);
    outcome_release(&outcome);
}

/* Return the JSON of a command that may also print its progress. */
static json_t *json_of(const char *words)
{
    struct outcome outcome;
    program_run(words, &outcome);
    json_t *result = json_loads(outcome.out, 0, nullptr);
    cr_assert(outcome.exit_code == 0 && result != nullptr, "%s: %s", words, outcome.err);
    outcome_release(&outcome);
    return result;
}

static void expect_reproduced(const char *options, const char *spec_begins)
{
    char words[512];
    (void)snprintf(words, sizeof words, "invent %s --out=a.trees --json", options);
    json_t *found = json_of(words);
    cr_expect(strncmp(string_of(found, "allreduce"), spec_begins, strlen(spec_begins)) == 0, "%s", words);
    (void)snprintf(words, sizeof words, "sim allreduce %s --allreduce='%s' --json", options,
                   string_of(found, "allreduce"));
    json_t *again = json_of(words);
    cr_expect_eq(number_of(again, "time_us"), number_of(found, "time_us"), "%s", words);
    cr_expect_leq(number_of(found, "bound_us"), number_of(found, "time_us"), "%s", words);
    json_decref(found);
    json_decref(again);
}

Test(invent, sim_reproduces_the_time_of_the_named_spec)
{
    expect_reproduced("--platform=ethernet-10g -n 5 --bytes=8M", "");
    expect_reproduced("--platform=ideal -n 1 --bytes=0", "ring");
    expect_reproduced("--platform=wan-1g --nodes=2+1+1+1+2 --bytes=12B", "");
    expect_reproduced("--platform=fdr-4gpu -n 8 --bytes=1M --segment=64K", "");
    expect_reproduced("--platform=wan-1g -n 6 --bytes=2M", "");
    cr_expect_not(file_exists("a.trees"), "the catalogue has won so far");
    expect_reproduced("--platform=slow.txt -n 5 --bytes=700000", "trees:file=a.trees");
}

static double time_of(const char *words)
{
    json_t *found = json_of(words);
    const double time_us = number_of(found, "time_us");
    json_decref(found);
    return time_us;
}

Test(invent, names_the_placement_that_needs_no_file)
{
    char words[256];
    program_write("first.txt",
                  "platform slow\nnode workers=1\nlink intra latency=1us bandwidth=4GB/s\nreduce cost=0.1ns/B\n"
                  "link inter latency=10us bandwidth=0.1GB/s\nlink inter node=0 bandwidth=0.05GB/s\n");
    json_t *found = json_of("invent " SLOW " --out=a --json");
    const json_t *other = json_object_get(found, "other_placement");
    cr_assert(json_is_object(other));
    cr_expect_eq(integer_of(other, "first_node"), 3);
    (void)snprintf(words, sizeof words, "sim allreduce --platform=first.txt -n 5 --bytes=512K --allreduce='%s' --json",
                   string_of(other, "allreduce"));
    cr_expect_eq(time_of(words), number_of(other, "time_us"));
    cr_expect_leq(number_of(other, "time_us"),
                  time_of("sim allreduce --platform=first.txt -n 5 --bytes=512K --allreduce=chain:chunks=512 --json"));
    prints("invent --platform=first.txt -n 5 --bytes=512K --out=a", "the old one is unchanged");
    prints("verify --allreduce=trees:file=a -n 5", "");
    json_decref(found);
}

Test(invent, names_the_site_that_sets_the_bound)
{
    program_write("sites.txt",
                  "platform sites\nnode workers=1\nlink intra latency=1us bandwidth=4GB/s\nreduce cost=0.1ns/B\n"
                  "link inter latency=10us bandwidth=0.1GB/s\nlink inter node=2 bandwidth=0.02GB/s\n"
                  "site paris nodes=2\nsite sydney nodes=1\nlink far latency=1ms\n");
    prints("invent --platform=sites.txt -n 3 --bytes=512K --out=a", "set by the interface of node 2 (sydney).\n");
}

Test(invent, its_file_runs_wherever_an_algorithm_does)
{
    prints("invent " SLOW " --out=a", "torchrun ... -m chorale.launch --allreduce=trees:file=a train.py");
    prints("verify --allreduce=trees:file=a -n 5", "");
    prints("bench --allreduce=trees:file=a -n 5 --sizes=0,4,28,40004 --iters=1 -w0 --check", "values : 0 OK");
    prints("bench --allreduce=trees:file=a -n 5 --sizes=40004 --iters=1 -w0 --check --wire=bf16 --op=avg",
           "values : 0 OK");
    prints(
        "sim train --allreduce='local:inner=[trees:file=a]' -n 5 --platform=slow.txt --profile=p100-fp32 --bucket=all",
        "local");
    prints("export --allreduce=trees:file=a -n 5 --out=a.xml", "a.xml");
    prints("verify --allreduce=msccl:file=a.xml -n 5", "");
    REFUSED("bench --allreduce=trees:file=a -n 4", 2, "a is for 5 workers, not for 4");
}

Test(invent, measures_its_candidates_under_a_launcher)
{
    json_t *found =
        json_of("run -n 5 -- \"$CHORALE\" invent --platform=slow.txt --nodes=5x1 --bytes=512K --out=a --json");
    const json_t *candidates = json_object_get(found, "candidates");
    cr_expect_gt(json_array_size(candidates), 3);
    for (size_t i = 0; i < json_array_size(candidates); i++) /* Trees must gain 7 %. */
        cr_expect_leq(number_of(found, "measured_us"),
                      1.0701 * number_of(json_array_get(candidates, i), "measured_us"));
    cr_expect_gt(number_of(found, "measured_us"), 0);
    cr_expect_eq(file_exists("a"), json_is_string(json_object_get(found, "shape")));
    json_decref(found);
}

Test(invent, bench_prints_the_bound_of_exact_algorithms)
{
    json_t *found =
        json_of("bench --allreduce=ring,gossip -n 5 --nodes=5x1 --platform=slow.txt --sizes=50000 --iters=1 -w0 "
                "--in-place=only --json");
    const json_t *rows = json_object_get(found, "rows");
    cr_expect_leq(fabs(number_of(json_array_get(rows, 0), "bound_us") - 1010), 1e-3);
    cr_expect(json_is_null(json_object_get(json_array_get(rows, 1), "bound_us")));
    json_decref(found);
}

Test(invent, tells_workers_that_their_files_differ)
{
    struct outcome outcome;
    program_write("0.trees", HEAD "0 1 0\n0 2 0\n0 0 1\n0 0 2\n");
    program_write("1.trees", HEAD "0 2 0\n0 1 0\n0 0 1\n0 0 2\n");
    program_run("run -n 3 -- sh -c 'mkdir $RANK && cd $RANK && cp ../$((RANK / 2)).trees a && "
                "exec \"$CHORALE\" bench --allreduce=trees:file=a --sizes=1K'",
                &outcome);
    cr_expect(outcome.exit_code != 0 && contains(outcome.err, "trees:file=a#"), "%s", outcome.err);
    outcome_release(&outcome);
}

Test(invent, refuses_damaged_files)
{
    static const char *const cases[][2] = {
        {"", "does not begin with chorale-trees 1"},
        {"chorale-trees 2\n", "format 2 is unknown"},
        {HEAD "0 1 0\n0 2 0\n0 0 1\n", "only 3 of 4 messages"},
        {HEAD "0 1 0\n0 1 2\n", "a:4: the sum of chunk 0 would be wrong"},
        {HEAD "0 1 0\n0 2 1\n", "a:4: the sum of chunk 0 would be wrong"},
        {HEAD "0 1 0\n0 2 0\n0 1 2\n0 0 1\n", "a:5: the sum of chunk 0 would be wrong"},
        {HEAD "0 1 0\n0 2 0\n0 0 1\n0 0 2\n0 1 2\n", "a:7: the sum of chunk 0 would be wrong"},
        {HEAD "0 1 3\n", "a:3: expected a chunk below 1"},
    };
    for (size_t i = 0; i < countof(cases); i++) {
        program_write("a", cases[i][0]);
        REFUSED("explain --allreduce=trees:file=a -n 3", 1, cases[i][1]);
    }
}

Test(invent, refuses_what_it_cannot_do_before_it_searches)
{
    REFUSED("invent --platform=slow.txt -n 129 --out=a", 2, "128 workers");
    REFUSED("invent --platform=slow.txt -n 64 --bytes=2G --out=a", 2, "64G");
    REFUSED("invent " SLOW, 2, "--out=FILE");
    REFUSED("invent " SLOW " --out=a,b", 2, "commas");
    REFUSED("invent " SLOW " --out=./slow.txt", 2, "slow.txt exists");
    REFUSED("invent " SLOW " --out=missing/a", 1, "missing");
}
