/* test_calibrate.c - chorale calibrate on times of named algorithms. */
#include <criterion/criterion.h>
#include <math.h>

#include "base/text.h"
#include "tests/cli/support_program.h"

TestSuite(calibrate, .init = program_setup, .fini = program_teardown);

static void expect_script(const char *script, const char *wanted)
{
    struct outcome outcome;
    script_run(script, &outcome);
    cr_expect_str_eq(outcome.out, wanted, "%s: %s%s", script, outcome.out, outcome.err);
    outcome_release(&outcome);
}

/* The textbook's times, with 5 us, 1 ns/B on the wire and 0.25 ns/B for reducing. */
static double ring_us(double nodes, double bytes)
{
    return (nodes - 1) * (2 * 5 + bytes / nodes * 2.25e-3);
}

static double doubling_us(double nodes, double bytes)
{
    return log2(nodes) * (5 + bytes * 1.25e-3);
}

Test(calibrate, a_table_of_a_library_s_algorithms_predicts_more_nodes)
{
    struct text text = {};
    struct outcome outcome;
    text_add(&text, "nodes,algorithm,bytes,median_us\n4,secret_ompi,64,1\n");
    for (int nodes = 4; nodes <= 8; nodes *= 2)
        for (size_t bytes = 64; bytes <= 16 << 20; bytes *= 8)
            text_addf(&text, "%d,ring_ompi,%zu,%.4f\n%d,recursive_doubling_ompi,%zu,%.4f\n", nodes, bytes,
                      ring_us(nodes, (double)bytes), nodes, bytes, doubling_us(nodes, (double)bytes));
    program_write("rows.csv", text_string(&text));
    text_release(&text);
    program_run("calibrate --from=rows.csv --node-workers=1 --out=mine.txt", &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect(contains(outcome.out, "skipped rows of secret_ompi"), "%s", outcome.out);
    cr_expect(contains(outcome.out, "14 rows left out (those of 8 nodes): median 0 %"), "%s", outcome.out);
    outcome_release(&outcome);
    json_t *row = program_json("sim allreduce --allreduce=ring -n 16 --bytes=4M --platform=mine.txt --json");
    cr_expect_float_eq(number_of(row, "time_us") / ring_us(16, 4 << 20), 1, 0.01);
    cr_expect_str_eq(string_of(json_object_get(row, "trust"), "basis"), "fitted");
    cr_expect_str_eq(string_of(row, "platform"), "mine");
    json_decref(row);
    REFUSED("calibrate --from=rows.csv --node-workers=1 --largest=100", 2, "wider range");
    REFUSED("calibrate --from=rows.csv --node-workers=1 --select=algorithm=secret_ompi", 2, "exact algorithm");
}

Test(calibrate, both_links_are_fitted_to_simulated_times)
{
    struct text text = {};
    size_t index;
    json_t *row, *truth = program_json("sim allreduce --allreduce=ring,rhd,hier -n 4,8 --bytes=64..4M:x16 "
                                       "--platform=fdr-4gpu --json");
    text_add(&text, "allreduce,workers,bytes,time_us\n");
    json_array_foreach(json_object_get(truth, "rows"), index, row)
    {
        text_addf(&text, "\"%s\",%d,%.0f,%.4f\n", string_of(row, "allreduce"), (int)integer_of(row, "workers"),
                  number_of(row, "bytes"), number_of(row, "time_us"));
    }
    program_write("rows.csv", text_string(&text));
    text_release(&text);
    json_decref(truth);
    expect_script("\"$CHORALE\" calibrate --from=rows.csv --node-workers=4 >mine.txt; grep '^node' mine.txt",
                  "node workers=4\n");
    truth = program_json("sim allreduce --allreduce=hier -n 20 --bytes=256,2M --platform=fdr-4gpu,mine.txt --json");
    const json_t *rows = json_object_get(truth, "rows");
    for (size_t i = 0; i < 2; i++)
        cr_expect_float_eq(number_of(json_array_get(rows, i + 2), "time_us") /
                               number_of(json_array_get(rows, i), "time_us"),
                           1, 0.01, "size %zu", i);
    json_decref(truth);
}

/* Segments decide how much a tree pipelines, so only the right size fits these times. */
Test(calibrate, the_fit_uses_the_segments_that_bench_names)
{
    expect_script(
        "\"$CHORALE\" sim allreduce --allreduce=ring,binomial -n 5 --bytes=64..1M:x4 --segment=16K --json "
        "--platform=ethernet-10g | sed 's/\"time_us\"/\"network\": \"tcp, segment 16384 B, window 4\", &/' >rows.json; "
        "for option in --name=named --segment=16K --segment=0; do "
        "\"$CHORALE\" calibrate --from=rows.json --node-workers=1 $option | grep -c 'own 16 rows: median 0 %, .* [01] "
        "%'; "
        "done",
        "1\n1\n0\n");
}

Test(calibrate, the_field_of_the_segments_overrides_their_description)
{
    expect_script(
        "\"$CHORALE\" bench -n 2 --sizes=8 --iters=1 --segment=16K --json | grep -o -m 1 '\"network_segment\": "
        "[0-9]*'; "
        "\"$CHORALE\" sim allreduce --allreduce=ring,binomial -n 5 --bytes=64..1M:x4 --segment=16K --json "
        "--platform=ethernet-10g | sed 's/\"time_us\"/\"network\": \"tcp, segment 262144 B\", "
        "\"network_segment\": 16384, &/' >rows.json; "
        "\"$CHORALE\" calibrate --from=rows.json --node-workers=1 | grep -c 'own 16 rows: median 0 %, .* [01] %'",
        "\"network_segment\": 16384\n1\n");
}

Test(calibrate, measures_its_own_job_under_a_launcher)
{
    expect_script("\"$CHORALE\" run -n 3 -- \"$CHORALE\" calibrate --nodes=2+1 --largest=2K --force >mine.txt; "
                  "grep -c '^platform' mine.txt; grep -o '^fit schedules nodes=2 workers=3' mine.txt",
                  "1\nfit schedules nodes=2 workers=3\n");
}

Test(calibrate, the_largest_node_also_runs_alone)
{
    expect_script("\"$CHORALE\" run -n 5 -- \"$CHORALE\" calibrate --nodes=2+3 --largest=128 --rows | cut -d, -f1-4 | "
                  "grep ,1,3,",
                  "ring,1,3,8\nring,1,3,128\nrd,1,3,8\nrd,1,3,128\n");
}
