/* test_calibrate_logs.c - chorale calibrate keeps runs apart, refuses misfits, and marks what no log has measured. */
#include <criterion/criterion.h>
#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "base/sort.h"
#include "base/text.h"
#include "tests/cli/support_program.h"

TestSuite(calibrate_logs, .init = program_setup, .fini = program_teardown);

/* A run of nccl-tests whose allreduce has a fixed latency and a fixed bus bandwidth. */
struct run {
    int nodes, per_node;
    double latency_us, gb_s;
    const char *before;
    size_t smallest;           /* 0 = 8 B */
    bool one_name, last_alone; /* all hosts have one name; only the last rank is listed */
};

static double true_us(struct run run, double bytes)
{
    return run.latency_us + 2 * (1 - 1.0 / (run.nodes * run.per_node)) * bytes / run.gb_s * 1e-3;
}

static void write_runs(const char *name, const struct run *runs, size_t count)
{
    struct text text = {};
    for (const struct run *run = runs; run < runs + count; run++) {
        const int workers = run->nodes * run->per_node;
        text_add(&text, run->before != nullptr ? run->before : "");
        for (int r = run->last_alone ? workers - 1 : 0; r < workers; r++)
            text_addf(&text, "# Rank %d Pid 7 on host%d device %d [0000:%02d:00] GPU\n", r,
                      run->one_name ? 0 : r / run->per_node, r % run->per_node, r % run->per_node);
        for (size_t bytes = run->smallest > 0 ? run->smallest : 8; bytes <= (size_t)8 << 30; bytes *= 2) {
            const double us = true_us(*run, (double)bytes), algbw = (double)bytes / us * 1e-3;
            text_addf(&text, "%zu %zu float sum -1 %.2f %.2f %.2f 0\n", bytes, bytes / 4, us, algbw,
                      algbw * 2 * (workers - 1) / workers);
        }
    }
    program_write(name, text_string(&text));
    text_release(&text);
}
#define WRITE_RUNS(name, ...)                                                                                          \
    write_runs(name, (const struct run[]){__VA_ARGS__}, sizeof(const struct run[]){__VA_ARGS__} / sizeof(struct run))
#define RUN(n, each, us, rate) .nodes = (n), .per_node = (each), .latency_us = (us), .gb_s = (rate)

/* Write mine.txt, and expect these words in the report. */
static void calibrate(const char *options, const char *words)
{
    char line[200];
    struct outcome outcome;
    (void)remove("mine.txt");
    (void)snprintf(line, sizeof line, "calibrate %s --out=mine.txt", options);
    program_run(line, &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s: %s", line, outcome.err);
    cr_expect(contains(outcome.out, words), "%s: %s", line, outcome.out);
    outcome_release(&outcome);
}

struct prediction {
    double us, error;
    bool within;
    char unmeasured[16];
};

static struct prediction predict(const char *allreduce, int nodes, int per_node, const char *bytes)
{
    char line[200];
    (void)snprintf(line, sizeof line,
                   "sim allreduce --allreduce=%s -n %d --nodes=%dx%d --bytes=%s --platform=mine.txt --json", allreduce,
                   nodes * per_node, nodes, per_node, bytes);
    json_t *row = program_json(line);
    const json_t *trust = json_object_get(row, "trust"), *unmeasured = json_object_get(trust, "unmeasured");
    struct prediction made = {number_of(row, "time_us"), number_of(trust, "error"),
                              json_is_true(json_object_get(trust, "within_range")), ""};
    (void)snprintf(made.unmeasured, sizeof made.unmeasured, "%s",
                   json_is_string(unmeasured) ? json_string_value(unmeasured) : "");
    json_decref(row);
    return made;
}

static void expect_time(struct prediction made, struct run truth, double bytes, const char *unmeasured)
{
    cr_expect_float_eq(made.us / true_us(truth, bytes), 1, 0.02, "%g us on %dx%d", made.us, truth.nodes,
                       truth.per_node);
    cr_expect_str_eq(made.unmeasured, unmeasured);
    cr_expect(unmeasured[0] == '\0' || !made.within);
}

Test(calibrate_logs, the_report_states_the_fit_and_commands_that_run)
{
    WRITE_RUNS("a.log", {RUN(5, 3, 30, 80)});
    calibrate("a.log", "nccl on 15 workers, 5 nodes: 31 sizes up to 8192 MiB, 30.0 us for the smallest, bus bandwidth "
                       "80.0 GB/s");
    struct outcome outcome;
    program_run("calibrate a.log --out='my cluster.txt' | sed -n 's/^  chorale /\"$CHORALE\" /p' | sh -e", &outcome);
    cr_expect_eq(outcome.exit_code, 0, "%s", outcome.err);
    cr_expect(contains(outcome.out, "nccl"), "%s", outcome.out);
    outcome_release(&outcome);
}

Test(calibrate_logs, runs_that_disagree_are_refused)
{
    WRITE_RUNS("a.log", {RUN(5, 3, 30, 80)}, {RUN(5, 3, 30, 4)});
    REFUSED("calibrate a.log", 2, "two runs of 15 workers", "a.log line", "NCCL_ALGO=", "--force");
    calibrate("a.log --force", "the fastest of several runs counts");
    expect_time(predict("nccl", 5, 3, "1G"), (struct run){RUN(5, 3, 30, 80)}, 0x1p30, "");
    WRITE_RUNS("a.log", {RUN(5, 3, 30, 80)});
    WRITE_RUNS("b.log", {RUN(5, 3, 90, 80)});
    REFUSED("calibrate '*.log'", 2, "a.log line", "b.log line");
    WRITE_RUNS("b.log", {RUN(5, 3, 33, 78)});
    calibrate("'*.log'", "up to 10 % slower");
    WRITE_RUNS("b.log", {RUN(9, 3, 150, 4)});
    calibrate("'*.log'", "predict each other badly");
    WRITE_RUNS("b.log", {RUN(9, 3, 30, 80), .before = "# Rank 0 Pid 7 on host0 device 0 [0x1] Other\n"});
    REFUSED("calibrate a.log b.log", 2, "the runs are of GPU and of Other");
}

Test(calibrate_logs, forced_algorithms_keep_their_own_times)
{
    const struct run ring = {RUN(5, 3, 140, 45), .before = "NCCL_ALGO=Ring\n"},
                     tree = {RUN(5, 3, 40, 30), .before = "NCCL_ALGO=Tree\n"};
    WRITE_RUNS("a.log", ring, tree);
    calibrate("a.log", "left out");
    expect_time(predict("nccl:algo=ring", 5, 3, "1K"), ring, 1024, "");
    expect_time(predict("nccl:algo=tree", 5, 3, "1G"), tree, 0x1p30, "");
    expect_time(predict("nccl", 5, 3, "1K"), tree, 1024, "algorithm");
    expect_time(predict("nccl", 5, 3, "1G"), ring, 0x1p30, "algorithm");
    expect_time(predict("nccl:algo=ring", 47, 3, "1K"), (struct run){RUN(47, 3, 1400, 45)}, 1024,
                ""); /* 10 times the hops */
    REFUSED("sim allreduce --allreduce=nccl:algo=nvls --platform=mine.txt --json", 2, "no times");
    REFUSED("train --allreduce=nccl:algo=ring --model=lenet --data=synthetic --steps=1 --out=run", 2, "NCCL_ALGO=ring");
}

Test(calibrate_logs, fewer_gpus_per_node_get_their_share_of_the_interfaces)
{
    WRITE_RUNS("a.log", {RUN(5, 8, 45, 184)});
    calibrate("a.log", "left out");
    expect_time(predict("nccl", 5, 4, "1G"), (struct run){RUN(5, 4, 45, 92)}, 0x1p30, "layout");
    cr_expect_geq(predict("nccl", 5, 4, "1G").error, 0.5);
    expect_time(predict("ring", 5, 4, "1G"), (struct run){RUN(5, 4, 45, 92)}, 0x1p30, "layout");
    WRITE_RUNS("b.log", {RUN(3, 4, 45, 150)}); /* A log of this layout wins over one of as many nodes. */
    calibrate("a.log b.log", "left out");
    expect_time(predict("nccl", 5, 4, "1G"), (struct run){RUN(5, 4, 45, 150)}, 0x1p30, "");
    WRITE_RUNS("a.log", {RUN(5, 8, 45, 3)}); /* One GPU fills a slow interface. */
    calibrate("a.log", "left out");
    expect_time(predict("nccl", 5, 1, "1G"), (struct run){RUN(5, 1, 45, 3)}, 0x1p30, "layout");
}

Test(calibrate_logs, only_a_log_exceeds_the_nominal_rate)
{
    WRITE_RUNS("a.log", {RUN(2, 8, 30, 440)});
    calibrate("a.log --node-rate=3200Gbit/s", "so few nodes");
    expect_time(predict("nccl", 2, 8, "1G"), (struct run){RUN(2, 8, 30, 440)}, 0x1p30, "");
    for (int per_node = 1; per_node <= 9; per_node += 2)
        cr_expect_geq(predict("nccl", 2, per_node, "1G").us,
                      true_us((struct run){RUN(2, per_node, 0, 50 * fmin(per_node, 8))}, 0x1p30));
    WRITE_RUNS("a.log", {RUN(9, 4, 60, 800)});
    calibrate("a.log --node-rate=1600Gbit/s", "--node-rate does not limit them");
    expect_time(predict("nccl", 5, 4, "8G"), (struct run){RUN(5, 4, 60, 800)}, 0x1p33, "");
    expect_time(predict("nccl", 19, 4, "8G"), (struct run){RUN(19, 4, 60, 800)}, 0x1p33, "layout");
}

Test(calibrate_logs, sizes_without_a_log_are_marked)
{
    struct outcome outcome;
    WRITE_RUNS("a.log", {RUN(5, 3, 40, 180), .smallest = 1 << 30});
    WRITE_RUNS("b.log", {RUN(3, 3, 40, 180)});
    calibrate("a.log b.log", "the latency and smaller vectors are not measured");
    cr_expect_str_eq(predict("nccl", 5, 3, "25M").unmeasured, "size");
    cr_expect_geq(predict("nccl", 5, 3, "25M").error, 0.5);
    cr_expect(predict("nccl", 3, 3, "25M").within && predict("nccl", 5, 3, "2G").within);
    script_run("sed -n 's/^link inter latency=\\([0-9]*\\).*/\\1/p' mine.txt", &outcome);
    cr_expect_str_eq(outcome.out, "4\n"); /* About 40 us over 4 + 2 lg 5 hops */
    outcome_release(&outcome);
    program_write("a.csv", "nodes,workers,bytes,time_us\n5,15,8,40\n5,15,1G,9000\n");
    calibrate("a.csv", "left out");
    cr_expect_str_eq(predict("nccl", 5, 3, "25M").unmeasured, "size");
}

Test(calibrate_logs, options_must_agree_with_the_hosts)
{
    WRITE_RUNS("a.log", {RUN(5, 1, 35, 11)});
    REFUSED("calibrate a.log --node-workers=5", 2, "5 workers on 5 nodes", "--force");
    calibrate("a.log --node-workers=5 --force --node-rate=100Gbit/s", "logs are of one node");
    WRITE_RUNS("a.log", {RUN(3, 3, 35, 11), .one_name = true});
    REFUSED("calibrate a.log --node-rate=100Gbit/s", 2, "equal names", "--node-workers");
    calibrate("a.log --node-workers=3", "up to 3 nodes");
    WRITE_RUNS("a.log", {RUN(3, 3, 35, 11), .last_alone = true}, {RUN(5, 3, 35, 11), .last_alone = true});
    REFUSED("calibrate a.log", 2, "runs of 9 and of 15 workers", "--node-workers");
    calibrate("a.log --node-workers=3 --largest=1G", "a.log: skipped 6 rows outside --smallest and --largest");
}

static void write_osu_logs(void)
{
    program_write("osu_6.log", "# OSU MPI Allreduce Latency Test\n8M 1000\n16M 2000\n32M 4000\n64M 8000\n");
    program_write("osu_12.log", "# OSU MPI Allreduce Latency Test\n8M 1100\n16M 2200\n32M 4400\n64M 8800\n");
}

Test(calibrate_logs, mpi_logs_get_their_counts)
{
    write_osu_logs();
    REFUSED("calibrate 'osu_*.log' -n 6,12 --node-workers=3", 2, "6 workers to osu_12.log");
    REFUSED("calibrate osu_6.log -n 6,12 --node-workers=3", 2, "-n 12");
    calibrate("osu_6.log -n 6 --node-workers=3", "osu_6.log: 6 workers");
    calibrate("'osu_*.log' -n 12,6 --node-workers=3", "osu_12.log: 12 workers");
}

/* Times that others have published, and what chorale predicted for them from a log of fewer nodes. */
struct published {
    struct {
        int nodes, workers;
        double bytes, measured_us, predicted_us;
    } row[1024];
    size_t count;
};

static void read_published(const char *part, struct published *published)
{
    char line[512], name[32];
    FILE *file = fopen(CHORALE_SOURCE_DIR "/experiments/recorded/clusters.csv", "r");
    cr_assert_not_null(file);
    published->count = 0;
    while (fgets(line, sizeof line, file) != nullptr) {
        cr_assert_lt(published->count, countof(published->row));
        const size_t k = published->count;
        const int fields =
            sscanf(line, "%31[^,],%*[^,],%d,%d,%lf,%lf,%lf", name, &published->row[k].nodes, &published->row[k].workers,
                   &published->row[k].bytes, &published->row[k].measured_us, &published->row[k].predicted_us);
        if (fields == 6 && strcmp(name, part) == 0)
            published->count++;
    }
    (void)fclose(file);
    cr_assert_geq(published->count, 20, "%s", part);
}

/* trust.h promises the median of the errors that were seen, rounded up. It states them in steps of 10 %. */
static double error_to_state(double *errors, size_t count)
{
    qsort(errors, count, sizeof *errors, compare_doubles);
    const double median = (errors[(count - 1) / 2] + errors[count / 2]) / 2;
    return ceil(10 * median) / 10;
}

static double error_on_more_nodes(const struct published *published)
{
    double errors[1024];
    for (size_t k = 0; k < published->count; k++)
        errors[k] = fabs(published->row[k].predicted_us / published->row[k].measured_us - 1);
    return error_to_state(errors, published->count);
}

/* Fit every other size of one published run of MPI, and predict the sizes between them. */
static double error_between_sizes(const struct published *run)
{
    double errors[1024];
    size_t count = 0;
    struct text table = {};
    text_add(&table, "allreduce,nodes,workers,bytes,time_us\n");
    for (size_t k = 0; k < run->count; k += 2)
        text_addf(&table, "mpi,%d,%d,%.0f,%f\n", run->row[k].nodes, run->row[k].workers, run->row[k].bytes,
                  run->row[k].measured_us);
    program_write("published.csv", text_string(&table));
    text_release(&table);
    calibrate("published.csv", "");
    for (size_t k = 1; k + 1 < run->count; k += 2) {
        char bytes[32];
        (void)snprintf(bytes, sizeof bytes, "%.0f", run->row[k].bytes);
        const double us = predict("mpi", run->row[k].nodes, run->row[k].workers / run->row[k].nodes, bytes).us;
        errors[count++] = fabs(us / run->row[k].measured_us - 1);
    }
    return error_to_state(errors, count);
}

Test(calibrate_logs, the_stated_errors_are_those_seen_on_published_clusters)
{
    static struct published mpi, nccl;
    read_published("mpi", &mpi);
    read_published("larger", &nccl);
    const double between_sizes = error_between_sizes(&mpi);
    write_osu_logs();

    calibrate("'osu_*.log' -n 12,6 --node-workers=3", "");
    cr_expect_float_eq(predict("mpi", 7, 3, "16M").error, error_on_more_nodes(&mpi), 1e-9);
    WRITE_RUNS("a.log", {RUN(4, 3, 35, 11)});
    calibrate("a.log", "");
    cr_expect_float_eq(predict("nccl", 7, 3, "16M").error, error_on_more_nodes(&nccl), 1e-9);

    calibrate("osu_6.log -n 6 --node-workers=3", "");
    cr_expect_float_eq(predict("mpi", 2, 3, "16M").error, between_sizes, 1e-9);
    /* No published run shows how well two nodes predict more, so their log must count for no more than a data sheet. */
    const double from_two_nodes = predict("mpi", 7, 3, "16M").error;
    json_t *unfitted = program_json("sim allreduce --allreduce=ring -n 21 --bytes=16M --platform=ethernet-10g --json");
    cr_expect_float_eq(from_two_nodes, number_of(json_object_get(unfitted, "trust"), "error"), 1e-9);
    cr_expect_gt(from_two_nodes, error_on_more_nodes(&mpi));
    json_decref(unfitted);
}

/* The times of `count` sizes from the `from`th on are `factor` times what the others suggest. */
static void write_table(const char *allreduce, int from, int count, double factor)
{
    struct text text = {};
    text_add(&text, "allreduce,nodes,workers,bytes,time_us\n");
    for (int k = 0; k < 15; k++)
        text_addf(&text, "%s,3,3,%d,%.3f\n", allreduce, 64 << k,
                  (40 + (64 << k) * 2e-3) * (k >= from && k < from + count ? factor : 1));
    program_write("a.csv", text_string(&text));
    text_release(&text);
}

/* True if a ring's rows with these cells, and then the `other` files, give a platform that shares links fairly. */
static bool shares_fairly(const char *transport, const char *inject, const char *other)
{
    char words[100];
    struct text table = {};
    struct outcome outcome;
    text_add(&table, "allreduce,transport,inject,nodes,workers,bytes,time_us\n");
    for (int bytes = 64; bytes <= 1 << 20; bytes *= 4)
        text_addf(&table, "ring,%s,%s,3,3,%d,%.3f\n", transport, inject, bytes, 40 + bytes * 2e-3);
    program_write("ring.csv", text_string(&table));
    text_release(&table);
    (void)snprintf(words, sizeof words, "calibrate ring.csv %s", other);
    program_run(words, &outcome);
    cr_assert_eq(outcome.exit_code, 0, "%s", outcome.err);
    const bool fair = contains(outcome.out, "\nsharing fair\n");
    outcome_release(&outcome);
    return fair;
}

Test(calibrate_logs, only_the_transport_decides_how_links_are_shared)
{
    WRITE_RUNS("nccl.log", {RUN(3, 1, 35, 11)});
    cr_expect(shares_fairly("tcp", "none", ""));
    cr_expect(shares_fairly("shm+tcp", "none", ""));
    cr_expect(shares_fairly("tcp", "none", "nccl.log"), "a log's device replaces only the description");
    cr_expect_not(shares_fairly("verbs", "none", ""));
    cr_expect_not(shares_fairly("verbs", "as slow as tcp", ""));
}

Test(calibrate_logs, a_fit_that_misses_its_rows_is_refused)
{
    write_table("nccl", 13, 2, 1e-3); /* 1.089 for 1089 */
    REFUSED("calibrate a.csv", 2, "the fit misses 13 of 15 sizes", "thousands", "--force");
    calibrate("a.csv --force", "left out");
    write_table("nccl", 0, 15, 1e-5);
    REFUSED("calibrate a.csv", 2, "cannot take only", "thousands");
    write_table("nccl", 3, 2, 50);
    REFUSED("calibrate a.csv", 2, "the fit misses 2 of 15 sizes");
    program_write("a.csv", "nodes,workers,bytes,time_us\n3,3,1M,300\n3,3,2M,150\n3,3,4M,1200\n3,3,8M,600\n"
                           "3,3,16M,4800\n3,3,32M,2400\n3,3,64M,19200\n");
    REFUSED("calibrate a.csv", 2, "the fit misses 3 of 7 sizes", "runs are mixed");
    write_table("nccl", 0, 1, 50); /* A single spike is left out. */
    calibrate("a.csv", "left out");
    write_table("ring", 0, 0, 1);
    calibrate("a.csv", "own 15 rows: median 0 %");
    write_table("ring", 3, 2, 50);
    REFUSED("calibrate a.csv", 2, "misses its own rows", "--force");
    calibrate("a.csv --force", "own 15 rows");
    write_table("ring", 3, 4, 0.01);
    REFUSED("calibrate --bench=a.csv", 2, "misses its own rows", "--force");
}
